//! When the log's backlog sheds writes: beside compaction, and with borrowed memory.

use super::*;
use violet_store::log::Loan;

const MIB: usize = 1 << 20;

/// Stores `cold` values and then overwrites one more. Returns whether clients were shed, and the most that was logged during a
/// hundred writes, as a multiple of those.
fn overwrite(cold: u32, every: Duration, writes: u32) -> (bool, f64) {
    let mut disk = Disk::small();
    let (node, mut plane) = start(&mut disk, Instant::ZERO);
    let (mut has_shed, mut ends) = (false, Vec::new());
    for step in 0..writes {
        let now = Instant::ZERO + step * every;
        has_shed |= plane.log.is_behind();
        ends.push(plane.log.end());
        assert!(write(&node, step.min(cold), 1 + u64::from(step), Some(&[1; 8_000]), |_| true));
        for _ in 0..6 {
            let Some(task) = plane.next_task(now) else { break };
            let outcome = disk.execute(&task);
            plane.on_done(now, task, outcome);
        }
    }
    assert!(u64::from(writes + cold) * 8_000 < plane.log.end(), "the cold values were not copied");
    let peak = ends.windows(101).map(|ends| ends[100] - ends[0]).max().expect("there are enough writes");
    (has_shed, peak as f64 / 800_000.0)
}

#[test]
fn a_log_that_the_reply_window_keeps_long_is_not_compacted_urgently() {
    let every = Duration::from_millis(Config::default().reply_window_ms) / 2_000;
    let (has_shed, peak) = overwrite(400, every, 5_000);
    assert!(!has_shed && peak <= 3.0, "{peak}");
}

#[test]
fn a_pass_over_unchanged_data_is_even_to_its_end() {
    let (has_shed, peak) = overwrite(4_000, Duration::from_millis(3), 13_000);
    assert!(!has_shed && peak < 3.0, "{peak}");
}

/// Stores `stored` values, and then new ones on a stalled disk until they are shed or refused.
fn stall(stored: u32, free_disk_mib: u64) -> (Arc<Node>, Arc<Log>) {
    let config = Config { memory_mib: 48, ..Config::default() };
    let (node, plane) = start_with(&config, &mut Disk::small(), Instant::ZERO).expect("a new log");
    node.capacity.note_free_space(free_disk_mib << 20);
    let put = |number| write(&node, number, 1, Some(&[1; 8_000]), |_| true);
    assert!((0..stored).all(put));
    plane.log.discard();
    node.capacity.lend_to_log(Instant::ZERO, &mut Loan::default());
    (stored..).take_while(|number| !plane.log.is_behind() && put(*number)).for_each(drop);
    (node, plane.log)
}

#[test]
fn a_node_that_fills_during_a_stall_stays_within_its_memory() {
    let fits = |stored| {
        let (node, log) = stall(stored, 1_000);
        let data_bytes = node.capacity.used_bytes(&node.replica.usage());
        node.capacity.overhead_bytes() + data_bytes + log.waiting_bytes() <= 48 * MIB
    };
    assert!([0, 2_000, 2_800, 3_600].into_iter().all(fits));
}

#[test]
fn a_loan_is_limited_to_a_quarter_of_the_budget_and_by_the_free_disk_space() {
    let waiting_mib = |free_disk_mib| stall(0, free_disk_mib).1.waiting_bytes() / MIB;
    assert_eq!([2, 10, 1_000].map(waiting_mib), [0, 4, 10]);
}
