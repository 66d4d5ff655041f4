//! Heavy-hitter detection, which isolates flooding clients in a separate receive buffer.
//!
//! Clients share one receive buffer, so one sender that fills it starves the rest. While the kernel drops datagrams,
//! the listener counts traffic per sender; heavy senders are steered to a second buffer, and the two are served in
//! turn. A sender is an address and port, because many clients may share an address. Invariant: an address range is
//! isolated only if no single sender stands out.
//!
//! Deliberately not here: sockets. This only counts and decides.

use crate::time::{Duration, Instant};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// How long is counted before anybody is taken for a flooder.
const WINDOW: Duration = Duration::from_millis(50);
/// Nobody is counted any more when the kernel has dropped nothing for so long. It makes room in a full buffer by the
/// quarter, and drops nothing meanwhile.
const COUNT_FOR: Duration = Duration::from_millis(500);
/// Fewer datagrams say nothing.
const COUNTED_MIN: u32 = 256;
/// A sender with at least one part in so many stands out.
const SENDER_PART: u32 = 8;
/// A range of addresses with at least one part in so many floods as a whole.
const RANGE_PART: u32 = 2;
/// Most flooders at a time.
pub(super) const FLOODERS_MAX: usize = 16;
/// They share the others' buffer again when their own has not been full for so long.
const CALM: Duration = Duration::from_secs(2);

/// Whose datagrams go to the buffer of flooders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flooder {
    /// One sender.
    Sender(SocketAddr),
    /// All whose address begins as this one: 24 bits of IPv4, 64 of IPv6.
    Range(IpAddr),
}

impl Flooder {
    fn covers(self, sender: SocketAddr) -> bool {
        match self {
            Self::Sender(one) => one == sender,
            Self::Range(range) => range == range_of(sender.ip()),
        }
    }
}

/// Counts senders while there is too much, and names the flooders.
#[derive(Debug, Default)]
pub(super) struct Floods {
    /// Those that the kernel keeps apart now.
    flooders: Vec<Flooder>,
    senders: Tally<SocketAddr>,
    ranges: Tally<IpAddr>,
    counted: u32,
    began_at: Instant,
    is_counting: bool,
    /// When the kernel last dropped something of the others.
    dropped_at: Instant,
    /// When the kernel last dropped something of the flooders.
    full_at: Instant,
}

impl Floods {
    /// Whether there are any flooders.
    pub(super) fn is_any(&self) -> bool {
        !self.flooders.is_empty()
    }

    /// The kernel has dropped datagrams of the common buffer, or the node can hardly remember more requests: from now on
    /// senders are counted.
    pub(super) fn on_drops(&mut self, now: Instant) {
        if !self.is_counting {
            self.begin(now);
        }
        (self.is_counting, self.dropped_at) = (true, now);
    }

    /// The kernel has dropped datagrams of flooders.
    pub(super) fn on_drops_of_flooders(&mut self, now: Instant) {
        self.full_at = now;
    }

    /// Whether [`Self::count`] wants to know who has sent what.
    pub(super) fn is_counting(&self) -> bool {
        self.is_counting
    }

    /// Datagrams of these senders came through. Returns all flooders, if there are more than before.
    pub(super) fn count(
        &mut self,
        now: Instant,
        senders: impl Iterator<Item = SocketAddr>,
    ) -> Option<&[Flooder]> {
        self.is_counting = now.since(self.dropped_at) <= COUNT_FOR;
        for sender in senders {
            // What it had sent before is still in the common buffer.
            if self.flooders.iter().any(|flooder| flooder.covers(sender)) {
                continue;
            }
            self.senders.count(sender);
            self.ranges.count(range_of(sender.ip()));
            self.counted += 1;
        }
        if now.since(self.began_at) < WINDOW || self.counted < COUNTED_MIN {
            return None;
        }
        let before = self.flooders.len();
        self.flooders.extend(self.senders.with(self.counted / SENDER_PART).map(Flooder::Sender));
        if self.flooders.len() == before {
            self.flooders.extend(self.ranges.with(self.counted / RANGE_PART).next().map(Flooder::Range));
        }
        self.flooders.truncate(FLOODERS_MAX);
        self.begin(now);
        self.full_at = now;
        (before < self.flooders.len()).then_some(&self.flooders)
    }

