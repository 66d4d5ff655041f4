//! The cached placement and its refresh schedule, without I/O. See [`crate::zero_hop`].

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::exchange::RetryPolicy;
use crate::placement::Placement;

/// The refresh interval of a placement that is not marked stale. A member may have become alive or empty meanwhile.
const AGE_MAX: Duration = Duration::from_secs(30);
/// The initial backoff between fetches of a stale or missing placement.
const PAUSE_MIN: Duration = Duration::from_millis(250);
/// The longest backoff between fetches. The backoff doubles while fetches fail or return an unchanged placement.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A silent member is asked last for this long.
const SILENT_FOR: Duration = Duration::from_secs(3);
/// The timeouts for one page.
const PAGE_WAITS: [Duration; 3] =
    [Duration::from_millis(150), Duration::from_millis(450), Duration::from_millis(900)];

/// The retry policy for one page of the placement.
pub(crate) fn page_policy() -> RetryPolicy {
    RetryPolicy { waits: PAGE_WAITS.to_vec(), ..RetryPolicy::once(Duration::ZERO) }
}

/// Routing state: the cached placement and its refresh schedule. For your own event loop, [`Self::targets`] and [`Self::on_end`]
/// also track recent timeouts.
#[derive(Clone, Debug)]
pub struct ZeroHop {
    placement: Option<Placement>,
    /// When the table was last asked for.
    asked_at: Option<Duration>,
    is_doubted: bool,
    pause: Duration,
    /// The members that timed out, and until when each is tried last.
    silent_until: BTreeMap<SocketAddr, Duration>,
}

impl Default for ZeroHop {
    fn default() -> Self {
        Self {
            placement: None,
            asked_at: None,
            is_doubted: false,
            pause: PAUSE_MIN,
            silent_until: BTreeMap::new(),
        }
    }
}

impl ZeroHop {
    /// The cached placement, if any.
    #[must_use]
    pub fn placement(&self) -> Option<&Placement> {
        self.placement.as_ref()
    }

    /// Whether the placement should be refetched now.
    #[must_use]
    pub fn is_due(&self, now: Duration) -> bool {
        let wait = if self.is_doubted || self.placement.is_none() { self.pause } else { AGE_MAX };
        self.asked_at.is_none_or(|asked_at| asked_at + wait <= now)
    }

    /// Records a successful fetch.
    pub fn on_learned(&mut self, now: Duration, placement: Placement) {
        let is_news = self.placement.as_ref() != Some(&placement);
        self.note_asked(now, is_news);
        self.is_doubted = false;
        self.placement = Some(placement);
    }

    /// Records a failed fetch. The cached placement stays in use.
    pub fn on_untold(&mut self, now: Duration) {
        self.note_asked(now, false);
    }

    /// Schedules an early refresh.
    pub(crate) fn mark_stale(&mut self) {
        self.is_doubted = true;
    }

    fn note_asked(&mut self, now: Duration, is_news: bool) {
        // Back off while fetches bring nothing new. The first placement always counts as new.
        self.pause = if is_news { PAUSE_MIN } else { (self.pause * 2).min(PAUSE_MAX) };
        self.asked_at = Some(now);
    }

    /// The replicas to try for a key in its stored form ([`crate::placement::stored_key`]), in order; empty
    /// without a placement. `draw` is a random number that balances reads.
    #[must_use]
    pub fn targets(&self, now: Duration, key: &[u8], is_write: bool, draw: usize) -> Vec<SocketAddr> {
        let Some(placement) = &self.placement else { return Vec::new() };
        let mut replicas = placement.replicas(key).to_vec();
        if !is_write {
            let first = draw % replicas.len().max(1);
            replicas.rotate_left(first);
        }
        let member = |number: &u16| placement.members()[usize::from(*number)];
        // The sort is stable, so reachable replicas keep their order.
        replicas
            .sort_by_key(|number| !member(number).is_alive || self.is_silent(now, member(number).address));
        let mut targets = Vec::with_capacity(replicas.len());
        // A dead member's address may also be that of a live one.
        for address in replicas.iter().map(|number| member(number).address) {
            if !targets.contains(&address) {
                targets.push(address);
            }
        }
        targets
    }

    fn is_silent(&self, now: Duration, member: SocketAddr) -> bool {
        self.silent_until.get(&member).is_some_and(|until| now < *until)
    }

