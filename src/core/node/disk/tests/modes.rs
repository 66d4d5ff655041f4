//! One directory opens with either setting of `values`, if its data fits.

use super::*;

const KEYS: u32 = 1_500;
const NOW: Instant = Instant::ZERO;

fn config(values: Values, memory_mib: u64, disk_mib: u64) -> Config {
    Config { values, memory_mib, disk_mib, partitions_log2: 6, ..Config::default() }
}

fn flush(plane: &mut DiskPlane, disk: &mut Disk) {
    while let Some(task) = plane.next_task(NOW) {
        let outcome = disk.execute(&task);
        plane.on_done(NOW, task, outcome);
    }
}

/// A directory with 13 MB of values.
fn filled(values: Values) -> (Disk, Arc<Node>, DiskPlane) {
    let mut disk = Disk::small();
    let (node, mut plane) = start_with(&config(values, 64, 0), &mut disk, NOW).expect("a new log");
    assert!((0..KEYS).all(|number| write(&node, number, 1, Some(&[number as u8; 9_000]), |_| true)));
    flush(&mut plane, &mut disk);
    (disk, node, plane)
}

fn digests(node: &Node) -> Vec<u64> {
    (0..node.view().partitions()).map(|partition| node.replica.digest(partition).root()).collect()
}

fn refusal(config: &Config, disk: &mut Disk) -> ReplayError {
    match start_with(config, disk, NOW).map(drop) {
        Err(Damage::Refused { source, .. }) => source,
        other => panic!("{other:?}"),
    }
}

#[test]
fn either_mode_opens_the_log_of_the_other_unless_it_exceeds_a_limit() {
    for written_with in [Values::Memory, Values::Disk] {
        let (mut disk, node, _) = filled(written_with);
        for config in
            [config(Values::Memory, 64, 0), config(Values::Disk, 20, 0), config(Values::Disk, 20, 24)]
        {
            let (next, _) = start_with(&config, &mut disk, NOW).expect("it fits");
            let (usage, expected) = (next.replica.usage(), node.replica.usage());
            assert_eq!((digests(&next), usage.payload_bytes), (digests(&node), expected.payload_bytes));
        }
        assert!(matches!(refusal(&config(Values::Memory, 20, 0), &mut disk), ReplayError::MemoryLimit));
        assert!(matches!(refusal(&config(Values::Disk, 20, 16), &mut disk), ReplayError::DiskLimit { .. }));
    }
}

#[test]
fn data_that_fits_memory_after_deletes_opens_before_compaction() {
    let (mut disk, node, mut plane) = filled(Values::Disk);
    assert!((0..KEYS / 2).all(|number| write(&node, number, 2, None, |_| true)));
    (0..48).for_each(|partition| node.replica.forget_partition(partition));
    assert!((0..10).all(|number| write(&node, number, 3, Some(b"back"), |_| true)));
    flush(&mut plane, &mut disk);
    let small = config(Values::Memory, 20, 0);
    assert!(matches!(refusal(&small, &mut disk), ReplayError::MemoryLimit));
    assert!(Superseded::find(&mut disk, 1_000).is_err(), "the keys alone exceed the limit");
    let superseded = Superseded::find(&mut disk, 1 << 20).expect("it is intact");
    let (next, _) = start_skipping(&small, &mut disk, NOW, &superseded).expect("the last state fits");
    assert_eq!(digests(&next), digests(&node));
}
