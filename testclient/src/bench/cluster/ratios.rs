//! Violet's ratios to the other clusters, and whether the [noise](crate::bench::noise) leaves them undecided.

use serde::Serialize;
use violet_measure::bench::harness::estimate_cells;
use violet_results::statistics::Estimate;
use violet_results::table::Table;

use super::{Row, Sample, Subject};
use crate::bench::noise::{Noise, spread};

/// Redis clients route their requests, so they are also compared with Violet's routed clients.
const PAIRS: [(Subject, Subject); 7] = [
    (Subject::Violet, Subject::Relay),
    (Subject::Violet, Subject::RedisWait),
    (Subject::VioletRouted, Subject::RedisWait),
    (Subject::VioletRouted, Subject::Redis),
    (Subject::Violet, Subject::ValkeyWait),
    (Subject::VioletRouted, Subject::ValkeyWait),
    (Subject::VioletRouted, Subject::Valkey),
];

/// How one cell was measured.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct CellRun {
    pub cell: &'static str,
    /// The CPU steal during the reported run; `None` if the kernel does not report it.
    pub steal_share: Option<f64>,
    pub runs: usize,
}

impl CellRun {
    /// The ratio of a figure in each round.
    fn ratios(self, samples: &[Sample], pair: (Subject, Subject), figure: fn(&Sample) -> f64) -> Vec<f64> {
        let of =
            |subject| samples.iter().filter(move |it| it.key == Row { subject, cell: self.cell }).map(figure);
        of(pair.0).zip(of(pair.1)).map(|(own, other)| own / other).collect()
    }

    /// The noise of its worst ratio; none after a wrong reply, which a repeat must not hide.
    pub(super) fn noise(self, samples: &[Sample]) -> Noise {
        if samples.iter().any(|sample| 0 < sample.wrong) {
            return Noise::default();
        }
        let spreads = PAIRS.map(|pair| spread(&self.ratios(samples, pair, |it| it.answered_per_second)));
        Noise { steal_share: self.steal_share, spread: spreads.into_iter().reduce(f64::max) }
    }
}

pub(super) fn table(samples: &[Sample], cells: &[CellRun]) -> Table {
    let mut table =
        Table::new(&["ratio", "load", "requests/s", "interval", "CPU a request", "interval", "notes"], 2);
    for pair in PAIRS {
        for run in cells {
            let rates = run.ratios(samples, pair, |it| it.answered_per_second);
            let Some(rate) = Estimate::of(&rates) else { continue };
            let cost = Estimate::of(&run.ratios(samples, pair, |it| it.cpu_us_per_request));
            let noise = Noise { steal_share: run.steal_share, spread: Some(spread(&rates)) };
            let verdict = (!noise.is_quiet()).then(|| "undecided".to_owned());
            let notes: Vec<_> = verdict.into_iter().chain(noise.notes(run.runs)).collect();
            let names = [format!("{} / {}", pair.0.name(), pair.1.name()), run.cell.to_owned()];
            let mut row = [names, estimate_cells(Some(rate), 2), estimate_cells(cost, 2)].concat();
            row.push(notes.join("; "));
            table.row(row);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::super::Costs;
    use super::*;

    #[test]
    fn spread_leaves_one_ratio_undecided_and_steal_time_all() {
        let sample = |subject, rate: u32| {
            let (row, costs) =
                (Row { subject, cell: "R16" }, Costs { packets_per_request: 1.0, switches_per_request: 1.0 });
            Sample::of_rate(row, rate.into(), costs)
        };
        let round = |relay| {
            [sample(Subject::Violet, 10), sample(Subject::Relay, relay), sample(Subject::RedisWait, 10)]
        };
        let mut samples = [round(10), round(20)].concat();
        let run = |steal| CellRun { cell: "R16", steal_share: Some(steal), runs: 3 };
        let undecided = |steal| table(&samples, &[run(steal)]).text().matches("undecided").count();
        assert_eq!((undecided(0.0), undecided(0.06)), (1, 2));
        assert!(!run(0.0).noise(&samples).is_quiet());
        samples[0].wrong = 1;
        assert!(run(0.06).noise(&samples).is_quiet());
    }
}
