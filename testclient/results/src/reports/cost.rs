//! The servers' resource usage per request.
//!
//! CPU time and memory come from the kernel. Datagrams, bytes and retransmissions are server counters that only Violet
//! reports; the table marks missing ones instead of showing zero. Each figure is the median of the repetitions.

use super::digest::{Load, cost_us};
use crate::result::{Cost, Phase};
use crate::statistics::Estimate;
use crate::table::Table;
use crate::words;

/// The table entry for a figure that the servers do not report.
pub const NOT_REPORTED: &str = "unknown";

/// Retransmissions between servers per request, if the servers report them.
pub fn sent_again_per_request(phase: &Phase) -> Option<f64> {
    per_request(phase, phase.cost?.retransmissions?)
}

/// Divides `count` by the phase's sent requests; `None` if there were none.
pub fn per_request(phase: &Phase, count: u64) -> Option<f64> {
    (0 < phase.counts.sent).then(|| count as f64 / phase.counts.sent as f64)
}

/// The headings of [`row`], without the load's name.
pub const HEADINGS: [&str; 5] =
    ["CPU/answer", "memory of all", "datagrams/request", "bytes/request", "sent again/request"];

/// The resource usage table; `None` if no load has such data.
pub fn table(loads: &[Load]) -> Option<Table> {
    let headings = [&["load"][..], &HEADINGS].concat();
    let is_known = |load: &&Load| load.phases.iter().any(|phase| phase.cost.is_some());
    loads.iter().any(|load| is_known(&load)).then(|| {
        let mut table = Table::new(&headings, 1);
        loads
            .iter()
            .filter(is_known)
            .for_each(|load| table.row([&[load.name.clone()][..], &row(load)].concat()));
        table
    })
}

/// A load's figures, as text.
pub fn row(load: &Load) -> [String; HEADINGS.len()] {
    let median = |figure: &dyn Fn(&Phase) -> Option<f64>| {
        let figures: Option<Vec<f64>> = load.phases.iter().map(|phase| figure(phase)).collect();
        Some(Estimate::of(&figures?)?.median)
    };
    let told =
        |figure: fn(&Cost) -> Option<u64>| median(&|phase| per_request(phase, figure(phase.cost.as_ref()?)?));
    let text = |figure: Option<f64>, words: fn(f64) -> String| figure.map_or(NOT_REPORTED.to_owned(), words);
    [
        text(median(&cost_us), |us| words::latency(us / 1e3)),
        text(median(&|phase| Some(phase.cost?.resident_bytes as f64)), words::bytes),
        text(told(|cost| cost.datagrams_sent), |count| format!("{count:.2}")),
        text(told(|cost| cost.bytes_sent), |count| format!("{count:.0}")),
        text(median(&sent_again_per_request), few),
    ]
}

/// Formats a number that is usually far below 1, without rounding a nonzero one to zero.
pub fn few(number: f64) -> String {
    match number {
        0.0 => "0".to_owned(),
        number if number < 0.00001 => "<0.00001".to_owned(),
        number if number < 0.001 => format!("{number:.5}"),
        number => format!("{number:.3}"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{digest, samples};
    use super::*;

    #[test]
    fn what_servers_do_not_tell_is_not_zero() {
        let mut grid = samples::grid();
        grid.phases.truncate(2);
        let known = table(&digest::loads(&grid)).unwrap().text();
        assert!(known.contains(" 0.00020 |"), "{known}");
        let cost = grid.phases[1].cost.as_mut().unwrap();
        (cost.retransmissions, cost.bytes_sent, cost.datagrams_sent) = (None, None, Some(0));
        let partly = table(&digest::loads(&grid)).unwrap().text();
        let row: Vec<&str> = partly.lines().last().unwrap().split('|').map(str::trim).collect();
        assert_eq!(&row[4..7], ["0.00", "unknown", "unknown"], "{partly}");
        grid.phases.iter_mut().for_each(|phase| phase.cost = None);
        assert!(table(&digest::loads(&grid)).is_none());
    }
}
