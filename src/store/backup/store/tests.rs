//! A store on a simulated disk.

use super::*;
use crate::backup::segment::{Digest, FORMAT, mark_as_copied};
use crate::simulated::segment_disk::{Damage, SegmentDisk};

const LOG: LogId = LogId { master: 1, since: 2 };
const ME: Backup = Backup { id: 3, incarnation: 4, directory: 5, starts: 1 };
const NOW: Instant = Instant::ZERO;

struct Rig {
    store: Store,
    disk: SegmentDisk,
}

fn name(segment: SegmentNumber) -> Name {
    Name { log: LOG, segment }
}

/// A header, two chunks of 1,000 bytes and a trailer, each with its offset.
fn chunks_of(segment: SegmentNumber) -> Vec<(u32, Vec<u8>)> {
    let (header, mut end) =
        (Header { digest: Digest::default(), backups: vec![ME], sizes: Vec::new() }.encode(), 0);
    let chunk = |(kind, payload): (Kind, &[u8])| {
        let bytes = [&chunk_head(name(segment), end, kind, payload)[..], payload].concat();
        end += bytes.len();
        ((end - bytes.len()) as u32, bytes)
    };
    [
        (Kind::Header, &header[..]),
        (Kind::Entries, &[1; 988]),
        (Kind::Entries, &[2; 988]),
        (Kind::Trailer, &[]),
    ]
    .map(chunk)
    .into()
}

impl Rig {
    fn new(buffered_bytes_max: usize) -> Self {
        let mut store = Store::new(buffered_bytes_max, Duration::ZERO);
        store.owner = Owner { backup: ME, intact_since: 1, ..Owner::default() };
        Self { store, disk: SegmentDisk::default() }
    }

    /// Returns the chunks that the store has after each of these; `None` for a refusal.
    fn append(&mut self, segment: SegmentNumber, order: &[usize]) -> Vec<Option<usize>> {
        let chunks = chunks_of(segment);
        let append = |index: &usize| {
            let (at, bytes) = &chunks[*index];
            let append = Append {
                name: name(segment),
                incarnation: ME.incarnation,
                at: *at,
                stamp: 1,
                wants_sync: false,
            };
            let (ack, _) = self.store.append(NOW, &append, bytes);
            (!ack.is_refused).then(|| chunks.iter().filter(|(at, _)| *at < ack.received).count())
        };
        order.iter().map(append).collect()
    }

    fn run(&mut self, now: Instant) {
        while let Some(task) =
            self.store.next_task(now, Lane::Write).or_else(|| self.store.next_task(now, Lane::Sync))
        {
            self.store.on_done(now, &task, self.disk.execute(&task));
        }
    }

    fn restart(&mut self, is_intact: bool) -> Result<(), UnknownFormat> {
        self.store = Self::new(1 << 20).store;
        (self.store.owner.backup, self.store.owner.intact_since) =
            (Backup { incarnation: 9, starts: 2, ..ME }, if is_intact { 1 } else { 2 });
        self.disk.list().try_for_each(|(name, bytes)| {
            self.store.load(name, bytes as u64, &mut |name, at, bytes| self.disk.read(name, at, bytes))
        })
    }

    /// Returns whether a piece was due, at one per second.
    fn scrub(&mut self, now: Instant) -> bool {
        let Some(mut piece) = self.store.next_piece(now, 4_096) else { return false };
        piece.verify(&mut |name, at, bytes| self.disk.read(name, at, bytes));
        self.store.on_verified(&piece);
        true
    }

    fn inventory(&mut self) -> Vec<(SegmentNumber, u32, Condition)> {
        self.store
            .fence(LOG, 0)
            .copies
            .iter()
            .map(|it| (it.segment, it.length / 1_000, it.condition))
            .collect()
    }
}

#[test]
fn chunks_may_come_in_any_order_and_twice() {
    let mut rig = Rig::new(1 << 20);
    assert_eq!(rig.append(1, &[1, 0, 2, 2, 0, 1, 3, 3]), [0, 1, 1, 1, 1, 3, 4, 4].map(Some));
    rig.run(NOW);
    let whole: Vec<u8> = chunks_of(1).into_iter().flat_map(|(_, bytes)| bytes).collect();
    assert_eq!((rig.disk.bytes_mut(name(1)).cloned(), rig.store.buffered_bytes), (Some(whole), 0));
}

