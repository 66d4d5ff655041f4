//! The frames of a rendered flame graph: reads their stacks back, or repaints them.
//!
//! Each frame has its exact sample range; a frame too narrow to be drawn counts as its caller.

use std::cmp::Reverse;

use anyhow::{Context, Result};
use violet_cli_support::text;

use super::stacks::{Stacks, check_depth};

const MALFORMED: &str = "not a complete flame graph of 'violet profile'";

struct Frame {
    name: String,
    start: u64,
    end: u64,
    /// The SVG y coordinate. Callers are drawn lower, so theirs is larger.
    y: u64,
    /// The frame's self samples, once its callees have been subtracted.
    own: u64,
}

/// How a frame looks.
pub struct Paint {
    /// Red, green and blue.
    pub colour: [u8; 3],
    /// The tooltip after the frame's name, without markup or parentheses.
    pub details: String,
}

/// Paints each frame by its folded call path, which is empty for the lowest frame. `None` if the graph is malformed.
pub fn repaint(svg: &str, paint: &dyn Fn(&str) -> Paint) -> Option<String> {
    let mut parts: Vec<String> = svg.split("<title>").map(str::to_owned).collect();
    let mut open: Vec<(String, u64)> = Vec::new();
    let place = |part: &str| {
        let number = |name| attribute(split_title(part)?.1, name)?.parse::<u64>().ok();
        Some((number("fg:x")?, Reverse(number("y")?)))
    };
    let mut frames: Vec<_> =
        parts[1..].iter_mut().map(|part| Some((place(part)?, part))).collect::<Option<_>>()?;
    // This puts each frame after its callers.
    frames.sort_by_key(|(place, _)| *place);
    for ((_, Reverse(y)), part) in frames {
        let (name, rest) = split_title(part)?;
        open.retain(|(_, caller_y)| y < *caller_y);
        open.push((unescape(name), y));
        let path: Vec<&str> = open[1..].iter().map(|(name, _)| name.as_str()).collect();
        let Paint { colour: [red, green, blue], details } = paint(&path.join(";"));
        let rest = rest.replacen(attribute(rest, "fill")?, &format!("rgb({red},{green},{blue})"), 1);
        *part = format!("{name} ({details})</title>{rest}");
    }
    Some(parts.join("<title>"))
}

/// The stacks of a graph, which has none if nothing was sampled.
pub fn stacks(svg: &str) -> Result<Stacks> {
    let body = svg.trim_end().strip_suffix("</svg>").context(MALFORMED)?;
    let mut frames: Vec<Frame> =
        body.split("<title>").skip(1).map(frame).collect::<Option<_>>().context(MALFORMED)?;
    frames.sort_by_key(|frame| (frame.start, Reverse(frame.y)));
    let (mut stacks, mut open) = (Stacks::default(), Vec::<Frame>::new());
    for next in frames.into_iter().map(Some).chain([None]) {
        while let Some(last) =
            open.last().filter(|last| next.as_ref().is_none_or(|next| last.end <= next.start))
        {
            // The lowest frame is "all".
            if 0 < last.own && 1 < open.len() {
                stacks.add(open[1..].iter().map(|frame| frame.name.clone()), last.own);
            }
            open.pop();
        }
        if let Some((caller, callee)) = open.last_mut().zip(next.as_ref()) {
            caller.own = caller.own.checked_sub(callee.own).context(MALFORMED)?;
        }
        open.extend(next);
        check_depth(open.len().saturating_sub(1))?;
    }
    Ok(stacks)
}

fn frame(text: &str) -> Option<Frame> {
    let (name, rest) = split_title(text)?;
    let number = |name| attribute(rest, name)?.parse::<u32>().ok().map(u64::from);
    let (start, own) = (number("fg:x")?, number("fg:w")?);
    Some(Frame { name: unescape(name), start, end: start + own, y: number("y")?, own })
}

/// A frame's escaped name, and the markup after its title.
fn split_title(text: &str) -> Option<(&str, &str)> {
    let (title, rest) = text.split_once("</title>")?;
    Some((title.rsplit_once(" (")?.0, rest))
}

fn attribute<'a>(markup: &'a str, name: &str) -> Option<&'a str> {
    markup.split_once(&format!(" {name}=\""))?.1.split('"').next()
}

/// Escapes the characters that XML forbids even as entities, or that a reader could not see.
pub fn printable(text: &str) -> String {
    text::shown(text).replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}")
}

fn unescape(name: &str) -> String {
    let entities = [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&apos;", "'"), ("&amp;", "&")];
    entities.iter().fold(name.to_owned(), |name, (from, to)| name.replace(from, to))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_graph_gives_back_its_stacks_unless_it_is_truncated() {
        let folded = "t;a 1500\nt;a;<&T as b> (c) 30\nt;a;d;a 20\nu;a 7\n";
        let mut svg = Vec::new();
        inferno::flamegraph::from_lines(&mut Default::default(), folded.lines(), &mut svg).unwrap();
        let svg = String::from_utf8(svg).unwrap();
        assert_eq!(stacks(&svg).unwrap().text(), folded);
        assert!(stacks(&svg[..svg.rfind("<g>").unwrap()]).is_err());
    }
}
