//! Sends malformed datagrams, and checks that the servers stay alive.
//!
//! Raw and protobuf share a port on many servers, so bytes meant as garbage can be a raw command. The
//! byte at the command's place (the 17th) is therefore never one that destroys something.

use std::net::UdpSocket;
use std::time::Duration;

use violet_client::wire::{Accept, decode_request, decode_response};
use violet_client::{Format, Key, MessageId, Operation, Request, Status, Value};

use crate::session::cluster::{Cluster, Finding, StageResult, fail};
use crate::session::watch::{Awaited, BadReply};
use violet_measure::raw_datagram::{self, Field};

/// How long to wait for a reply that is not expected.
const SILENCE: Duration = Duration::from_millis(200);
/// Lengths around the borders of headers, packets, buffers and fields.
const LENGTHS: [usize; 33] = [
    0, 1, 2, 3, 15, 16, 17, 18, 33, 48, 49, 50, 51, 52, 82, 83, 84, 127, 128, 129, 1_472, 1_473, 8_192,
    9_000, 10_052, 15_051, 16_383, 16_384, 16_385, 32_768, 65_505, 65_506, 65_507,
];
/// Mutated datagrams that are sent in one go.
const MUTATIONS: usize = 400;
/// The offset of the command byte in a raw request.
const COMMAND_AT: usize = 16;
/// A command that no server knows.
const HARMLESS: u8 = 0x63;

/// Sends each kind of malformed datagram for the current format.
pub fn malformed(cluster: &mut Cluster) -> StageResult {
    lengths(cluster)?;
    random_bytes(cluster)?;
    match cluster.format {
        Format::Raw => raw(cluster)?,
        Format::Protobuf => protobuf(cluster)?,
    }
    mutations(cluster)
}

/// Sends one datagram, ignores any reply, and checks that the server is still alive.
fn send_and_probe(cluster: &mut Cluster, server: usize, bytes: &[u8], what: &str) -> StageResult {
    let socket = cluster.socket()?;
    cluster.send(&socket, server, bytes, what);
    cluster.still_alive(server)
}

/// Sends one of many datagrams. On loopback a probe after each is cheap, and identifies the one that kills a server.
fn send_in_series(
    cluster: &Cluster,
    socket: &UdpSocket,
    server: usize,
    bytes: &[u8],
    what: &str,
) -> StageResult {
    cluster.send(socket, server, bytes, what);
    if cluster.is_on_loopback() { cluster.still_alive(server) } else { Ok(()) }
}

fn lengths(cluster: &mut Cluster) -> StageResult {
    for fill in [0x00, 0xff, 0x0a] {
        for length in LENGTHS {
            let mut bytes = vec![fill; length];
            if let Some(command) = bytes.get_mut(COMMAND_AT) {
                *command = HARMLESS;
                // In the raw format this is a request, so it needs an ID of its own.
                bytes[8..12].copy_from_slice(&cluster.random.bytes(4));
            }
            let via = cluster.any();
            let what = match length {
                0 => "an empty datagram".to_owned(),
                1 => format!("the byte {fill:#04x}"),
                _ => format!("{length} bytes of {fill:#04x}"),
            };
            send_and_probe(cluster, via, &bytes, &what)?;
        }
    }
    Ok(())
}

fn random_bytes(cluster: &mut Cluster) -> StageResult {
    for length in [13_000, 100, 1_000, 65_507] {
        let mut bytes = cluster.random.bytes(length);
        bytes[COMMAND_AT] = HARMLESS;
        let via = cluster.any();
        send_and_probe(cluster, via, &bytes, &format!("{length} random bytes"))?;
    }
    Ok(())
}

/// Sends valid requests with flipped bits or truncated.
fn mutations(cluster: &mut Cluster) -> StageResult {
    let socket = cluster.socket()?;
    let key = cluster.fresh_key();
    for _ in 0..MUTATIONS {
        let value = cluster.random.bytes(20);
        let mut packet = match cluster.random.below(3) {
            0 => cluster.packet(Operation::Put { key, value: Value { bytes: &value, version: 1 } }),
            1 => cluster.packet(Operation::Get { key }),
            _ => cluster.packet(Operation::Remove { key }),
        };
        let length = packet.bytes.len();
        if cluster.random.below(4) == 0 {
            packet.bytes.truncate(cluster.random.below(length));
        } else {
            for _ in 0..=cluster.random.below(3) {
                packet.bytes[cluster.random.below(length)] ^= 1 << cluster.random.below(8);
            }
        }
        // A flip must not turn a raw command into SHUTDOWN or WIPEOUT.
        if let Some(command @ 4..=5) = packet.bytes.get_mut(COMMAND_AT) {
            *command = HARMLESS;
        }
        // A flip may have made a valid PUT of another key.
        if let Ok(Request { operation: Operation::Put { key, .. }, .. }) =
            decode_request(&packet.bytes, Accept::Auto)
        {
            cluster.will_write([key]);
        }
        let via = cluster.any();
        send_in_series(cluster, &socket, via, &packet.bytes, &format!("a corrupted {}", packet.what))?;
    }
    cluster.live().into_iter().try_for_each(|server| cluster.still_alive(server))
}

