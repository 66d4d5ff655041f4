//! Each recognized mistake, as bytes, with the words that must name it.

use violet_client::wire::protobuf::checksum;

use super::*;
use violet_measure::raw_datagram::{Field, envelope, message};
use violet_measure::values::Random;

const ID: [u8; 16] = *b"\x90bcdefghijklmnop";
const SUCCESS: &[u8] = &[8, 0];
const GET: u32 = 2;
const GETPID: u32 = 7;

fn request(format: Format) -> Vec<u8> {
    match format {
        Format::Protobuf => envelope(MessageId(ID), &[8, 6]),
        Format::Raw => [&ID[..], &[2], &[0; 32]].concat(),
    }
}

fn diagnose(format: Format, command: u32, datagram: &[u8]) -> BadReply {
    let awaited = Awaited { format, command, id: Some(MessageId(ID)), request: &request(format) };
    BadReply::new(&awaited, Some(([127, 0, 0, 1], 9).into()), datagram)
}

fn check(format: Format, command: u32, cases: &[(Vec<u8>, &str)]) {
    for (datagram, expected) in cases {
        let reply = diagnose(format, command, datagram);
        assert!(reply.defect.contains(expected), "expected {expected:?}: {}", reply.text());
        assert_ne!(reply.id, Some(MessageId(ID)), "the decoder accepts the case {expected:?}");
    }
}

fn reply(id: &[u8], payload: &[u8], sum: u64) -> Vec<u8> {
    message(&[Field::Bytes(1, id), Field::Bytes(2, payload), Field::Fixed64(3, sum)])
}

#[test]
fn checksum_mistakes_are_recognized() {
    let right = checksum(&ID, SUCCESS);
    let cases = [
        (right | !0 << 32, "sign-extended"),
        (right.swap_bytes(), "byte order"),
        ((right as u32).swap_bytes().into(), "byte order"),
        (right << 32, "byte order"),
        (0, "never set"),
        (checksum(&[], SUCCESS), "only the payload"),
        (checksum(&ID, &[]), "only the message ID"),
        (checksum(SUCCESS, &ID), "the ID comes first"),
        (checksum(&ID, &[8, 6]), "the request's checksum"),
        (right ^ 0xffff_ffff, "inverted"),
        (right + 1, "CRC-32 (IEEE)"),
    ];
    check(Format::Protobuf, GET, &cases.map(|(sum, words)| (reply(&ID, SUCCESS, sum), words)));
}

#[test]
fn id_mistakes_are_recognized_in_both_formats() {
    let cases = [
        (ID[..8].to_vec(), "truncated to 8 bytes"),
        ([&ID[..12], &[0; 4]].concat(), "truncated to 12 bytes"),
        ([&ID[..8], &[7; 8]].concat(), "only its first 8 bytes match"),
        (vec![0; 16], "never set"),
        (ID.into_iter().rev().collect(), "reversed"),
        (String::from_utf8_lossy(&ID).as_bytes().to_vec(), "converted to text"),
        (vec![7; 16], "even a cached one"),
    ];
    let wrap = |(id, words): (Vec<u8>, _)| (reply(&id, SUCCESS, checksum(&id, SUCCESS)), words);
    check(Format::Protobuf, GET, &cases.clone().map(wrap));
    check(Format::Protobuf, GET, &[([&ID[..], &[0; 2]].concat(), "2 extra bytes")].map(wrap));
    check(Format::Raw, GET, &cases.map(|(id, words)| ([&id[..], &[1]].concat(), words)));
}

