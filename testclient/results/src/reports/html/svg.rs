//! Axes, curves and marks of inline SVG, as text.
//!
//! A [`Panel`] is a rectangle with an x and a y [`Scale`]; it draws its grid, then curves and marks upon it. All
//! colours, dashes and fonts are classes of the page's style sheet, so that both colour schemes and print are one
//! drawing. Deliberately not here: what is drawn.

use std::fmt::Write as _;

use super::escape;

/// The approximate width of a label's character, in SVG units.
const LETTER_WIDTH: f64 = 6.3;

/// Maps data values to SVG coordinates along one axis.
#[derive(Clone, Copy, Debug)]
pub struct Scale {
    is_log: bool,
    from: f64,
    to: f64,
    /// The coordinate of the value `from`.
    low: f64,
    /// The coordinate of the value `to`.
    high: f64,
}

/// A rectangle of the drawing.
#[derive(Clone, Copy, Debug)]
pub struct Area {
    /// The x coordinate of the left edge.
    pub left: f64,
    /// The y coordinate of the top edge.
    pub top: f64,
    /// The x coordinate of the right edge.
    pub right: f64,
    /// The y coordinate of the bottom edge.
    pub bottom: f64,
}

impl Scale {
    /// A linear scale from the range `values` to the coordinates `places`.
    pub fn linear(values: (f64, f64), places: (f64, f64)) -> Self {
        let to = if values.0 < values.1 { values.1 } else { values.0 + 1.0 };
        Self { is_log: false, from: values.0, to, low: places.0, high: places.1 }
    }

    /// A logarithmic scale. The range is widened to whole decades, so that it has ticks.
    pub fn log(values: (f64, f64), places: (f64, f64)) -> Self {
        let low = if values.0.is_finite() && 0.0 < values.0 { values.0 } else { 0.001 };
        let high = if values.1.is_finite() { values.1.max(low) } else { low };
        let from = 10f64.powf(low.log10().floor());
        let to = 10f64.powf(high.log10().ceil()).max(from * 10.0);
        Self { is_log: true, from, to, low: places.0, high: places.1 }
    }

    /// The coordinate of a value, clamped to the ends of the scale.
    pub fn at(&self, value: f64) -> f64 {
        let share = match self.is_log {
            true => (value.max(self.from) / self.from).ln() / (self.to / self.from).ln(),
            false => (value - self.from) / (self.to - self.from),
        };
        self.low + share.clamp(0.0, 1.0) * (self.high - self.low)
    }

    /// Round values along the scale, about this many.
    pub fn ticks(&self, about: usize) -> Vec<f64> {
        if self.is_log {
            let decades = (self.to / self.from).log10().round() as i32;
            let step = 1.max(decades / i32::try_from(about).unwrap_or(1).max(1));
            // With few decades, powers of ten alone would give too few ticks.
            let between: &[f64] = if decades <= 2 { &[1.0, 2.0, 5.0] } else { &[1.0] };
            let of_decade = |decade| between.iter().map(move |times| times * self.from * 10f64.powi(decade));
            let ticks = (0..=decades).step_by(step as usize).flat_map(of_decade);
            return ticks.filter(|tick| *tick <= self.to * 1.000_001).collect();
        }
        let step = round_step((self.to - self.from) / about.max(1) as f64);
        let first = (self.from / step).ceil() as i64;
        let last = (self.to / step + 1e-9).floor() as i64;
        (first..=last).map(|index| index as f64 * step).collect()
    }
}

/// Rounds `least` up to 1, 2 or 5 times a power of ten.
pub fn round_step(least: f64) -> f64 {
    let power = 10f64.powf(least.max(1e-9).log10().floor());
    [1.0, 2.0, 5.0, 10.0]
        .into_iter()
        .map(|times| times * power)
        .find(|step| least <= *step * 1.000_001)
        .unwrap_or(power)
}

