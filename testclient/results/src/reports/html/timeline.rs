//! Charts of rate and latency over the run's time, with events such as injected faults drawn as bands across both.
//!
//! All phases share one time axis. If a run has more seconds than the chart can resolve, a point covers several: the
//! mean of rates and medians, and the maximum of tail latencies. There is one version for wide screens and one for
//! narrow ones.

use std::fmt::Write as _;

use super::svg::{Area, Panel, Scale, round_step, width_of};
use super::{Reading, drawing, escape, figure};
use crate::access::Access;
use crate::result::{Event, Loop, Percentiles, Phase, RunResult, Second};
use crate::words;

/// The horizontal space per point of a curve, in SVG units.
const POINT_WIDTH: f64 = 2.0;
const MARK_RADIUS: f64 = 8.0;

/// A point needs at least this many seconds inside the measurement window to have a rate.
const RATE_SECONDS_MIN: f64 = 0.1;

/// One or more seconds of a phase as a chart point. `at` is in seconds of the run, and rates after the window are
/// `NaN`.
struct Point {
    at: f64,
    offered: f64,
    answered: f64,
    good: f64,
    /// The latency of each of the chart's [`parts`].
    parts: Vec<(Access, Percentiles)>,
    max_ms: f64,
    timed_out: u64,
    wrong: u64,
}

/// The dimensions of the wide or the narrow chart.
struct Layout {
    class: &'static str,
    width: f64,
    left: f64,
    panel_height: f64,
    seconds_per_point: usize,
}

/// Renders the timeline section; empty if the result has no per-second data.
pub fn section(result: &RunResult, caveats: &[String]) -> String {
    let chart = chart(result, caveats);
    if chart.is_empty() { chart } else { format!("<section><h2>Over time</h2>{chart}</section>") }
}

/// Renders the chart and the list of events; empty if the result has no per-second data.
pub fn chart(result: &RunResult, caveats: &[String]) -> String {
    let seconds: usize = result.phases.iter().map(|phase| phase.seconds.len()).sum();
    if seconds == 0 {
        return String::new();
    }
    let layout = |class, width: f64, left: f64, panel_height| {
        let places = ((width - left) / POINT_WIDTH) as usize;
        Layout { class, width, left, panel_height, seconds_per_point: seconds.div_ceil(places.max(1)) }
    };
    let full = layout("full", 1_000.0, 66.0, 190.0);
    let mut notes = caveats.to_vec();
    if 1 < full.seconds_per_point {
        notes.push(format!(
            "Each point of the wide chart covers up to {} seconds: mean of rates and medians, maximum of tail latencies",
            full.seconds_per_point
        ));
    }
    let both = draw(result, &full) + &draw(result, &layout("narrow", 400.0, 56.0, 150.0));
    let names: Vec<_> = parts(result).iter().flat_map(|&part| curves(part)).collect();
    let mut legend = vec![("l-ref", "offered"), ("l1-broad", "answered"), ("l3", "good")];
    legend.extend(names.iter().map(|(class, name)| (*class, name.as_str())).chain([("l4", "longest")]));
    let figure = figure("Request rate and corrected latency over time", &legend, &both, &notes);
    figure + &events(result)
}

/// Reads and writes, if the run has both and its seconds record them apart.
fn parts(result: &RunResult) -> &'static [Access] {
    let is_recorded = result.phases.iter().flat_map(|phase| &phase.seconds).any(|it| 0.0 < it.reads.p50_ms);
    if is_recorded { Access::parts(&result.phases) } else { &[Access::All] }
}

