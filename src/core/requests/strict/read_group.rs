//! The reads that wait for one epoch check, with their replies. `replication::read_groups` runs the check.

use super::chains::{Epoch, Id};
use super::message::Request;
use super::slots::Slot;
use crate::requests::op::Requester;
use std::ops::Range;
use violet_base::time::Instant;
use violet_wire::{Key, Response, Status, Value};

/// The number of reads for which a group reserves space when it gets its second one.
const READS_EXPECTED: usize = 16;
const VALUE_BYTES_EXPECTED: usize = 2 << 10;

/// Reads that were executed here, with their replies.
#[derive(Debug, Default)]
pub(super) struct ReadGroup {
    pub(super) reads: Vec<GroupedRead>,
    values: Vec<u8>,
    /// The other members of the reads' chains.
    pub(super) members: Vec<Asked>,
    /// A bit for each read that a member has declined.
    pub(super) declined: u64,
    pub(super) since: Instant,
    /// In sync mode, the log offset that the replies depend on.
    pub(super) required: u64,
}

#[derive(Debug)]
pub(super) struct Asked {
    pub(super) id: Id,
    /// A bit for each read that waits for this member's answer.
    pub(super) waiting: u64,
}

#[derive(Debug)]
pub(super) struct GroupedRead {
    pub(super) client: Requester,
    pub(super) key: Key,
    pub(super) hops: u8,
    pub(super) waited_ms: u16,
    pub(super) partition: u16,
    pub(super) epoch: Epoch,
    /// `None` if the value is on disk, large or unconfirmed. The read then continues here after the check.
    status: Option<Status>,
    /// The value's range in the group's `values`, and its version.
    value: Option<(Range<usize>, i32)>,
}

impl ReadGroup {
    /// Adds a read that `Replication::may_group` has admitted under the same hold of the slot's lock.
    #[inline]
    pub(super) fn push(
        &mut self,
        partition: u16,
        slot: &Slot,
        request: &Request<'_>,
        response: Option<&Response<'_>>,
    ) {
        debug_assert!(self.reads.len() < u64::BITS as usize, "each read has a bit in the masks");
        if self.reads.is_empty() {
            self.reads.reserve_exact(1);
        } else if self.reads.len() == 1 {
            self.reads.reserve(READS_EXPECTED - 1);
            self.values.reserve(VALUE_BYTES_EXPECTED);
        }
        for id in slot.chain.members() {
            if let Some(member) = self.members.iter_mut().find(|member| member.id == *id) {
                member.waiting |= 1 << self.reads.len();
            }
        }
        let value = response.and_then(|it| it.value).map(|Value { bytes, version }| {
            self.values.extend_from_slice(bytes);
            (self.values.len() - bytes.len()..self.values.len(), version)
        });
        let Request { client, key, hops, waited_ms, .. } = *request;
        let (epoch, status) = (slot.chain.epoch(), response.map(|it| it.status));
        self.reads.push(GroupedRead { client, key, hops, waited_ms, partition, epoch, status, value });
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.reads.capacity() * size_of::<GroupedRead>() + self.values.capacity()
    }

    /// A bit for each read that waits for a member.
    pub(super) fn waiting(&self) -> u64 {
        self.members.iter().fold(0, |all, member| all | member.waiting)
    }

    #[inline]
    pub(super) fn response(&self, read: &GroupedRead) -> Option<Response<'_>> {
        let value = read.value.clone().map(|(place, version)| Value { bytes: &self.values[place], version });
        Some(Response { value, ..Response::of_status(read.client.id, read.status?) })
    }
}
