//! Logs on a disk that fails: whatever a crash or a power cut leaves, the next process finds a state that the last one had, and
//! nothing that was durable is missing.

mod damage;

use super::*;
use crate::simulated::disk::Disk;
use std::collections::BTreeMap;
use violet_base::ids::{Form, RequestKey, Version};
use violet_base::inject::Bugs;
use violet_base::time::{Duration, Instant};
use violet_link::Rng;
use violet_wire::{Key, Value};

const GEOMETRY: Geometry = Geometry::SMALL;
const SEGMENT_BYTES: usize = GEOMETRY.segment_bytes();

fn times(flush_ms: u64) -> Times {
    Times { flush_after: Duration::from_millis(flush_ms), keep_for: Duration::from_secs(1) }
}

/// Names for logs.
static NAMES: AtomicU64 = AtomicU64::new(1);

/// What stands under each key: its version, the value's length if it has one, and the epoch of its last entry.
type Contents = BTreeMap<u32, (u64, Option<usize>, u64)>;

/// A node reduced to its memory and its log.
struct Node {
    log: Log,
    writer: Writer,
    contents: Contents,
    /// What stood at each place of the log: the newest first entry whose end is durable is the least that must come back.
    history: Vec<(u64, Contents)>,
    flush_ms: u64,
    time: u64,
}

fn key(number: u32) -> Key {
    Key::parse(&number.to_le_bytes()).expect("a key")
}

fn apply(contents: &mut Contents, entry: &Entry<'_>, epoch: u64) {
    match *entry {
        Entry::Record { key, version, value, .. } => {
            let number = u32::from_le_bytes(*key.as_bytes().first_chunk().expect("as written"));
            contents.insert(number, (version.time, value.map(|value| value.bytes.len()), epoch));
        }
        Entry::Gone { key } => {
            contents.remove(&u32::from_le_bytes(*key.as_bytes().first_chunk().expect("as written")));
        }
        Entry::Forgotten { .. } => contents.clear(),
        Entry::Done { .. }
        | Entry::Cluster { .. }
        | Entry::Strict { .. }
        | Entry::Floor { .. }
        | Entry::Unreplicated { .. }
        | Entry::Receipts { .. }
        | Entry::LateValue { .. }
        | Entry::StrictNote { .. }
        | Entry::Number { .. } => {}
    }
}

fn without_epochs(contents: &Contents) -> Vec<(u32, u64, Option<usize>)> {
    contents.iter().map(|(key, (time, value, _))| (*key, *time, *value)).collect()
}

impl Node {
    fn start(disk: &mut Disk, now: Instant, flush_ms: u64, bugs: Bugs) -> Result<Self, Damage> {
        let log = Log::with_geometry(disk.geometry(), SEGMENT_BYTES / 2, 0);
        let mut contents = Contents::new();
        let loaded = load(disk, &log, &mut |entries| {
            entries.iter().for_each(|entry| apply(&mut contents, entry, log.append(entry)));
            Ok(())
        })?;
        let time = loaded.as_ref().map_or(0, Loaded::latest);
        let mut writer = match loaded {
            Some(loaded) => Writer::resume(&log, loaded, now, times(flush_ms)),
            None => Writer::begin(
                &log,
                (NAMES.fetch_add(1, Ordering::Relaxed), disk.count()),
                now,
                times(flush_ms),
            ),
        };
        writer.bugs = bugs;
        let history = vec![(0, contents.clone())];
        Ok(Self { log, writer, contents, history, flush_ms, time })
    }

    /// The next process, after a crash. It finds a state that this one had.
    fn restart(&self, disk: &mut Disk, now: Instant) -> Self {
        let mut next = Self::start(disk, now, self.flush_ms, self.writer.bugs)
            .unwrap_or_else(|damage| panic!("{damage}"));
        let found = |state: &Contents| without_epochs(state) == without_epochs(&next.contents);
        let place = self.history.iter().rposition(|(_, state)| found(state));
        let place = place.unwrap_or_else(|| panic!("not a state that there was: {:?}", next.contents));
        // What was not durable by then may yet be lost.
        let earlier = self.history[..place].iter().map(|(_, state)| (0, state.clone()));
        next.history = earlier.chain(next.history).collect();
        next
    }