/// A rectangle with two scales and what is drawn in it.
#[derive(Debug)]
pub struct Panel {
    /// The panel's bounds in the SVG.
    pub area: Area,
    /// The horizontal scale.
    pub x: Scale,
    /// The vertical scale.
    pub y: Scale,
    /// The SVG so far.
    pub body: String,
}

impl Panel {
    /// An empty panel.
    pub fn new(area: Area, x: Scale, y: Scale) -> Self {
        Self { area, x, y, body: String::new() }
    }

    /// Horizontal lines with labels, and the axis' name above them.
    pub fn y_axis(&mut self, name: &str, label: impl Fn(f64) -> String) {
        let about = ((self.area.bottom - self.area.top) / 30.0) as usize;
        for tick in self.y.ticks(about) {
            let place = self.y.at(tick);
            self.line("grid", (self.area.left, place), (self.area.right, place));
            self.text("tick end", (self.area.left - 6.0, place + 4.0), &label(tick));
        }
        self.text("axis", (self.area.left, self.area.top - 9.0), name);
    }

    /// Vertical lines with labels under them, left out where they would touch, and the axis' name.
    pub fn x_axis(&mut self, name: &str, ticks: &[(f64, String)]) {
        let mut free_from = f64::NEG_INFINITY;
        for (tick, label) in ticks {
            let place = self.x.at(*tick);
            self.line("grid", (place, self.area.top), (place, self.area.bottom));
            let half = label.chars().count() as f64 * LETTER_WIDTH / 2.0;
            if free_from <= place - half {
                self.text("tick middle", (place, self.area.bottom + 16.0), label);
                free_from = place + half + 6.0;
            }
        }
        let middle = (self.area.left + self.area.right) / 2.0;
        self.text("axis middle", (middle, self.area.bottom + 33.0), name);
    }

    /// Draws the baseline along the panel's bottom edge.
    pub fn base(&mut self) {
        self.line("base", (self.area.left, self.area.bottom), (self.area.right, self.area.bottom));
    }