/// Raw PUTs that are shorter or longer than their length field says.
pub fn raw_puts(cluster: &mut Cluster) -> StageResult {
    let key = cluster.fresh_key();
    let value = cluster.random.bytes(100);
    for (bytes, what) in [
        (51 + value.len() - 1, "a PUT of length 100 with 99 bytes"),
        (49, "a PUT of 49 bytes, without a length field"),
        (50, "a PUT of 50 bytes, with half a length field"),
    ] {
        let whole = cluster.packet(Operation::Put { key, value: Value { bytes: &value, version: 0 } }).bytes;
        refused(cluster, &whole[..bytes], what)?;
    }
    let via = cluster.any();
    cluster.get_nothing(via, key)?;
    padded_put(cluster, key)
}

fn raw(cluster: &mut Cluster) -> StageResult {
    raw_puts(cluster)?;
    // The clients of 2015 send management commands without a key.
    without_key(cluster, Operation::Unknown(99), Status::UnknownCommand)?;
    if !cluster.wiping.is_allowed() {
        return Ok(());
    }
    match without_key(cluster, Operation::Wipeout, Status::Success) {
        Err(Finding::Skip(reason)) => {
            cluster.note(reason);
            Ok(())
        }
        other => other,
    }
}

/// Each request has a fresh ID. The reply to an unknown command has the bytes of a WIPEOUT with the same ID, which a Violet
/// node would drop as an echo.
fn without_key(cluster: &mut Cluster, operation: Operation<'_>, status: Status) -> StageResult {
    let mut packet = cluster.packet(operation);
    packet.bytes.truncate(17);
    packet.what = format!("command {} in 17 bytes", packet.command);
    let via = cluster.any();
    cluster.expect_packet(via, packet, status)?;
    Ok(())
}

/// Checks that a malformed raw PUT is refused. In 2016, silence or a code from 7 up earned full marks, codes 1 to 6
/// half, and success none.
fn refused(cluster: &mut Cluster, bytes: &[u8], what: &str) -> StageResult {
    let via = cluster.any();
    for (from, reply) in cluster.listen(via, bytes, what, SILENCE, Duration::ZERO)? {
        match decode_response(Format::Raw, 1, &reply).map(|response| response.status.code(Format::Raw)) {
            Ok(0) => return fail(format!("{what} is answered with success")),
            Ok(code @ 1..=6) => cluster.note(format!(
                "{what} is answered with code {code}; prefer no reply, or a code from 7 to 127"
            )),
            Ok(_) => {}
            Err(_) => {
                let id = bytes.first_chunk().copied().map(MessageId);
                let awaited = Awaited { format: Format::Raw, command: 1, id, request: bytes };
                let reply = BadReply::new(&awaited, Some(from), &reply);
                return Err(Finding::BadReply(what.to_owned(), Box::new(reply)));
            }
        }
    }
    Ok(())
}

/// The fixed datagram of 83 bytes of the 2016 clients: 8 bytes of value and padding behind them.
fn padded_put(cluster: &mut Cluster, key: Key) -> StageResult {
    let value = cluster.random.bytes(8);
    let mut packet = cluster.packet(Operation::Put { key, value: Value { bytes: &value, version: 0 } });
    packet.bytes.resize(83, 0);
    packet.what = "PUT of 8 bytes padded to 83".to_owned();
    let via = cluster.any();
    cluster.expect_packet(via, packet, Status::Success)?;
    let via = cluster.any();
    cluster.get(via, key, &value, 0)
}

fn protobuf(cluster: &mut Cluster) -> StageResult {
    bad_checksum(cluster)?;
    truncated(cluster)?;
    unknown_fields(cluster)?;
    field_order(cluster)?;
    broken_payload(cluster)
}

