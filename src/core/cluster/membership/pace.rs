//! SWIM parameters: timeouts, rates and packet sizes, by preset and cluster size.
//!
//! They are all here, so that bounds on detection time and traffic follow from one file. Invariant: the preset
//! timeouts are minimums. They grow with the largest RTT ([`Pace::allow_for`]) and with poor local health
//! ([`super::health`]).

use super::cluster_id::ClusterTag;
use foca::PeriodicParams;
use std::num::{NonZeroU8, NonZeroUsize};
use violet_base::config::GossipPreset;
use violet_base::peer::HEADER_BYTES;
use violet_base::time::Duration;

/// The largest gossip datagram, which is 1,280 bytes with IPv4 and UDP headers. All members must have the same limit.
pub(super) const DATAGRAM_BYTES_MAX: usize = 1_252;
/// The largest gossip payload, including its kind byte.
pub(super) const PACKET_BYTES_MAX: usize = DATAGRAM_BYTES_MAX - HEADER_BYTES - ClusterTag::BYTES;
/// Largest packet that foca makes.
const FOCA_BYTES_MAX: usize = PACKET_BYTES_MAX - 1;

/// How long a node compares member lists at the [`COMPARE_QUICK`] interval after a start, pause, rejoin or new member.
pub(super) const RESTLESS_FOR: Duration = Duration::from_secs(10);
/// (interval, addresses per round) for dialling addresses without an active member. Dialling never stops.
pub(super) const DIAL: (Duration, usize) = (Duration::from_millis(500), 3);
/// The interval at which the cluster as a whole dials one absent address, which may belong to an unrelated process by now.
pub(super) const DIAL_ONE_EVERY: Duration = Duration::from_secs(1);
/// The interval between member list comparisons during [`RESTLESS_FOR`], or while the node is alone.
pub(super) const COMPARE_QUICK: Duration = Duration::from_secs(1);
/// The interval between member list comparisons in a stable cluster.
pub(super) const COMPARE_SLOW: Duration = Duration::from_secs(10);
/// The most packets in the answer to one comparison: about 600 members. A longer list takes several comparisons.
pub(super) const COMPARE_PACKETS_MAX: usize = 8;

/// The largest RTT that the `lan` timeouts allow for. The direct probe's timeout is 1.5 times this, and an indirect
/// probe fits into the rest of the period.
const ROUND_TRIP_MS: u32 = 100;
/// The limit on scaling a preset's timeouts to the RTT. With `lan` it is reached at an RTT of 600 ms.
const STRETCH_PERCENT_MAX: u32 = 600;

/// The SWIM timeouts of one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    slower: u32,
    /// The scale of the timeouts: 100, or more if a member's RTT exceeds what the preset allows for.
    stretch_percent: u32,
}

impl Pace {
    pub(super) fn new(preset: GossipPreset) -> Self {
        let slower = match preset {
            GossipPreset::Lan => 1,
            GossipPreset::Wan => 6,
        };
        Self { slower, stretch_percent: 100 }
    }

    /// Scales the timeouts to this RTT.
    pub(super) fn allow_for(&mut self, round_trip: Duration) {
        let millis = u32::try_from(round_trip.as_millis()).unwrap_or(u32::MAX);
        let percent = millis.saturating_mul(100) / (ROUND_TRIP_MS * self.slower);
        self.stretch_percent = percent.clamp(100, STRETCH_PERCENT_MAX);
    }

    /// A timeout of the preset, scaled to the RTT.
    pub(super) fn stretched(self, time_out: Duration) -> Duration {
        time_out * self.stretch_percent / 100
    }

    /// The suspicion timeout. It grows with the cluster, because a suspicion and its refutation take longer to spread.
    /// Fixed steps keep it independent of floating-point rounding.
    pub(super) fn suspect_for(self, members: usize) -> Duration {
        let suspect = Duration::from_millis(match members {
            0..=10 => 2_000,
            11..=31 => 3_000,
            32..=100 => 4_000,
            _ => 5_000,
        });
        self.stretched(suspect * self.slower)
    }

    /// The time in which a single crashed member is marked down: that until some member probes it, and its suspicion.
    pub(super) fn down_within(self, members: usize) -> Duration {
        const PROBED_WITHIN_PERIODS: u32 = 8;
        self.stretched(self.config().probe_period * PROBED_WITHIN_PERIODS) + self.suspect_for(members)
    }

    /// Foca's configuration. Its periodic announcements are off, because [`super::Membership`] dials by itself. Dead
    /// members are never removed, because gossip from other nodes would bring them back. A member ID has one entry for
    /// all its generations, so the number of IDs bounds the memory.
    pub(super) fn config(self) -> foca::Config {
        let size = |number: usize| NonZeroUsize::new(number).expect("a constant that is not zero");
        let gossip_every = Duration::from_millis(100) * self.slower;
        foca::Config {
            probe_period: Duration::from_millis(500) * self.slower,
            probe_rtt: Duration::from_millis(150) * self.slower,
            num_indirect_probes: size(3),
            max_transmissions: NonZeroU8::new(15).expect("fifteen"),
            suspect_to_down_after: self.suspect_for(1),
            remove_down_after: None,
            max_packet_size: size(FOCA_BYTES_MAX),
            notify_down_members: true,
            periodic_announce: None,
            periodic_announce_to_down_members: None,
            periodic_gossip: Some(PeriodicParams { frequency: gossip_every, num_members: size(3) }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excess_round_trip_time_stretches_timeouts_no_further() {
        let mut pace = Pace::new(GossipPreset::Lan);
        for round_trip in [Duration::from_secs(60), Duration::MAX] {
            pace.allow_for(round_trip);
            assert_eq!(pace.stretched(Duration::from_secs(1)), Duration::from_secs(6));
        }
    }
}
