//! The bulk request that recovers a strict cluster from a lost voter majority or lost chains.
//!
//! The request is the kind and a flag that accepts the loss. Without the flag the node only plans.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::MemberId;
use super::fields::{Reader, push_address, push_u64};

const RECOVER: u8 = 17;

/// The first byte of each response.
const PLAN: u8 = 0;
const NOT_STRICT: u8 = 1;
const NOT_NOW: u8 = 2;

/// A node's response.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Response {
    /// What a recovery would give up, or is giving up if the loss was accepted.
    Plan(Plan),
    /// The node runs in the default mode.
    NotStrict,
    /// Why the node cannot plan. A retry may succeed.
    NotNow(String),
}

/// What a recovery gives up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The voter majority is unreachable, so the reachable members replace it.
    pub replaces_voters: bool,
    /// The members that are given up, with their addresses if known.
    pub unreachable: BTreeMap<MemberId, Option<SocketAddr>>,
    /// Partitions that resume from an earlier copy.
    pub rolled_back: BTreeSet<u16>,
    /// Partitions that resume empty.
    pub emptied: BTreeSet<u16>,
}

/// Encodes a request.
#[must_use]
pub fn request(accepts_loss: bool) -> [u8; 2] {
    [RECOVER, accepts_loss.into()]
}

/// Whether a request accepts the loss; `None` for any other request.
#[must_use]
pub fn accepts_loss(bytes: &[u8]) -> Option<bool> {
    [false, true].into_iter().find(|accepts| bytes == request(*accepts))
}

impl Response {
    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Plan(plan) => {
                out.push(PLAN);
                plan.encode(out);
            }
            Self::NotStrict => out.push(NOT_STRICT),
            Self::NotNow(reason) => {
                out.push(NOT_NOW);
                out.extend_from_slice(reason.as_bytes());
            }
        }
    }

    /// `None` if the bytes are truncated or invalid. Later releases may append fields.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        match reader.u8()? {
            PLAN => Plan::decode(&mut reader).map(Self::Plan),
            NOT_STRICT => Some(Self::NotStrict),
            NOT_NOW => Some(Self::NotNow(String::from_utf8_lossy(reader.rest()).into_owned())),
            _ => None,
        }
    }
}

impl Plan {
    /// Whether there is nothing to recover.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.replaces_voters && self.rolled_back.is_empty() && self.emptied.is_empty()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.replaces_voters.into());
        push_u64(out, self.unreachable.len() as u64);
        for (id, address) in &self.unreachable {
            push_u64(out, id.0);
            out.push(address.is_some().into());
            address.iter().for_each(|address| push_address(out, *address));
        }
        for partitions in [&self.rolled_back, &self.emptied] {
            push_u64(out, partitions.len() as u64);
            out.extend(partitions.iter().flat_map(|partition| partition.to_le_bytes()));
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let member = |reader: &mut Reader<'_>| {
            let id = MemberId(reader.u64()?);
            Some((id, if reader.flag()? { Some(reader.address()?) } else { None }))
        };
        Some(Self {
            replaces_voters: reader.flag()?,
            unreachable: (0..reader.u64()?).map(|_| member(reader)).collect::<Option<_>>()?,
            rolled_back: (0..reader.u64()?).map(|_| reader.u16()).collect::<Option<_>>()?,
            emptied: (0..reader.u64()?).map(|_| reader.u16()).collect::<Option<_>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_round_trips_and_no_prefix_of_it_decodes() {
        let plan = Response::Plan(Plan {
            replaces_voters: true,
            unreachable: [(MemberId(1), "[::1]:9".parse().ok()), (MemberId(2), None)].into(),
            rolled_back: [0, 300].into(),
            emptied: [16_383].into(),
        });
        let mut bytes = Vec::new();
        plan.encode(&mut bytes);
        assert_eq!(Response::decode(&bytes), Some(plan));
        assert!((0..bytes.len()).all(|length| Response::decode(&bytes[..length]).is_none()));
    }

    #[test]
    fn only_the_exact_request_accepts_the_loss() {
        let requests: [&[u8]; 5] = [&[17, 0], &[17, 1], &[17], &[17, 2], &[17, 1, 0]];
        assert_eq!(requests.map(accepts_loss), [Some(false), Some(true), None, None, None]);
    }
}
