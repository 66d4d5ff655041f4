//! Damaged logs: no loss goes unreported, repair keeps what is readable, and a running node repairs its log from memory.

use super::*;
use crate::simulated::disk::{Harm, Spot};

const NOW: Instant = Instant::ZERO;

/// A node that has written so many batches, each fsynced. About 40 fill a segment.
fn written(batches: u32, keys: u32) -> (Node, Disk) {
    let mut disk = Disk::small();
    let mut node = Node::start(&mut disk, NOW, 0, Bugs::default()).expect("a new disk");
    for number in 0..batches {
        node.record(number % keys, Some(9_000));
        while node.work(NOW + Duration::from_secs(number.into()), &mut disk, false) {}
    }
    (node, disk)
}

fn read(slots: &mut dyn Slots) -> Result<(Integrity, Contents), Damage> {
    let mut contents = Contents::new();
    let loaded = load(slots, &Log::new(0, 0), &mut |entries| {
        entries.iter().for_each(|entry| apply(&mut contents, entry, 0));
        Ok(())
    })?;
    Ok((loaded.expect("it is not a new log").integrity(), contents))
}

/// Repairs and reads a log, with a crash after each replaced slot.
fn repaired(disk: &mut Disk) -> (Integrity, Contents) {
    for _ in 0..20 {
        if let Ok(found) = read(disk) {
            return found;
        }
        let plan = RepairPlan::plan(disk, 7).expect("it can be repaired");
        read(&mut plan.over(disk)).expect("the plan is complete");
        disk.replace(&plan, plan.changed_slots().next().expect("something is to do"));
    }
    panic!("the repair makes no progress")
}

#[test]
fn any_damage_is_corrected_or_reported_and_the_log_goes_on() {
    // One segment, a full one, one batch in the second, several, and reused slots.
    for (batches, keys) in [(3, 3), (42, 42), (43, 43), (100, 100), (300, 30)] {
        let (node, disk) = written(batches, keys);
        for seed in 0..48 {
            let (mut disk, harm) = (disk.clone(), Harm::ALL[seed as usize % 4]);
            disk.harm(harm, if seed < 4 { Spot::Last } else { Spot::Seeded(seed) });
            if 32 <= seed {
                disk.harm(Harm::ALL[seed as usize / 4 % 4], Spot::Seeded(!seed));
            }
            let (integrity, contents) = repaired(&mut disk);
            let case = format!("{batches} batches, seed {seed}: {integrity:?}, {} keys", contents.len());
            let is_same = without_epochs(&contents) == without_epochs(&node.contents);
            assert!(is_same || integrity != Integrity::Whole, "{case}");
            assert!(32 <= seed || harm != Harm::Flip || keys as usize - 1 <= contents.len(), "{case}");
            let mut next = Node::start(&mut disk, NOW, 0, Bugs::default()).expect(&case);
            next.record(1_000, None);
            next.log.note_repaired();
            while next.work(NOW, &mut disk, false) {}
            let (integrity, later) = read(&mut disk).expect(&case);
            assert_eq!((integrity, later.len()), (Integrity::Whole, contents.len() + 1), "{case}");
        }
    }
}

#[test]
fn a_flipped_bit_in_an_entry_or_a_lost_segment_header_costs_nothing() {
    let (_, mut disk) = written(100, 100);
    disk.harm(Harm::Flip, Spot::First);
    disk.harm(Harm::Flip, Spot::Last);
    disk.execute(&Task::Write { slot: 0, at: 0, bytes: vec![0; PAGE_BYTES] });
    let (integrity, contents) = repaired(&mut disk);
    assert_eq!((integrity, contents.len()), (Integrity::Whole, 100));
}

#[test]
fn any_byte_of_the_last_header_shows_as_a_torn_tail() {
    let (_, disk) = written(3, 3);
    for at in 0..format::BATCH_HEAD_BYTES {
        let mut disk = disk.clone();
        disk.damage(0, 7 * PAGE_BYTES + at);
        assert_eq!(read(&mut disk).unwrap().0, Integrity::TornTail, "byte {at}");
    }
    for batches in (200..300).step_by(19) {
        assert_eq!(
            read(&mut written(batches, 5).1).unwrap().0,
            Integrity::Whole,
            "leftovers in a reused slot"
        );
    }
}

