//! Finds the slow links in the RTTs that the profiled nodes report, and the members that those links share.
//!
//! A link is compared with its own lowest RTT, so distance alone never makes it slow. A link that has been slow since both
//! ends started cannot be told from a long one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use violet_server::admin::profile::Growth;

/// A slow link's RTT is this many times its lowest, plus [`NOISE_SECONDS`]. Jitter stays below that.
const SLOW_TIMES: f64 = 1.5;
/// A distant member's RTT is this many times that of a typical member, plus [`NOISE_SECONDS`].
const DISTANT_TIMES: f64 = 4.0;
/// What a busy host can add to an RTT.
const NOISE_SECONDS: f64 = 0.01;

/// The link between two members. Times are in seconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    pub(super) ends: [SocketAddr; 2],
    pub(super) rtt: f64,
    pub(super) rtt_min: f64,
}

/// The measured links of the profiled nodes. A profiled node goes by its admin address, and any other by its member address.
#[derive(Debug)]
pub(super) struct Links {
    /// Each member's links, by rising RTT.
    by_member: BTreeMap<SocketAddr, Vec<Link>>,
}

impl Links {
    pub(super) fn new(nodes: &[(SocketAddr, Growth)]) -> Self {
        let admins: BTreeMap<SocketAddr, SocketAddr> = nodes
            .iter()
            .filter_map(|(admin, growth)| {
                Some((growth.by_member("violet_member_info").pop_first()?.0, *admin))
            })
            .collect();
        let mut links = BTreeMap::new();
        for (admin, growth) in nodes {
            let lowest = growth.by_member("violet_link_rtt_min_seconds");
            for (member, rtt) in growth.by_member("violet_link_rtt_seconds") {
                // The RTT is zero before the first sample.
                let Some(&rtt_min) = lowest.get(&member).filter(|_| 0.0 < rtt) else { continue };
                let other = *admins.get(&member).unwrap_or(&member);
                let ends = [other.min(*admin), other.max(*admin)];
                // Both ends measure the same round trip, and a pause at one of them can only add to it.
                let link = links.entry(ends).or_insert(Link { ends, rtt, rtt_min });
                (link.rtt, link.rtt_min) = (link.rtt.min(rtt), link.rtt_min.min(rtt_min));
            }
        }
        let mut by_member = BTreeMap::<SocketAddr, Vec<Link>>::new();
        for link in links.into_values() {
            link.ends.into_iter().for_each(|end| by_member.entry(end).or_default().push(link));
        }
        by_member.values_mut().for_each(|links| links.sort_by(|a, b| a.rtt.total_cmp(&b.rtt)));
        Self { by_member }
    }

    /// A member's links, by rising RTT.
    pub(super) fn of(&self, member: SocketAddr) -> &[Link] {
        self.by_member.get(&member).map_or(&[], Vec::as_slice)
    }

    /// Each link once.
    pub(super) fn all(&self) -> impl Iterator<Item = &Link> {
        self.by_member.iter().flat_map(|(member, links)| links.iter().filter(|link| link.ends[0] == *member))
    }

    /// The median RTT of a member's links.
    pub(super) fn median_rtt(&self, member: SocketAddr) -> Option<f64> {
        median(self.of(member)).map(|link| link.rtt)
    }

    /// The members most of whose links are slow, each with the median of those. One slow link could be the fault of either
    /// end. If half of the members qualify, the network between them is at fault, and none is returned.
    pub(super) fn slow_members(&self) -> BTreeMap<SocketAddr, Link> {
        let if_slow = |(member, links): (&SocketAddr, &Vec<Link>)| {
            let slow: Vec<Link> = links.iter().copied().filter(Link::is_slow).collect();
            (1 < slow.len() && links.len() < 2 * slow.len()).then_some((*member, median(&slow)?))
        };
        let slow: BTreeMap<_, _> = self.by_member.iter().filter_map(if_slow).collect();
        if 2 * slow.len() < self.by_member.len() { slow } else { BTreeMap::new() }
    }

    /// The member with the highest median RTT if that stands out, with its RTT and that of a typical member.
    pub(super) fn distant_member(&self) -> Option<(SocketAddr, f64, f64)> {
        let mut all: Vec<_> =
            self.by_member.keys().filter_map(|it| Some((*it, self.median_rtt(*it)?))).collect();
        all.sort_by(|a, b| a.1.total_cmp(&b.1));
        let ((member, rtt), (_, typical)) = (*all.last()?, median(&all)?);
        (DISTANT_TIMES * typical + NOISE_SECONDS <= rtt).then_some((member, rtt, typical))
    }
}

impl Link {
    pub(super) fn is_slow(&self) -> bool {
        SLOW_TIMES * self.rtt_min + NOISE_SECONDS <= self.rtt
    }
}

/// The lower median, so that one slow member of three does not change the figures of the other two.
fn median<T: Copy>(sorted: &[T]) -> Option<T> {
    sorted.get(sorted.len().checked_sub(1)? / 2).copied()
}
