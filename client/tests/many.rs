//! Many keys at once, against servers that do what a test tells them.

use crate::scripted::{Received, Script, Server};
use violet_client::wire::item::Verb;
use violet_client::wire::{Format, MessageId, Operation, Response, Status, Value, batch, encode_response};
use violet_client::{Client, Error, RetryPolicy};

/// The requests of a batch.
fn requests(received: &Received) -> Vec<Received> {
    assert_eq!(received.operation(), Operation::Unknown(batch::COMMAND));
    let datagrams = batch::requests(received.format(), &received.bytes).expect("a batch");
    datagrams.map(|bytes| Received { bytes: bytes.to_vec(), from: received.from }).collect()
}

/// Answers a batch with these replies, each with its place.
fn answer(server: &Server, received: &Received, replies: &[(u8, Vec<u8>)]) {
    let mut value = Vec::new();
    for (place, reply) in replies {
        value.push(*place);
        value.extend_from_slice(&(reply.len() as u16).to_le_bytes());
        value.extend_from_slice(reply);
    }
    let value: &'static [u8] = value.leak();
    server.send(received, &received.reply(|reply| reply.value = Some(Value { bytes: value, version: 0 })));
}

#[test]
fn what_is_left_out_is_asked_for_again_with_the_same_id() {
    for format in [Format::Raw, Format::Protobuf] {
        let server = Server::open();
        let mut client = Client::new(vec![server.address()]).unwrap().with_format(format);
        let script = Script::play(move || {
            let received = server.receive();
            let first = requests(&received);
            assert_eq!(first.len(), 3, "the wrong key is not sent");
            let mut foreign = Vec::new();
            let reply = Response::of_status(MessageId([7; 16]), Status::NoSuchKey);
            encode_response(format, &reply, &mut foreign);
            let missing = first[1].reply(|reply| reply.status = Status::NoSuchKey);
            // Out of order, with one left out, one that answers nothing, and a place that no request has.
            answer(&server, &received, &[(1, missing), (0, Vec::new()), (2, foreign.clone()), (9, foreign)]);
            let received = server.receive();
            let second = requests(&received);
            assert_eq!([second[0].id(), second[1].id()], [first[0].id(), first[2].id()]);
            answer(&server, &received, &[(0, second[0].hit(b"one", 0))]);
            // A single request needs no batch.
            let last = server.receive();
            assert_eq!(last.id(), first[2].id());
            server.answer_hit(&last, b"three", 0);
        });
        let found = client.get_many(&[b"a", b"", b"b", b"c"]);
        assert!(matches!(&found[0], Ok(Some(found)) if found.bytes == b"one"), "{found:?}");
        assert!(matches!(&found[1..3], [Err(Error::KeyLength(0)), Ok(None)]), "{found:?}");
        assert!(matches!(&found[3], Ok(Some(found)) if found.bytes == b"three"), "{found:?}");
        script.end();
    }
}

#[test]
fn a_server_that_knows_no_batches_is_asked_one_by_one_from_then_on() {
    let server = Server::open();
    let mut client = Client::new(vec![server.address()]).unwrap();
    let script = Script::play(move || {
        server.answer(&server.receive(), Status::UnknownCommand);
        for _ in 0..2 {
            let received = [server.receive(), server.receive()];
            for received in &received {
                assert_eq!(received.item().verb, Verb::Remove);
                server.answer(received, Status::UnknownCommand);
            }
            for received in [server.receive(), server.receive()] {
                assert!(matches!(received.operation(), Operation::Remove { .. }));
                server.answer(&received, Status::Success);
            }
        }
    });
    for _ in 0..2 {
        let removed = client.remove_many(&[b"a", b"b"]);
        assert!(removed.into_iter().all(|removed| removed.unwrap()));
    }
    script.end();
}

#[test]
fn of_one_key_a_single_request_is_under_way() {
    let server = Server::open();
    let mut client = Client::new(vec![server.address()]).unwrap();
    let script = Script::play(move || {
        let received = server.receive();
        let first = requests(&received);
        let wanted = |request: &Received| match request.operation() {
            Operation::Put { key, value } => (key.as_bytes().to_vec(), value.bytes.to_vec()),
            other => panic!("{other:?}"),
        };
        assert_eq!(
            first.iter().map(wanted).collect::<Vec<_>>(),
            [(b"a".to_vec(), b"1".to_vec()), (b"b".to_vec(), b"2".to_vec())]
        );
        let replies = [(0, first[0].reply(|_| ())), (1, first[1].reply(|_| ()))];
        answer(&server, &received, &replies);
        let last = server.receive();
        assert_eq!(wanted(&last), (b"a".to_vec(), b"3".to_vec()));
        server.answer(&last, Status::Success);
    });
    let stored = client.put_many(&[(b"a", b"1", 0), (b"b", b"2", 0), (b"a", b"3", 0)]);
    assert!(stored.iter().all(Result::is_ok) && stored.len() == 3);
    script.end();
}

#[test]
fn who_does_not_wait_at_all_is_told_so_for_each_key() {
    let server = Server::open();
    let policy = RetryPolicy { waits: Vec::new(), ..RetryPolicy::default() };
    let mut client = Client::new(vec![server.address()]).unwrap().with_policy(policy);
    let found = client.get_many(&[b"a", b"b"]);
    assert!(found.len() == 2 && found.iter().all(|found| matches!(found, Err(Error::TimedOut { .. }))));
}

#[test]
fn an_outage_fails_the_keys_beyond_the_window_without_sending_them() {
    let server = Server::open();
    let policy = RetryPolicy::once(std::time::Duration::from_millis(1));
    let mut client = Client::new(vec![server.address()]).unwrap().with_policy(policy);
    let mut keys = vec![&b"key"[..]; 5_000];
    keys.push(b"");
    let found = client.get_many(&keys);
    assert!(found[..5_000].iter().all(|found| matches!(found, Err(Error::TimedOut { .. }))));
    assert!(matches!(found[4_999..], [Err(Error::TimedOut { attempts: 0, .. }), Err(Error::KeyLength(0))]));
    assert!(matches!(client.get_many(&[b"key"])[0], Err(Error::TimedOut { attempts: 1, .. })));
}