    /// Whether the flooders have calmed down; from then on there are none.
    pub(super) fn ends(&mut self, now: Instant) -> bool {
        let is_over = self.is_any() && CALM < now.since(self.full_at);
        if is_over {
            self.flooders.clear();
        }
        is_over
    }

    fn begin(&mut self, now: Instant) {
        self.senders.0.clear();
        self.ranges.0.clear();
        (self.counted, self.began_at) = (0, now);
    }
}

/// The beginning of an address that neighbours share.
fn range_of(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(ip) => Ipv4Addr::from_bits(ip.to_bits() & !0xff).into(),
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & !u128::from(u64::MAX)).into(),
    }
}

/// Counts what comes often in little memory: whoever has more than one part in [`Tally::PLACES`] of all is in it (Misra and
/// Gries, 1982). The counts may be too low by such a part.
#[derive(Debug)]
struct Tally<K>(Vec<(K, u32)>);

impl<K> Default for Tally<K> {
    fn default() -> Self {
        Self(Vec::with_capacity(Self::PLACES))
    }
}

impl<K> Tally<K> {
    const PLACES: usize = 32;
}

impl<K: Copy + PartialEq> Tally<K> {
    fn count(&mut self, key: K) {
        if let Some((_, count)) = self.0.iter_mut().find(|(known, _)| *known == key) {
            *count += 1;
        } else if self.0.len() < Self::PLACES {
            self.0.push((key, 1));
        } else {
            self.0.retain_mut(|(_, count)| {
                *count -= 1;
                0 < *count
            });
        }
    }

    /// Those that were counted at least so often, the most frequent first.
    fn with(&mut self, least: u32) -> impl Iterator<Item = K> + '_ {
        self.0.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        self.0.iter().take_while(move |(_, count)| least <= *count).map(|(key, _)| *key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    fn sender(range: u8, host: u8, port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, range, host], port))
    }

    /// Who floods when `senders` come in turn for 100 ms, all of it in batches of 32.
    fn after(senders: &[SocketAddr]) -> Vec<Flooder> {
        let mut floods = Floods::default();
        let mut all = senders.iter().copied().cycle();
        for millis in 1_000..1_100 {
            floods.on_drops(at(millis));
            floods.count(at(millis), all.by_ref().take(32));
        }
        floods.flooders
    }

    #[test]
    fn one_sender_floods_and_not_the_class_behind_its_address() {
        let mut senders = vec![sender(1, 1, 5_000); 300];
        senders.extend((0..100).map(|port| sender(1, 1, 6_000 + port)));
        assert_eq!(after(&senders), [Flooder::Sender(sender(1, 1, 5_000))]);
    }

    #[test]
    fn a_flood_from_many_ports_comes_from_a_range() {
        let mut senders: Vec<SocketAddr> =
            (0..900).map(|one| sender(1, (one % 250) as u8, 5_000 + one)).collect();
        senders.extend((0..100).map(|one| sender(one as u8 + 2, 1, 5_000)));
        assert_eq!(after(&senders), [Flooder::Range(sender(1, 0, 0).ip())]);
    }

    #[test]
    fn nobody_floods_where_all_ask_alike() {
        let senders: Vec<SocketAddr> = (0..200).map(|range| sender(range, 1, 5_000)).collect();
        assert_eq!(after(&senders), []);
    }

    #[test]
    fn who_has_calmed_down_is_with_the_others_again() {
        let mut floods = Floods::default();
        let flood = || std::iter::repeat_n(sender(1, 1, 1), 300);
        assert!(!floods.is_counting());
        floods.on_drops(at(1_000));
        assert_eq!(floods.count(at(1_000), flood()), None, "one moment is no flood");
        assert!(floods.count(at(1_060), flood()).is_some() && floods.is_any());
        floods.count(at(1_600), flood());
        assert!(!floods.is_counting(), "nothing was dropped for long");
        floods.on_drops_of_flooders(at(2_000));
        assert!(!floods.ends(at(3_900)) && floods.ends(at(4_001)) && !floods.is_any());
        assert!(!floods.ends(at(9_000)), "once");
    }
}
