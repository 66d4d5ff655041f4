//! Folded stacks as SVG: plain and differential.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use inferno::differential;
use inferno::flamegraph::color::{MultiPalette, Palette};
use inferno::flamegraph::{self, Options};

use super::stacks::Stacks;

/// Frames narrower than this share of the picture, in percent, are left out of it.
const WIDTH_PERCENT_MIN: f64 = 0.1;

/// Writes a flame graph to `path`.
///
/// # Errors
/// The graph cannot be rendered or written.
pub fn draw(stacks: &Stacks, title: &str, subtitle: &str, path: &Path) -> Result<()> {
    let mut options = options(title, subtitle, "samples");
    options.colors = Palette::Multi(MultiPalette::Rust);
    write(&mut options, stacks.text().as_bytes(), path)
}

/// Writes a differential flame graph with the frame widths of `to`: red has grown, and blue has shrunk. Counts are in
/// `unit`. Set `is_reversed` if `from` is the later profile, so that the colours keep their meaning.
///
/// # Errors
/// The graph cannot be rendered or written.
pub fn draw_difference(
    from: &Stacks,
    to: &Stacks,
    is_reversed: bool,
    title: &str,
    unit: &str,
    path: &Path,
) -> Result<()> {
    let mut lines = Vec::new();
    let plain = differential::Options::default();
    differential::from_readers(plain, from.text().as_bytes(), to.text().as_bytes(), &mut lines)
        .context("cannot compare")?;
    let mut options = options(title, &format!("CPU time in {unit}; red: increased, blue: decreased"), unit);
    options.negate_differentials = is_reversed;
    write(&mut options, &lines, path)
}

fn options(title: &str, subtitle: &str, count_name: &str) -> Options<'static> {
    let mut options = Options::default();
    title.clone_into(&mut options.title);
    options.subtitle = Some(subtitle.to_owned());
    count_name.clone_into(&mut options.count_name);
    options.min_width = WIDTH_PERCENT_MIN;
    // The same frame has the same colour in every picture, and a picture taken again differs little.
    options.hash = true;
    options.deterministic = true;
    options
}

fn write(options: &mut Options<'_>, folded: &[u8], path: &Path) -> Result<()> {
    let mut svg = Vec::new();
    flamegraph::from_reader(options, folded, &mut svg)
        .with_context(|| format!("cannot draw {}", path.display()))?;
    fs::write(path, svg).with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pictures_name_their_frames() {
        let path = std::env::temp_dir().join(format!("violet-flame-{}.svg", std::process::id()));
        let stacks = |text: &str| Stacks::parse(text).expect("stacks");
        let (before, after) = (stacks("v-worker-1;a;b 30\n"), stacks("v-worker-1;a;c 20\n"));
        draw(&before, "A title", "and more", &path).expect("drawn");
        let svg = fs::read_to_string(&path).expect("written");
        assert!(
            ["A title", "and more", "v-worker-1 (30 samples", ">b"].iter().all(|text| svg.contains(text))
        );
        draw_difference(&before, &after, false, "Change", "ns per request", &path).expect("drawn");
        let svg = fs::read_to_string(&path).expect("written");
        assert!(svg.contains("ns per request") && svg.contains(">c"));
        fs::remove_file(path).expect("it was written");
    }
}
