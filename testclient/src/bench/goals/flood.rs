//! The row `goodput-n15`: goodput over a whole flood, per CPU second of the nodes.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};
use violet_cli_support::process;
use violet_measure::bench::flood::{Flood, Offer};

use super::runner::Runner;
use super::sample::{PEAK, Sample, VIOLET};
use super::scale::{OVERLOAD, TIMELY};
use crate::bench::load::workload;
use crate::servers::own::OwnCluster;

const SOCKETS: usize = 16;
const PEAK_IN_FLIGHT: u64 = 2_048;
const PEAK_LENGTH: Duration = Duration::from_secs(2);
/// Two isolations end within this time.
const FLOOD_LENGTH: Duration = Duration::from_secs(9);
/// A new coordinator asks the other replicas about retries for this long, and an isolation ends within it.
const REST: Duration = Duration::from_secs(11);
/// Each round has one flood alone, and one beside the light client.
const ROUNDS_MAX: u32 = 2;

/// Each flood's baseline is the mean of the closed-loop peaks directly before and after it.
pub fn measure(runner: &Runner<'_>, cluster: &OwnCluster) -> Result<Vec<Sample>> {
    let offer = |series, offer, length, has_light_client| {
        let workload = workload(runner.seed, SOCKETS);
        let flood =
            Flood { servers: &cluster.servers, workload, offer, has_light_client, length, timeout: TIMELY };
        take(series, flood, &cluster.pids())
    };
    let peak = || {
        sleep(REST);
        offer(PEAK, Offer::InFlight(PEAK_IN_FLIGHT), PEAK_LENGTH, false)
    };
    let (mut samples, mut before) = (Vec::new(), peak()?);
    for has_light_client in [false, true].repeat(runner.rounds.min(ROUNDS_MAX) as usize) {
        let rate = OVERLOAD * before.quantity.unwrap_or_default();
        let flood = offer(VIOLET, Offer::Rate(rate), FLOOD_LENGTH, has_light_client)?;
        let after = peak()?;
        let next = Sample { wrong: 0, wrong_statuses: Default::default(), ..after.clone() };
        samples.extend([mean_of(std::mem::replace(&mut before, next), after), flood]);
    }
    Ok(samples)
}

/// The sample's `quantity` is the goodput per CPU second.
fn take(series: &'static str, flood: Flood<'_>, pids: &[u32]) -> Result<Sample> {
    let cpu_seconds =
        || process::cpu_nanos(pids).map(|nanos| nanos as f64 / 1e9).context("a node has exited");
    let before = cpu_seconds()?;
    let result = flood.run()?;
    let (cpu_seconds, seconds) = (cpu_seconds()? - before, flood.length.as_secs_f64());
    let (heavy, light) = (result.heavy, result.light);
    Ok(Sample {
        series,
        sent_per_second: heavy.sent as f64 / seconds,
        answered_per_second: heavy.good as f64 / seconds,
        refused: heavy.refused,
        lost: heavy.sent - heavy.good - heavy.refused,
        wrong: result.wrong.values().sum(),
        wrong_statuses: result.wrong,
        server_cpu_us_per_request: (0 < heavy.good).then(|| 1e6 * cpu_seconds / heavy.good as f64),
        light_client_share: flood.has_light_client.then(|| light.good as f64 / light.sent as f64),
        quantity: Some(heavy.good as f64 / cpu_seconds),
        ..Sample::default()
    })
}

/// The mean of two samples' rates, with the wrong replies of both.
fn mean_of(first: Sample, mut second: Sample) -> Sample {
    first
        .wrong_statuses
        .into_iter()
        .for_each(|(name, count)| *second.wrong_statuses.entry(name).or_default() += count);
    let quantity = first.quantity.zip(second.quantity).map(|(first, second)| first.midpoint(second));
    Sample {
        sent_per_second: first.sent_per_second.midpoint(second.sent_per_second),
        answered_per_second: first.answered_per_second.midpoint(second.answered_per_second),
        wrong: first.wrong + second.wrong,
        server_cpu_us_per_request: quantity.map(|quantity| 1e6 / quantity),
        quantity,
        ..second
    }
}
