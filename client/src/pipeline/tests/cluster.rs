//! A model of a cluster: one store, completion records that sessions free, batches and a placement.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use xxhash_rust::xxh3::xxh3_64;

use crate::ids::scramble;
use crate::wire::batch::request_pieces::{self, Piece};
use crate::wire::cluster::{ClusterTag, TAG_OFFSET};
use crate::wire::item::{self, Verb};
use crate::wire::placement::{TableMember, TableShape, encode_page};
use crate::wire::session::SessionId;
use crate::wire::{self, Accept, Key, MessageId, Operation, Request, Response, Status, Value, batch};

/// Enough partitions for a table of two pages.
const PARTITIONS_LOG2: u8 = 11;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Dialect {
    #[default]
    Current,
    /// It takes batches, but has no tag, sessions or pieces.
    Basic,
    /// It answers item commands with "unknown command", and other extensions with this status or not at all.
    Course(Option<Status>),
}

#[derive(Default)]
pub(crate) struct Cluster {
    pub(crate) members: Vec<SocketAddr>,
    pub(crate) dialect: Dialect,
    /// Determines the tag.
    pub(crate) generation: u8,
    pub(crate) overload_percent: u64,
    pub(crate) caches_overload: bool,
    /// The nodes that refuse item commands as overloaded, and how often they have done so.
    pub(crate) refusing: Vec<SocketAddr>,
    pub(crate) refusals: usize,
    /// The nodes that answer item commands with "unknown command".
    pub(crate) without_items: Vec<SocketAddr>,
    /// The nodes at which a plain GET or REMOVE arrived.
    pub(crate) asked_plainly: BTreeSet<SocketAddr>,
    pub(crate) ignored_key: Option<Key>,
    pub(crate) writes_executed: usize,
    pub(crate) batches: usize,
    /// Writes that arrived at another node than their coordinator, and reads that arrived at no replica.
    pub(crate) forwarded: usize,
    /// The nodes at which operations arrived.
    pub(crate) serving: BTreeSet<SocketAddr>,
    pub(crate) random: u64,
    store: BTreeMap<Key, (Vec<u8>, i32)>,
    records: BTreeMap<u64, Status>,
    acknowledged: BTreeMap<u64, u32>,
    /// The replies that a course server has cached by ID.
    refused: BTreeMap<MessageId, Status>,
    pieces: BTreeMap<(SocketAddr, String), BTreeMap<u8, Vec<u8>>>,
}

impl Cluster {
    pub(crate) fn new(members: Vec<SocketAddr>) -> Self {
        Self { members, ..Self::default() }
    }

    pub(crate) fn tag(&self) -> Option<ClusterTag> {
        (self.dialect == Dialect::Current).then_some(ClusterTag([self.generation; 8]))
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.random = scramble(self.random);
        self.random % bound
    }

    /// The replies of a node to a datagram.
    pub(crate) fn handle(&mut self, node: SocketAddr, datagram: &[u8]) -> Vec<Vec<u8>> {
        let request = wire::decode_request(datagram, Accept::Auto).unwrap();
        let success = |bytes: &[u8]| reply(&request, Status::Success, Some(Value { bytes, version: 0 }));
        match (request.operation, self.dialect) {
            (operation, _) if operation.key().is_some() || operation.command() == item::COMMAND => {
                Vec::from_iter(self.execute(node, datagram))
            }
            (Operation::IsAlive, _) => vec![reply(&request, Status::Success, None)],
            (_, Dialect::Course(status)) => {
                Vec::from_iter(status.map(|status| reply(&request, status, None)))
            }
            (Operation::Unknown(wire::encryption::HELLO_COMMAND), _) => {
                vec![reply(&request, Status::Malformed, None)]
            }
            (Operation::GetPlacement { offset: TAG_OFFSET }, _) => {
                vec![self.tag().map_or(reply(&request, Status::Malformed, None), |tag| success(&tag.0))]
            }
            (Operation::GetPlacement { offset }, _) => vec![success(&self.page(offset))],
            (operation, Dialect::Basic) if operation.command() == request_pieces::COMMAND => {
                vec![reply(&request, Status::UnknownCommand, None)]
            }
            _ => {
                let replies =
                    self.join(node, &request, datagram).map(|value| self.batch(node, &request, &value));
                replies.iter().flatten().map(|value| success(value)).collect()
            }
        }
    }

    fn page(&self, offset: u32) -> Vec<u8> {
        let members = self.members.len() as u16;
        let shape = TableShape { members, replicas: members.min(3) as u8, partitions_log2: PARTITIONS_LOG2 };
        let member = |index| TableMember { address: self.members[usize::from(index)], is_alive: true };
        let replica = |partition, position| (partition + position as u16) % members;
        let mut page = Vec::new();
        encode_page(1, shape, offset, member, replica, &mut page).unwrap();
        page
    }

    /// The value of the batch that a datagram completes.
    fn join(&mut self, node: SocketAddr, request: &Request<'_>, datagram: &[u8]) -> Option<Vec<u8>> {
        if request.operation.command() != request_pieces::COMMAND {
            return batch::value_of(request.format, datagram).map(Vec::from);
        }
        let piece = Piece::decode(request.format, datagram).unwrap();
        let pieces = self.pieces.entry((node, format!("{:?}", piece.whole))).or_default();
        pieces.insert(piece.index, piece.bytes.into());
        (pieces.len() == piece.whole.count())
            .then(|| std::mem::take(pieces).into_values().flatten().collect())
    }

