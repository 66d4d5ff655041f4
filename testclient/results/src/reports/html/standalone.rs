//! Saves the charts of a page as SVG files, for papers and slides.
//!
//! Each file has the chart's title, legend and light colours. It uses no CSS variables, which many editors ignore.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::curves::DATA_TAGS;
use super::svg::width_of;

const MARGIN: f64 = 12.0;
const LINE_HEIGHT: f64 = 18.0;
/// The width of a legend's sample line, with the gap before its name.
const SAMPLE_WIDTH: f64 = 32.0;
/// The most characters of a file name's stem.
const NAME_CHARS_MAX: usize = 120;

/// Writes a file into `directory` for each figure of `page`, which this module's siblings have drawn. A chart that compares
/// variants also gets its figures as CSV.
///
/// # Errors
/// If a file cannot be written.
pub fn write_charts(directory: &Path, page: &str) -> Result<()> {
    fs::create_dir_all(directory).with_context(|| format!("cannot write {}", directory.display()))?;
    let mut names = BTreeSet::new();
    for section in page.split("<h2>") {
        let heading = section.split_once("</h2>").map_or("", |(heading, _)| heading);
        for figure in section.split("<figure>").skip(1) {
            let Some((title, text)) = chart(figure) else { continue };
            let words =
                [heading, title].into_iter().flat_map(|it| it.split(|c: char| !c.is_ascii_alphanumeric()));
            let mut stem = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-").to_lowercase();
            stem.drain(..stem.len().saturating_sub(NAME_CHARS_MAX));
            let numbered = (2..).map(|number| format!("{stem}-{number}.svg"));
            let name =
                std::iter::once(format!("{stem}.svg")).chain(numbered).find(|it| names.insert(it.clone()));
            let path = directory.join(name.expect("numbers do not end"));
            let data = between(figure, DATA_TAGS[0], DATA_TAGS[1])
                .map(|csv| (path.with_extension("csv"), unescape(csv)));
            for (path, text) in data.into_iter().chain([(path, text)]) {
                fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
            }
        }
    }
    Ok(())
}

/// The title and the SVG document of a `figure` element.
fn chart(figure: &str) -> Option<(&str, String)> {
    let (head, plot) = figure.split_once(r#"<svg class="plot "#)?;
    let title = between(head, "<h3>", "</h3>")?;
    let (width, height) = between(plot, r#"viewBox="0 0 "#, "\"")?.split_once(' ')?;
    let (width, height): (f64, f64) = (width.parse().ok()?, height.parse().ok()?);
    let mut body = format!(r#"<text class="strong" x="{MARGIN}" y="{LINE_HEIGHT}">{title}</text>"#);
    let (mut x, mut y) = (f64::INFINITY, LINE_HEIGHT);
    for entry in head.split(r#"aria-hidden="true">"#).skip(1) {
        let (sample, name) = (entry.split_once("</svg>")?.0, between(entry, "</svg>", "</span>")?);
        let room = SAMPLE_WIDTH + width_of(name) + MARGIN;
        if width < x + room {
            (x, y) = (MARGIN, y + LINE_HEIGHT);
        }
        let _ = write!(
            body,
            r#"<g transform="translate({x} {})">{sample}<text x="{SAMPLE_WIDTH}" y="10">{name}</text></g>"#,
            y - 10.0
        );
        x += room;
    }
    let _ = write!(body, r#"<g transform="translate(0 {})">{}</g>"#, y + 4.0, between(plot, ">", "</svg>")?);
    let (width, height) = (width.max(width_of(title) * 1.1 + MARGIN) + MARGIN, height + y + MARGIN);
    let size = format!(r#"width="{width:.0}" height="{height:.0}""#);
    Some((
        title,
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" {size} viewBox=\"0 0 {width:.0} {height:.0}\"><style>{}</style>\
             <rect {size} fill=\"#fff\"/><g class=\"plot\">{body}</g></svg>\n",
            style()
        ),
    ))
}

/// The charts' style sheet, with the light colours in place of its variables.
fn style() -> String {
    let colours = between(crate::page::STYLE, ":root {", "}").unwrap_or_default();
    let colours = colours.split(';').filter_map(|it| it.split_once(':'));
    colours.fold(include_str!("chart.css").to_owned(), |style, (name, colour)| {
        style.replace(&format!("var({})", name.trim()), colour.trim())
    })
}

fn unescape(html: &str) -> String {
    let entities = [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&#39;", "'"), ("&amp;", "&")];
    entities.into_iter().fold(html.to_owned(), |text, (entity, letter)| text.replace(entity, letter))
}

fn between<'a>(text: &'a str, from: &str, to: &str) -> Option<&'a str> {
    Some(text.split_once(from)?.1.split_once(to)?.0)
}

#[cfg(test)]
mod tests {
    use super::super::{drawing, figure};
    use super::*;

    #[test]
    fn each_figure_becomes_a_file_with_its_own_name_and_colours() {
        let plot = drawing("p", "small", (380.0, 100.0), "a > b", &[], r#"<path class="l1" d="M0 0"/>"#);
        let one = figure("../p99 <b>", &[("l1", "x=1 & y")], &plot, &[]);
        let directory = tempfile::tempdir().unwrap();
        write_charts(directory.path(), &format!("<h2>Run</h2>{one}{one}")).unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
        let text = fs::read_to_string(directory.path().join("run-p99-lt-b-gt-2.svg")).unwrap();
        for part in ["../p99 &lt;b&gt;</text>", "x=1 &amp; y</text>", r#"d="M0 0"/></g>"#, "stroke: #0065a3"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("var("));
    }
}
