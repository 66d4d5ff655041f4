//! The choice between datagrams and streams.

use super::items::{NOW, batch_entry, engine, entry, id_of, reply, response, results, sent};
use super::*;
use crate::pipeline::streams::End;
use crate::wire::batch::pieces;

fn open_streams(engine: &mut Engine) {
    Lane::ALL.into_iter().for_each(|lane| engine.set_open_streams(lane, [node(1)].into_iter()));
}

/// Answers the read that is due with 9,000 bytes, of which the first is `mark`. One piece can be lost.
fn answer(engine: &mut Engine, mark: u8, lost: Option<usize>) {
    let ([request], mut number) = (sent(engine), 0);
    let whole = batch_entry(0, &reply(&request, Status::Success, &[&[mark][..], &[5; 8_999]].concat()));
    pieces::split(&whole, 1_000, pieces::Overflow::Cut, &mut Vec::new(), |part| {
        if lost != Some(number) {
            engine.on_datagram(
                NOW,
                node(1),
                &response(pieces::batch_id_of(id_of(&request)).unwrap(), Status::Success, part),
            );
        }
        number += 1;
    });
}

#[test]
fn an_incomplete_read_adds_a_stream_and_combines_attempts_whose_ttls_differ() {
    let mut engine = engine();
    let ticket = engine.submit(Command::GetItem(b"long")).unwrap();
    answer(&mut engine, 1, Some(3));
    engine.on_timeout(FIRST_TIMEOUT);
    assert!(engine.next_stream_job().unwrap().is_tcp_attempt);
    answer(&mut engine, 2, Some(5));
    assert!(engine.next_completion().unwrap().result.is_ok());
    assert_eq!(engine.next_withdrawn_read(), Some(ticket));
}

#[test]
fn a_slow_stream_outlasts_the_retries_of_its_read() {
    let mut engine = engine();
    engine.adapt_timeouts();
    engine.submit(Command::GetItem(b"long")).unwrap();
    answer(&mut engine, 1, Some(3));
    engine.on_timeout(FIRST_TIMEOUT);
    let ([], job) = (sent(&mut engine), engine.next_stream_job().unwrap());
    engine.on_stream_silent(job.sequence);
    let [_] = sent(&mut engine);
    while let Some(now) = engine.deadline() {
        engine.on_timeout(now);
        engine.transmit(now, Flush::All, &mut Datagrams::default());
    }
    engine.on_stream_end(&job, End::Answered(Ok(Output::NoSuchKey)));
    assert_eq!(results(&mut engine), "[Ok(NoSuchKey)]");
}

#[test]
fn only_long_reads_start_on_a_stream_and_only_once_it_is_open() {
    let mut engine = engine();
    for wanted in [None, Some((Lane::Reads, node(1))), None] {
        engine.submit(Command::GetItem(b"long")).unwrap();
        answer(&mut engine, 1, None);
        assert_eq!(engine.next_wanted_stream(), wanted);
    }
    open_streams(&mut engine);
    let [long, _] = [&b"long"[..], b"other"].map(|key| engine.submit(Command::GetItem(key)).unwrap());
    let ([_], job) = (sent(&mut engine), engine.next_stream_job().unwrap());
    assert_eq!(job.ticket, long);
    engine.on_stream_silent(job.sequence);
    let [_] = sent(&mut engine);
}

#[test]
fn after_loss_only_unsent_writes_change_their_transport() {
    let mut engine = engine();
    open_streams(&mut engine);
    engine.submit(Command::Set(entry(b"sent", &[1; 2_000]))).unwrap();
    let [_, _] = sent(&mut engine);
    engine.on_timeout(FIRST_TIMEOUT);
    let [_, _] = sent(&mut engine);
    for end in [End::Failed(Error::NoServers), End::NoStream(Error::NoServers)] {
        let ticket = engine.submit(Command::Set(entry(b"new", &[1; 2_000]))).unwrap();
        let ([], job) = (sent(&mut engine), engine.next_stream_job().unwrap());
        assert_eq!(job.ticket, ticket);
        engine.on_stream_end(&job, end);
    }
    let [_, _] = sent(&mut engine);
}

#[test]
fn what_exceeds_the_default_window_to_a_distant_node_takes_a_stream() {
    let default = Options::default().in_flight_bytes;
    for (delay_ms, in_flight_bytes, expected) in
        [(50, default, true), (1, default, false), (50, default - 1, false)]
    {
        let mut world = World::new(1, Options { in_flight_bytes, ..Options::default() });
        world.delay = Duration::from_millis(delay_ms);
        world.submit(put(b"key", &[1; 1_000]));
        world.submit(Command::Get(b"key"));
        world.check();
        world.engine.enable_streams();
        open_streams(&mut world.engine);
        (0..500_u16).for_each(|key| world.submit(Command::Get(&key.to_be_bytes())));
        world.transmit();
        assert_eq!(world.engine.next_stream_job().is_some(), expected);
    }
}
