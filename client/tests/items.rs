//! The item calls of the blocking client, against scripted servers.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

use crate::scripted::{Script, Server};
use violet_client::exchange::RESEND_AGE_MAX;
use violet_client::wire::item::{CONFLICT, Command, Expiry, Verb};
use violet_client::wire::scan;
use violet_client::wire::session::SessionId;
use violet_client::{Client, Exchange, Format, ItemError, MessageId, RetryPolicy, Status, Step, Value};

const SECOND: Option<Duration> = Some(Duration::from_secs(1));

fn client(server: SocketAddr) -> Client {
    let policy = RetryPolicy { waits: vec![Duration::from_secs(30)], ..RetryPolicy::default() };
    Client::new(vec![server]).unwrap().with_policy(policy)
}

/// Checks the command that a call sends, and its result after a reply with the value `42`.
fn check<T: Debug>(
    call: impl Fn(&mut Client) -> Result<T, ItemError>,
    sent: Command<'static>,
    expected: &str,
) {
    let server = Server::open();
    let mut client = client(server.address());
    let script = Script::play(move || {
        let request = server.receive();
        server.answer_item(&request, b"42");
        assert_eq!(request.item(), sent);
        assert!(SessionId::of(request.id()).is_some());
    });
    assert_eq!(format!("{:?}", call(&mut client).unwrap()), expected);
    script.end();
}

/// Checks the result of a call after a reply without a value.
fn check_status<T: Debug>(
    status: Status,
    call: impl Fn(&mut Client) -> Result<T, ItemError>,
    expected: &str,
) {
    for format in [Format::Protobuf, Format::Raw] {
        let server = Server::open();
        let mut client = client(server.address()).with_format(format);
        let script = Script::play(move || server.answer(&server.receive(), status));
        let result = format!("{:?}", call(&mut client));
        assert!(result.starts_with(expected), "{result}");
        script.end();
    }
}

#[test]
fn each_call_sends_its_command() {
    let of = |verb| Command { verb, name: b"k", ..Command::default() };
    let (value, expiry) = (Value { bytes: b"v", version: -1 }, Expiry::AfterMs(1_000));
    check(
        |it| it.get_item(b"k"),
        of(Verb::Get),
        "Some(Item { value: [52, 50], flags: 3, token: 7, ttl: Some(1.5s) })",
    );
    check(|it| it.set(b"k", b"v", u32::MAX, None), Command { value, ..of(Verb::Set) }, "7");
    check(|it| it.add(b"k", b"v", u32::MAX, SECOND), Command { value, expiry, ..of(Verb::Add) }, "7");
    check(|it| it.replace(b"k", b"v", u32::MAX, None), Command { value, ..of(Verb::Replace) }, "7");
    check(
        |it| it.compare_and_set(b"k", b"v", u32::MAX, None, 5),
        Command { value, token: 5, ..of(Verb::Set) },
        "7",
    );
    check(|it| it.compare_and_remove(b"k", 5), Command { token: 5, ..of(Verb::Remove) }, "()");
    check(|it| it.remove_item(&[1; 250]), Command { name: &[1; 250], ..of(Verb::Remove) }, "true");
    check(
        |it| it.touch(b"k", Some(Duration::from_nanos(1))),
        Command { expiry: Expiry::AfterMs(1), ..of(Verb::Touch) },
        "()",
    );
    check(
        |it| it.increment(b"k", 2, Some(0), SECOND),
        Command { delta: 2, initial: Some(0), expiry, ..of(Verb::Increment) },
        "42",
    );
    check(|it| it.decrement(b"k", 2, None, None), Command { delta: 2, ..of(Verb::Decrement) }, "42");
}