#[test]
fn envelope_and_payload_mistakes_are_recognized() {
    let good = envelope(MessageId(ID), SUCCESS);
    let with = |last| message(&[Field::Bytes(1, &ID), Field::Bytes(2, SUCCESS), last]);
    let around = |payload: &[u8]| envelope(MessageId(ID), payload);
    let cases = [
        (Vec::new(), "empty datagram"),
        (SUCCESS.to_vec(), "bare KVResponse"),
        ([&ID[..], SUCCESS].concat(), "bare message ID"),
        ([&request(Format::Protobuf)[..16], &[5]].concat(), "use --format raw"),
        ([&[good.len() as u8], &good[..]].concat(), "length prefix of 1 bytes"),
        ([&[0, 0, 0, good.len() as u8], &good[..]].concat(), "length prefix of 4 bytes"),
        ([&good[..], &[0; 100]].concat(), "100 extra bytes follow"),
        (good[..10].to_vec(), "truncated inside messageID"),
        (good[..21].to_vec(), "truncated inside payload"),
        (good[..28].to_vec(), "truncated inside checkSum"),
        (good[..22].to_vec(), "no checkSum"),
        (good[18..].to_vec(), "no messageID"),
        (with(Field::Varint(3, 1)), "checkSum (field 3) is encoded as varint, not fixed64"),
        (with(Field::Fixed32(3, 1)), "encoded as fixed32"),
        (b"OK".to_vec(), "not valid protobuf from byte 0"),
        (around(&good), "bad payload: it is another Msg"),
        (around(&[0]), "not a valid KVResponse from byte 0"),
        (around(&[8, 0, 0x12, 5, 1]), "truncated inside value"),
        (around(&[8, 0, 0x10, 5]), "value (field 2) is encoded as varint, not bytes"),
    ];
    check(Format::Protobuf, GET, &cases);
}

#[test]
fn raw_layout_mistakes_are_recognized() {
    let after_id = |rest: &[u8]| [&ID[..], rest].concat();
    let cases = [
        (vec![0], "too short"),
        (ID.to_vec(), "the response code must follow"),
        ([&[0], &ID[..]].concat(), "code precedes"),
        (envelope(MessageId(ID), SUCCESS), "use --format protobuf"),
        (after_id(&[0, 2]), "ends inside the length field"),
        (after_id(&[0, 0, 2, 7, 7]), "write 2 as little-endian"),
        (after_id(&[0, 9, 0, 7, 7]), "says 9, but 2 bytes follow"),
    ];
    check(Format::Raw, GET, &cases);
    check(Format::Raw, GETPID, &[(after_id(&[0, 2, 0, 7, 7]), "needs the length 4")]);
}

#[test]
fn a_reply_is_shown_with_its_source_bytes_and_fields() {
    let text = diagnose(Format::Protobuf, GET, &reply(&ID, &[8, 0, 0x12, 1, 0xab], 0)).text();
    let id = hex(&ID);
    let expected = [
        format!("reply of 34 bytes from 127.0.0.1:9: 0a10{id}120508001201ab190000000000000000"),
        format!("decoded: {{messageID {id}, payload {{errCode 0, value ab}}, checkSum 0x0000000000000000}}"),
    ];
    assert_eq!(text.lines().skip(1).collect::<Vec<_>>(), expected);
}

#[test]
fn any_datagram_gets_a_bounded_text() {
    let good = envelope(MessageId(ID), &[8, 0, 0x12, 3, 1, 2, 3, 0x20, 1]);
    let mut random = Random::new(1);
    let mut datagrams = vec![[0x12, 0].repeat(32_000), reply(&[1; 30_000], &[8, 1].repeat(15_000), 0)];
    datagrams.extend((0..good.len()).map(|length| good[..length].to_vec()));
    for _ in 0..500 {
        let mut damaged = good.clone();
        damaged[random.below(good.len())] = random.next() as u8;
        datagrams.push(damaged);
    }
    for datagram in datagrams {
        for format in [Format::Protobuf, Format::Raw] {
            let reply = diagnose(format, GET, &datagram);
            assert!(reply.text().len() < 1_000 && reply.text().lines().count() == 3, "{}", reply.text());
            assert_eq!(reply.hex.len(), 2 * datagram.len());
        }
    }
}