#[test]
fn a_full_buffer_delays_and_a_full_disk_refuses_without_losing_what_was_acknowledged() {
    let mut rig = Rig::new(1_500);
    assert_eq!(rig.append(1, &[0, 1, 2]), [1, 2, 2].map(Some));
    rig.disk.fill(true);
    rig.run(NOW);
    assert_eq!(rig.append(1, &[2]), [None]);
    let (at, chunk) = chunks_of(1).remove(1);
    assert_eq!(rig.store.unwritten(name(1), at..at + 1_000), Some(chunk));
    rig.disk.fill(false);
    rig.run(NOW + Duration::from_secs(1));
    assert_eq!(rig.append(1, &[2]), [Some(3)]);
}

#[test]
fn a_fenced_log_takes_no_append_copy_or_deletion() {
    let mut rig = Rig::new(1 << 20);
    rig.append(1, &[0, 1]);
    assert_eq!(rig.inventory(), [(1, 1, Condition::Open)]);
    assert_eq!([rig.append(1, &[2]), rig.append(2, &[0])], [[None], [None]]);
    assert_eq!(rig.store.write(NOW, (name(2), 0, 1), &chunks_of(2)[0].1), Response::Refused);
    assert_eq!(rig.store.audit((LOG, 2), 0..9, &[]), Response::Refused);
    while let Some(task) =
        rig.store.next_task(NOW, Lane::Write).or_else(|| rig.store.next_task(NOW, Lane::Sync))
    {
        assert_eq!(rig.store.on_done(NOW, &task, rig.disk.execute(&task)), None);
    }
}

#[test]
fn an_audit_deletes_the_unlisted_and_a_late_request_changes_nothing() {
    let mut rig = Rig::new(1 << 20);
    (1..=4).for_each(|segment| _ = rig.append(segment, &[0, 1]));
    rig.run(NOW);
    assert_eq!(rig.store.audit((LOG, 5), 0..4, &[(2, 1_000), (3, 2_000)]), Response::Missing(vec![3]));
    assert_eq!(rig.store.audit((LOG, 4), 0..9, &[]), Response::Refused);
    assert_eq!(rig.append(1, &[0]), [None], "a late header");
    rig.run(NOW);
    assert_eq!(rig.disk.list().map(|(name, _)| name.segment).collect::<Vec<_>>(), [2, 3, 4]);
}

#[test]
fn a_restart_keeps_only_the_proof_that_it_can_give() {
    use Condition::{Closed, Open, Torn, Unproven};
    let mut rig = Rig::new(1 << 20);
    [(1, &[0, 1, 2, 3][..]), (2, &[0, 1]), (3, &[0, 1, 2]), (4, &[0])]
        .into_iter()
        .for_each(|(segment, order)| _ = rig.append(segment, order));
    let mut copied = chunks_of(5).remove(0).1;
    mark_as_copied(name(5), &mut copied);
    assert_eq!(rig.store.write(NOW, (name(5), 0, 1), &copied), Response::Written);
    rig.run(NOW);
    rig.disk.damage(name(3), 2_000, Damage::Shorten);
    rig.disk.bytes_mut(name(4)).unwrap().truncate(5);
    rig.restart(true).unwrap();
    assert_eq!(rig.append(2, &[2]), [None], "it is meant for the earlier process");
    assert_eq!(rig.inventory(), [(1, 2, Closed), (2, 1, Open), (3, 1, Torn), (5, 0, Unproven)]);
    rig.restart(false).unwrap();
    assert_eq!(rig.inventory(), [(1, 2, Closed), (2, 1, Unproven), (3, 1, Unproven), (5, 0, Unproven)]);
    *rig.disk.bytes_mut(name(4)).unwrap() =
        [&chunk_head(name(4), 0, Kind::Header, &[FORMAT + 1])[..], &[FORMAT + 1]].concat();
    assert!(
        rig.restart(true)
            .unwrap_err()
            .to_string()
            .ends_with("00000004.segment needs a later version of Violet")
    );
}