#[test]
fn a_status_is_read_by_its_verb() {
    check_status(Status::Success, |it| it.touch(b"k", None), "Ok(())");
    check_status(Status::Success, |it| it.remove_item(b"k"), "Ok(true)");
    check_status(Status::Success, |it| it.increment(b"k", 1, None, None), "Err(NumberLost)");
    check_status(Status::Success, |it| it.get_item(b"k"), "Err(Request(Incomplete");
    check_status(Status::NoSuchKey, |it| it.get_item(b"k"), "Ok(None)");
    check_status(Status::NoSuchKey, |it| it.replace(b"k", b"", 0, None), "Err(NoSuchKey)");
    check_status(CONFLICT, |it| it.add(b"k", b"", 0, None), "Err(Exists)");
    check_status(CONFLICT, |it| it.compare_and_remove(b"k", 1), "Err(Changed)");
    check_status(CONFLICT, |it| it.decrement(b"k", 1, None, None), "Err(NotANumber)");
    check_status(CONFLICT, |it| it.touch(b"k", None), "Err(HasSiblings)");
    check_status(CONFLICT, |it| it.cas(b"k", b"", 0, None, 1), "Ok(Changed)");
    check_status(Status::NoSuchKey, |it| it.cas(b"k", b"", 0, None, 1), "Ok(Missing)");
    check_status(Status::NoSuchKey, |it| Ok(it.get(&[1; 250])?), "Ok(None)");
    check_status(Status::UnknownCommand, |it| it.scan(b"").last().unwrap(), "Err(ScanUnsupported");
    check_status(scan::DISABLED, |it| it.scan(b"").last().unwrap(), "Err(ScanDisabled)");
    check_status(scan::INCOMPLETE, |it| it.scan(b"").last().unwrap(), "Err(ScanIncomplete)");
    check_status(Status::UnknownCommand, |it| it.get_item(b"k"), "Err(Unsupported");
}

#[test]
fn bad_arguments_are_not_sent() {
    let server = Server::open();
    let mut client = client(server.address());
    assert!(matches!(client.get_item(b""), Err(ItemError::KeyLength(0))));
    assert!(matches!(client.get_item(&[1; 251]), Err(ItemError::KeyLength(251))));
    assert!(matches!(client.set(b"k", &vec![0; 1_048_577], 0, None), Err(ItemError::ValueLength(1_048_577))));
    assert!(matches!(client.touch(b"k", Some(Duration::ZERO)), Err(ItemError::ZeroTtl)));
    assert!(matches!(client.compare_and_set(b"k", b"", 0, None, 0), Err(ItemError::ZeroToken)));
    assert!(matches!(client.compare_and_remove(b"k", 0), Err(ItemError::ZeroToken)));
    assert!(matches!(
        client.set_many(&[(b"k", b"v"), (&[1; 251], b"v")], None),
        Err(ItemError::KeyLength(251))
    ));
    assert!(matches!(client.scan(&[1; 251]).next(), Some(Err(ItemError::PrefixLength(251)))));
    let page = client.execute(violet_client::Command::Scan { prefix: b"", cursor: &[1; 256] });
    assert!(matches!(page, Err(ItemError::CursorLength(256))));
    assert!(server.receive_soon().is_none());
}

#[test]
fn a_short_name_is_the_key_of_a_plain_request() {
    for format in [Format::Protobuf, Format::Raw] {
        let server = Server::open();
        let mut client = client(server.address()).with_format(format);
        let script = Script::play(move || {
            let [plain, item] = [(); 2].map(|()| {
                let request = server.receive();
                server.answer(&request, Status::OutOfSpace);
                request
            });
            assert_eq!(plain.operation().key().unwrap().as_bytes(), item.item().name);
        });
        assert!(client.put(b"key", b"value", 0).is_err() && client.get_item(b"key").is_err());
        script.end();
    }
}

#[test]
fn a_counter_is_resent_unchanged_after_overload() {
    let server = Server::open();
    let mut client = client(server.address());
    let script = Script::play(move || {
        let first = server.receive();
        server
            .send(&first, &first.reply(|it| (it.status, it.overload_wait_ms) = (Status::Overload, Some(0))));
        let second = server.receive();
        server.answer_item(&second, b"1");
        assert_eq!(first.bytes, second.bytes);
    });
    assert_eq!(client.increment(b"k", 1, None, None).unwrap(), 1);
    script.end();
}

#[test]
fn only_a_read_is_resent_after_the_deduplication_window() {
    for (verb, expected) in [(Verb::Get, Step::Send), (Verb::Increment, Step::Done)] {
        let command = Command { verb, name: b"k", ..Command::default() };
        let mut exchange =
            Exchange::of_item(&command, Format::Raw, MessageId([1; 16]), &RetryPolicy::default());
        assert_eq!(
            [Duration::ZERO, 2 * RESEND_AGE_MAX].map(|now| exchange.poll(now)),
            [Step::Send, expected]
        );
    }
}
