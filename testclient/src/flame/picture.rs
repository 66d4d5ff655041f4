//! Folded stacks as SVG: plain, or with given colours and width.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use inferno::flamegraph::color::{BackgroundColor, Color, MultiPalette, Palette, StrokeColor};
use inferno::flamegraph::{self, Options};

use super::record::{FLAME_FILE, Meta, STACKS_FILE};
use super::stacks::Stacks;
use super::svg::{self, Paint};
use super::warnings;

/// Frames narrower than this share of the picture, in percent, are left out of it.
const WIDTH_PERCENT_MIN: f64 = 0.1;
/// The width of a picture, in pixels.
const CANVAS: usize = 1_200;
/// The renderer's margin on each side of the frames.
const MARGIN: usize = 10;
/// The room for a letter, relative to the font size. With the default, labels overflow their frames.
const LETTER_WIDTH: f64 = 0.65;
const WHITE: Color = Color { r: 255, g: 255, b: 255 };

/// Draws the plain flame graph of the recording in `folder`.
///
/// # Errors
/// The recording cannot be read, or the graph cannot be rendered or written.
pub fn draw_recording(folder: &Path) -> Result<()> {
    let Meta { name, settings, result, sampling, .. } = Meta::read(folder)?;
    let stacks = Stacks::read(&folder.join(STACKS_FILE))?;
    let settings = if settings.is_empty() { "defaults".into() } else { settings.join(" ") };
    let cpu = result.cpu_us_per_request.map_or(String::new(), |us| format!(", {us:.1} us CPU each"));
    let title = format!("{name}: {:.0} requests/s{cpu}", result.rate_reached);
    let about = format!("{settings}; sampled by {}", sampling.sampler);
    let mut options = options(&title, &warnings::of(&stacks, sampling.samples).pop().unwrap_or(about));
    options.colors = Palette::Multi(MultiPalette::Rust);
    write(&folder.join(FLAME_FILE), &render(&mut options, &stacks)?)
}

/// Writes a flame graph that fills the share `scale` of the picture's width. See [`svg::repaint`] for `paint`.
///
/// # Errors
/// The graph cannot be rendered or written.
pub fn draw_painted(
    stacks: &Stacks,
    title: &str,
    subtitle: &str,
    scale: f64,
    paint: &dyn Fn(&str) -> Paint,
    path: &Path,
) -> Result<()> {
    let width = (((CANVAS - 2 * MARGIN) as f64 * scale).round() as usize).max(1) + 2 * MARGIN;
    let mut options = options(title, subtitle);
    options.font_width = LETTER_WIDTH;
    options.image_width = Some(width);
    options.bgcolors = Some(BackgroundColor::Flat(WHITE));
    options.stroke_color = StrokeColor::Color(WHITE);
    let svg = svg::repaint(&render(&mut options, stacks)?, paint).context("cannot colour the flame graph")?;
    // The renderer always fills its canvas. So it gets a narrow one, which is widened here with its search controls.
    let svg = svg
        .replacen(&format!(" width=\"{width}\""), &format!(" width=\"{CANVAS}\""), 1)
        .replacen(&format!(" viewBox=\"0 0 {width} "), &format!(" viewBox=\"0 0 {CANVAS} "), 1)
        .replace(&format!(" x=\"{}\"", width - MARGIN), &format!(" x=\"{}\"", CANVAS - MARGIN));
    write(path, &svg)
}

fn options(title: &str, subtitle: &str) -> Options<'static> {
    let mut options = Options::default();
    options.title = svg::printable(title);
    options.subtitle = Some(svg::printable(subtitle));
    options.min_width = WIDTH_PERCENT_MIN;
    // The same frame has the same colour in every picture, and a picture taken again differs little.
    options.hash = true;
    options.deterministic = true;
    options
}

fn render(options: &mut Options<'_>, stacks: &Stacks) -> Result<String> {
    let mut svg = Vec::new();
    flamegraph::from_lines(options, stacks.renamed(svg::printable).text().lines(), &mut svg)
        .with_context(|| format!("cannot draw {}", options.title))?;
    Ok(String::from_utf8(svg)?)
}

fn write(path: &Path, svg: &str) -> Result<()> {
    fs::write(path, svg).with_context(|| format!("cannot write {}", path.display()))
}