    /// Draws a line through data points. A non-finite y leaves a gap.
    pub fn curve(&mut self, class: &str, series: &str, points: &[(f64, f64)]) {
        let mut path = String::new();
        for run in points.split(|(_, y)| !y.is_finite()) {
            for (place, &(x, y)) in run.iter().enumerate() {
                let pen = if place == 0 { 'M' } else { 'L' };
                let _ = write!(path, "{pen}{:.1} {:.1}", self.x.at(x), self.y.at(y));
            }
            if run.len() == 1 {
                // With round line caps, a very short segment renders as a dot.
                path += "h.01";
            }
        }
        let _ = write!(self.body, r#"<path class="{class}" data-series="{}" d="{path}"/>"#, escape(series));
    }

    /// Shades the area between the lowest and highest figure at each x. A figure that is not finite leaves a gap.
    pub fn range(&mut self, class: &str, series: &str, points: &[(f64, [f64; 2])]) {
        let mut path = String::new();
        for run in
            points.split(|(_, ends)| !ends.iter().all(|end| end.is_finite())).filter(|run| !run.is_empty())
        {
            let outline = run
                .iter()
                .map(|(x, [low, _])| (x, low))
                .chain(run.iter().rev().map(|(x, [_, high])| (x, high)));
            for (place, (x, y)) in outline.enumerate() {
                let _ = write!(
                    path,
                    "{}{:.1} {:.1}",
                    if place == 0 { 'M' } else { 'L' },
                    self.x.at(*x),
                    self.y.at(*y)
                );
            }
            path += "z";
        }
        let _ =
            write!(self.body, r#"<path class="range-{class}" data-series="{}" d="{path}"/>"#, escape(series));
    }

    /// Draws a straight line between two points in SVG coordinates.
    pub fn line(&mut self, class: &str, from: (f64, f64), to: (f64, f64)) {
        let ((x1, y1), (x2, y2)) = (from, to);
        let _ = write!(
            self.body,
            r#"<line class="{class}" x1="{x1:.1}" y1="{y1:.1}" x2="{x2:.1}" y2="{y2:.1}"/>"#
        );
    }

    /// A filled rectangle.
    pub fn rectangle(&mut self, class: &str, area: Area) {
        let (width, height) = ((area.right - area.left).max(0.5), (area.bottom - area.top).max(0.5));
        let (x, y) = (area.left, area.top);
        let _ = write!(
            self.body,
            r#"<rect class="{class}" x="{x:.1}" y="{y:.1}" width="{width:.1}" height="{height:.1}"/>"#
        );
    }

    /// Draws text at SVG coordinates.
    pub fn text(&mut self, class: &str, at: (f64, f64), text: &str) {
        let (x, y) = at;
        let _ = write!(self.body, r#"<text class="{class}" x="{x:.1}" y="{y:.1}">{}</text>"#, escape(text));
    }

    /// Draws a dot at a data point, with `title` as its tooltip.
    pub fn dot(&mut self, class: &str, series: &str, at: (f64, f64), radius: f64, title: &str) {
        let (x, y) = (self.x.at(at.0), self.y.at(at.1));
        let (series, title) = (escape(series), escape(title));
        let _ = write!(
            self.body,
            r#"<circle class="{class}" data-series="{series}" cx="{x:.1}" cy="{y:.1}" r="{radius}"><title>{title}</title></circle>"#
        );
    }

    /// Draws text at SVG coordinates, right-aligned if it would otherwise overflow the panel.
    pub fn label(&mut self, class: &str, at: (f64, f64), text: &str) {
        let width = text.chars().count() as f64 * LETTER_WIDTH;
        if at.0 + width < self.area.right + 6.0 {
            self.text(class, at, text);
        } else {
            self.text(&format!("{class} end"), (at.0.min(self.area.right + 6.0), at.1), text);
        }
    }
}

/// The approximate width of `text` in SVG units.
pub fn width_of(text: &str) -> f64 {
    text.chars().count() as f64 * LETTER_WIDTH
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scales_have_round_ticks_and_keep_to_their_ends() {
        let linear = Scale::linear((0.0, 47_000.0), (100.0, 0.0));
        assert_eq!(linear.ticks(5), [0.0, 10_000.0, 20_000.0, 30_000.0, 40_000.0]);
        assert_eq!((linear.at(0.0), linear.at(47_000.0), linear.at(1e9)), (100.0, 0.0, 0.0));
        let log = Scale::log((0.3, 40.0), (0.0, 90.0));
        assert_eq!(log.ticks(5).len(), 4);
        assert_eq!(Scale::log((1.0, 9.0), (0.0, 1.0)).ticks(5), [1.0, 2.0, 5.0, 10.0]);
        assert!((log.at(1.0) - 30.0).abs() < 1e-9 && (log.at(100.0) - 90.0).abs() < 1e-9);
        assert_eq!(log.at(0.0), 0.0);
        // Nothing to draw is drawn all the same.
        assert!(Scale::log((f64::INFINITY, 0.0), (0.0, 1.0)).at(1.0).is_finite());
        assert!(Scale::linear((0.0, 0.0), (0.0, 1.0)).at(0.0).is_finite());
        assert_eq!([0.7, 1.0, 3.0, 6.0].map(round_step), [1.0, 1.0, 5.0, 10.0]);
    }

    #[test]
    fn curves_part_where_nothing_is_known() {
        let scale = || Scale::linear((0.0, 10.0), (0.0, 10.0));
        let area = Area { left: 0.0, top: 0.0, right: 10.0, bottom: 10.0 };
        let mut panel = Panel::new(area, scale(), scale());
        panel.curve("c", "a<b", &[(0.0, 1.0), (1.0, f64::NAN), (2.0, 3.0), (3.0, 4.0)]);
        assert_eq!(panel.body, r#"<path class="c" data-series="a&lt;b" d="M0.0 1.0h.01M2.0 3.0L3.0 4.0"/>"#);
    }
}
