//! Transfers between two replicas, above the size of a response and of the receiver's memory.

use super::*;
use crate::replica::journal::Journal;
use crate::replica::{hint::Hints, listing, witness::Witnesses};
use std::sync::Arc;
use violet_base::ids::{Form, Version};
use violet_base::peer::bulk::FRAME_BYTES_MAX;
use violet_store::storage::{Budget, chunks::Chunks, digest::leaf_of, ram::Ram};
use violet_wire::Value;

const PAYLOAD_BYTES: usize = 32 + 30;

/// A replica with so many keys, all in one leaf of partition 0.
fn replica(memory_mib: usize, keys: usize) -> Replica {
    let budget = Arc::new(Budget::new(memory_mib << 20));
    let engine = Ram::new(Chunks::new(Arc::clone(&budget), 0, false), keys as u64, None);
    let replica = Replica::new(
        Arc::new(engine),
        Journal::new(None, None),
        Hints::new(Arc::clone(&budget), 0),
        Witnesses::new(budget, 1),
    )
    .with_receipts(64, keys as u64);
    let all = (0..).map(|number| Key::parse(format!("{number:032}").as_bytes()).unwrap());
    for key in all.filter(|key| leaf_of(key) == 0).take(keys) {
        let (version, value) = (Version { time: 1, writer: 1 }, Some(Value { bytes: &[7; 30], version: 0 }));
        replica.replace(0, &Write { key, version, value, form: Form::Plain, request: RequestKey(0) });
    }
    replica
}

fn respond(source: &Replica, request: &[u8]) -> Option<Vec<u8>> {
    let answer = |request: &[u8], out: &mut Vec<u8>| {
        listing::answer(source, &|_| true, &mut |_, _, _| unreachable!(), request, out)
    };
    let mut response = Vec::new();
    let is_answered = match Wrapped::decode(request) {
        Some(wrapped) => {
            source.receipts.answer_wrapped(&wrapped, &mut response, |out| answer(wrapped.request, out))
        }
        None => answer(request, &mut response),
    };
    is_answered.then_some(response)
}

/// The outcome and the bytes transferred; `None` if the source refused a request.
fn pull(target: &Replica, source: impl Fn(&[u8]) -> Option<Vec<u8>>) -> Option<(Outcome, usize)> {
    let (mut pull, mut request) = Pull::begin([(0, true)].into_iter());
    let mut bytes = 0;
    loop {
        let response = source(&request)?;
        assert!(response.len() <= FRAME_BYTES_MAX);
        bytes += request.len() + response.len();
        match pull.on_answer(target, &response) {
            Step::Ask(next) => request = next,
            Step::Done => return Some((pull.partitions()[&0].outcome, bytes)),
            step => panic!("{step:?}"),
        }
    }
}

#[test]
fn a_leaf_of_many_pages_is_copied_whole_for_less_than_twice_its_payload() {
    let source = replica(8, 10_000);
    for present in [0, 4_000, 6_000] {
        let target = replica(8, present);
        let (outcome, bytes) = pull(&target, |request| respond(&source, request)).unwrap();
        assert_eq!((outcome, target.digest(0)), (Outcome::Complete, source.digest(0)));
        assert!(bytes < 2 * 10_000 * PAYLOAD_BYTES, "{bytes}");
    }
}

#[test]
fn refused_records_make_a_copy_incomplete() {
    let (source, target) = (replica(8, 20_000), replica(3, 0));
    assert_eq!(pull(&target, |request| respond(&source, request)).unwrap().0, Outcome::Refused);
}

#[test]
fn a_request_for_too_many_digests_is_rejected() {
    use violet_wire::bulk::paging::SUMMARIES_MAX;
    let source = replica(8, 1);
    assert!(respond(&source, &Summary::request(&[0; SUMMARIES_MAX])).unwrap().len() <= FRAME_BYTES_MAX);
    assert_eq!(respond(&source, &Summary::request(&[0; SUMMARIES_MAX + 1])), None);
}

