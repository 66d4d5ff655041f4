//! Batched requests in both formats, their pieces, and batched replies.

use super::wire::{FORMATS, ID, check_reply, check_request, envelope, payload};
use super::{VALUE, encoded, key, push_chunk, tagged};
use std::sync::Arc;
use violet::requests::pieces::{PIECES_BYTES_MAX, PartialBatches};
use violet::storage::Budget;
use violet::time::{Duration, Instant};
use violet_client::wire::batch::request_pieces::Piece;
use violet_client::wire::batch::{self, Batch};
use violet_client::{Format, Operation, Request, Response, Status, wire};

const RAW: u8 = 0;
const PROTOBUF_PAYLOAD: u8 = 1;
const REPLIES: u8 = 2;
/// Raw request pieces, framed like the requests of a batch. The first byte of each selects its host and its delay.
const PIECES: u8 = 3;

pub fn check(input: &[u8]) -> Option<()> {
    match input {
        [RAW, datagram @ ..] => check_requests(Format::Raw, datagram),
        [PROTOBUF_PAYLOAD, payload @ ..] => check_requests(Format::Protobuf, &envelope(payload)),
        [REPLIES, value @ ..] => check_replies(value),
        [PIECES, datagrams @ ..] => check_pieces(datagrams),
        _ => None,
    }
}

fn check_requests(format: Format, datagram: &[u8]) -> Option<()> {
    let requests = batch::requests(format, datagram).ok()?;
    let mut batch = Batch::default();
    for request in requests.clone() {
        assert!(batch.push(request), "the decoder accepts more than the encoder");
        check_request(request);
    }
    assert!(!batch.is_empty());
    let again = encoded(|out| batch.encode(format, ID, out));
    assert!(batch::requests(format, &again).expect("an encoded batch decodes").eq(requests));
    Some(())
}

fn check_pieces(datagrams: &[u8]) -> Option<()> {
    let (budget, mut now, mut completed) = (Arc::new(Budget::new(1 << 30)), Instant::ZERO, None);
    let mut pieces = PartialBatches::new(Arc::clone(&budget));
    for datagram in batch::requests_in(datagrams).ok()? {
        let (piece, host) = (Piece::decode(Format::Raw, datagram)?, datagram[0]);
        for format in FORMATS {
            assert_eq!(Piece::decode(format, &encoded(|out| piece.encode(format, ID, out))), Some(piece));
        }
        now = now + Duration::from_millis(host.into());
        pieces.expire(now);
        if let Some(value) = pieces.add(now, ([10, 0, 0, host].into(), host), &piece) {
            assert_eq!(
                (value.len(), &value[piece.whole.range_of(piece.index)]),
                (piece.whole.bytes(), piece.bytes)
            );
            completed = piece.whole.matches(&value).then_some(());
        }
        assert!(budget.used_bytes() <= PIECES_BYTES_MAX);
    }
    pieces.expire(Instant::FAR);
    assert_eq!(budget.used_bytes(), 0);
    completed
}

fn check_replies(value: &[u8]) -> Option<()> {
    let mut again = Vec::new();
    for (index, reply) in batch::replies(value) {
        again.push(index as u8);
        push_chunk(&mut again, reply.unwrap_or_default());
        for format in FORMATS {
            reply.and_then(|reply| check_reply(format, Operation::Get { key: key() }.command() as u8, reply));
        }
    }
    assert!(value.starts_with(&again));
    assert!(batch::pieces::Reassembly::default().replies(value).count() <= batch::replies(value).count());
    (value == again).then_some(())
}

pub fn seeds() -> Vec<Vec<u8>> {
    let key = key();
    let operations =
        [Operation::Get { key }, Operation::Put { key, value: VALUE }, Operation::Remove { key }];
    let reply = Response { value: Some(VALUE), ..Response::of_status(ID, Status::Success) };
    let of_size = |count: usize| {
        let (mut batch, mut replies) = (Batch::default(), vec![REPLIES]);
        for index in 0..count {
            let request = Request { format: FORMATS[index % 2], id: ID, operation: operations[index % 3] };
            assert!(batch.push(&encoded(|out| wire::encode_request(&request, out))));
            replies.push(index as u8);
            push_chunk(&mut replies, &encoded(|out| wire::encode_response(request.format, &reply, out)));
        }
        let [raw, protobuf] = FORMATS.map(|format| encoded(|out| batch.encode(format, ID, out)));
        let mut pieces = vec![PIECES];
        batch
            .cut(100 + batch.bytes() / 3)
            .for_each(|piece| push_chunk(&mut pieces, &encoded(|out| piece.encode(Format::Raw, ID, out))));
        [tagged(RAW, &raw), tagged(PROTOBUF_PAYLOAD, payload(&protobuf)), replies, pieces]
    };
    [1, 3, batch::REQUESTS_MAX].into_iter().flat_map(of_size).collect()
}
