//! Latency by percentile, with an axis of nines: each step to the right is ten times rarer.
//!
//! Each load has a chart of corrected and raw latency; the gap between them is the delay that coordinated omission
//! would hide. A comparison has one chart per load, with a curve for each result.

use super::curves::{Curves, Point};
use super::svg::{Area, Panel, Scale};
use super::{Reading, SERIES, drawing, figure};
use crate::access::Access;
use crate::reports::digest::{self, Kind, Load};
use crate::result::RunResult;
use crate::spread::Spread;
use crate::words;

/// The points plotted per "nine" of the percentile axis, such as from p90 to p99.
const POINTS_PER_NINE: u32 = 16;
/// The limit of the percentile axis: seven nines, or one request in ten million. No run has the requests for more.
const NINES_MAX: f64 = 7.0;
const WIDTH: f64 = 380.0;
const HEIGHT: f64 = 270.0;

/// Renders the percentile charts; empty if no load has latencies.
pub fn section(loads: &[Load], caveats: &dyn Fn(&[&Load]) -> Vec<String>) -> String {
    let charts = charts(loads, caveats);
    if charts.is_empty() {
        charts
    } else {
        format!("<section><h2>Latency by percentile</h2>{charts}</section>")
    }
}

/// The same without a heading.
pub fn charts(loads: &[Load], caveats: &dyn Fn(&[&Load]) -> Vec<String>) -> String {
    let one = |(load, part): (&Load, Access)| {
        let (name, latencies) =
            (part.of_load(&load.name), [Kind::Corrected, Kind::Raw].map(|kind| load.latency_of(part, kind)));
        let [corrected, raw] = &latencies;
        if corrected.is_empty() || load.first().is_summary() {
            return None;
        }
        let curves = [("l1", "corrected", corrected), ("l2", "raw", raw)];
        let legend = [("l1", "corrected"), ("l2", "raw")];
        Some(figure(&name, &legend, &draw(&name, &curves, &Curves(Vec::new())), &caveats(&[load])))
    };
    let parts = loads.iter().flat_map(|load| load.parts().iter().map(move |part| (load, *part)));
    let figures: Vec<String> = parts.filter_map(one).collect();
    match figures.is_empty() {
        true => String::new(),
        false => format!(
            "<p>Corrected latency is measured from the \
             scheduled send time, which accounts for coordinated omission. Raw latency is measured \
             from the actual send time.</p><div class=\"many\">{}</div>",
            figures.join("")
        ),
    }
}

/// Renders a percentile chart for each load of the first result that another also has, with one curve per result.
pub fn overlay(results: &[(String, RunResult)]) -> String {
    let all: Vec<(&str, Vec<Load>)> =
        results.iter().map(|(name, result)| (name.as_str(), digest::loads(result))).collect();
    let Some((_, first)) = all.first() else { return String::new() };
    let mut figures = String::new();
    for load in first {
        let found: Vec<(&str, &Load)> = all
            .iter()
            .filter_map(|(name, loads)| Some((*name, loads.iter().find(|other| other.name == load.name)?)))
            .filter(|(_, load)| !load.first().is_summary())
            .collect();
        figures += &overlaid(&found);
    }
    match figures.is_empty() {
        true => String::new(),
        false => format!(
            "<section><h2>Corrected latency by percentile</h2><div class=\"many\">{figures}</div></section>"
        ),
    }
}

