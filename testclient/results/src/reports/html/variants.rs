//! Charts that overlay the variants of an experiment: goodput and latency over time, and the latency distribution.

use super::curves::{Curves, Point};
use super::svg::{Area, Panel, Scale};
use super::timeline::{bands, short_rate};
use super::{distribution, drawing, figure};
use crate::reports::digest::{Load, capitalised};
use crate::result::{Event, Phase, Second};
use crate::statistics::Estimate;
use crate::words;

const WIDTH: f64 = 380.0;
const HEIGHT: f64 = 250.0;
/// The most points of a curve. In a longer load, a point is the median of several seconds.
const POINTS_MAX: usize = 160;

/// The charts of one load under each named variant. The times of `events` count from the load's start.
pub fn variant_charts(variants: &[(&str, &Load)], events: &[Event]) -> String {
    let Some((_, first)) = variants.first() else { return String::new() };
    let mut charts = over_time("Goodput", false, variants, events, &|second| second.good as f64);
    for &part in first.parts() {
        charts += &over_time(&capitalised(&part.figure("p50")), true, variants, events, &|it| {
            part.in_second(it).p50_ms
        });
        charts += &over_time(&capitalised(&part.figure("p99")), true, variants, events, &|it| {
            part.in_second(it).p99_ms
        });
    }
    format!(r#"<div class="many">{charts}{}</div>"#, distribution::overlaid(variants))
}

fn over_time(
    title: &str,
    is_latency: bool,
    variants: &[(&str, &Load)],
    events: &[Event],
    of: &dyn Fn(&Second) -> f64,
) -> String {
    let seconds = variants[0].1.first().window_seconds.round().max(1.0) as usize;
    let step = seconds.div_ceil(POINTS_MAX);
    let median = |figures: &[f64]| Estimate::of(figures).map_or(f64::NAN, |it| it.median);
    let point = |load: &Load, at: usize| {
        let of_repeat = |phase: &&Phase| {
            let figures = phase.seconds_by_start.iter().skip(at).take(step).map(of);
            median(&Vec::from_iter(figures.filter(|it| !is_latency || 0.0 < *it)))
        };
        let repeats = Vec::from_iter(load.phases.iter().map(of_repeat).filter(|it| it.is_finite()));
        Point::new(at as f64 + step as f64 / 2.0, median(&repeats), repeats.iter().copied())
    };
    let curve = |load: &Load| (0..seconds).step_by(step).map(|at| point(load, at)).collect();
    let curves = Curves(variants.iter().map(|(name, load)| (*name, curve(load))).collect());
    let (low, high) = curves.ends();
    let area = Area { left: 54.0, top: 26.0, right: WIDTH - 14.0, bottom: HEIGHT - 44.0 };
    let (x, places) =
        (Scale::linear((0.0, seconds as f64), (area.left, area.right)), (area.bottom, area.top));
    // A linear scale shows a small difference, unless a fault's peak would flatten it.
    let y = if is_latency && 10.0 * low < high {
        Scale::log((low, high), places)
    } else {
        Scale::linear((0.0, 1.05 * high), places)
    };
    let mut panel = Panel::new(area, x, y);
    bands(&mut panel, events);
    match is_latency {
        true => {
            panel.y_axis("latency", |ms| if ms == 0.0 { "0".to_owned() } else { words::latency_tick(ms) })
        }
        false => panel.y_axis("requests /s", short_rate),
    }
    let ticks: Vec<_> =
        x.ticks(6).into_iter().filter(|at| at.fract() == 0.0).map(|at| (at, at.to_string())).collect();
    panel.x_axis("second in which the request was sent", &ticks);
    curves.draw_ranges(&mut panel);
    curves.draw_lines(&mut panel);
    panel.base();
    let title = format!("{title} over time");
    let mut legend = curves.legend();
    legend.extend(events.iter().map(|event| ("bar-fault", event.kind.as_str())));
    let data = curves.data(["second", if is_latency { "median_ms" } else { "median_per_s" }], |x| x);
    let plot = drawing("variants", "small", (WIDTH, HEIGHT), &title, &[], &panel.body);
    figure(&title, &legend, &(plot + &data), &[])
}
