//! UDP traffic between nodes: envelopes, messages, notices, fragments, greetings and gossip.

use super::allocator::uncounted;
use super::cli::dump_line::from_hex;
use super::{VERSION, encoded, flip_bit, gossip, tagged};
use std::sync::LazyLock;
use violet::cluster::link::{INBOX_BYTES_MAX, Inbox};
use violet::ids::MemberId;
use violet::peer::fragments::{self, FRAGMENT_BYTES_MAX, Fragment, Reassembled, Reassembly, WRAPPED_BIT};
use violet::peer::greeting::{ClusterConfig, Greeting};
use violet::peer::message::answered::{push_answered, split_answered};
use violet::peer::message::batched::{OutcomeEntry, ReadEntry, ReadResult, SlotEntry};
use violet::peer::notice::Notice;
use violet::peer::scan::{CopyReport, Coverage, ListRequest, Part, PartitionCoverage, Request, Response};
use violet::peer::stream::{self, Class};
use violet::peer::{self, Answered, Envelope, FrameKey, GroupEntry, MemberStatus, Message};
use violet::requests::strict::chains::Chains;
use violet::requests::strict::message::{Body, Write as StrictWrite};
use violet::time::{Duration, Instant};
use violet_client::members::fields::Reader;
use violet_client::wire::DATAGRAM_BYTES_MAX;
use xxhash_rust::xxh3::xxh3_64;

const DATAGRAM: u8 = 0;
/// Envelope fields and a body, which the target encrypts.
const FRAME: u8 = 1;
/// A greeting whose length and checksum the target corrects.
const GREETING: u8 = 2;
const FRAGMENT_HEADERS: u8 = 3;
const FRAGMENT_ORDER: u8 = 4;
const GOSSIP: u8 = 5;

/// Fragments per input. A few input bytes stand for a whole fragment, so more would only slow the fuzzer.
const FRAGMENTS_MAX: usize = 128;
const ME: MemberId = MemberId(9);
static CLUSTER_CONFIG: LazyLock<ClusterConfig> =
    LazyLock::new(|| ClusterConfig::new([1; 32], vec![("replicas", "3".into())], 1));
static KEY: LazyLock<FrameKey> = LazyLock::new(|| FrameKey::peer(&CLUSTER_CONFIG));
static FILLER: LazyLock<Vec<u8>> = LazyLock::new(|| (0..=250).cycle().take(1 << 16).collect());

/// Every message type. The encoder's unit tests generate these files.
const RECORDED: [&str; 5] = [
    include_str!("../../../src/base/peer/message/recorded/frames-1.txt"),
    include_str!("../../../src/base/peer/message/recorded/frames-2.txt"),
    include_str!("../../../src/base/peer/message/recorded/frames-3.txt"),
    include_str!("../../../src/base/peer/message/recorded/frames-8.txt"),
    include_str!("../../../src/base/peer/message/recorded/frames-11.txt"),
];

pub fn check(input: &[u8]) -> Option<()> {
    match input {
        [DATAGRAM, datagram @ ..] => check_greeting(datagram).or(check_datagram(datagram)),
        [FRAME, fields @ ..] => check_frame(Reader(fields)),
        [GREETING, datagram @ ..] => check_greeting(&with_checksum(datagram)?),
        [FRAGMENT_HEADERS, headers @ ..] => check_fragment_headers(Reader(headers)),
        [FRAGMENT_ORDER, low, high, order @ ..] => {
            check_fragment_order(u16::from_le_bytes([*low, *high]), order)
        }
        [GOSSIP, packet @ ..] => gossip::check(packet),
        _ => None,
    }
}

fn check_datagram(datagram: &[u8]) -> Option<()> {
    check_body(KEY.decrypt(ME, datagram, &mut Vec::new())?.body)
}