    fn record(&mut self, number: u32, value_bytes: Option<usize>) {
        self.time += 1;
        let (bytes, version) =
            (vec![7; value_bytes.unwrap_or_default()], Version { time: self.time, writer: 1 });
        let value = value_bytes.map(|_| Value { bytes: &bytes, version: 0 });
        let entry =
            Entry::Record { key: key(number), version, value, form: Form::Plain, request: RequestKey(0) };
        self.append(&entry);
    }

    fn append(&mut self, entry: &Entry<'_>) {
        let epoch = self.log.append(entry);
        apply(&mut self.contents, entry, epoch);
        self.history.push((self.log.end(), self.contents.clone()));
    }

    /// One task, if there is one; `false` when there is nothing to do, or the disk fails.
    fn work(&mut self, now: Instant, disk: &mut Disk, fails: bool) -> bool {
        self.writer.note_standing(self.contents.values().map(|(_, value, _)| 48 + value.unwrap_or(0)).sum());
        self.let_go(now);
        let Some(task) = self.writer.next_task(now, &self.log) else { return false };
        if let Task::Sync { slot } = task
            && fails
        {
            disk.fail(slot);
            return false;
        }
        match disk.execute(&task) {
            Outcome::Done => self.writer.on_done(now, &self.log, Outcome::Done),
            Outcome::NoRoom => self.writer.retry(now, &self.log, task),
        }
        let durable = self.log.durable_offset();
        // What is older than the newest durable state cannot come back.
        if self.writer.is_ready() {
            let kept = self.history.iter().rposition(|(end, _)| *end <= durable).unwrap_or_default();
            self.history.drain(..kept);
        }
        true
    }

    fn let_go(&mut self, now: Instant) {
        let Some(epoch) = self.writer.epoch_to_go(now) else { return };
        let old: Vec<_> =
            self.contents.iter().filter(|(_, (.., of))| *of == epoch).map(|(key, it)| (*key, *it)).collect();
        for (number, (time, value, _)) in old {
            if self.log.is_crowded() {
                return;
            }
            let (bytes, version) = (vec![7; value.unwrap_or_default()], Version { time, writer: 1 });
            let value = value.map(|_| Value { bytes: &bytes, version: 0 });
            let entry =
                Entry::Record { key: key(number), version, value, form: Form::Plain, request: RequestKey(0) };
            let epoch = self.log.append(&entry);
            apply(&mut self.contents, &entry, epoch);
        }
        self.writer.release(&self.log);
        self.history.push((self.log.end(), self.contents.clone()));
    }
}

/// A node that works and is cut off again and again, with keys that come, change and go.
fn live(seed: u64, steps: usize, bugs: Bugs) {
    let mut rng = Rng::new(seed);
    let slots_max = if rng.chance(300_000) { 12 + rng.below(8) as u32 } else { 0 };
    let mut disk = Disk::small().with_slots(slots_max);
    let mut now = Instant::ZERO;
    let mut node = Node::start(&mut disk, now, [5, 100, 2_000][rng.index(3)], bugs).expect("a new disk");
    let (mut first, mut looks) = (1, 0);
    let (keys, value_bytes) = (1 + rng.below(40) as u32, [200, 20_000, 60_000][rng.index(3)]);
    for _ in 0..steps {
        now = now + Duration::from_millis(rng.below(20));
        for _ in 0..rng.below(12) {
            let number = rng.below(u64::from(keys)) as u32;
            if node.log.is_behind() || (node.log.is_full() && !node.contents.contains_key(&number)) {
                continue;
            }
            match rng.below(20) {
                0 => node.append(&Entry::Forgotten { partitions_log2: 0, partition: 0 }),
                1 | 2 => node.append(&Entry::Gone { key: key(number) }),
                3..=6 => node.record(number, None),
                _ => node.record(number, Some(rng.below(value_bytes) as usize)),
            }
        }
        for _ in 0..rng.below(6) {
            if node.writer.first != first {
                (first, looks) = (node.writer.first, 8);
            }
            if 0 < looks {
                // Segments were let go lately. What if the power failed now?
                looks -= 1;
                let mut disk = disk.clone();
                disk.lose_power(&mut rng);
                node.restart(&mut disk, now);
            }
            let fails = rng.chance(10_000);
            let goes_on = node.work(now, &mut disk, fails);
            if (fails && !goes_on) || rng.chance(10_000) {
                if rng.chance(500_000) {
                    disk.lose_power(&mut rng);
                }
                node = node.restart(&mut disk, now);
            }
        }
    }
}

