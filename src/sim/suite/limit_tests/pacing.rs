//! Sustained writes above the rate that completion records and counter results allow.

use super::*;
use std::ops::Range;

/// Lowers strict mode's rates, so that few requests exceed them.
const SMALL_CACHE: &[(&str, &str)] = &[("reply-cache-mib", "1")];

impl Cluster {
    /// Offers node 0 so many requests a second, and returns how many it executes in each.
    fn sustain(&mut self, seconds: u32, rate: u32, request: impl Fn(u32) -> Vec<u8>) -> Vec<u64> {
        let second = |second| {
            let before = self.count(0, Metric::WritesCoordinated);
            for number in second * rate..(second + 1) * rate {
                self.ask(0, request(number));
                if number % (rate / 100) == 0 {
                    self.0.run_for(Duration::from_millis(10));
                }
            }
            self.count(0, Metric::WritesCoordinated) - before
        };
        (0..seconds).map(second).collect()
    }

    /// Stores values until node 0 refuses one.
    fn fill(&mut self) {
        let value = Value { bytes: &[0; 9_000], version: 0 };
        let is_refused = |number: u128| {
            self.0.run_for(Duration::from_millis(2));
            let put = Operation::Put { key: key_of(&format!("big{number}")), value };
            status(&self.ask(0, request(!number, put))) == Some(Status::OutOfSpace)
        };
        assert!((0..4_000).any(is_refused));
    }
}

/// After the burst, every second is in this range.
#[track_caller]
fn assert_steady(seconds: &[u64], range: Range<u64>) {
    assert!(seconds[3..].iter().all(|count| range.contains(count)), "{seconds:?}");
}

#[test]
fn increments_without_a_session_are_paced_on_a_full_node() {
    for mode in [DEFAULT, STRICT] {
        let (mut cluster, key) = (Cluster::new(1, mode), key_of("k"));
        cluster.ask(0, increment(1 << 64, key));
        cluster.fill();
        assert_steady(&cluster.sustain(18, 5_000, |number| increment(number.into(), key)), 1_400..4_000);
        assert!(0 < cluster.count(0, Metric::WritesPaced));
    }
}

#[test]
fn strict_writes_without_a_session_are_paced() {
    for (mode, rate, range) in [(STRICT, 2_500, 1_500..1_750), (BACKUPS, 7_500, 4_500..5_200)] {
        let mut cluster = Cluster::new(3, &[mode, SMALL_CACHE].concat());
        let keys = cluster.keys_coordinated_by(0, 64);
        assert_steady(&cluster.sustain(6, rate, |it| put(it.into(), keys[it as usize % 64])), range);
    }
}

#[test]
fn the_smallest_member_paces_a_chain() {
    let [large, small] = [&[], SMALL_CACHE].map(|it| Cluster::plan(&[STRICT, it].concat(), Bugs::default()));
    let mut cluster = Cluster::with_plans(vec![large, small], 2);
    let keys = cluster.keys_coordinated_by(0, 64);
    assert_steady(
        &cluster.sustain(7, 4_000, |it| increment(it.into(), keys[it as usize % 64])),
        1_600..2_400,
    );
}

#[test]
fn paced_writes_are_held_up_to_a_limit_that_is_higher_for_sessions() {
    let (mut cluster, key) = (Cluster::new(1, &[STRICT, SMALL_CACHE].concat()), key_of("k"));
    let ids: [fn(u32) -> u128; 2] = [u128::from, |it| {
        u128::from_be_bytes(SessionId { session: it.into(), sequence: 0, lag: 0 }.encode().0)
    }];
    let [without, with] = ids.map(|id| {
        (0..3_000).for_each(|number| _ = cluster.ask(0, increment(id(number), key)));
        cluster.count(0, Metric::WritesDelayed)
    });
    assert!((250..400).contains(&without) && with.div_ceil(without) == 6, "{without} {with}");
    cluster.0.run_for(Duration::from_secs(2));
    assert_eq!(cluster.count(0, Metric::WritesCoordinated) + cluster.count(0, Metric::WritesPaced), 6_000);
}

#[test]
fn sessions_log_no_more_requests_than_a_restart_restores() {
    let (mut cluster, key) = (Cluster::new(1, &[STRICT, SMALL_CACHE].concat()), key_of("k"));
    cluster.ask(0, put(0, key));
    cluster.sustain(1, 140_000, |number| put(in_session(number), key));
    cluster.0.run_for(Duration::from_secs(1));
    cluster.0.stop(0);
    cluster.0.start(0);
    cluster.0.run_for(Duration::from_secs(3));
    assert_eq!(status(&cluster.ask(0, put(0, key))), Some(Status::Success));
    assert_eq!(cluster.count(0, Metric::RepliesRepeated), 1);
}

#[test]
fn paced_connections_are_served_evenly_and_without_errors() {
    let [large, small] = [&[], SMALL_CACHE].map(|it| Cluster::plan(&[STRICT, it].concat(), Bugs::default()));
    for plans in [vec![small.clone(); 3], vec![large.clone(), large, small]] {
        let mut cluster = Cluster::with_plans(plans, 3);
        let commands: String = (0..2_000).map(|it| format!("ma k{} N0\r\n", it % 200)).collect();
        (0..12).for_each(|it| _ = cluster.0.send_memcached(it % 3, commands.as_bytes()));
        let seconds = [(); 7].map(|()| {
            cluster.0.run_for(Duration::from_secs(1));
            let replies = cluster.0.sessions.iter_mut().map(|it| std::mem::take(&mut it.received));
            let count = |replies: Vec<u8>| {
                assert!(!replies.is_empty() && replies.chunks(4).all(|reply| reply == b"HD\r\n"));
                replies.len() as u64 / 4
            };
            replies.map(count).sum()
        });
        assert_steady(&seconds, 1_500..3_000);
    }
}
