//! Receipts between replicas that pull from each other.

use super::*;
use crate::replica::Replica;
use crate::replica::transfer::{Pull, Step};
use crate::replica::write::tests::{key, replica_with, set};
use crate::replica::{listing, reconcile};
use violet_base::ids::Version;

/// A replica whose keys are all in partition 0.
pub(in crate::replica) fn replica(seed: u64) -> Replica {
    replica_with(8, false).with_receipts(64, seed)
}

/// Stores a key whose version just follows a checkpoint.
pub(in crate::replica) fn store(replica: &Replica, number: usize, after: u32) {
    assert!(set(replica, number, (Checkpoint(after).time() + 2, 0), 1));
}

/// Deletes a key and collects its tombstone.
pub(in crate::replica) fn purge(replica: &Replica, number: usize) {
    assert!(replica.purge(0, &key(number), replica.meta(0, &key(number)).unwrap().version));
}

pub(in crate::replica) fn respond(source: &Replica, request: &[u8]) -> Vec<u8> {
    if let Some(response) = reconcile::look_up(source, |_| 0, request) {
        return response;
    }
    let answer = |request: &[u8], out: &mut Vec<u8>| {
        reconcile::answer(source, |_, _| true, request, out)
            || listing::answer(source, &|_| true, &mut |_, _, _| unreachable!(), request, out)
    };
    let mut response = Vec::new();
    assert!(match Wrapped::decode(request) {
        Some(wrapped) =>
            source.receipts.answer_wrapped(&wrapped, &mut response, |out| answer(wrapped.request, out)),
        None => answer(request, &mut response),
    });
    response
}

/// Pulls at a checkpoint, and calls `meanwhile` after each response.
fn pull_while(target: &Replica, source: &Replica, at: u32, meanwhile: impl Fn()) {
    source.receipts.close_checkpoint(Checkpoint(at));
    let (mut pull, request) = Pull::begin([(0, true)].into_iter());
    let mut step = Step::Ask(request);
    while let Step::Ask(request) = step {
        step = pull.on_answer(target, &respond(source, &request));
        meanwhile();
    }
    assert!(matches!(step, Step::Done));
    pull.take_receipts(target, &|_| false, |_, _, _| {});
}

pub(in crate::replica) fn pull(target: &Replica, source: &Replica, at: u32) {
    pull_while(target, source, at, || {});
}

fn covered(asker: &Replica, reference: &Replica) -> Option<u32> {
    let report = reference.receipts.report(&[0].into_iter().collect(), Purpose::Reference).unwrap();
    asker.receipts.covered_by(0, &report).map(|it| it.0)
}

#[test]
fn a_late_value_lowers_what_a_receipt_covers_until_the_next_one() {
    let [asker, reference] = [1, 2].map(replica);
    store(&asker, 0, 10);
    assert_eq!(covered(&asker, &reference), None);
    pull(&reference, &asker, 100);
    store(&asker, 1, 100);
    assert_eq!(covered(&asker, &reference), Some(100));
    store(&asker, 2, 40);
    assert_eq!(covered(&asker, &reference), Some(40));
    pull(&reference, &asker, 101);
    assert_eq!(covered(&asker, &reference), Some(101));
}

#[test]
fn new_replicas_on_both_sides_inherit_the_proof() {
    let [asker, reference, new_asker, new_reference] = [1, 2, 3, 4].map(replica);
    store(&asker, 0, 10);
    pull(&reference, &asker, 100);
    store(&new_asker, 1, 150);
    pull(&new_asker, &asker, 200);
    pull(&new_reference, &reference, 200);
    assert_eq!(covered(&new_asker, &new_reference), Some(100));
}