#[test]
fn a_log_comes_back_from_any_crash() {
    for seed in 0..10 {
        live(seed, 500, Bugs::default());
    }
}

#[test]
fn a_log_does_not_grow_for_ever() {
    let mut disk = Disk::small();
    let mut now = Instant::ZERO;
    let mut node = Node::start(&mut disk, now, 100, Bugs::default()).expect("a new disk");
    for round in 0..2_000_u32 {
        now = now + Duration::from_millis(50);
        node.record(round % 7, Some(60_000));
        while node.work(now, &mut disk, false) {}
    }
    assert!(
        node.writer.held_bytes() <= 8 * SEGMENT_BYTES as u64,
        "{} bytes for 7 values",
        node.writer.held_bytes()
    );
}

#[test]
fn starts_without_writes_take_little_of_the_disk() {
    const VALUES: u32 = 1_000;
    let mut disk = Disk::small();
    let mut now = Instant::ZERO;
    let mut node = Node::start(&mut disk, now, 100, Bugs::default()).expect("a new disk");
    for number in 0..VALUES {
        node.record(number, Some(60_000));
        while node.work(now, &mut disk, false) {}
    }
    for _ in 0..120 {
        now = now + Duration::from_secs(1);
        node = Node::start(&mut disk, now, 100, Bugs::default()).expect("nothing is damaged");
        // A node notes when it was there.
        node.record(VALUES, None);
        for _ in 0..10 {
            now = now + Duration::from_millis(100);
            while node.work(now, &mut disk, false) {}
        }
    }
    let (held, stands) = (node.writer.held_bytes(), u64::from(VALUES) * 60_000);
    assert!(held < stands * 11 / 4, "{held} bytes for {stands}");
}

#[test]
fn damage_to_the_last_entries_is_known_after_an_orderly_end() {
    let mut disk = Disk::small();
    let mut now = Instant::ZERO;
    let mut node = Node::start(&mut disk, now, 100, Bugs::default()).expect("a new disk");
    while node.work(now, &mut disk, false) {}
    node.record(1, Some(50_000));
    node.writer.close();
    while !node.writer.is_settled() {
        now = now + Duration::from_millis(10);
        while node.work(now, &mut disk, false) {}
    }
    disk.damage(0, 2 * PAGE_BYTES);
    let damage = Node::start(&mut disk, now, 100, Bugs::default()).err();
    assert!(matches!(damage, Some(Damage::Lost { slot: 0, at: PAGE_BYTES })), "{damage:?}");
}

#[test]
fn a_segment_is_missed_also_when_the_next_one_holds_nothing() {
    let (mut disk, now) = (Disk::small(), Instant::ZERO);
    let mut node = Node::start(&mut disk, now, 100, Bugs::default()).expect("a new disk");
    for segment in 1..=2 {
        for number in 0..5 {
            node.record(number, Some(60_000));
            while node.work(now, &mut disk, false) {}
        }
        // Little is left of the segment, so the next process begins another one. It is killed before it writes to it.
        node = node.restart(&mut disk, now);
        while !node.writer.is_ready() {
            assert!(node.work(now, &mut disk, false), "it has something to do");
        }
        let found = load(&mut disk, &Log::new(0, 0), &mut |_| Ok(())).expect("nothing is damaged");
        let newest = found.expect("something was written").segments().last();
        let (newest, slot) = newest.expect("there is a segment");
        assert_eq!(newest, segment);
        let mut damaged = disk.clone();
        damaged.damage(slot, 20);
        let damage = Node::start(&mut damaged, now, 100, Bugs::default()).err();
        let Some(Damage::Missing { segment: missing, damaged }) = damage else { panic!("{damage:?}") };
        assert_eq!((missing, damaged), (segment, vec![slot]));
    }
}

