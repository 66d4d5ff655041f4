//! Charts that overlay the variants of an experiment: goodput and latency over time, and the latency distribution.

use super::svg::{Area, Panel, Scale};
use super::timeline::{bands, short_rate};
use super::{SERIES, distribution, drawing, figure};
use crate::reports::digest::{Load, capitalised};
use crate::result::{Event, Second};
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
    let curve = |load: &Load| {
        let point = |at: usize| {
            let some = load.phases.iter().flat_map(|phase| phase.seconds_by_start.iter().skip(at).take(step));
            let figures: Vec<f64> = some.map(of).filter(|it| !is_latency || 0.0 < *it).collect();
            (at as f64 + step as f64 / 2.0, Estimate::of(&figures).map_or(f64::NAN, |it| it.median))
        };
        (0..seconds).step_by(step).map(point).collect::<Vec<_>>()
    };
    let curves: Vec<_> = variants.iter().map(|(_, load)| curve(load)).collect();
    let figures = || curves.iter().flatten().map(|(_, figure)| *figure);
    let (low, high) = (figures().fold(f64::INFINITY, f64::min), figures().fold(0.0, f64::max));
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
    let legend: Vec<(&str, &str)> = SERIES.into_iter().zip(variants.iter().map(|(name, _)| *name)).collect();
    legend.iter().zip(&curves).for_each(|((class, name), points)| panel.curve(class, name, points));
    panel.base();
    let title = format!("{title} over time");
    let notes: Vec<String> = events.iter().map(|event| format!("Shaded: {}", event.kind)).collect();
    figure(&title, &legend, &drawing("variants", "small", (WIDTH, HEIGHT), &title, &[], &panel.body), &notes)
}
