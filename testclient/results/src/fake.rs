//! Made-up results for tests.

use std::collections::BTreeMap;

use crate::packed::Packed;
use crate::result::{
    Arrivals, Counts, Generator, LAYOUT, Latency, Loop, Oddities, Operation, Phase, RunResult, Second,
};

/// The result of a run with these phases.
pub fn result(phases: Vec<Phase>) -> RunResult {
    RunResult { layout: LAYOUT, name: "made up".to_owned(), seed: 1, phases, ..RunResult::default() }
}

/// A phase of one second of an open loop.
pub fn phase(rate: f64, good: u64, failed: u64) -> Phase {
    let counts = Counts {
        offered: good + failed,
        sent: good + failed,
        answered: good,
        good,
        timed_out: failed,
        datagrams: good + failed,
        ..Counts::default()
    };
    let mut latency = Latency::new();
    latency.0.saturating_record_n(1_000_000, good);
    let latency = Packed::from(&latency);
    let operation = Operation {
        counts,
        codes: BTreeMap::from([(0, good)]),
        corrected: latency.clone(),
        raw: latency.clone(),
        last_try: latency,
        unanswered: Packed::default(),
    };
    Phase {
        name: format!("{rate}/s"),
        group: "group".to_owned(),
        at_seconds: 0.0,
        window_seconds: 1.0,
        format: "protobuf".to_owned(),
        timing: Loop::Open { rate, arrivals: Arrivals::Constant },
        servers: 3,
        batch: 1,
        fails_over: false,
        faulty_seconds: Vec::new(),
        datagrams_sent: Some(counts.datagrams),
        counts,
        in_window: None,
        operations: BTreeMap::from([("get".to_owned(), operation)]),
        seconds: vec![Second {
            offered: good + failed,
            answered: good,
            good,
            timed_out: failed,
            ..Second::default()
        }],
        by_server: Vec::new(),
        seconds_by_start: Vec::new(),
        histograms_by_start: Vec::new(),
        ends_with_keys: false,
        cut_short: None,
        odd: Oddities::default(),
        generator: Generator { threads: 1, ..Generator::default() },
        cost: None,
    }
}