#[test]
fn a_loss_is_reported_until_the_entry_that_records_it_is_there() {
    let (torn, salvaged) = ((Spot::Last, Integrity::TornTail), (Spot::First, Integrity::Salvaged));
    for (batches, (spot, expected)) in [(3, torn), (30, torn), (43, torn), (3, salvaged), (30, salvaged)] {
        let (mut disk, mut rng) = (written(batches, batches).1, Rng::new(1));
        disk.harm(Harm::Garble, spot);
        assert_eq!(repaired(&mut disk).0, expected);
        let mut node = Node::start(&mut disk, NOW, 0, Bugs::default()).unwrap();
        node.record(1_000, None);
        node.log.note_repaired();
        while node.work(NOW, &mut disk, false) {
            let mut cut = disk.clone();
            cut.lose_power(&mut rng);
            for (integrity, contents) in [read(&mut disk).unwrap(), read(&mut cut).unwrap()] {
                assert_eq!(
                    integrity,
                    if contents.contains_key(&1_000) { Integrity::Whole } else { expected }
                );
            }
        }
    }
}

#[test]
fn the_lost_period_covers_a_record_that_was_logged_late() {
    let (mut node, mut disk) = written(10, 10);
    for (time, number) in [(4, *b"late"), (20, *b"next")] {
        node.time = time;
        node.record(u32::from_le_bytes(number), Some(100));
        while node.work(NOW, &mut disk, false) {}
    }
    disk.harm(Harm::Garble, Spot::At(b"late"));
    repaired(&mut disk);
    let loaded = load(&mut disk, &Log::new(0, 0), &mut |_| Ok(())).unwrap().unwrap();
    assert_eq!(loaded.lost_period(), Some(4..21));
}

#[test]
fn too_many_missing_segments_are_not_repaired() {
    for (missing, is_repaired) in [(MISSING_MAX, true), (MISSING_MAX + 1, false)] {
        let (mut disk, head) =
            (Disk::small(), SegmentHeader { log: 1, segment: u64::from(missing) + 1, generation: 1 });
        let batch = format::BatchHead { first: 1, ..Default::default() }
            .empty_batch(head.place(GEOMETRY, PAGE_BYTES));
        disk.execute(&Task::Make { slot: 0 });
        disk.execute(&Task::Write { slot: 0, at: 0, bytes: [head.encode(), batch].concat() });
        assert_eq!(RepairPlan::plan(&mut disk, 1).is_ok(), is_repaired);
    }
}

#[test]
fn the_scrub_finds_what_replay_would_refuse_and_memory_repairs_it() {
    for seed in 0..24 {
        let (mut node, mut disk) = written([3, 100, 300][seed as usize % 3], 60);
        if 12 <= seed {
            disk.limit(disk.count());
        }
        disk.harm(Harm::ALL[seed as usize % 4], Spot::Seeded(seed));
        let mut scrubber = Scrubber::default();
        while node.log.state().scrub.passes == 0 {
            scrubber.step(&node.log, 1, &mut |slot, at, bytes| disk.read_at(slot, at, bytes));
        }
        for second in 1_000..1_020 {
            while node.work(NOW + Duration::from_secs(second), &mut disk, false) {}
        }
        let (integrity, contents) = read(&mut disk).unwrap_or_else(|damage| panic!("seed {seed}: {damage}"));
        assert_eq!(
            (integrity, without_epochs(&contents)),
            (Integrity::Whole, without_epochs(&node.contents))
        );
        assert!(!node.log.state().is_damaged(), "seed {seed}");
        while 1 < disk.count() {
            disk.execute(&Task::Remove { slot: disk.count() - 1 });
        }
        let rest = load(&mut disk, &Log::new(0, 0), &mut |_| Ok(()));
        assert!(!matches!(rest, Ok(None)), "seed {seed}: a recreated slot passes for a new log");
    }
}

#[test]
fn the_scrub_keeps_its_rate_and_takes_no_reused_slot_for_damage() {
    let ((mut node, mut disk), mut scrubber) = (written(100, 5), Scrubber::default());
    let swap_extents = |one: &Log, other: &Log| {
        let first = std::mem::take(&mut *one.extent.lock());
        let second = std::mem::replace(&mut *other.extent.lock(), first);
        *one.extent.lock() = second;
    };
    let mut seconds = 100..;
    for step in 0..200 {
        let mut read_bytes = 0;
        // The log moves on between the choice of a slot and the read.
        let log = Log::with_geometry(GEOMETRY, 0, 0);
        swap_extents(&log, &node.log);
        let done = scrubber.step(&log, 2, &mut |slot, at, bytes| {
            for second in seconds.by_ref().take(if step % 70 == 5 { 200 } else { 1 }) {
                node.record(0, Some(9_000));
                while node.work(NOW + Duration::from_secs(second), &mut disk, false) {}
            }
            swap_extents(&log, &node.log);
            read_bytes = bytes.len();
            disk.read_at(slot, at, bytes)
        });
        swap_extents(&log, &node.log);
        assert!(done.found.is_none() && read_bytes <= GEOMETRY.scrub_read_bytes(), "{done:?}");
        assert!(Duration::from_secs(read_bytes as u64) / (2 << 20) <= done.pause);
    }
    assert!(600 < seconds.start);
}