fn check_frame(mut fields: Reader<'_>) -> Option<()> {
    let envelope = Envelope {
        sender: MemberId(fields.u64()?),
        generation: fields.u64()?,
        sequence: fields.u64()?,
        sent_at: Instant::from_nanos(fields.u64()?),
        member_status: MemberStatus::unpack(fields.u64()?),
        newest: (fields.u8()? % 64).max(peer::FrameVersions::OWN.oldest),
    };
    let body = fields.rest();
    // A longer body can only arrive in fragments.
    if peer::HEADER_BYTES + body.len() <= DATAGRAM_BYTES_MAX {
        let (mut frame, mut buffer) = (encrypt(&envelope, body), Vec::new());
        assert_eq!(
            KEY.decrypt(ME, &frame, &mut buffer).map(|it| (it.envelope, it.body)),
            Some((envelope, body))
        );
        flip_bit(&mut frame);
        assert_eq!(KEY.decrypt(ME, &frame, &mut buffer), None);
    }
    check_body(body)
}

fn encrypt(envelope: &Envelope, body: &[u8]) -> Vec<u8> {
    encoded(|out| KEY.encrypt((ME, 1), envelope, out, |out| out.extend(body)))
}

fn check_body(body: &[u8]) -> Option<()> {
    peer::bundle::bodies(body).try_for_each(check_message)
}

fn check_message(body: &[u8]) -> Option<()> {
    let (answered, message) = split_answered(body)?;
    let answered: Vec<_> = answered.collect();
    assert!(body.starts_with(&encoded(|out| push_answered(out, answered.into_iter()))));
    let message = Message::decode(message)?;
    assert_eq!(Message::decode(&encoded(|out| message.encode(out))), Some(message));
    // These fields are decoded lazily.
    match message {
        Message::Notice(body) => {
            let notice = Notice::decode(body)?;
            assert_eq!(Notice::decode(&notice.encode()), Some(notice));
        }
        Message::Strict(body) => check_strict(body)?,
        Message::Relay { frame, .. } | Message::Relayed { frame, .. } => _ = check_datagram(frame),
        Message::Writes { entries, .. } => {
            let again = encoded(|out| GroupEntry::decode_all(entries).for_each(|entry| entry.encode(out)));
            assert!(GroupEntry::decode_all(&again).eq(GroupEntry::decode_all(entries)));
        }
        Message::Forwards { entries, .. } | Message::Replies { entries, .. } => {
            let again = encoded(|out| {
                for SlotEntry { place, datagram } in SlotEntry::decode_all(entries) {
                    SlotEntry::encode_with(place, out, |out| out.extend(datagram));
                }
            });
            assert!(entries.starts_with(&again));
        }
        Message::Reads { entries, .. } => {
            let again = encoded(|out| ReadEntry::decode_all(entries).for_each(|entry| entry.encode(out)));
            assert!(ReadEntry::decode_all(&again).eq(ReadEntry::decode_all(entries)));
        }
        Message::ReadResults { entries, .. } => {
            let again = encoded(|out| ReadResult::decode_all(entries).for_each(|entry| entry.encode(out)));
            assert!(ReadResult::decode_all(&again).eq(ReadResult::decode_all(entries)));
        }
        Message::Outcomes { entries } => {
            let again = encoded(|out| OutcomeEntry::decode_all(entries).for_each(|entry| entry.encode(out)));
            assert!(OutcomeEntry::decode_all(&again).eq(OutcomeEntry::decode_all(entries)));
        }
        Message::HintsLeft { layouts, .. } => {
            assert!(layouts.to_vecs().iter().skip(1).all(|list| list.is_sorted()))
        }
        Message::Compare { roots, .. } | Message::Compared { roots, .. } | Message::Covered { roots } => {
            let again = encoded(|out| {
                roots.iter().for_each(|(partition, root)| peer::Roots::push(out, partition, root))
            });
            assert_eq!(peer::Roots::over(&again), roots);
        }
        _ => {}
    }
    Some(())
}

/// The same bytes also serve as a value of the layout register, which arrives over the bulk transport.
fn check_strict(bytes: &[u8]) -> Option<()> {
    if let Some(chains) = Chains::decode(bytes) {
        assert_eq!(Chains::decode(&chains.encode()), Some(chains));
    }
    let body = Body::decode(bytes)?;
    let again = encoded(|out| body.encode(out));
    assert_eq!(encoded(|out| Body::decode(&again).expect("it was encoded here").encode(out)), again);
    match &body {
        Body::Bundle(bodies) => bodies.clone().for_each(|inner| _ = Body::decode(inner)),
        Body::Check(check) => {
            assert!(check.epochs.starts_with(&encoded(|out| check.entries().for_each(|it| it.encode(out)))));
        }
        _ => {}
    }
    if let Body::Write { write, .. } = body {
        let write = StrictWrite::decode(write)?;
        assert_eq!(StrictWrite::decode(&encoded(|out| write.encode(out)))?.effect, write.effect);
    }
    Some(())
}

