//! The reply cache must not answer a request that it has never seen.
//!
//! The concurrent stages use IDs that differ in a few bytes, and share sockets. A cache that merges such requests would
//! make them report lost writes, so this stage runs first.

use violet_client::{Key, MessageId, Operation, Status, Value};

use crate::session::cluster::{Cluster, Finding, Packet, StageResult, fail};
use violet_measure::raw_datagram::replace_id;

/// Requests with different IDs are all executed, however similar the IDs or the payloads are.
pub fn distinct_ids(cluster: &mut Cluster) -> StageResult {
    let key = cluster.fresh_key();
    let ids = [cluster.fresh_id(), cluster.fresh_id()];
    if !executes_both(cluster, key, ids, 1)? {
        return fail(
            "the second PUT from one socket was not executed, although it had a new message ID; key the reply \
             cache by the ID, not by the client's address",
        );
    }
    for position in 0..size_of::<MessageId>() {
        let ids = neighbors(cluster, position, *b"ab");
        if !executes_both(cluster, key, ids, 2 + position as u8)? {
            return fail(format!(
                "two PUTs whose message IDs differ only in byte {position} were taken for one request; key the \
                 reply cache by all 16 bytes"
            ));
        }
    }
    let ids = neighbors(cluster, 8, [0xfe, 0xff]);
    if !executes_both(cluster, key, ids, 0)? {
        return fail(
            "two PUTs whose message IDs differ only in a byte that is invalid UTF-8 were taken for one request; key \
             the reply cache by bytes, not by text",
        );
    }
    same_payload(cluster, key)
}

/// Two fresh IDs that differ in one byte.
fn neighbors(cluster: &mut Cluster, position: usize, bytes: [u8; 2]) -> [MessageId; 2] {
    let mut id = cluster.fresh_id();
    bytes.map(|byte| {
        id.0[position] = byte;
        id
    })
}

fn put(cluster: &mut Cluster, id: MessageId, key: Key, bytes: &[u8]) -> Packet {
    let mut packet = cluster.packet(Operation::Put { key, value: Value { bytes, version: 1 } });
    replace_id(cluster.format, id, &mut packet.bytes);
    Packet { id, ..packet }
}

/// Sends two PUTs from one socket, with values that no other round has. Returns whether the second took effect.
fn executes_both(cluster: &mut Cluster, key: Key, ids: [MessageId; 2], round: u8) -> Result<bool, Finding> {
    let (socket, via) = (cluster.socket()?, cluster.any());
    let values = [[round, 1], [round, 2]];
    for (id, value) in ids.into_iter().zip(&values) {
        let packet = put(cluster, id, key, value);
        match cluster.deliver(&socket, via, &packet) {
            Err(Finding::BadReply(_, reply)) if reply.id == Some(ids[0]) && id != ids[0] => return Ok(false),
            reply => cluster.insist(&packet.what, via, &reply?, Status::Success)?,
        }
    }
    holds_latest(cluster, via, key, &values[0], &values[1])
}

/// Writes a value, another, and the first again under a new ID.
fn same_payload(cluster: &mut Cluster, key: Key) -> StageResult {
    let via = cluster.any();
    cluster.put(via, key, b"first", 1)?;
    cluster.put(via, key, b"second", 1)?;
    let is_executed = match cluster.put(via, key, b"first", 1) {
        Err(Finding::BadReply(_, reply)) if reply.id.is_some() => false,
        put => put.and_then(|()| holds_latest(cluster, via, key, b"second", b"first"))?,
    };
    if is_executed {
        return Ok(());
    }
    fail(
        "a PUT with a new message ID was not executed, because an earlier one had the same payload; key the reply \
         cache by the ID",
    )
}

/// Whether a key has its latest value rather than the previous one. Anything else is a failure.
fn holds_latest(
    cluster: &mut Cluster,
    via: usize,
    key: Key,
    previous: &[u8],
    latest: &[u8],
) -> Result<bool, Finding> {
    if cluster.ask(via, Operation::Get { key })?.value.as_deref() == Some(previous) {
        return Ok(false);
    }
    cluster.get(via, key, latest, 1).map(|()| true)
}
