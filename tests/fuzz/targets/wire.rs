//! Requests and replies in both client formats, and the structured values in replies.

use super::{VALUE, chunks, encoded, flip_bit, key, push_chunk, tagged};
use violet::requests::scan::cursor::Cursor;
use violet_client::placement::Pages;
use violet_client::wire::access::{Proof, RefusalReply, Seal, Sealed};
use violet_client::wire::item::{Command, Expiry, Verb};
use violet_client::wire::placement::{Page, TableMember, TableShape, encode_page};
use violet_client::wire::protobuf::{self, Envelope};
use violet_client::wire::text_parts::{self, Reassembly};
use violet_client::wire::{self, Accept, DropReason, Rejected, scan};
use violet_client::{
    AccessKey, Context, Format, MessageId, Operation, Refusal, Request, Response, Siblings, Status,
};

pub const ID: MessageId = MessageId([7; 16]);
pub const FORMATS: [Format; 2] = [Format::Raw, Format::Protobuf];

const REQUEST: u8 = 0;
const REQUEST_PAYLOAD: u8 = 1;
/// The next byte is the command, which a raw reply does not contain.
const RAW_REPLY: u8 = 2;
const PROTOBUF_REPLY: u8 = 3;
const REPLY_PAYLOAD: u8 = 4;
const SIBLINGS: u8 = 5;
const PLACEMENT: u8 = 6;
const SEALED: u8 = 7;
const REFUSAL: u8 = 8;
const TEXT_PARTS: u8 = 9;
const ITEM: u8 = 10;
const ITEM_PAYLOAD: u8 = 11;
const SCAN: u8 = 12;
const SCAN_PAYLOAD: u8 = 13;
const SCAN_PAGE: u8 = 14;

pub fn check(input: &[u8]) -> Option<()> {
    match input {
        [REQUEST, datagram @ ..] => check_request(datagram),
        [REQUEST_PAYLOAD, payload @ ..] => {
            check_checksum(payload);
            check_request(&envelope(payload))
        }
        [RAW_REPLY, command, datagram @ ..] => check_reply(Format::Raw, *command, datagram),
        [PROTOBUF_REPLY, datagram @ ..] => check_reply(Format::Protobuf, 0, datagram),
        [REPLY_PAYLOAD, payload @ ..] => check_reply(Format::Protobuf, 0, &envelope(payload)),
        [SIBLINGS, field @ ..] => {
            let siblings = Siblings::decode(field).ok()?;
            assert_eq!(encoded(|out| siblings.encode(out).expect("decoded siblings fit")), field);
            Some(())
        }
        [PLACEMENT, pages @ ..] => check_placement(pages),
        [SEALED, datagram @ ..] => check_sealed(datagram),
        [REFUSAL, datagram @ ..] => FORMATS.into_iter().find_map(|format| {
            let reply = RefusalReply::decode(format, datagram)?;
            assert_eq!(RefusalReply::decode(format, &encoded(|out| reply.encode(format, out))), Some(reply));
            Some(())
        }),
        [TEXT_PARTS, parts @ ..] => {
            let mut reassembly = Reassembly::default();
            chunks(parts).find_map(|part| reassembly.add(part)).map(|text| assert!(text.len() < parts.len()))
        }
        [ITEM, datagram @ ..] => check_item(Format::Raw, datagram),
        [ITEM_PAYLOAD, payload @ ..] => check_item(Format::Protobuf, &envelope(payload)),
        [SCAN, datagram @ ..] => check_scan(Format::Raw, datagram),
        [SCAN_PAYLOAD, payload @ ..] => check_scan(Format::Protobuf, &envelope(payload)),
        [SCAN_PAGE, field @ ..] => {
            let _ = scan::Page::decode_with_report(field);
            scan::Page::decode(field).map(|page| assert_eq!(encoded(|out| page.encode(out)), field))
        }
        _ => None,
    }
}

