//! The curves of a chart that compares variants: each with the range of its repeats, and with its figures as CSV.

use std::fmt::Write as _;

use super::svg::Panel;
use super::{SERIES, escape};
use crate::reports::csv::field;

/// Encloses a chart's figures in the page, for [`write_charts`](super::standalone::write_charts).
pub const DATA_TAGS: [&str; 2] = [r#"<template class="figures">"#, "</template>"];

/// A figure, and its lowest and highest value among the repeats. They are NaN where there is none.
#[derive(Clone, Copy)]
pub struct Point {
    pub x: f64,
    pub y: f64,
    pub range: [f64; 2],
}

impl Point {
    pub fn new(x: f64, y: f64, repeats: impl Iterator<Item = f64>) -> Self {
        let range = repeats.fold([f64::NAN; 2], |[low, high], it| [low.min(it), high.max(it)]);
        Self { x, y, range }
    }
}

/// Each variant's name and points.
pub struct Curves<'a>(pub Vec<(&'a str, Vec<Point>)>);

impl<'a> Curves<'a> {
    /// The lowest and highest figure.
    pub fn ends(&self) -> (f64, f64) {
        let all =
            || self.0.iter().flat_map(|(_, points)| points).flat_map(|it| [it.y, it.range[0], it.range[1]]);
        (all().fold(f64::INFINITY, f64::min), all().fold(0.0, f64::max))
    }

    pub fn draw_ranges(&self, panel: &mut Panel) {
        for (class, (name, points)) in SERIES.into_iter().zip(&self.0) {
            panel.range(class, name, &Vec::from_iter(points.iter().map(|it| (it.x, it.range))));
        }
    }

    pub fn draw_lines(&self, panel: &mut Panel) {
        for (class, (name, points)) in SERIES.into_iter().zip(&self.0) {
            panel.curve(class, name, &Vec::from_iter(points.iter().map(|it| (it.x, it.y))));
        }
    }

    /// The class and name of each entry.
    pub fn legend(&self) -> Vec<(&'a str, &'a str)> {
        let has_range = self.0.iter().flat_map(|(_, points)| points).any(|it| it.range[0] < it.range[1]);
        let range = has_range.then_some(("bar-range", "range of the repeats"));
        SERIES.into_iter().zip(self.0.iter().map(|(name, _)| *name)).chain(range).collect()
    }

    /// The hidden element with the figures. `x_of` converts a position into the unit of the first heading.
    pub fn data(&self, [x, y]: [&str; 2], x_of: impl Fn(f64) -> f64) -> String {
        let mut csv = format!("series,{x},{y},lowest,highest\n");
        for (name, points) in &self.0 {
            for Point { x, y, range: [low, high] } in points.iter().filter(|it| it.y.is_finite()) {
                let _ = writeln!(csv, "{},{},{y},{low},{high}", field(name), x_of(*x));
            }
        }
        DATA_TAGS.join(&escape(&csv))
    }
}
