//! The bulk TCP protocol: handshake, framing, and the requests and responses inside the frames.

use super::{VALUE, VERSION, encoded, flip_bit, key, tagged};
use std::sync::LazyLock;
use violet_client::members::MemberId;
use violet_client::members::conversation::{BulkKey, Conversation, Heard, Hello};
use violet_client::members::import::{self, NodeStatus, Outcome};
use violet_client::members::paging::{Page, PageRequest, Summary};
use violet_client::members::questions::{self, Answer, Copied, DIGEST_LEAVES, Listed, Request};
use violet_client::members::room::{Demand, Room};

/// For these two, the next byte is the read size and the rest is the stream.
const TO_RESPONDER: u8 = 0;
const TO_INITIATOR: u8 = 1;
/// A body that the target sends over an authenticated connection.
const FRAME: u8 = 2;
const REQUEST: u8 = 3;
const IMPORT: u8 = 5;
const SUMMARY_REQUEST: u8 = 6;
const PAGE_REQUEST: u8 = 7;
const KEYS: u8 = 9;
const RECORDS: u8 = 10;
const SUMMARIES: u8 = 11;
const PAGE: u8 = 12;
const STATUS: u8 = 13;
const OUTCOMES: u8 = 14;
const DEMAND: u8 = 18;
const ROOM: u8 = 19;

static KEY: LazyLock<BulkKey> = LazyLock::new(|| BulkKey::new(1, &[1; 32]));

pub fn check(input: &[u8]) -> Option<()> {
    match input {
        [TO_RESPONDER, size, stream @ ..] => check_stream(responder, *size, stream),
        [TO_INITIATOR, size, stream @ ..] => check_stream(initiator, *size, stream),
        [FRAME, body @ ..] => {
            let [mut stream, _] = exchange(body);
            assert_eq!(receive(&mut responder(), usize::MAX, &stream), [body]);
            flip_bit(&mut stream);
            assert!(receive(&mut responder(), usize::MAX, &stream).is_empty());
            Some(())
        }
        [tag, body @ ..] => check_body(*tag, body),
        [] => None,
    }
}

/// The result does not depend on how TCP segments the stream.
fn check_stream(endpoint: fn() -> Conversation, size: u8, stream: &[u8]) -> Option<()> {
    let frames = receive(&mut endpoint(), usize::MAX, stream);
    assert_eq!(receive(&mut endpoint(), usize::from(size) + 1, stream), frames);
    (!frames.is_empty()).then_some(())
}

/// Encoding what was decoded reproduces the input, apart from fixed fields that are copied.
fn check_body(tag: u8, body: &[u8]) -> Option<()> {
    let mut out = Vec::new();
    match tag {
        REQUEST => Request::decode(body)?.encode(&mut out),
        IMPORT => {
            out.extend(body.iter().take(1 + size_of::<u64>()));
            import::decode_request(body, |_, record| questions::push_record(&mut out, record))?;
        }
        SUMMARY_REQUEST => out = Summary::request(&Summary::requested(body)?),
        PAGE_REQUEST => out = PageRequest::decode(body)?.encode(),
        KEYS | RECORDS => {
            let mut answer = Answer::new(&mut out);
            let covered = if tag == KEYS {
                let (covered, keys) = questions::keys(body)?;
                keys.iter().for_each(|key| answer.list(key));
                covered
            } else {
                questions::records(body, |record| answer.copy(record))?
            };
            out[..4].copy_from_slice(&(covered as u32).to_le_bytes());
        }
        SUMMARIES => Summary::decode_all(body)?.iter().for_each(|summary| summary.encode(&mut out)),
        PAGE => {
            let page = Page::decode(body)?;
            out.extend(page.body);
            Page::finish(&mut out, page.cursor, page.is_complete);
        }
        STATUS => {
            NodeStatus::decode(body)?.encode(&mut out);
            // Later nodes may send more fields.
            out.extend(&body[out.len()..]);
        }
        OUTCOMES => {
            out.extend(import::decode_response(body)?.0.into_iter().map(|outcome| outcome as u8));
            out.extend(body.last());
        }
        _ => out = reencode_restore_message(tag, body)?,
    }
    assert_eq!(out, body);
    Some(())
}