fn check_scan(format: Format, datagram: &[u8]) -> Option<()> {
    const PARTITIONS: u16 = 2_048;
    let query = scan::Query::decode(format, datagram).ok()?;
    assert_eq!(scan::Query::decode(format, &encoded(|out| query.encode(format, ID, out))), Ok(query));
    let cursor = Cursor::decode(query.cursor, PARTITIONS)?;
    assert!(query.cursor.is_empty() || cursor.encode(PARTITIONS) == query.cursor);
    Some(())
}

fn check_item(format: Format, datagram: &[u8]) -> Option<()> {
    let (key, command) = Command::decode(format, datagram).ok()?;
    let again = encoded(|out| command.encode(format, ID, out));
    assert_eq!(Command::decode(format, &again), Ok((key, command)));
    Some(())
}

pub fn check_request(datagram: &[u8]) -> Option<()> {
    let [raw, protobuf] = [Accept::Raw, Accept::Protobuf].map(|accept| {
        let request = wire::decode_request(datagram, accept).ok()?;
        if let Operation::Put { value, .. } = request.operation {
            assert!(value.bytes.len() <= request.format.value_bytes_max());
        }
        let again = encoded(|out| wire::encode_request(&request, out));
        assert_eq!(wire::decode_request(&again, accept), Ok(request));
        Some(request)
    });
    let detected = wire::decode_request(datagram, Accept::Auto).ok()?;
    assert_eq!(Some(detected), protobuf.or(raw));
    Some(())
}

pub fn check_reply(format: Format, command: u8, datagram: &[u8]) -> Option<()> {
    let reply = wire::decode_response(format, command.into(), datagram).ok()?;
    let again = encoded(|out| wire::encode_response(format, &reply, out));
    assert_eq!(wire::decode_response(format, command.into(), &again), Ok(reply));
    Some(())
}

/// Only the datagram that the key's holder would have sent verifies.
fn check_sealed(datagram: &[u8]) -> Option<()> {
    let (sealed, key) = (Sealed::decode(datagram)?, AccessKey::cluster(&[1; 32]));
    let authentic = encoded(|out| sealed.seal.encode(Some(&key), sealed.request, out));
    assert_eq!(sealed.is_signed_with(&key), authentic == datagram);
    Some(())
}

/// An envelope with a corrupt payload is dropped, and never executed as a raw request.
fn check_checksum(payload: &[u8]) {
    if !payload.is_empty() {
        let mut datagram = envelope(payload);
        let end = datagram.len() - 1 - size_of::<u64>();
        flip_bit(&mut datagram[end - payload.len()..end]);
        assert_eq!(wire::decode_request(&datagram, Accept::Auto), Err(Rejected::Drop(DropReason::Checksum)));
    }
}

fn check_placement(input: &[u8]) -> Option<()> {
    let mut pages = Pages::default();
    let placement = chunks(input).find_map(|page| pages.take(&Page::decode(page).ok()?).ok()?)?;
    let mut replicas = (0..placement.partitions()).flat_map(|partition| placement.replicas_of(partition));
    assert!(replicas.all(|member| usize::from(*member) < placement.members().len()));
    assert!(placement.holders(input).next().is_some());
    Some(())
}

/// Wraps any payload in a protobuf envelope with a correct checksum.
pub fn envelope(payload: &[u8]) -> Vec<u8> {
    // Postcard and protobuf use the same varints.
    let length = postcard::to_extend(&payload.len(), Vec::new()).expect("a vector grows");
    let checksum = protobuf::checksum(&ID.0, payload).to_le_bytes();
    [&[0x0a, 16][..], &ID.0, &[0x12], &length, payload, &[0x19], &checksum].concat()
}

pub fn payload(datagram: &[u8]) -> &[u8] {
    Envelope::parse(datagram).expect("an envelope").payload
}