#[test]
fn each_kind_of_loss_voids_receipts_and_the_pulls_that_it_interrupts() {
    let losses: [fn(&Replica); 4] = [
        |it| it.wipe(Version { time: 1, writer: 1 }),
        |it| it.forget_partition(0),
        |it| it.forget_until(0, u64::MAX),
        |it| it.forget_record(0, &key(0), Version { time: u64::MAX, writer: 1 }),
    ];
    for lose in losses {
        let [asker, after, during, of_loser] = [1, 2, 3, 4].map(replica);
        store(&asker, 0, 10);
        pull(&after, &asker, 100);
        pull_while(&of_loser, &after, 100, || lose(&after));
        pull_while(&during, &asker, 100, || lose(&during));
        assert_eq!([after, during, of_loser].map(|reference| covered(&asker, &reference)), [None; 3]);
    }
}

#[test]
fn a_deleted_value_is_copied_back_only_if_it_was_loaded_again() {
    let [stale, current] = [1, 2].map(replica);
    store(&stale, 0, 10);
    pull(&current, &stale, 100);
    purge(&current, 0);
    pull(&current, &stale, 101);
    assert_eq!(current.usage().keys, 0);
    purge(&stale, 0);
    store(&stale, 0, 10);
    pull(&current, &stale, 102);
    assert_eq!(current.usage().keys, 1);
}

fn replay_book(replica: &Replica, replayed: &mut ReplayedReceipts) {
    let state = replica.receipts.state().unwrap();
    for note in [
        Note::All { partitions: 64, table: state.table.clone() },
        Note::Lineages(state.group_lineages([(0, 0)].into_iter())),
        Note::Closed { closed: state.closed, untracked_until: Checkpoint::ZERO },
    ] {
        replayed.learn(&violet_store::log::Entry::Receipts { note: &report::encode(&note, Vec::new()) });
    }
}

#[test]
fn a_replay_keeps_late_values_that_a_later_note_has_missed_and_a_salvage_voids_receipts() {
    let [asker, reference] = [1, 2].map(replica);
    store(&asker, 0, 10);
    pull(&reference, &asker, 100);
    let restart = |before: &Replica, first: Option<violet_store::log::Entry<'_>>, is_salvaged| {
        let mut replayed = ReplayedReceipts::default();
        first.inspect(|entry| replayed.learn(entry));
        replay_book(before, &mut replayed);
        let after = replica(3);
        after.receipts.restore_receipts(replayed, (0, 3, 1), is_salvaged, after.purged_until());
        after
    };
    let late = violet_store::log::Entry::LateValue { partition: 0, closed: 100, after: 40 };
    assert_eq!(
        [None, Some(late)].map(|it| covered(&restart(&asker, it, false), &reference)),
        [Some(100), Some(40)]
    );
    assert_eq!([false, true].map(|it| covered(&asker, &restart(&reference, None, it))), [Some(100), None]);
}

#[test]
fn a_salvaged_copy_of_a_log_is_no_reference_and_still_prunes_by_receipt() {
    let [asker, reference] = [1, 2].map(replica);
    store(&asker, 0, 10);
    pull(&reference, &asker, 100);
    let salvage = |before: &Replica| {
        let (mut replayed, after) = (ReplayedReceipts::default(), replica(3));
        replay_book(before, &mut replayed);
        replayed.learn(&violet_store::log::Entry::Receipts { note: &salvage_note() });
        after.receipts.restore_receipts(replayed, (0, 3, 1), false, after.purged_until());
        assert_eq!(after.receipts.state().unwrap().untracked_until, Checkpoint::ZERO);
        after
    };
    assert_eq!(
        (covered(&salvage(&asker), &reference), covered(&asker, &salvage(&reference))),
        (Some(100), None)
    );
}

#[test]
fn a_salvaged_log_may_have_lost_the_note_of_a_load() {
    let before = replica(1);
    before.receipts.close_checkpoint(Checkpoint(100));
    let may_have_loaded = |(is_salvaged, since)| {
        let (mut replayed, after) = (ReplayedReceipts::default(), replica(2));
        replay_book(&before, &mut replayed);
        after.receipts.restore_receipts(replayed, (0, 3, 1), is_salvaged, after.purged_until());
        after.receipts.may_have_loaded_since(0, &key(0), Checkpoint(since))
    };
    assert_eq!([(false, 90), (true, 90), (true, 110)].map(may_have_loaded), [false, true, false]);
}