fn check_greeting(datagram: &[u8]) -> Option<()> {
    let greeting = Greeting { is_signed: true, ..Greeting::open(&CLUSTER_CONFIG, datagram)? };
    let logged = CLUSTER_CONFIG.difference(&greeting).unwrap_or_default();
    assert!(!logged.contains(char::is_control), "{logged:?}");
    let again = Greeting::open(&CLUSTER_CONFIG, &encoded(|out| greeting.seal(&CLUSTER_CONFIG, out)))
        .expect("a sealed greeting opens");
    // `seal` takes these fields from the sender's own configuration.
    assert_eq!(
        Greeting { frame_versions: again.frame_versions, settings: again.settings.clone(), ..greeting },
        again
    );
    Some(())
}

/// A greeting's header, `magic(4) version(1) length(2) check(8)`, is the same in every release.
fn with_checksum(greeting: &[u8]) -> Option<Vec<u8>> {
    let (header, checked) = greeting.split_at_checked(15)?;
    let length = u16::try_from(greeting.len()).ok()?;
    Some([&header[..5], &length.to_le_bytes(), &xxh3_64(checked).to_le_bytes(), checked].concat())
}

/// Fragments and stream parts with arbitrary, possibly contradictory headers.
fn check_fragment_headers(mut headers: Reader<'_>) -> Option<()> {
    let (mut reassembly, mut now, mut completed) = (Reassembly::default(), Instant::ZERO, None);
    let mut inbox = Inbox::default();
    let headers = std::iter::from_fn(|| Some((*headers.take()?, headers.u32()?, headers.u16()?)));
    for ([delay_ms, sender, id, index], whole_bytes, length) in headers.take(FRAGMENTS_MAX) {
        now = now + Duration::from_millis(delay_ms.into());
        let whole = u64::from(id) | if 128 <= id { WRAPPED_BIT } else { 0 };
        let fragment = Fragment { whole, whole_bytes, index, bytes: &FILLER[..length.into()] };
        if let Reassembled::Whole { bytes, .. } = reassembly.add(now, (MemberId(sender.into()), 1), &fragment)
        {
            assert_eq!(bytes.len(), whole_bytes as usize);
            completed = Some(());
        }
        let part = stream::Part {
            class: Class::Write,
            message: id.into(),
            total_bytes: whole_bytes,
            offset: u32::from(index) * u32::from(length),
            queued_ms: 0,
            age_ms: 0,
            bytes: fragment.bytes,
        };
        let message = uncounted(|| inbox.add(now, (MemberId(sender.into()), 1), &part));
        assert!(message.is_none_or(|bytes| bytes.len() == whole_bytes as usize));
        assert!(inbox.bytes() <= INBOX_BYTES_MAX);
    }
    completed
}

/// Lost, duplicated and reordered fragments yield the original frame, at most once.
fn check_fragment_order(length: u16, order: &[u8]) -> Option<()> {
    let frame = &FILLER[..usize::from(length).max(FRAGMENT_BYTES_MAX + 1)];
    let mut fragments = Vec::new();
    let id = if length % 4 < 2 { 1 } else { WRAPPED_BIT };
    fragments::cut(id, frame, |fragment| {
        fragments.push(encoded(|out| Message::Fragment(fragment).encode(out)))
    });
    let (mut reassembly, mut completed) = (Reassembly::default(), None);
    let mut lost = vec![true; fragments.len()];
    for index in order.iter().take(FRAGMENTS_MAX).map(|index| usize::from(*index) % fragments.len()) {
        lost[index] = false;
        let Some(Message::Fragment(fragment)) = Message::decode(&fragments[index]) else {
            panic!("not a fragment")
        };
        if let Reassembled::Whole { bytes, .. } = reassembly.add(Instant::ZERO, (ME, 1), &fragment) {
            assert!(bytes == frame && completed.replace(()).is_none());
        }
    }
    assert!(completed.is_some() || 1 < lost.iter().filter(|lost| **lost).count(), "parity repairs one loss");
    completed
}

