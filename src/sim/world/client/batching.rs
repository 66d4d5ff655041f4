//! Wraps the request of a simulated client in a batch.
//!
//! Invariant: the other requests of the batch use keys of their own, so the history of the checked keys stays complete.

use super::key_of;
use crate::world::host::Host;
use violet_client::wire;
use violet_link::Rng;
use violet_wire::batch::pieces::Reassembly;
use violet_wire::batch::request_pieces::Piece;
use violet_wire::batch::{self, Batch, REPLY_DATAGRAM_BYTES_MIN};
use violet_wire::{Format, Key, MessageId, Operation, Request, Value};

/// The first eight bytes of the ID of a batch, and of a filler request.
const BATCH_MARK: [u8; 8] = [0xba; 8];
const FILLER_MARK: [u8; 8] = [0xbe; 8];
const FILLER_KEYS: usize = 8;
const REQUESTS_MAX: usize = 5;
/// A batch that is cut has this many pieces, each with at most so many further bytes.
const PIECES: usize = 3;
const PIECE_OVERHEAD_BYTES: usize = 64;

#[derive(Debug)]
pub(crate) struct Batching {
    rng: Rng,
    filler_keys: [Key; FILLER_KEYS],
    pieces: Reassembly,
}

impl Batching {
    pub(crate) fn new(seed: u64, client: usize) -> Self {
        Self {
            rng: Rng::of_part(seed, "batches", client as u64),
            filler_keys: std::array::from_fn(|number| key_of(&format!("filler {client}.{number}"))),
            pieces: Reassembly::default(),
        }
    }

    /// Usually the key's coordinator according to `node`, as a routing client would choose.
    pub(crate) fn route(&mut self, key: &Key, node: usize, hosts: &[Host]) -> usize {
        coordinator(hosts, node, key).filter(|_| self.rng.chance(700_000)).unwrap_or(node)
    }

    /// The datagrams for `node`: usually a batch, whole or in pieces, with fillers that can share a write group with the request.
    pub(crate) fn wrap(
        &mut self,
        format: Format,
        request: Vec<u8>,
        node: usize,
        hosts: &[Host],
    ) -> Vec<Vec<u8>> {
        let rng = &mut self.rng;
        if rng.chance(200_000) {
            return vec![request];
        }
        let mut keys = self.filler_keys.to_vec();
        keys.retain(|key| coordinator(hosts, node, key) == Some(node));
        keys.push(self.filler_keys[0]);
        let count = 1 + rng.index(REQUESTS_MAX);
        let mut requests: Vec<Vec<u8>> = (1..count).map(|_| filler(format, &keys, rng)).collect();
        requests.insert(rng.index(count), request);
        let (mut batch, mut datagram) = (Batch::default(), Vec::new());
        assert!(requests.iter().all(|request| batch.push(request)), "one value and the fillers always fit");
        let id = if rng.chance(500_000) {
            marked_id(BATCH_MARK, rng)
        } else {
            batch::split_reply_id(REPLY_DATAGRAM_BYTES_MIN as u16, rng.roll())
        };
        if id.0[15].is_multiple_of(3) {
            let encode = |piece: Piece<'_>| {
                let mut datagram = Vec::new();
                piece.encode(format, id, &mut datagram);
                datagram
            };
            return batch.cut(PIECE_OVERHEAD_BYTES + batch.bytes() / PIECES).map(encode).collect();
        }
        if count.is_multiple_of(2) {
            batch.encode_for_pieces(format, id, &mut datagram);
        } else {
            batch.encode(format, id, &mut datagram);
        }
        vec![datagram]
    }

    /// The replies that a datagram completes, if it answers a batch.
    pub(crate) fn replies(&mut self, format: Format, bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
        let response = wire::decode_response(format, batch::COMMAND, bytes).ok()?;
        let is_batch =
            response.id.0.starts_with(&BATCH_MARK) || batch::reply_datagram_bytes(response.id).is_some();
        let entries = self.pieces.replies(response.value.filter(|_| is_batch)?.bytes);
        Some(entries.filter_map(|(_, reply)| Some(reply?.into_owned())).collect())
    }
}

fn coordinator(hosts: &[Host], node: usize, key: &Key) -> Option<usize> {
    Host::at(hosts, *hosts[node].preference_list(key).0.first()?)
}

fn filler(format: Format, keys: &[Key], rng: &mut Rng) -> Vec<u8> {
    let (key, mut datagram) = (keys[rng.index(keys.len())], Vec::new());
    let operation = match rng.index(4) {
        0 => Operation::Get { key },
        1 => Operation::Remove { key },
        _ => Operation::Put { key, value: Value { bytes: &[b'f'; 400], version: 0 } },
    };
    wire::encode_request(&Request { format, id: marked_id(FILLER_MARK, rng), operation }, &mut datagram);
    datagram
}

fn marked_id(mark: [u8; 8], rng: &mut Rng) -> MessageId {
    MessageId((u128::from(u64::from_be_bytes(mark)) << 64 | u128::from(rng.roll())).to_be_bytes())
}