/// The CSS classes and names of a part's p50 and p99.
fn curves(part: Access) -> [(&'static str, String); 2] {
    let [p50, p99] = match part {
        Access::All => ["l1", "l2"],
        Access::Reads => ["l1", "l5"],
        Access::Writes => ["l6", "l2"],
    };
    [(p50, part.figure("p50")), (p99, part.figure("p99"))]
}

fn events(result: &RunResult) -> String {
    let item = |event: &Event| {
        let length = match event.for_seconds {
            0.0 => String::new(),
            length => format!(" for {}", words::seconds(length)),
        };
        let servers =
            if event.servers.is_empty() { String::new() } else { format!(": {}", event.servers.join(", ")) };
        format!(
            "<li><strong>{}</strong> at {}{length}{}. {}</li>",
            escape(&event.kind),
            words::seconds(event.at_seconds),
            escape(&servers),
            escape(&event.outcome)
        )
    };
    let items: String = result.events.iter().map(item).collect();
    if items.is_empty() {
        String::new()
    } else {
        format!(r#"<h3>Events</h3><ol class="events">{items}</ol>"#)
    }
}

fn draw(result: &RunResult, layout: &Layout) -> String {
    let parts = parts(result);
    let phases: Vec<Vec<Point>> = result
        .phases
        .iter()
        .map(|phase| {
            let seconds = shown(phase).chunks(layout.seconds_per_point);
            seconds.map(|some| point(phase.at_seconds, phase.window_seconds, some, parts)).collect()
        })
        .collect();
    let points: Vec<&Point> = phases.iter().flatten().collect();
    let (left, right) = (layout.left, layout.width - 12.0);
    let first = area(left, right, 40.0, layout.panel_height);
    let second = area(left, right, first.bottom + 46.0, layout.panel_height);
    let x = Scale::linear(span(result), (left, right));
    let most = points.iter().flat_map(|point| [point.offered, point.answered]).fold(0.0, f64::max);
    let mut rates = Panel::new(first, x, Scale::linear((0.0, most * 1.05), (first.bottom, first.top)));
    let tails = points
        .iter()
        .flat_map(|point| point.parts.iter().map(|(_, it)| it.p50_ms).chain([point.max_ms]))
        .filter(|ms| 0.0 < *ms);
    let ends = tails.fold((f64::INFINITY, 0.0_f64), |(low, high), ms| (low.min(ms), high.max(ms)));
    let mut latencies = Panel::new(second, x, Scale::log(ends, (second.bottom, second.top)));
    for panel in [&mut rates, &mut latencies] {
        shade_phases(panel, result);
        bands(panel, &result.events);
    }
    phase_names(&mut rates, result);
    rates.y_axis("requests /s", short_rate);
    rates.x_axis("", &[]);
    latencies.y_axis("corrected latency", words::latency_tick);
    let about = ((right - left) / 64.0) as usize;
    let step = round_step((x_span(result)) / about as f64);
    let ticks: Vec<(f64, String)> =
        x.ticks(about).into_iter().map(|tick| (tick, tick_seconds(tick, step))).collect();
    latencies.x_axis("", &ticks);
    for points in &phases {
        let of = |figure: fn(&Point) -> f64| {
            points.iter().map(|point| (point.at, figure(point))).collect::<Vec<_>>()
        };
        rates.curve("l1-broad", "answered", &of(|point| point.answered));
        rates.curve("l3", "good", &of(|point| point.good));
        rates.curve("l-ref", "offered", &of(|point| point.offered));
        let known = |ms: f64| if 0.0 < ms { ms } else { f64::NAN };
        let known = |figure: &dyn Fn(&Point) -> f64| {
            points.iter().map(|point| (point.at, known(figure(point)))).collect::<Vec<_>>()
        };
        latencies.curve("l4", "longest", &known(&|point| point.max_ms));
        for (index, [p50, p99]) in parts.iter().map(|&part| curves(part)).enumerate() {
            latencies.curve(p99.0, &p99.1, &known(&|point| point.parts[index].1.p99_ms));
            latencies.curve(p50.0, &p50.1, &known(&|point| point.parts[index].1.p50_ms));
        }
    }
    rates.base();
    latencies.base();
    // Event markers go between the tick labels and the axis title.
    let has_marks = marks(&mut latencies, result, second.bottom + 32.0);
    let height = second.bottom + if has_marks { 62.0 } else { 40.0 };
    latencies.text("axis middle", ((left + right) / 2.0, height - 6.0), "elapsed seconds");
    let body =
        format!(r#"<g data-part="rate">{}</g><g data-part="percentiles">{}</g>"#, rates.body, latencies.body);
    let readings: Vec<Reading> = points.iter().map(|point| reading(point, &x)).collect();
    let label = "Request rate and latency over time, with events";
    drawing("timeline", layout.class, (layout.width, height), label, &readings, &body)
}

/// The seconds of a phase to draw. A closed loop is cut at the end of its window, after which it has only stragglers.
fn shown(phase: &Phase) -> &[Second] {
    let is_inside = |second: &Second| RATE_SECONDS_MIN <= phase.window_seconds - second.at as f64;
    match phase.timing {
        Loop::Open { .. } => &phase.seconds,
        Loop::Closed { .. } => {
            let inside = phase.seconds.iter().take_while(|second| is_inside(second)).count();
            &phase.seconds[..inside.max(1).min(phase.seconds.len())]
        }
    }
}

fn area(left: f64, right: f64, top: f64, height: f64) -> Area {
    Area { left, top, right, bottom: top + height }
}

fn point(phase_at: f64, window: f64, seconds: &[Second], parts: &[Access]) -> Point {
    let count = seconds.len() as f64;
    let of_part = |&part: &Access| {
        let known = || seconds.iter().map(|second| part.in_second(second)).filter(|it| 0.0 < it.p50_ms);
        let p50_ms = known().map(|it| it.p50_ms).sum::<f64>() / known().count().max(1) as f64;
        (part, Percentiles { p50_ms, p99_ms: known().map(|it| it.p99_ms).fold(0.0, f64::max) })
    };
    // No requests start after the window, and its last second may be partial.
    let inside = |second: &Second| (window - second.at as f64).clamp(0.0, 1.0);
    let length: f64 = seconds.iter().map(inside).sum();
    let rate = |count: fn(&Second) -> u64| {
        let counted = seconds.iter().filter(|second| 0.0 < inside(second)).map(count).sum::<u64>();
        if RATE_SECONDS_MIN <= length { counted as f64 / length } else { f64::NAN }
    };
    let worst = |figure: fn(&Second) -> f64| seconds.iter().map(figure).fold(0.0, f64::max);
    Point {
        at: phase_at + seconds[0].at as f64 + count / 2.0,
        offered: rate(|second| second.offered),
        answered: rate(|second| second.answered),
        good: rate(|second| second.good),
        parts: parts.iter().map(of_part).collect(),
        max_ms: worst(|second| second.max_ms),
        timed_out: seconds.iter().map(|second| second.timed_out).sum(),
        wrong: seconds.iter().map(|second| second.wrong).sum(),
    }
}

fn reading(point: &Point, x: &Scale) -> Reading {
    let rates = match point.offered.is_nan() {
        true => "after the load".to_owned(),
        false => format!(
            "offered {}, answered {}, good {}",
            words::rate(point.offered),
            words::rate(point.answered),
            words::rate(point.good)
        ),
    };
    let mut text = format!("{}: {rates}; ", words::seconds(point.at));
    for (part, it) in &point.parts {
        let _ = write!(
            text,
            "{} {}, p99 {}, ",
            part.figure("p50"),
            words::latency(it.p50_ms),
            words::latency(it.p99_ms)
        );
    }
    let _ = write!(text, "max {}", words::latency(point.max_ms));
    for (count, what) in [(point.timed_out, "timed out"), (point.wrong, "wrong")] {
        if 0 < count {
            let _ = write!(text, "; {} {what}", words::count(count));
        }
    }
    Reading { at: x.at(point.at), text }
}

/// From the first to the last second that is drawn.
fn span(result: &RunResult) -> (f64, f64) {
    let ends = result
        .phases
        .iter()
        .map(|phase| phase.at_seconds + phase.window_seconds.max(phase.seconds.len() as f64));
    let starts =
        result.phases.iter().map(|it| it.at_seconds).chain(result.events.iter().map(|it| it.at_seconds));
    let start = starts.reduce(f64::min).unwrap_or(0.0).floor();
    (start, ends.fold(start + 1.0, f64::max))
}

fn x_span(result: &RunResult) -> f64 {
    let (start, end) = span(result);
    end - start
}

/// A rate as the label of a tick.
pub fn short_rate(rate: f64) -> String {
    match rate {
        rate if 10_000.0 <= rate => format!("{}k", words::count((rate / 1e3).round() as u64)),
        rate => words::count(rate as u64),
    }
}

fn tick_seconds(seconds: f64, step: f64) -> String {
    if step < 1.0 { format!("{seconds:.1}") } else { words::count(seconds as u64) }
}

/// Shades every other phase, so that adjacent ones can be told apart.
fn shade_phases(panel: &mut Panel, result: &RunResult) {
    for phase in result.phases.iter().step_by(2) {
        let ends = [phase.at_seconds, phase.at_seconds + phase.window_seconds].map(|at| panel.x.at(at));
        panel.rectangle("phase", Area { left: ends[0], right: ends[1], ..panel.area });
    }
}

/// The names of the phases over the upper panel, as far as there is room.
fn phase_names(panel: &mut Panel, result: &RunResult) {
    let mut free_from = f64::NEG_INFINITY;
    for phase in &result.phases {
        let ends = [phase.at_seconds, phase.at_seconds + phase.window_seconds].map(|at| panel.x.at(at));
        let middle = (ends[0] + ends[1]) / 2.0;
        let half = width_of(&phase.name) / 2.0;
        let is_inside = panel.area.left - 40.0 <= middle - half && middle + half <= panel.area.right + 12.0;
        if free_from <= middle - half && is_inside {
            panel.text("tick middle", (middle, panel.area.top - 25.0), &phase.name);
            free_from = middle + half + 8.0;
        }
    }
}

/// Draws each event as a band across the panel.
pub fn bands(panel: &mut Panel, events: &[Event]) {
    for event in events {
        let ends = [event.at_seconds, event.at_seconds + event.for_seconds].map(|at| panel.x.at(at));
        let (top, bottom) = (panel.area.top, panel.area.bottom);
        if 0.0 < event.for_seconds {
            panel.rectangle("band", Area { left: ends[0], right: ends[1], top, bottom });
        }
        for place in ends {
            panel.line("band-edge", (place, top), (place, bottom));
        }
    }
}

/// Draws numbered event markers under the plot, matching the event list. Returns whether there are any.
fn marks(panel: &mut Panel, result: &RunResult, at: f64) -> bool {
    let mut free_from = f64::NEG_INFINITY;
    for (index, event) in result.events.iter().enumerate() {
        let ends = [event.at_seconds, event.at_seconds + event.for_seconds].map(|at| panel.x.at(at));
        if 0.0 < event.for_seconds {
            panel.rectangle("band", Area { left: ends[0], right: ends[1], top: at - 5.0, bottom: at + 5.0 });
        }
        panel.line("band-edge", (ends[0], panel.area.bottom + 19.0), (ends[0], at));
        // Markers of nearly simultaneous events are shifted right, so that they do not overlap.
        let place = ends[0].max(free_from);
        free_from = place + 2.0 * MARK_RADIUS + 1.0;
        let title = escape(&format!("{} {}", event.kind, event.servers.join(", ")));
        let number = index + 1;
        let _ = write!(
            panel.body,
            r#"<circle class="band-mark" cx="{place:.1}" cy="{at:.1}" r="{MARK_RADIUS}"><title>{title}</title></circle>"#
        );
        panel.text("band-number", (place, at + 3.5), &number.to_string());
    }
    !result.events.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_loop_is_not_drawn_behind_its_end() {
        let mut phase = crate::fake::phase(100.0, 1, 0);
        phase.window_seconds = 2.01;
        phase.seconds = (0..4).map(|at| Second { at, ..Second::default() }).collect();
        assert_eq!(shown(&phase).len(), 4, "who answers late in an open loop is worth seeing");
        phase.timing = Loop::Closed { clients: 1 };
        assert_eq!(shown(&phase).len(), 2);
    }

    #[test]
    fn rates_end_with_the_load_and_do_not_fall_to_nothing_behind_it() {
        let second =
            |at, answered| Second { at, answered, offered: answered, p50_ms: 1.0, ..Second::default() };
        assert_eq!(point(10.0, 2.5, &[second(1, 100)], &[Access::All]).answered, 100.0);
        assert_eq!(point(10.0, 2.5, &[second(2, 50)], &[Access::All]).answered, 100.0, "half a second");
        let behind = point(10.0, 2.5, &[second(3, 7)], &[Access::All]);
        assert!(behind.answered.is_nan());
        assert_eq!((behind.at, behind.parts[0].1.p50_ms), (13.5, 1.0));
        let text = reading(&behind, &Scale::linear((0.0, 20.0), (0.0, 100.0))).text;
        assert!(text.contains("after the load; p50 1.00 ms"), "{text}");
        assert_eq!(
            point(0.0, 2.0, &[second(1, 80), second(2, 9)], &[Access::All]).answered,
            80.0,
            "several in a point"
        );
    }
}