pub fn seeds() -> Vec<Vec<u8>> {
    let envelope = Envelope { newest: peer::FrameVersions::OWN.newest, ..Envelope::default() };
    let mut seeds = Vec::new();
    let answered = Answered { token: 1, version: VERSION, held: Duration::from_micros(5) };
    for (index, line) in RECORDED.into_iter().flat_map(str::lines).enumerate() {
        let (_, hex) = line.split_once(' ').expect("a name and a message");
        let mut body = encoded(|out| push_answered(out, std::iter::repeat_n(answered, index % 2)));
        body.extend(from_hex(hex.as_bytes()).expect("hex"));
        seeds.push([&[FRAME][..], &[1; 5 * 8 + 1], &body].concat());
        if index == 0 {
            let mut bundle = vec![peer::bundle::MARK];
            (0..2).for_each(|_| peer::bundle::push(&mut bundle, &body));
            seeds.push([&[FRAME][..], &[1; 5 * 8 + 1], &bundle].concat());
            seeds.push(tagged(DATAGRAM, &encrypt(&envelope, &body)));
        }
    }
    let (ping, mut body) = (encrypt(&envelope, &[0, 15]), encoded(|out| push_answered(out, [].into_iter())));
    Message::Relayed { from: MemberId(1), is_search: false, frame: &ping }.encode(&mut body);
    seeds.push([&[FRAME][..], &[1; 5 * 8 + 1], &body].concat());
    for notice in scan_notices() {
        let mut body = encoded(|out| push_answered(out, [].into_iter()));
        Message::Notice(&notice.encode()).encode(&mut body);
        seeds.push([&[FRAME][..], &[1; 5 * 8 + 1], &body].concat());
    }
    let greeting = Greeting {
        asks: 1,
        answers: 2,
        knows: 3,
        denies: "[::1]:2".parse().ok(),
        is_other_cluster: true,
        replicas_change: 4,
        ..Greeting::new(([127, 0, 0, 1], 1).into(), 5)
    };
    seeds.extend(
        [DATAGRAM, GREETING].map(|tag| tagged(tag, &encoded(|out| greeting.seal(&CLUSTER_CONFIG, out)))),
    );
    for length in [3_000, u16::MAX] {
        let (mut headers, mut order) =
            (vec![FRAGMENT_HEADERS], tagged(FRAGMENT_ORDER, &length.to_le_bytes()));
        fragments::cut(1, &FILLER[..length.into()], |fragment| {
            headers.extend([0, 1, 1, fragment.index]);
            headers.extend(fragment.whole_bytes.to_le_bytes());
            headers.extend((fragment.bytes.len() as u16).to_le_bytes());
            order.push(fragment.index);
        });
        // The inbox reserves a whole message for each first part.
        for sender in [2, 3] {
            headers.extend([0, sender, 1, 0]);
            headers.extend((1_u32 << 20).to_le_bytes());
            headers.extend(1_000_u16.to_le_bytes());
        }
        seeds.extend([headers, order]);
    }
    seeds.extend(gossip::seeds().iter().map(|packet| tagged(GOSSIP, packet)));
    seeds
}

fn scan_notices() -> [Notice; 4] {
    let copy = CopyReport { partition: 1, coverage: Coverage::Partial, stamp: 2, root: 3 };
    let part = Part { partition: 1, names: [b"name"].into_iter().collect(), next: Some(2) };
    [
        Notice::Scan(1, Request::Survey(2..3)),
        Notice::Scan(
            1,
            Request::List(ListRequest { prefix: b"na".to_vec(), copies: vec![(1, 2)], position: 3 }),
        ),
        Notice::Scanned(1, Response::Survey(PartitionCoverage { copies: vec![copy], hinted: vec![4] })),
        Notice::Scanned(1, Response::Listed(vec![part])),
    ]
}