#[test]
fn whoever_accepts_a_loss_is_told_all_of_it() {
    let (mut disk, now) = (Disk::small(), Instant::ZERO);
    let mut node = Node::start(&mut disk, now, 100, Bugs::default()).expect("a new disk");
    for number in 0..20 {
        node.record(number, Some(60_000));
        while node.work(now, &mut disk, false) {}
    }
    let found = load(&mut disk, &Log::new(0, 0), &mut |_| Ok(())).expect("nothing is damaged");
    let used: Vec<u32> = found.expect("something was written").segments().map(|(_, slot)| slot).collect();
    let [_, middle, newest] = used[..] else { panic!("{used:?} for three segments") };
    let free = (0..disk.count()).find(|slot| !used.contains(slot)).expect("one is made ahead");
    let lost_after = |slot: u32, at: usize, bytes: Vec<u8>| {
        let mut disk = disk.clone();
        disk.execute(&Task::Write { slot, at, bytes });
        let salvaged = salvage::<()>(&mut disk, &mut |_| Ok(())).expect("every entry is taken");
        (salvaged.entries, salvaged.damaged, salvaged.missing)
    };
    assert_eq!(lost_after(free, 0, vec![0; PAGE_BYTES]), (20, vec![], 0));
    let (entries, damaged, missing) = lost_after(newest, 0, vec![0; PAGE_BYTES]);
    assert!(entries < 20 && damaged.is_empty() && missing == 1, "the newest: {damaged:?}, {missing}");
    let (entries, damaged, missing) = lost_after(middle, SEGMENT_BYTES / 2, vec![0; SEGMENT_BYTES / 2]);
    assert!(entries < 20 && damaged == [slot_name(middle)] && missing == 0, "an end: {damaged:?}, {missing}");
    // Logs of these tests have other names.
    let foreign = SegmentHeader { log: 0, segment: 2, generation: u64::MAX };
    assert_eq!(lost_after(free, 0, foreign.encode()), (20, vec![slot_name(free)], 0));
    // A copy of the newest slot from when nothing was in it yet.
    let mut page = Vec::new();
    disk.clone().read(newest, PAGE_BYTES, &mut page).expect("it can be read");
    for copy in (0..disk.count()).filter(|slot| !used.contains(slot)) {
        assert_eq!(lost_after(copy, 0, page.clone()), (20, vec![], 0));
    }
}

#[test]
fn a_full_disk_takes_what_replaces_something() {
    let mut disk = Disk::small().with_slots(12);
    let mut now = Instant::ZERO;
    let mut node = Node::start(&mut disk, now, 100, Bugs::default()).expect("a new disk");
    let (mut written, mut refused) = (0, 0);
    for round in 0..4_000_u32 {
        now = now + Duration::from_millis(20);
        // As much as the disk takes, and then the same keys again and again.
        let number = round % 72;
        let is_new = !node.contents.contains_key(&number);
        if node.log.is_behind() || (is_new && node.log.is_full()) {
            refused += 1;
        } else {
            written += 1;
            node.record(number, Some(50_000));
        }
        let steps = (0..10_000).take_while(|_| node.work(now, &mut disk, false)).count();
        assert!(steps < 10_000, "it works for nothing");
    }
    assert!(0 < refused && 1_500 < written, "{written} written, {refused} refused");
    node.restart(&mut disk, now);
}

#[test]
fn garbage_never_makes_a_disk_full() {
    let (mut disk, mut now) = (Disk::small().with_slots(16), Instant::ZERO);
    let mut node = Node::start(&mut disk, now, 0, Bugs::default()).expect("a new disk");
    let held_bytes = 16 * disk.geometry().segment_bytes() as u64;
    let keys = (Writer::capacity_bytes(disk.geometry(), held_bytes) * 9 / 10 / 50_048) as u32;
    let mut has_lacked_slots = false;
    for round in 0..10 * keys {
        now = now + Duration::from_millis(20);
        assert!(!node.log.is_behind(), "round {round}");
        node.record(round % keys, Some(50_000));
        while node.work(now, &mut disk, false) {
            assert!(!node.log.is_full(), "round {round}");
            has_lacked_slots |= node.log.lacks_slots();
        }
    }
    assert!(has_lacked_slots);
}

/// Fills a disk, restarts, grows as far as longer values may, and overwrites one key many times. Returns whether writes never had to stop.
fn keeps_writing_when_full(slots: u32) -> bool {
    let (mut disk, now) = (Disk::small().with_slots(slots), Instant::ZERO);
    let mut node = Node::start(&mut disk, now, 0, Bugs::default()).expect("a new disk");
    let settle = |node: &mut Node, disk: &mut Disk| {
        (0..10_000).any(|_| !node.work(now, disk, false)) && !node.log.is_behind()
    };
    let mut keys = 0;
    while settle(&mut node, &mut disk) && !node.log.is_full() {
        node.record(keys, Some(57_000));
        keys += 1;
    }
    let mut node = node.restart(&mut disk, now);
    (0..2 * keys + 20).all(|round| {
        let is_writable = settle(&mut node, &mut disk);
        let grows = round < keys && !node.log.is_exhausted();
        if grows {
            node.record(keys + round, Some(57_000))
        } else {
            node.record(0, Some(57_000))
        }
        is_writable
    })
}