#[test]
fn a_report_omits_the_lineages_that_do_not_fit() {
    let mut source = replica(1);
    source = source.with_receipts(16_384, 1);
    for partition in 0..16_384 {
        let oldest = Checkpoint(partition.into());
        source
            .receipts
            .state()
            .unwrap()
            .change(partition, |it| it.note_late(Checkpoint(1 << 30), oldest, None));
    }
    source.receipts.close_checkpoint(Checkpoint(1 << 30));
    for (loads, number) in source.receipts.state().unwrap().loads.iter_mut().zip(0..) {
        *loads = Loads::from_words([u64::MAX - number, 1 << 30, 1 << 63, 1 << 63]);
    }
    let (wrapped, mut out) =
        (Wrapped { purpose: Purpose::Copy, partitions: (0..16_384).collect(), request: &[] }, Vec::new());
    assert!(source.receipts.answer_wrapped(&wrapped, &mut out, |_| true) && out.len() <= REPORT_BYTES_MAX);
    let (report, _) = ReceiptReport::take_from(&out).unwrap();
    assert!(report.lineage(0).is_some() && report.lineage(16_383).is_none());
    assert!(
        !replica(2).receipts.answer_wrapped(&wrapped, &mut out, |_| true),
        "those partitions do not exist"
    );
}

#[test]
fn a_replay_that_drops_items_by_its_own_clock_is_no_reference() {
    let is_reference = [false, true].map(|drops| {
        let replica = replica(1);
        assert!(set(&replica, 0, (2, 0), 1) && set(&replica, 1, (2, 1), 1));
        if drops {
            replica.drop_replayed_expired(violet_base::time::Instant::FAR);
        }
        replica.receipts.restore_receipts(
            ReplayedReceipts::default(),
            (2, 2, 1),
            false,
            replica.purged_until(),
        );
        replica.receipts.receipted().contains(0)
    });
    assert_eq!(is_reference, [true, false]);
}

#[test]
fn a_copy_that_missed_a_delete_learns_of_the_reload_although_it_copies_nothing() {
    let [stale, reference, loaded] = [1, 2, 3].map(replica);
    store(&stale, 0, 10);
    pull(&reference, &stale, 100);
    purge(&reference, 0);
    loaded.receipts.close_checkpoint(Checkpoint(200));
    loaded.receipts.expect_load(0, &key(0), Checkpoint(10).time(), Checkpoint(200).time());
    store(&loaded, 0, 10);
    assert_eq!(covered(&stale, &reference), Some(100));
    pull(&stale, &loaded, 201);
    assert_eq!(covered(&stale, &reference), Some(10));
    assert_eq!(
        [201, 202].map(|at| stale.receipts.may_have_loaded_since(0, &key(0), Checkpoint(at))),
        [true, false]
    );
    assert!(!stale.receipts.may_have_loaded_since(0, &key(1), Checkpoint(201)));
}

#[test]
fn a_large_load_counts_for_every_key_and_a_later_small_one_only_for_its_own() {
    let loaded = replica(1);
    let load_and_count = |keys: usize, at| {
        loaded.receipts.close_checkpoint(Checkpoint(at));
        (0..keys).for_each(|number| loaded.receipts.expect_load(0, &key(number), 1, Checkpoint(at).time()));
        let is_loaded =
            |number: &usize| loaded.receipts.may_have_loaded_since(0, &key(*number), Checkpoint(at));
        assert!((0..keys).all(|number| is_loaded(&number)));
        (0..100).filter(is_loaded).count()
    };
    assert_eq!([load_and_count(3, 100), load_and_count(40, 200), load_and_count(2, 300)], [3, 100, 2]);
    assert!(loaded.receipts.may_have_loaded_since(0, &key(39), Checkpoint(200)));
}
