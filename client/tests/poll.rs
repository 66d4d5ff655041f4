//! Polls of servers whose replies are lost, wholly or in part.

use std::time::Duration;

use crate::scripted::{Script, Server};
use violet_client::overview;
use violet_client::wire::batch::split_reply_id;
use violet_client::wire::{encode_response, text_parts};
use violet_client::{
    Client, Exchange, Format, Operation, Request, Response, RetryPolicy, Status, Step, Value,
};

/// The parts of a text that differs in each attempt, as statistics do.
fn parts(attempt: usize) -> impl Iterator<Item = Vec<u8>> {
    text_parts::split(format!("attempt {attempt:02}").leak().as_bytes(), 12)
}

/// Polls a server of whose replies so many parts arrive, attempt by attempt. Two make a whole.
fn poll(arriving: &'static [usize]) -> Option<String> {
    let server = Server::open();
    let address = server.address();
    let script = Script::play(move || {
        for (attempt, &count) in arriving.iter().enumerate() {
            let request = server.receive();
            parts(attempt).take(count).for_each(|part| server.answer_value(&request, part.leak(), 0));
        }
    });
    let answer = overview::ask(&mut Client::new(vec![address]).unwrap(), &[address]).remove(0);
    script.end();
    answer.map(|answer| answer.stats)
}

#[test]
fn a_poll_outlasts_lost_replies_and_lost_parts() {
    assert_eq!(poll(&[1, 0, 0, 1, 0, 1, 2]).as_deref(), Some("attempt 06"));
}

#[test]
fn one_part_proves_life() {
    assert_eq!(poll(&[1]).as_deref(), Some(""));
}

#[test]
fn attempts_are_limited_for_silent_servers_and_for_partial_replies() {
    for (arriving, attempts, seconds) in [(0, 6, 1), (1, 26, 3)] {
        let (format, id) = (Format::Protobuf, split_reply_id(1_232, 7));
        let request = Request { format, id, operation: Operation::GetStats };
        let mut exchange = Exchange::new(&request, &RetryPolicy::polling()).completing_text();
        let mut now = Duration::ZERO;
        loop {
            match exchange.poll(now) {
                Step::WaitUntil(time) => now = time,
                Step::Done => break,
                Step::Send => {
                    for part in parts(exchange.attempts() as usize).take(arriving) {
                        let (value, mut reply) = (Some(Value { bytes: &part, version: 0 }), Vec::new());
                        encode_response(
                            format,
                            &Response { value, ..Response::of_status(id, Status::Success) },
                            &mut reply,
                        );
                        exchange.on_datagram(now, &reply);
                    }
                }
            }
        }
        assert_eq!((exchange.attempts(), now), (attempts, Duration::from_secs(seconds)));
    }
}
