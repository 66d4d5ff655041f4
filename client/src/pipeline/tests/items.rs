//! Item commands in the engine, off loopback, with replies written by hand.

use super::*;
use crate::ItemError;
use crate::pipeline::streams::End;
use crate::wire::batch::{self, pieces};
use crate::wire::item::{self, CONFLICT, LARGE_VALUE_BYTES_MAX};
use crate::wire::{self, Accept, MessageId, Response, Value};

pub(super) const NOW: Duration = Duration::ZERO;

pub(super) fn engine() -> Engine {
    let mut engine = Engine::new(&[node(1)], Options::default(), 1).unwrap();
    engine.enable_streams();
    engine
}

pub(super) fn entry<'a>(key: &'a [u8], value: &'a [u8]) -> Entry<'a> {
    Entry { key, value, ..Entry::default() }
}

/// Checks the number of datagrams that are due, and returns them.
pub(super) fn sent<const N: usize>(engine: &mut Engine) -> [Vec<u8>; N] {
    let (mut all, mut datagrams) = (Vec::new(), Datagrams::default());
    while engine.transmit(NOW, Flush::All, &mut datagrams).is_some() {
        all.extend(datagrams.iter().map(Vec::from));
    }
    all.try_into().unwrap()
}

pub(super) fn id_of(request: &[u8]) -> MessageId {
    wire::decode_request(request, Accept::Auto).unwrap().id
}

pub(super) fn response(id: MessageId, status: Status, bytes: &[u8]) -> Vec<u8> {
    let (value, mut out) = (Some(Value { bytes, version: 0 }), Vec::new());
    wire::encode_response(Format::Protobuf, &Response { value, ..Response::of_status(id, status) }, &mut out);
    out
}

pub(super) fn reply(request: &[u8], status: Status, bytes: &[u8]) -> Vec<u8> {
    let mut payload = Vec::new();
    item::Reply { token: 7, ttl_ms: 0, value: Value { bytes, version: 0 } }.encode(&mut payload);
    response(id_of(request), status, &payload)
}

pub(super) fn batch_entry(place: usize, reply: &[u8]) -> Vec<u8> {
    [&[place as u8][..], &(reply.len() as u16).to_le_bytes(), reply].concat()
}

/// Answers the one batch that is due. `None` omits a reply.
fn answer_batch(engine: &mut Engine, statuses: &[Option<Status>]) {
    let [datagram] = sent(engine);
    let entries =
        batch::requests(Format::Protobuf, &datagram).unwrap().enumerate().flat_map(|(place, request)| {
            batch_entry(
                place,
                &statuses[place].map(|status| reply(request, status, b"42")).unwrap_or_default(),
            )
        });
    engine.on_datagram(NOW, node(1), &response(id_of(&datagram), Status::Success, &Vec::from_iter(entries)));
}

pub(super) fn results(engine: &mut Engine) -> String {
    let completions = std::iter::from_fn(|| engine.next_completion());
    format!("{:?}", Vec::from_iter(completions.map(|completion| completion.result.map_err(ItemError::from))))
}

#[test]
fn mixed_commands_share_a_batch() {
    let mut engine = engine();
    let commands = [
        (Command::Set(entry(b"a", b"")), Status::Success),
        (Command::Add(entry(b"b", b"")), CONFLICT),
        (Command::Cas { entry: entry(b"c", b""), token: 1 }, CONFLICT),
        (Command::Cas { entry: entry(b"d", b""), token: 1 }, Status::NoSuchKey),
        (Command::Increment(Counter { key: b"e", ..Counter::default() }), Status::Success),
        (Command::Decrement(Counter { key: b"f", ..Counter::default() }), CONFLICT),
        (Command::Remove(&[1; 250]), Status::Success),
    ];
    commands.iter().for_each(|(command, _)| _ = engine.submit(*command).unwrap());
    answer_batch(&mut engine, &commands.map(|(_, status)| Some(status)));
    assert_eq!(
        results(&mut engine),
        "[Ok(Stored(7)), Ok(Exists), Ok(Changed), Ok(NoSuchKey), Ok(Number(42)), Err(NotANumber), Ok(Done)]"
    );
}

#[test]
fn items_go_alone_once_after_a_batch_omits_them() {
    let mut engine = engine();
    let submit = |engine: &mut Engine| [b"a", b"b"].map(|key| engine.submit(Command::GetItem(key)).unwrap());
    submit(&mut engine);
    answer_batch(&mut engine, &[None; 2]);
    for request in sent::<2>(&mut engine) {
        engine.on_datagram(NOW, node(1), &reply(&request, Status::NoSuchKey, b""));
    }
    assert_eq!(results(&mut engine), "[Ok(NoSuchKey), Ok(NoSuchKey)]");
    submit(&mut engine);
    sent::<1>(&mut engine);
}