/// The charts of several named measurements of one load, with a curve for each.
pub fn overlaid<'a>(loads: &[(&'a str, &Load)]) -> String {
    let [(_, first), _, ..] = loads else { return String::new() };
    let doubtful = loads.iter().filter(|(_, load)| !load.caveats().is_empty());
    let caveats: Vec<String> =
        doubtful.map(|(name, load)| format!("{name}: {}", load.caveat_words())).collect();
    let chart = |&part: &Access| {
        let latencies: Vec<Spread> =
            loads.iter().map(|(_, load)| load.latency_of(part, Kind::Corrected)).collect();
        if latencies.iter().any(Spread::is_empty) {
            return None;
        }
        let series = SERIES.into_iter().zip(loads).zip(&latencies);
        let lines: Vec<_> = series.map(|((class, (name, _)), latency)| (class, *name, latency)).collect();
        let places = places(&lines);
        let with_range = |((name, load), all): (&(&'a str, &Load), &Spread)| {
            let alone =
                |phase| Load { phases: vec![phase], ..(*load).clone() }.latency_of(part, Kind::Corrected);
            let repeats = Vec::from_iter(load.phases.iter().copied().map(alone).filter(|it| !it.is_empty()));
            let point = |&x: &f64| {
                Point::new(x, all.ms(percent_of(x)), repeats.iter().map(|it| it.ms(percent_of(x))))
            };
            (*name, places.iter().map(point).collect())
        };
        let curves = Curves(loads.iter().zip(&latencies).map(with_range).collect());
        let title = format!("Latency distribution: {}", part.of_load(&first.name));
        let plot = draw(&title, &lines, &curves) + &curves.data(["percentile", "ms"], percent_of);
        Some(figure(&title, &curves.legend(), &plot, &caveats))
    };
    first.parts().iter().filter_map(chart).collect()
}

/// The positions of the points, in nines.
fn places(curves: &[(&str, &str, &Spread)]) -> Vec<f64> {
    let most = curves.iter().map(|(_, _, latency)| latency.all().0.len()).max().unwrap_or(1);
    // With n samples, percentiles beyond 1 - 1/n cannot be resolved.
    let nines = (most.max(10) as f64).log10().clamp(1.0, NINES_MAX);
    let steps = (nines * f64::from(POINTS_PER_NINE)).ceil() as u32;
    (0..=steps).map(|step| nines.min(f64::from(step) / f64::from(POINTS_PER_NINE))).collect()
}

fn draw(name: &str, curves: &[(&str, &str, &Spread)], ranges: &Curves) -> String {
    let places = places(curves);
    let nines = places[places.len() - 1];
    let area = Area { left: 54.0, top: 26.0, right: WIDTH - 14.0, bottom: HEIGHT - 44.0 };
    let x = Scale::linear((0.0, nines), (area.left, area.right));
    let ends = curves.iter().fold((f64::INFINITY, 0.0_f64), |(low, high), (_, _, latency)| {
        (low.min(latency.all().0.min() as f64 / 1e6), high.max(latency.ms(100.0)))
    });
    let mut panel = Panel::new(area, x, Scale::log(ends, (area.bottom, area.top)));
    panel.y_axis("latency", words::latency_tick);
    let named = [
        (0.0, "0"),
        (50.0, "50"),
        (90.0, "90"),
        (99.0, "99"),
        (99.9, "99.9"),
        (99.99, "99.99"),
        (99.999, "99.999"),
    ];
    let ticks: Vec<(f64, String)> = named
        .into_iter()
        .map(|(percent, text)| (nines_of(percent), text.to_owned()))
        .filter(|(place, _)| *place <= nines)
        .collect();
    panel.x_axis("percentile", &ticks);
    ranges.draw_ranges(&mut panel);
    for (class, series, latency) in curves.iter().rev() {
        let points: Vec<(f64, f64)> =
            places.iter().map(|&place| (place, latency.ms(percent_of(place)))).collect();
        panel.curve(class, series, &points);
    }
    panel.base();
    let readings: Vec<Reading> = places
        .iter()
        .map(|&place| {
            let each = curves.iter().map(|(_, series, latency)| {
                format!("{series} {}", latency.text(percent_of(place), words::latency))
            });
            let text = format!("p{}: {}", percent_text(place), each.collect::<Vec<_>>().join(", "));
            Reading { at: x.at(place), text }
        })
        .collect();
    let label = format!("Latency by percentile in {name}");
    drawing("distribution", "small", (WIDTH, HEIGHT), &label, &readings, &panel.body)
}

fn nines_of(percent: f64) -> f64 {
    -(1.0 - percent / 100.0).log10()
}

fn percent_of(nines: f64) -> f64 {
    100.0 * (1.0 - 10f64.powf(-nines))
}

fn percent_text(nines: f64) -> String {
    let digits = (nines.ceil() as usize).max(1);
    format!("{:.digits$}", percent_of(nines))
}
