//! Clients follow a host name to a new address within the call that notices the move.

use std::sync::Mutex;
use std::time::Duration;

use crate::scripted::{Script, Server};
use violet_client::pipeline::{Command, Options};
use violet_client::{Client, Error, Operation, Pipeline, RetryPolicy, ServerList, Status};

/// The last wait is longer than a script's, so only a resend that the lookup triggers can succeed.
fn policy() -> RetryPolicy {
    RetryPolicy { waits: vec![Duration::from_millis(10), Duration::from_secs(60)], ..RetryPolicy::default() }
}

/// A name that resolves to `old` at first, and to `new` from then on.
fn moving(old: &Server, new: &Server) -> ServerList {
    let (next, new) = (Mutex::new(old.address()), new.address());
    let resolver = move |_: &str, _| Ok(vec![std::mem::replace(&mut *next.lock().unwrap(), new)]);
    ServerList::find_with("violet:1", resolver).unwrap().0
}

/// Checks that a write that the old address ignores arrives unchanged at the new one.
fn check(write: impl FnOnce(ServerList)) {
    let (old, new) = (Server::open(), Server::open());
    let list = moving(&old, &new);
    let script = Script::play(move || {
        let first = loop {
            let request = old.receive();
            match request.operation() {
                Operation::GetPlacement { .. } => old.answer(&request, Status::UnknownCommand),
                _ => break request,
            }
        };
        let moved = new.receive();
        assert_eq!(moved.bytes, first.bytes);
        new.answer(&moved, Status::Success);
    });
    write(list);
    script.end();
}

#[test]
fn a_blocking_call_moves() {
    check(|list| {
        let old = list.addresses().to_vec();
        let mut client = Client::from_list(list).with_policy(policy());
        client.put(b"key", b"value", 0).unwrap();
        assert_eq!(client.asked(), [old[0], client.servers()[0]]);
    });
}

#[test]
fn a_zero_hop_call_moves() {
    check(|list| {
        Client::from_list(list).with_policy(policy()).with_zero_hop().put(b"key", b"value", 0).unwrap()
    });
}

#[test]
fn a_multi_key_call_moves_and_tells_its_client() {
    check(|list| {
        let old = list.addresses().to_vec();
        let mut client = Client::from_list(list).with_policy(policy());
        client.put_many(&[(b"key", b"value", 0)]).remove(0).unwrap();
        assert_ne!(client.servers(), old);
    });
}

#[test]
fn a_pipeline_moves() {
    check(|list| {
        let mut options = Options::default();
        options.policy = policy();
        let mut pipeline = Pipeline::from_list(list, options).unwrap();
        pipeline.submit(Command::Remove(b"key")).unwrap();
        pipeline.wait().unwrap().result.unwrap();
    });
}

#[test]
fn without_failover_a_request_stays_and_only_later_ones_move() {
    let (old, new) = (Server::open(), Server::open());
    let policy = RetryPolicy { waits: vec![Duration::from_millis(5); 4], ..RetryPolicy::default() };
    let mut client = Client::from_list(moving(&old, &new)).with_policy(policy).without_second_server();
    for _ in 0..1_000 {
        assert!(matches!(client.put(b"key", b"value", 0), Err(Error::TimedOut { .. })));
        assert_eq!(client.asked().len(), 1);
        if client.asked() == [new.address()] {
            return;
        }
    }
    panic!("the client never moved");
}

#[test]
fn clients_keep_their_auto_traits() {
    fn check<T: Send + Sync + std::panic::UnwindSafe + std::panic::RefUnwindSafe>() {}
    check::<Client>();
}