    /// Records a finished request: the members contacted, in order, and the one that replied.
    pub fn on_end(&mut self, now: Duration, asked: &[SocketAddr], answered_by: Option<SocketAddr>) {
        // If there was a reply, the last member asked has not timed out.
        let silent = if answered_by.is_some() { asked.len().saturating_sub(1) } else { asked.len() };
        self.silent_until.retain(|_, until| now < *until);
        for member in asked[..silent].iter().filter(|member| Some(**member) != answered_by) {
            self.silent_until.insert(*member, now + SILENT_FOR);
            self.is_doubted = true;
        }
        if let Some(member) = answered_by {
            self.silent_until.remove(&member);
            self.is_doubted |= !asked.contains(&member);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::Pages;
    use crate::placement::tests::placement;
    use crate::wire::placement::{Page, TableMember, TableShape, encode_page};

    fn at(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn member(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    fn ports(targets: &[SocketAddr]) -> Vec<u16> {
        targets.iter().map(SocketAddr::port).collect()
    }

    /// Keys of the first partition, which members 1, 2 and 3 hold.
    fn key() -> Vec<u8> {
        let all = placement(5, 3, 1, 0);
        let mut keys = (0..100_u32).map(|number| number.to_le_bytes().to_vec());
        keys.find(|key| all.replicas(key)[0] == 0).unwrap()
    }

    fn knowing(placement: Placement) -> ZeroHop {
        let mut known = ZeroHop::default();
        known.on_learned(at(0), placement);
        known
    }

    #[test]
    fn writes_go_to_the_coordinator_and_reads_to_all_replicas() {
        let known = knowing(placement(5, 3, 1, 0));
        for draw in 0..6 {
            assert_eq!(ports(&known.targets(at(1), &key(), true, draw)), [1, 2, 3]);
        }
        let firsts: Vec<u16> =
            (0..6).map(|draw| ports(&known.targets(at(1), &key(), false, draw))[0]).collect();
        assert_eq!(firsts, [1, 2, 3, 1, 2, 3]);
        assert_eq!(ZeroHop::default().targets(at(1), &key(), true, 0), []);
    }

    #[test]
    fn who_is_down_or_silent_comes_last_for_a_while() {
        let known = knowing(placement(3, 3, 1, 1));
        assert_eq!(ports(&known.targets(at(1), &key(), false, 2)), [1, 2, 3]);
        let mut known = knowing(placement(5, 3, 1, 0));
        known.on_end(at(10), &[member(1), member(2)], Some(member(2)));
        assert_eq!(ports(&known.targets(at(11), &key(), true, 0)), [2, 3, 1]);
        let later = at(10) + SILENT_FOR;
        assert_eq!(ports(&known.targets(later, &key(), true, 0)), [1, 2, 3]);
        known.on_end(at(20), &[member(1)], None);
        known.on_end(at(30), &[member(1)], Some(member(1)));
        assert_eq!(ports(&known.targets(at(31), &key(), true, 0)), [1, 2, 3], "it was heard");
    }

    #[test]
    fn a_live_member_wins_an_address_that_a_dead_one_has_too() {
        let shape = TableShape { members: 3, replicas: 3, partitions_log2: 0 };
        let entry = |number: u16| TableMember { address: member(1 + number % 2), is_alive: 0 < number };
        let mut field = Vec::new();
        encode_page(1, shape, 0, entry, |_, place| place as u16, &mut field).unwrap();
        let known = knowing(Pages::default().take(&Page::decode(&field).unwrap()).unwrap().unwrap());
        assert_eq!(ports(&known.targets(at(1), b"key", true, 0)), [2, 1]);
    }

    #[test]
    fn a_late_answer_is_no_silence_of_who_was_asked_last() {
        let mut known = knowing(placement(5, 3, 1, 0));
        known.on_end(at(10), &[member(1), member(2)], Some(member(1)));
        assert_eq!(ports(&known.targets(at(11), &key(), true, 0)), [1, 2, 3]);
        assert!(!known.is_due(at(10_000)));
    }

    #[test]
    fn a_table_is_asked_for_when_it_is_unknown_old_or_in_doubt() {
        let mut known = ZeroHop::default();
        assert!(known.is_due(at(0)));
        known.on_untold(at(0));
        assert!(!known.is_due(at(0)) && known.is_due(2 * PAUSE_MIN));
        known.on_learned(at(1_000), placement(5, 3, 1, 0));
        assert!(!known.is_due(at(1_000) + PAUSE_MAX));
        assert!(known.is_due(at(1_000) + AGE_MAX));
        known.on_end(at(1_100), &[member(1)], Some(member(1)));
        assert!(!known.is_due(at(2_000)), "all is well");
        known.on_end(at(1_100), &[member(1)], Some(member(4)));
        assert!(!known.is_due(at(1_100)) && known.is_due(at(1_000) + PAUSE_MIN));
    }

    #[test]
    fn doubts_that_lead_nowhere_are_followed_less_and_less() {
        let mut known = knowing(placement(5, 3, 1, 0));
        let (mut now, mut asked) = (at(0), 0);
        // Every answer comes from somewhere else, as behind an address translator.
        while now < Duration::from_secs(60) {
            now += at(10);
            known.on_end(now, &[member(1)], Some(member(9)));
            if known.is_due(now) {
                asked += 1;
                known.on_learned(now, placement(5, 3, 1, 0));
            }
        }
        assert!((8..=12).contains(&asked), "{asked} times in a minute");
        known.on_learned(now, placement(5, 3, 2, 0));
        known.on_end(now, &[member(1)], Some(member(9)));
        assert!(known.is_due(now + PAUSE_MIN), "news make it quick again");
    }
}