/// A wrong checksum: no answer, and nothing is stored.
fn bad_checksum(cluster: &mut Cluster) -> StageResult {
    let key = cluster.fresh_key();
    for server in cluster.live() {
        let mut packet =
            cluster.packet(Operation::Put { key, value: Value { bytes: b"damaged", version: 1 } });
        let last = packet.bytes.len() - 8;
        packet.bytes[last] ^= 1;
        let replies =
            cluster.listen(server, &packet.bytes, "a PUT with a wrong checksum", SILENCE, Duration::ZERO)?;
        if !replies.is_empty() {
            let place = cluster.servers[server];
            return fail(format!("{place} answers a PUT with a wrong checksum; it must be dropped"));
        }
    }
    let via = cluster.any();
    cluster
        .get_nothing(via, key)
        .map_err(|finding| finding.during("a PUT with a wrong checksum was executed"))
}

fn truncated(cluster: &mut Cluster) -> StageResult {
    let key = cluster.fresh_key();
    let put = Operation::Put { key, value: Value { bytes: b"cut short", version: 1 } };
    let socket = cluster.socket()?;
    for length in 0..cluster.packet(put).bytes.len() {
        let (via, whole) = (cluster.any(), cluster.packet(put).bytes);
        send_in_series(
            cluster,
            &socket,
            via,
            &whole[..length],
            &format!("a PUT truncated to {length} bytes"),
        )?;
    }
    for server in cluster.live() {
        cluster.still_alive(server)?;
    }
    let via = cluster.any();
    cluster.get_nothing(via, key)
}

/// Checks that unknown protobuf fields are ignored, because several student clients add their own.
fn unknown_fields(cluster: &mut Cluster) -> StageResult {
    let key = cluster.fresh_key();
    let fields = [
        Field::Varint(1, 1),
        Field::Bytes(2, key.as_bytes()),
        Field::Varint(5, 77),
        Field::Bytes(6, b"extra"),
        Field::Fixed64(7, 1),
        Field::Fixed32(8, 1),
        Field::Bytes(3, b"kept"),
        Field::Varint(4, 12),
        Field::Bytes(100, b"more"),
    ];
    let packet = cluster.crafted(1, &fields, "PUT with unknown fields");
    let via = cluster.any();
    cluster.expect_packet(via, packet, Status::Success)?;
    let via = cluster.any();
    cluster.get(via, key, b"kept", 12)
}

/// Checks that the fields of the request and the envelope are accepted in reverse order.
fn field_order(cluster: &mut Cluster) -> StageResult {
    let key = cluster.fresh_key();
    let fields = [
        Field::Varint(4, 9),
        Field::Bytes(3, b"order"),
        Field::Bytes(2, key.as_bytes()),
        Field::Varint(1, 1),
    ];
    let mut packet = cluster.crafted(1, &fields, "PUT with its fields in reverse order");
    let payload = raw_datagram::message(&fields);
    let sum = violet_client::wire::protobuf::checksum(&packet.id.0, &payload);
    packet.bytes = raw_datagram::message(&[
        Field::Fixed64(3, sum),
        Field::Bytes(2, &payload),
        Field::Bytes(1, &packet.id.0),
    ]);
    let socket = cluster.socket()?;
    let via = cluster.any();
    let reply = cluster.deliver(&socket, via, &packet)?;
    cluster.insist(&packet.what, via, &reply, Status::Success)?;
    let via = cluster.any();
    cluster.get(via, key, b"order", 9)
}

/// Sends valid envelopes with malformed payloads. Any reply or none is accepted, because protobuf libraries differ in
/// what they parse.
fn broken_payload(cluster: &mut Cluster) -> StageResult {
    let key = cluster.fresh_key();
    let good =
        raw_datagram::message(&[Field::Varint(1, 1), Field::Bytes(2, key.as_bytes()), Field::Bytes(3, b"x")]);
    let mut endless = good.clone();
    endless.extend([0x22, 0xff, 0xff, 0xff, 0xff, 0x7f]);
    let mut group = good.clone();
    group.extend([0x7b, 0x7c]);
    let payloads: [(&str, &[u8]); 4] = [
        ("a request truncated in its key", &good[..good.len() - 6]),
        ("a request whose length field exceeds its size", &endless),
        ("a request with a protobuf group", &group),
        ("ten bytes of 0xff", &[0xff; 10]),
    ];
    for (what, payload) in payloads {
        let id = cluster.fresh_id();
        let via = cluster.any();
        send_and_probe(cluster, via, &raw_datagram::envelope(id, payload), what)?;
    }
    Ok(())
}
