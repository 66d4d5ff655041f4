//! The physical limit of a call: one RTT to the farthest replica that it must reach.
//!
//! It assumes the default read and write rules, and ignores transmission time and detours that beat the direct route.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use violet_client::{Client, Placement};

use super::record::Sample;

/// The fastest of this many pings is the RTT, which excludes most queueing.
const PINGS: usize = 5;

/// The RTT from this host to each member, in milliseconds and in the order of the placement.
pub struct Distances(Vec<f64>);

impl Distances {
    /// Pings all members concurrently.
    pub fn measure(placement: &Placement) -> Result<Self> {
        thread::scope(|scope| {
            let members = placement.members().iter();
            let pings: Vec<_> = members.map(|member| scope.spawn(|| rtt_ms(member.address))).collect();
            let rtts = pings.into_iter().map(|ping| ping.join().expect("a ping does not panic"));
            rtts.collect::<Result<_>>().map(Self)
        })
    }

    /// Builds a call's sample with its physical limit. `needs_all` says whether the call had to reach every replica of
    /// each set, or only the nearest.
    pub fn sample(&self, latency: Duration, replica_sets: &[&[u16]], needs_all: bool) -> Sample {
        let worst = |choose: fn(f64, f64) -> f64| {
            let of_set = |set: &&[u16]| set.iter().map(|member| self.0[usize::from(*member)]).reduce(choose);
            replica_sets.iter().filter_map(of_set).fold(0.0, f64::max)
        };
        let farthest_ms = worst(f64::max);
        let limit_ms = if needs_all { farthest_ms } else { worst(f64::min) };
        Sample { ms: latency.as_secs_f64() * 1e3, limit_ms, farthest_ms }
    }
}

fn rtt_ms(member: SocketAddr) -> Result<f64> {
    let mut client = Client::new(vec![member])?;
    let mut least = Duration::MAX;
    for _ in 0..PINGS {
        let began = Instant::now();
        client.alive(member).with_context(|| format!("cannot ping {member}"))?;
        least = least.min(began.elapsed());
    }
    Ok(least.as_secs_f64() * 1e3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_the_farthest_replica_that_a_call_needs() {
        let check = |sets: &[&[u16]], needs_all| {
            let sample = Distances(vec![1.0, 70.0, 160.0, 220.0]).sample(Duration::ZERO, sets, needs_all);
            (sample.limit_ms, sample.farthest_ms)
        };
        assert_eq!(check(&[&[2, 0, 1]], false), (1.0, 160.0));
        assert_eq!(check(&[&[2, 0, 1]], true), (160.0, 160.0));
        assert_eq!(check(&[&[2, 0, 1], &[3, 1, 2]], false), (70.0, 220.0));
    }
}