/// The messages of `restore`.
fn reencode_restore_message(tag: u8, body: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    match tag {
        DEMAND => {
            let demand = Demand::decode(body)?;
            assert!(demand.cost(|bytes| bytes) <= demand.cost(|bytes| 2 * bytes));
            out = demand.encode();
        }
        ROOM => {
            Room::decode(body)?.encode(&mut out);
            out.extend(&body[out.len()..]);
        }
        _ => return None,
    }
    Some(out)
}

fn initiator() -> Conversation {
    let (sender, receiver) = (MemberId(1), MemberId(2));
    Conversation::ask(
        KEY.clone(),
        Hello { newest: 1, key: [0; 4], sender, receiver, generation: 1, nonce: [1; 16] },
    )
}

fn responder() -> Conversation {
    Conversation::answer(KEY.clone(), MemberId(2), 1, [2; 16])
}

/// The streams that the initiator and the responder send: a handshake and one frame each.
fn exchange(body: &[u8]) -> [Vec<u8>; 2] {
    let (mut initiator, mut responder) = (initiator(), responder());
    let mut request = initiator.hello().to_vec();
    assert_eq!(responder.feed(&request), Ok(Heard::Hello));
    let mut response = encoded(|out| responder.greet(out));
    assert_eq!(initiator.feed(&response), Ok(Heard::Hello));
    initiator.greet(&mut request);
    initiator.seal(body, &mut request).expect("inputs are smaller than a frame");
    responder.seal(body, &mut response).expect("inputs are smaller than a frame");
    [request, response]
}

/// The authentic frames before the first error.
fn receive(endpoint: &mut Conversation, read_bytes: usize, mut stream: &[u8]) -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    while !stream.is_empty() {
        assert_ne!(endpoint.wanted(), 0, "the connection would stall");
        let (read, rest) = stream.split_at(endpoint.wanted().min(read_bytes).min(stream.len()));
        stream = rest;
        match endpoint.feed(read) {
            Ok(Heard::Frame) => frames.push(endpoint.take_frame()),
            Ok(Heard::Part | Heard::Hello | Heard::Proof) => {}
            Err(_) => break,
        }
    }
    frames
}

pub fn seeds() -> Vec<Vec<u8>> {
    let (key, leaves) = (key(), [3; DIGEST_LEAVES]);
    let listed = Listed { partition: 1, key, version: VERSION, removed: false, contents: 5 };
    let record = Copied { partition: 1, key, version: VERSION, value: Some(VALUE), is_set: false };
    let with_records = |mut out: Vec<u8>| {
        for record in [record, Copied { value: None, ..record }, Copied { is_set: true, ..record }] {
            questions::push_record(&mut out, &record);
        }
        out
    };
    let [request, response] = exchange(b"body");
    let seeds = [
        (TO_RESPONDER, tagged(6, &request)),
        (TO_INITIATOR, tagged(6, &response)),
        (FRAME, b"body".to_vec()),
        (REQUEST, encoded(|out| Request::Records(vec![(1, key)]).encode(out))),
        (IMPORT, with_records(encoded(|out| import::begin_request(1, out)))),
        (SUMMARY_REQUEST, Summary::request(&[1, 2])),
        (PAGE_REQUEST, PageRequest { with_values: true, cursor: 1, ranges: vec![(1, 2)] }.encode()),
        (KEYS, encoded(|out| Answer::new(out).list(&listed))),
        (RECORDS, with_records(encoded(|out| Answer::new(out).cover()))),
        (SUMMARIES, encoded(|out| Summary { is_complete: true, records: 1, leaves }.encode(out))),
        (PAGE, encoded(|out| Page::finish(out, 1, true))),
        (STATUS, encoded(|out| NodeStatus::default().encode(out))),
        (OUTCOMES, vec![Outcome::Stored as u8, Outcome::WrongLayout as u8, 0]),
        (DEMAND, Demand { records: [(10, 2), (20, -1)].into() }.encode()),
        (ROOM, encoded(|out| Room::default().encode(out))),
    ];
    seeds.iter().map(|(tag, bytes)| tagged(*tag, bytes)).collect()
}