#[test]
fn a_long_inventory_comes_in_pages_that_fit_a_frame() {
    let mut rig = Rig::new(1 << 20);
    (1..=COPIES_PER_PAGE as u32 + 2).for_each(|segment| _ = rig.append(segment, &[0]));
    let (first, mut bytes) = (rig.store.fence(LOG, 0), Vec::new());
    let second = rig.store.fence(LOG, first.next.unwrap());
    assert_eq!((first.copies.len(), second.copies.len(), second.next), (COPIES_PER_PAGE, 2, None));
    Response::Inventory(first).encode(&mut bytes);
    assert!(bytes.len() < 128 << 10);
}

#[test]
fn any_damage_to_a_head_is_noticed_by_the_scrub_and_by_a_restart() {
    let length = chunks_of(1)[3].0 as usize + CHUNK_HEAD_BYTES;
    for (at, damage) in (0..length).flat_map(|at| [(at, Damage::Flip), (at, Damage::Truncate)]) {
        let mut rig = Rig::new(1 << 20);
        for chunk in 0..3 {
            rig.append(1, &[chunk]);
            rig.run(NOW);
        }
        let heads = rig.store.take_heads().unwrap();
        rig.disk.damage(name(1), at, damage);
        assert!(rig.scrub(NOW));
        let valid = chunks_of(1).iter().map(|(start, _)| *start).rfind(|start| *start as usize <= at);
        assert_eq!(rig.store.take_findings().pop().map(|it| it.valid), valid, "{damage:?} at {at}");
        assert_eq!(rig.append(1, &[3]), [None]);
        assert_eq!(rig.store.audit((LOG, 1), 0..2, &[(1, 1)]), Response::Missing(vec![1]));
        rig.restart(true).unwrap();
        assert!(rig.inventory().iter().all(|it| it.2 != Condition::Open), "{damage:?} at {at}");
        rig.store.load_heads(&heads);
        assert_eq!(rig.store.damaged(), usize::from(at < length - CHUNK_HEAD_BYTES), "{damage:?} at {at}");
    }
}

#[test]
fn the_scrub_keeps_to_its_rate_and_takes_no_append_for_damage() {
    let mut rig = Rig::new(1 << 20);
    (1..=3).for_each(|segment| _ = rig.append(segment, &[0, 1]));
    rig.run(NOW);
    let mut piece = rig.store.next_piece(NOW, 4_096).unwrap();
    rig.append(1, &[2]);
    rig.append(4, &[0]);
    assert!(!piece.verify(&mut |_, _, _| Err(std::io::ErrorKind::ResourceBusy.into())));
    rig.run(NOW);
    piece.verify(&mut |name, at, bytes| rig.disk.read(name, at, bytes));
    rig.store.on_verified(&piece);
    let busy: Vec<u64> = (0..9_500).filter(|ms| rig.scrub(NOW + Duration::from_millis(*ms))).collect();
    assert_eq!((busy, rig.store.damaged()), (vec![1_000, 2_000, 8_000, 9_000], 0));
    assert!(rig.store.next_piece(NOW + Duration::from_secs(60), 0).is_none());
}

#[test]
fn only_what_fits_the_disk_is_acknowledged_but_probes_always_are() {
    for (reserve_bytes, free_bytes, limit_bytes) in [(1_000, 500, u64::MAX), (0, 1 << 30, 1_500)] {
        let mut rig = Rig::new(1 << 20);
        rig.store.on_measured(DiskSpace { reserve_bytes, free_bytes }, limit_bytes);
        assert_eq!(rig.append(1, &[0, 1, 2]), [Some(1), Some(2), None]);
        rig.disk.fill(true);
        rig.run(NOW);
        let probe = Append { name: name(1), incarnation: ME.incarnation, at: 0, stamp: 2, wants_sync: false };
        assert!(!rig.store.append(NOW, &probe, &[]).0.is_refused);
    }
}

#[test]
fn the_reserve_grows_with_the_copies_up_to_its_limit() {
    let mut store = Rig::new(1 << 20).store;
    let mut reserve = |written| {
        store.insert(name(1), Copy { written, ..Copy::default() });
        store.on_measured(DiskSpace { reserve_bytes: 0, free_bytes: 1 << 40 }, u64::MAX)
    };
    assert_eq!([0, 10 << 20, 1 << 30].map(&mut reserve), [5 << 20, 20 << 20, reserve::RESERVE_BYTES_MAX]);
}
