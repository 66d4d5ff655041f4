//! The lock, against a scripted server that stores one item and can lose replies.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crate::scripted::Server;
use violet_client::wire::item::{CONFLICT, Expiry, Reply, Verb};
use violet_client::{Client, ItemError, MessageId, RetryPolicy, Status, Value};

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Store {
    /// The value and its token.
    item: Option<(Vec<u8>, u64)>,
    tokens: u64,
    expiry: Option<Expiry>,
    /// The next write is executed, but its reply is lost.
    loses_reply: bool,
    is_down: bool,
    lost: Option<MessageId>,
}

struct Fixture(Arc<Mutex<Store>>);

impl Fixture {
    fn start() -> (Self, Client) {
        let (server, store) = (Server::open(), Arc::<Mutex<Store>>::default());
        let policy = RetryPolicy { waits: vec![Duration::from_secs(2)], ..RetryPolicy::default() };
        let (client, shared) = (Client::new(vec![server.address()]).unwrap(), Arc::downgrade(&store));
        std::thread::spawn(move || {
            while let Some(store) = shared.upgrade() {
                serve(&server, &mut store.lock().unwrap());
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        (Self(store), client.with_policy(policy))
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        self.0.lock().unwrap()
    }
}

fn serve(server: &Server, store: &mut Store) {
    let Some(request) =
        server.receive_soon().filter(|request| !store.is_down && Some(request.id()) != store.lost)
    else {
        return;
    };
    let (command, token) = (request.item(), store.item.as_ref().map(|item| item.1));
    let status = match (command.verb, token) {
        (Verb::Add, None) => Status::Success,
        (_, None) => Status::NoSuchKey,
        (Verb::Get, _) => Status::Success,
        (_, Some(token)) if token == command.token => Status::Success,
        _ => CONFLICT,
    };
    if status == Status::Success && command.verb != Verb::Get {
        (store.tokens, store.expiry) = (store.tokens + 1, Some(command.expiry));
        store.item = (command.verb != Verb::Remove).then(|| (command.value.bytes.to_vec(), store.tokens));
        if std::mem::take(&mut store.loses_reply) {
            store.lost = Some(request.id());
            return;
        }
    }
    let Some((bytes, token)) = store.item.as_ref().filter(|_| status == Status::Success) else {
        return server.answer(&request, status);
    };
    let mut reply = Vec::new();
    Reply { token: *token, ttl_ms: 1, value: Value { bytes, version: 0 } }.encode_response(
        request.format(),
        request.id(),
        &mut reply,
    );
    server.send(&request, &reply);
}

#[test]
fn unanswered_writes_are_resolved() {
    let (fixture, mut client) = Fixture::start();
    fixture.store().loses_reply = true;
    let mut lock = client.lock(b"k", MINUTE, Duration::ZERO).unwrap();
    assert!(2 <= fixture.store().tokens, "the lock is renewed after the slow add");
    fixture.store().loses_reply = true;
    lock.extend(2 * MINUTE).unwrap();
    assert!(matches!(fixture.store().expiry, Some(Expiry::AfterMs(120_100..))));
    fixture.store().loses_reply = true;
    lock.release().unwrap();
    assert_eq!(fixture.store().item, None);
}

#[test]
fn a_release_in_an_outage_is_repeated_in_the_background() {
    let (fixture, mut client) = Fixture::start();
    let lock = client.lock(b"k", 10 * MINUTE, MINUTE).unwrap();
    fixture.store().is_down = true;
    lock.release().unwrap();
    fixture.store().is_down = false;
    client.lock(b"k", MINUTE, MINUTE).unwrap().release().unwrap();
}

#[test]
fn another_holder_is_left_alone() {
    let (fixture, mut client) = Fixture::start();
    let other = Some((b"other".to_vec(), 1_000));
    for extends in [false, true] {
        fixture.store().item = None;
        let mut lock = client.lock(b"k", MINUTE, MINUTE).unwrap();
        fixture.store().item.clone_from(&other);
        assert!(!extends || matches!(lock.extend(MINUTE), Err(ItemError::LockLost)));
        assert!(matches!(lock.release(), Err(ItemError::LockLost)));
    }
    assert!(matches!(client.lock(b"k", MINUTE, Duration::from_millis(20)), Err(ItemError::LockTimeout)));
    assert_eq!(fixture.store().item, other);
}

#[test]
fn dropping_the_guard_releases_the_lock() {
    let (fixture, mut client) = Fixture::start();
    assert!(matches!(client.lock(b"k", Duration::ZERO, MINUTE), Err(ItemError::ZeroTtl)));
    let mut lock = client.lock(b"k", MINUTE, Duration::MAX).unwrap();
    assert!(lock.get_item(b"k").unwrap().is_some());
    drop(lock);
    assert_eq!(fixture.store().item, None);
}
