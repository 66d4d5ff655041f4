//! When `health` notes that a node sheds load.

use super::*;
use violet_client::overview::{Answer, Health, Listed, Sheet};

impl Cluster {
    /// Hands node 0 ten writes a second, each of which has waited for 250 ms.
    fn overload(&mut self, seconds: u32) {
        for _ in 0..10 * seconds {
            let received_at = self.0.now.as_nanos() - 250_000_000;
            let (now, bytes) = (self.0.now, &put(received_at.into(), key_of("k")));
            let received_at = violet_base::time::Instant::from_nanos(received_at);
            let datagram = Datagram { from: CLIENT, to: OwnAddress::default(), received_at, bytes };
            let sent = self.capture(0, |node, outbox| node.handle(now, &datagram, outbox));
            self.deliver(self.0.hosts[0].address, sent);
            self.0.run_for(Duration::from_millis(100));
        }
    }

    /// What a client makes of node 0's statistics.
    fn health(&self) -> Health {
        let (address, mut sheet) = (self.0.hosts[0].address, Sheet::default());
        let listed = Listed { address, is_alive: true, has_left: false, owned_share: None };
        let answer = Answer { stats: self.node(0).status.stats_json(), after: None };
        sheet.add(Duration::ZERO, address, vec![(listed, Some(answer))]);
        sheet.health().clone()
    }
}

#[test]
fn only_sustained_shedding_is_noted_in_every_mode() {
    for mode in [DEFAULT, STRICT, BACKUPS] {
        let mut cluster = Cluster::new(4, mode);
        for _ in 0..3 {
            cluster.overload(2);
            assert!(0 < cluster.count(0, Metric::ShedDelay));
            assert!(cluster.health().shedding_notes().is_empty(), "a burst in {mode:?}");
            cluster.0.run_for(Duration::from_secs(5));
        }
        cluster.overload(7);
        let health = cluster.health();
        assert!(matches!(&health.shedding_notes()[..], [note] if note.ends_with("[shed_delay]")), "{mode:?}");
        assert_eq!(health.warnings(), []);
        cluster.0.run_for(Duration::from_secs(5));
        assert!(cluster.health().shedding_notes().is_empty(), "after the overload in {mode:?}");
    }
}

#[test]
fn every_shed_counter_is_a_reason_and_the_largest_recent_one_is_named() {
    let mut cluster = Cluster::new(1, DEFAULT);
    let counters = cluster.node(0).metrics().sheet();
    for metric in Metric::ALL.iter().filter(|metric| metric.name().starts_with("shed_")) {
        // Every other second has no shedding.
        for _ in 0..5 {
            counters.add(*metric, 2);
            counters.add(Metric::DroppedOld, 1);
            cluster.0.run_for(Duration::from_secs(2));
        }
        assert_eq!(Vec::from_iter(cluster.health().shedding().into_values()), [metric.name()]);
    }
}