#[test]
fn a_read_moves_up_and_ignores_replies_to_its_earlier_forms() {
    let mut engine = engine();
    engine.submit(Command::Get(b"key")).unwrap();
    assert!(engine.next_stream_job().is_none());
    let [request] = sent(&mut engine);
    // The reply is late, so a retry is queued.
    engine.on_timeout(FIRST_TIMEOUT);
    for status in [Status::InvalidValue, Status::InvalidValue, Status::Success] {
        engine.on_datagram(NOW, node(1), &reply(&request, status, b""));
    }
    let ([], job) = (sent(&mut engine), engine.next_stream_job().unwrap());
    engine.on_stream_end(&job, End::NoStream(Error::NoServers));
    let [unlimited] = sent(&mut engine);
    assert_eq!(pieces::batch_id_of(id_of(&unlimited)), None);
    engine.on_datagram(NOW, node(1), &reply(&unlimited, Status::InvalidValue, b""));
    assert_eq!(results(&mut engine), "[Err(TooLarge)]");
}

#[test]
fn the_pieces_of_a_single_read_are_joined() {
    let mut engine = engine();
    engine.submit(Command::Get(b"key")).unwrap();
    let [datagram] = sent(&mut engine);
    let request = wire::decode_request(&datagram, Accept::Auto).unwrap();
    let whole = batch_entry(0, &reply(&datagram, Status::Success, &[5; 9_000]));
    pieces::split(&whole, 1_000, pieces::Overflow::Cut, &mut Vec::new(), |part| {
        let piece = response(pieces::batch_id_of(request.id).unwrap(), Status::Success, part);
        engine.on_datagram(NOW, node(1), &piece);
    });
    assert_eq!(engine.next_completion().unwrap().result.unwrap().into_value().unwrap().bytes, [5; 9_000]);
}

#[test]
fn an_item_whose_pieces_are_refused_takes_a_stream() {
    let mut engine = engine();
    engine.submit(Command::Set(entry(b"key", &[1; 2_000]))).unwrap();
    let [piece, _] = sent(&mut engine);
    assert!(engine.next_stream_job().is_none());
    engine.on_datagram(NOW, node(1), &reply(&piece, Status::UnknownCommand, b""));
    let ([], _) = (sent(&mut engine), engine.next_stream_job().unwrap());
}

#[test]
fn a_write_above_the_limit_of_pieces_takes_a_stream_or_falls_back_and_keeps_its_order() {
    let mut engine = engine();
    engine.submit(Command::Set(entry(b"key", &[1; 16_385]))).unwrap();
    engine.submit(Command::Set(entry(b"key", &[1; 1_000]))).unwrap();
    let ([], job) = (sent(&mut engine), engine.next_stream_job().unwrap());
    engine.on_stream_end(&job, End::NoStream(Error::NoServers));
    for is_fragmented in [true, false] {
        let [request] = sent(&mut engine);
        assert_eq!(NETWORK_DATAGRAM_BYTES < request.len(), is_fragmented);
        engine.on_datagram(NOW, node(1), &reply(&request, Status::Success, b""));
    }
    assert_eq!(results(&mut engine), "[Ok(Stored(7)), Ok(Stored(7))]");
}

#[test]
fn large_values_fill_the_window_by_their_size() {
    let (mut engine, value) = (engine(), vec![0; LARGE_VALUE_BYTES_MAX]);
    assert_eq!((0..100).take_while(|&key| engine.submit(put(&[key], &value)).is_ok()).count(), 32);
    let job = engine.next_stream_job().unwrap();
    engine.on_stream_end(&job, End::Answered(Ok(Output::Done)));
    assert!(!engine.is_full());
}

#[test]
fn a_stream_can_fail_over_to_members_that_were_never_contacted() {
    let member = |port| SocketAddr::from(([127, 0, 0, 1], port));
    let placement = crate::placement::tests::placement(5, 3, 1, 1);
    let key = (0..).map(|byte| [byte]).find(|key| placement.replicas(key)[0] == 0).unwrap();
    let mut engine = Engine::new(&[member(1)], Options::default(), 1).unwrap();
    engine.enable_streams();
    engine.router.install(NOW, placement);
    engine.router.suspect(NOW, engine.router.index(member(3)).unwrap());
    engine.submit(Command::Set(entry(&key, &[1; 70_000]))).unwrap();
    assert_eq!(engine.next_stream_job().unwrap().servers, [1, 2, 4].map(member));
}