pub fn seeds() -> Vec<Vec<u8>> {
    let (key, context) = (key(), Context::parse(b"context").expect("a short context"));
    let mut seeds = Vec::new();
    for operation in [
        Operation::Put { key, value: VALUE },
        Operation::Get { key },
        Operation::Remove { key },
        Operation::Wipeout,
        Operation::GetStats,
        Operation::PutWithContext { key, context, value: VALUE },
        Operation::GetSiblings { key },
        Operation::Locate { key },
        Operation::GetPlacement { offset: 8 },
    ] {
        let [raw, protobuf] = FORMATS
            .map(|format| encoded(|out| wire::encode_request(&Request { format, id: ID, operation }, out)));
        seeds.extend([
            tagged(REQUEST, &raw),
            tagged(REQUEST, &protobuf),
            tagged(REQUEST_PAYLOAD, payload(&protobuf)),
        ]);
    }
    for (verb, name, expiry, initial) in [
        (Verb::Set, &[b'n'; 250][..], Expiry::AfterMs(1), None),
        (Verb::Increment, b"counter", Expiry::Keep, Some(2)),
    ] {
        let command = Command { verb, name, value: VALUE, expiry, token: 3, delta: 4, initial };
        let [raw, protobuf] = FORMATS.map(|format| encoded(|out| command.encode(format, ID, out)));
        seeds.extend([tagged(ITEM, &raw), tagged(ITEM_PAYLOAD, payload(&protobuf))]);
    }
    // This cursor is inside a partition, and has one source.
    let query = scan::Query { cursor: &[1; 25], prefix: b"user:", page_bytes: 9_000 };
    let [raw, protobuf] = FORMATS.map(|format| encoded(|out| query.encode(format, ID, out)));
    let page = encoded(|out| scan::Page { cursor: query.cursor, names: vec![b"a", b"bc"] }.encode(out));
    seeds.extend([tagged(SCAN, &raw), tagged(SCAN_PAYLOAD, payload(&protobuf)), tagged(SCAN_PAGE, &page)]);
    let success = Response::of_status(ID, Status::Success);
    for (operation, reply) in [
        (Operation::Get { key }, Response { value: Some(VALUE), ..success }),
        (Operation::GetPid, Response { pid: Some(1), ..success }),
        (Operation::GetMembershipCount, Response { membership_count: Some(3), ..success }),
        (Operation::IsAlive, Response { status: Status::Overload, overload_wait_ms: Some(5), ..success }),
    ] {
        let [raw, protobuf] = FORMATS.map(|format| encoded(|out| wire::encode_response(format, &reply, out)));
        seeds.push(tagged(RAW_REPLY, &tagged(operation.command() as u8, &raw)));
        seeds.extend([tagged(PROTOBUF_REPLY, &protobuf), tagged(REPLY_PAYLOAD, payload(&protobuf))]);
    }
    let seal = Seal { proof: Proof::ClusterKey, counter: 1, age_ms: 2, cookie: [3; 16] };
    seeds.push(tagged(
        SEALED,
        &encoded(|out| seal.encode(Some(&AccessKey::cluster(&[1; 32])), b"request", out)),
    ));
    let refusal = RefusalReply { id: ID, refusal: Refusal::ClientKeyRequired, cookie: Some(seal.cookie) };
    seeds.extend(FORMATS.map(|format| tagged(REFUSAL, &encoded(|out| refusal.encode(format, out)))));
    let parts = encoded(|out| text_parts::split(&[b't'; 30], 20).for_each(|part| push_chunk(out, &part)));
    seeds.push(tagged(TEXT_PARTS, &parts));
    let siblings = Siblings { context, values: vec![VALUE; 2] };
    seeds.push(tagged(SIBLINGS, &encoded(|out| siblings.encode(out).expect("two values fit"))));

    let shape = TableShape { members: 3, replicas: 2, partitions_log2: 1 };
    let member = |index: u16| TableMember { address: ([127, 0, 0, 1], index + 1).into(), is_alive: true };
    let replica = |partition: u16, rank: usize| partition + rank as u16;
    let page = encoded(|out| encode_page(1, shape, 0, member, replica, out).expect("a valid shape"));
    seeds.push(tagged(PLACEMENT, &encoded(|out| push_chunk(out, &page))));
    seeds
}
