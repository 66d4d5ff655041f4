//! Formats a phase's results for the `load` command.
//!
//! If an open loop did not reach its requested rate, each line with latency percentiles says so.

use violet_results::packed::Packed;

use violet_measure::load::Work;
use violet_results::result::{Loop, Operation, Phase};
use violet_results::spread::Spread;
use violet_results::words;
use violet_results::words::milliseconds;

/// A phase in words: one line about the rate, one for each operation, one about the generator.
pub fn phase_lines(phase: &Phase, work: Work) -> Vec<String> {
    let counts = &phase.counts;
    let seconds = phase.window_seconds;
    let (offered, sent) = (phase.per_second(counts.offered), phase.per_second(counts.sent));
    let (answered, good) = (phase.answered_per_second(), phase.good_per_second());
    let remark;
    let head = match phase.timing {
        Loop::Open { rate, arrivals } => {
            let arrivals = format!("{arrivals:?}").to_lowercase();
            remark = remark_on_rate(phase).map_or(String::new(), |remark| format!(" [{remark}]"));
            format!("open loop, {arrivals}, {}/s for {seconds:.1} s", words::per_second(rate))
        }
        Loop::Closed { clients } => {
            remark = " [closed loop: tails not comparable]".to_owned();
            format!("closed loop, {}, {seconds:.2} s", words::several(clients as u64, "client", "clients"))
        }
    };
    let mut lines = vec![format!(
        "{}: {head}: offered {offered:.0}/s, sent {sent:.0}/s, answered {answered:.0}/s, good {good:.0}/s{remark}",
        phase.name,
    )];
    if work != Work::Mix {
        let megabytes = phase.per_second(counts.value_bytes) / 1e6;
        lines.push(format!("  {} transactions, {good:.0}/s, {megabytes:.2} MB/s of values", counts.good));
    }
    for (name, operation) in &phase.operations {
        lines.push(operation_line(name, operation, &remark));
    }
    lines.push(generator_line(phase));
    lines
}

/// The caveat for an open loop's percentiles, if the rate was not reached or the generator was the bottleneck.
fn remark_on_rate(phase: &Phase) -> Option<String> {
    if !phase.is_rate_reached() {
        let (good, offered) = (phase.good_per_second(), phase.per_second(phase.counts.offered));
        return Some(format!("RATE NOT REACHED: good answers to {good:.0} of {offered:.0} requests/s"));
    }
    phase.generator.limited.as_ref().map(|_| "GENERATOR-LIMITED".to_owned())
}

fn operation_line(name: &str, operation: &Operation, remark: &str) -> String {
    let spread = |answered: &Packed| {
        let mut spread = Spread::default();
        spread.add(&answered.open(), &operation.unanswered.open());
        spread
    };
    let [corrected, raw, last] = [&operation.corrected, &operation.raw, &operation.last_try].map(spread);
    let ms = |percentile| corrected.text(percentile, milliseconds);
    let counts = &operation.counts;
    let mut line = format!(
        "  {name}: {} answered: p50 {} p95 {} p99 {} p99.9 {} max {} ms; raw p99 {}, last try p99 {} ms",
        counts.answered,
        ms(50.0),
        ms(95.0),
        ms(99.0),
        ms(99.9),
        ms(100.0),
        raw.text(99.0, milliseconds),
        last.text(99.0, milliseconds),
    );
    if let Some(own) = corrected.own_lateness(&raw) {
        line.push_str(&format!("; {own}"));
    }
    for (count, what) in
        [(counts.refused, "refused"), (counts.wrong, "wrong"), (counts.timed_out, "timed out")]
    {
        if 0 < count {
            line.push_str(&format!("; {count} {what}"));
        }
    }
    line + remark
}

fn generator_line(phase: &Phase) -> String {
    let generator = &phase.generator;
    let share =
        generator.processor_share.map_or("unknown".to_owned(), |share| format!("{:.0} %", 100.0 * share));
    let lateness = match phase.timing {
        Loop::Open { .. } => format!(
            "late by p50 {} p99 {} max {} ms, ",
            milliseconds(generator.lateness_p50_ms),
            milliseconds(generator.lateness_p99_ms),
            milliseconds(generator.lateness_max_ms)
        ),
        Loop::Closed { .. } => String::new(),
    };
    let verdict = match &generator.limited {
        Some(reason) => format!("GENERATOR-LIMITED: {reason}"),
        None => "not the bottleneck".to_owned(),
    };
    let threads = words::several(generator.threads as u64, "thread", "threads");
    let buffers = match generator.receive_buffer_bytes >> 10 {
        0 => String::new(),
        kib => format!(", receive buffers {kib} KiB"),
    };
    format!("  generator: {threads}, {lateness}{share} of one CPU{buffers}; {verdict}")
}