#[test]
fn a_full_disk_of_any_size_keeps_room_for_compaction() {
    for slots in [2, 3, 5, 8, 16, 60] {
        assert!(keeps_writing_when_full(slots), "{slots} slots");
    }
}

#[test]
fn a_full_disk_compacts_recent_entries_unless_that_is_ruled_out() {
    let written_before_and_after = |never_compacts_early| {
        let mut disk = Disk::small().with_slots(12);
        let mut node = Node::start(&mut disk, Instant::ZERO, 0, Bugs::default()).expect("a new disk");
        node.writer.never_compacts_early = never_compacts_early;
        [Instant::ZERO, Instant::ZERO + times(0).keep_for].map(|now| {
            let mut write = |round: &u32| {
                while node.work(now, &mut disk, false) {}
                let has_room = !node.log.is_behind();
                if has_room {
                    node.record(round % 8, Some(50_000));
                }
                has_room
            };
            (0..400).filter(&mut write).count()
        })
    };
    assert_eq!(written_before_and_after(false), [400, 400]);
    let [before, after] = written_before_and_after(true);
    assert!(before < 130 && 0 < after, "{before} {after}");
}

#[test]
fn a_log_survives_running_out_of_space_at_any_page() {
    let (mut disk, mut now, mut rng) = (Disk::small(), Instant::ZERO, Rng::new(1));
    let mut node = Node::start(&mut disk, now, 100, Bugs::default()).expect("a new disk");
    let mut blocked = 0;
    for round in 0..300 {
        node.record(round % 9, Some(rng.index(60_000)));
        for pages in [Some(rng.index(12)), Some(rng.index(4)), None] {
            if pages.is_some() && rng.chance(100_000) {
                disk.lose_power(&mut rng);
                node = node.restart(&mut disk, now);
            }
            disk.limit_writes(pages);
            now = now + Duration::from_secs(1);
            while node.work(now, &mut disk, false) {}
            blocked += u32::from(node.log.is_read_only());
        }
        assert!(!node.log.is_read_only() && node.log.written() == node.log.end(), "round {round}");
    }
    assert!(100 < blocked, "{blocked}");
}

#[test]
fn planted_bugs_are_found() {
    let none = Bugs::default();
    let bugs = [Bugs { slots_are_free_too_soon: true, ..none }, Bugs { segments_do_not_wait: true, ..none }];
    for bugs in bugs {
        let is_found = |seed| std::panic::catch_unwind(|| live(seed, 500, bugs)).is_err();
        assert!((0..20).any(is_found), "{bugs:?}");
    }
}

#[test]
fn excess_epochs_wait_for_compaction() {
    let (mut disk, mut now) = (Disk::small(), Instant::ZERO);
    let mut node = Node::start(&mut disk, now, 100, Bugs::default()).expect("a new disk");
    node.writer =
        Writer::begin(&node.log, (1, 0), now, Times { keep_for: Duration::from_secs(600), ..times(100) });
    node.record(0, Some(1));
    let mut epoch_after = |pause: u64, segments: usize| {
        now = now + Duration::from_secs(pause);
        for _ in 0..segments * SEGMENT_BYTES / 60_000 {
            now = now + Duration::from_millis(100);
            node.record(1, Some(60_000));
            while node.work(now, &mut disk, false) {}
        }
        node.contents[&1].2
    };
    assert_eq!(epoch_after(0, EPOCHS_MAX as usize + 4), EPOCHS_MAX - 1);
    assert!(EPOCHS_MAX < epoch_after(600, 4));
    assert_eq!(without_epochs(&node.restart(&mut disk, now).contents)[0], (0, 1, Some(1)));
}

#[test]
fn an_idle_log_notices_that_its_full_disk_has_space_again() {
    for records in 1..30 {
        let (mut disk, now) = (Disk::small().with_slots(2), Instant::ZERO);
        let mut node = Node::start(&mut disk, now, 0, Bugs::default()).expect("a new disk");
        for _ in 0..records {
            node.record(0, Some(50_000));
            while node.work(now, &mut disk, false) {}
        }
        disk.limit(0);
        while node.work(now + Duration::from_secs(2), &mut disk, false) {}
        assert!(!node.log.is_full(), "after {records} records");
    }
}