    /// Executes a batch backwards, because the protocol promises no order.
    fn batch(&mut self, node: SocketAddr, request: &Request<'_>, value: &[u8]) -> Vec<Vec<u8>> {
        let limit = batch::reply_datagram_bytes(request.id)
            .map_or(usize::MAX, |limit| limit - batch::OVERHEAD_BYTES_MAX);
        let requests: Vec<_> = batch::requests_in(value).unwrap().collect();
        self.batches += 1;
        let (mut values, mut total) = (Vec::<Vec<u8>>::new(), 0);
        for (position, datagram) in requests.into_iter().enumerate().rev() {
            let reply = self.execute(node, datagram).filter(|reply| total + reply.len() <= batch::BYTES_MAX);
            let reply = reply.unwrap_or_default();
            let entry = [&[position as u8][..], &(reply.len() as u16).to_le_bytes(), &reply].concat();
            total += entry.len();
            match values.last_mut() {
                Some(value) if value.len() + entry.len() <= limit => value.extend(entry),
                _ => values.push(entry),
            }
        }
        for value in values.iter_mut().rev().skip(1) {
            value.resize(value.len().max(limit), batch::PADDING);
        }
        values
    }

    fn execute(&mut self, node: SocketAddr, datagram: &[u8]) -> Option<Vec<u8>> {
        let request = wire::decode_request(datagram, Accept::Auto).unwrap();
        let is_item = request.operation.command() == item::COMMAND;
        let operation = match is_item.then(|| item::Command::decode(request.format, datagram).unwrap()) {
            Some((key, item::Command { verb: Verb::Get, .. })) => Operation::Get { key },
            Some((key, item::Command { verb: Verb::Remove, .. })) => Operation::Remove { key },
            Some(other) => unreachable!("the model has no {other:?}"),
            None => request.operation,
        };
        if !is_item && !matches!(operation, Operation::Put { .. }) {
            self.asked_plainly.insert(node);
        }
        let key = operation.key().filter(|&&key| Some(key) != self.ignored_key)?;
        let partition = (xxh3_64(key.as_bytes()) >> (64 - PARTITIONS_LOG2)) as usize;
        self.serving.insert(node);
        let mut owners = self.members.iter().cycle().skip(partition % self.members.len()).take(3);
        let is_direct = match operation {
            Operation::Get { .. } => owners.any(|&replica| replica == node),
            _ => owners.next() == Some(&node),
        };
        self.forwarded += usize::from(!is_direct);
        if let Some(refusal) = self.refusal(node, &request) {
            return Some(refusal);
        }
        let Some((key, value)) = operation.as_mutation() else {
            let (mut value, mut field) =
                (self.store.get(key).map(|(bytes, version)| Value { bytes, version: *version }), Vec::new());
            if let Some(stored) = value.filter(|_| is_item) {
                item::Reply { token: 1, ttl_ms: 0, value: stored }.encode(&mut field);
                value = Some(Value { bytes: &field, version: 0 });
            }
            return Some(reply(&request, value.map_or(Status::NoSuchKey, |_| Status::Success), value));
        };
        let id = SessionId::of(request.id).unwrap();
        let acknowledged = self.acknowledged.entry(id.session).or_default();
        *acknowledged = id.first_incomplete().max(*acknowledged);
        if self.dialect == Dialect::Current && id.sequence < *acknowledged {
            return None;
        }
        let status = self.records.entry(xxh3_64(datagram)).or_insert_with(|| {
            self.writes_executed += 1;
            let existed = self.store.remove(&key).is_some();
            self.store.extend(value.map(|value| (key, (value.bytes.to_vec(), value.version))));
            if existed || value.is_some() { Status::Success } else { Status::NoSuchKey }
        });
        Some(reply(&request, *status, None))
    }

    /// The reply to a request that the node does not execute.
    fn refusal(&mut self, node: SocketAddr, request: &Request<'_>) -> Option<Vec<u8>> {
        let is_item = request.operation.command() == item::COMMAND;
        if is_item && self.refusing.contains(&node) {
            let mut bytes = Vec::new();
            let value = Some(wire::Value { bytes: b"no majority\n without n9", version: 0 });
            let response = Response { value, ..Response::of_status(request.id, Status::Overload) };
            wire::encode_response(request.format, &response, &mut bytes);
            self.refusals += 1;
            return Some(bytes);
        }
        let status = if self.below(100) < self.overload_percent {
            self.refused.extend(self.caches_overload.then_some((request.id, Status::Overload)));
            Status::Overload
        } else if is_item && matches!(self.dialect, Dialect::Course(_)) {
            *self.refused.entry(request.id).or_insert(Status::UnknownCommand)
        } else if is_item && self.without_items.contains(&node) {
            Status::UnknownCommand
        } else {
            *self.refused.get(&request.id)?
        };
        Some(reply(request, status, None))
    }
}

fn reply(request: &Request<'_>, status: Status, value: Option<Value<'_>>) -> Vec<u8> {
    let (overload_wait_ms, mut bytes) = ((status == Status::Overload).then_some(100), Vec::new());
    let response = Response { value, overload_wait_ms, ..Response::of_status(request.id, status) };
    wire::encode_response(request.format, &response, &mut bytes);
    bytes
}
