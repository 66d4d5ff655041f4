//! Reads the stacks back from a flame graph. Each frame has its exact sample range; a frame too narrow to be drawn counts
//! as its caller.

use std::cmp::Reverse;

use anyhow::{Context, Result};

use super::stacks::Stacks;

struct Frame {
    name: String,
    start: u64,
    end: u64,
    /// The SVG y coordinate. Callers are drawn lower, so theirs is larger.
    y: u64,
    /// The frame's self samples, once its callees have been subtracted.
    own: u64,
}

/// The stacks of a graph, which has none if nothing was sampled.
pub fn stacks(svg: &str) -> Result<Stacks> {
    parse(svg).context("not a complete flame graph of 'violet profile'")
}

fn parse(svg: &str) -> Option<Stacks> {
    let body = svg.trim_end().strip_suffix("</svg>")?;
    let mut frames: Vec<Frame> = body.split("<title>").skip(1).map(frame).collect::<Option<_>>()?;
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
            caller.own = caller.own.checked_sub(callee.own)?;
        }
        open.extend(next);
    }
    Some(stacks)
}

fn frame(text: &str) -> Option<Frame> {
    let (title, rest) = text.split_once("</title>")?;
    let number = |name: &str| {
        let value = rest.split_once(&format!(" {name}=\""))?.1.split('"').next()?;
        value.parse::<u32>().ok().map(u64::from)
    };
    let entities = [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&apos;", "'"), ("&amp;", "&")];
    let name = entities
        .iter()
        .fold(title.rsplit_once(" (")?.0.to_owned(), |name, (from, to)| name.replace(from, to));
    let (start, own) = (number("fg:x")?, number("fg:w")?);
    Some(Frame { name, start, end: start + own, y: number("y")?, own })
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