#[test]
fn a_sibling_merge_that_does_not_fit_keeps_the_set_and_is_retried() {
    use violet_store::storage::siblings::{CausalContext, Siblings};
    let (source, target, key) = (replica(8, 0), replica(4, 0), Key::parse(b"set").unwrap());
    let write = |replica: &Replica, key, time, bytes: &[u8], is_structured| {
        let (version, value) = (Version { time, writer: 1 }, Some(Value { bytes, version: 0 }));
        replica.replace(
            0,
            &Write { key, version, value, form: Form::of(is_structured, value), request: RequestKey(0) },
        )
    };
    let add_sibling = |replica: &Replica, time| {
        let (context, mut bytes) = (CausalContext::decode(b"").unwrap(), Vec::new());
        let value = Value { bytes: &[7; 9_000], version: 0 };
        Siblings::default().update(&context, value, time, time).unwrap().siblings.encode(&mut bytes);
        write(replica, key, time, &bytes, true)
    };
    assert_eq!([add_sibling(&target, 10), add_sibling(&source, 20)], [WriteOutcome::Applied; 2]);
    let held = || {
        Siblings::of_record(&target.read_record(0, &key, &mut Vec::new()).unwrap().unwrap())
            .unwrap()
            .values()
            .len()
    };
    let fillers = (0..5_000_u32).map(|number| Key::parse(&number.to_le_bytes()).unwrap());
    fillers.clone().for_each(|filler| _ = write(&target, filler, 1, &[0; 1_000], false));
    assert_eq!(add_sibling(&target, 20), WriteOutcome::NoSpace);
    let outcome = || pull(&target, |request| respond(&source, request)).unwrap().0;
    assert_eq!((outcome(), held()), (Outcome::Unverified, 1));
    fillers.for_each(|filler| target.forget_record(0, &filler, Version { time: 1, writer: 1 }));
    assert_eq!((outcome(), held()), (Outcome::Complete, 2));
}

#[test]
fn a_tombstone_that_is_not_copied_back_counts_as_reclaimed() {
    use crate::replica::write::tests as fixture;
    let (replica, mut pull) = (fixture::replica_with(32, false), Pull { purged_until: 9, ..Pull::default() });
    let version = Version { time: 7, writer: 0 };
    let listed = Listed { partition: 0, key: fixture::key(1), version, removed: true, contents: 0 };
    assert_eq!((pull.lacks(&replica, &listed), replica.reclaimed_until()), (true, 0));
    replica.agree(0, 9);
    assert_eq!((pull.lacks(&replica, &listed), replica.reclaimed_until()), (false, 8));
}

#[test]
fn a_return_costs_what_was_missed_and_a_wrong_start_only_speed() {
    const SECOND: u64 = 1_000_000_000;
    let source = replica(8, 10_000);
    for number in 0..2_000_u32 {
        let (key, version) =
            (Key::parse(&number.to_le_bytes()).unwrap(), Version { time: 50 * SECOND, writer: 1 });
        let value = (number % 4 != 0).then_some(Value { bytes: b"new", version: 0 });
        source.replace(0, &Write { key, version, value, form: Form::Plain, request: RequestKey(0) });
    }
    let [right, late, early] = [50, 60, 0].map(|seconds| {
        let (target, mut bytes) = (replica(8, 10_000), 0);
        let (mut pull, request) = Pull::begin([(0, true)].into_iter());
        pull.current_until = Some(Instant::from_nanos(seconds * SECOND));
        let mut step = Step::Ask(request);
        while let Step::Ask(request) = step {
            let response = respond(&source, &request).unwrap();
            bytes += response.len();
            step = pull.on_answer(&target, &response);
        }
        assert_eq!((pull.partitions()[&0].outcome, target.digest(0)), (Outcome::Complete, source.digest(0)));
        bytes
    });
    assert!(5 * right < late.min(early), "{right} {late} {early}");
}
