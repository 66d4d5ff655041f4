//! Differential flame graphs: both profiles on one scale, coloured by the change of each frame's inclusive time.
//!
//! There are two graphs, because a stack that only one side has is visible only in that side's graph. The threads of a
//! pool share one tower, since it is chance which of them takes a job.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use anyhow::Result;

use super::comparison::{Comparison, Side};
use super::noise::{NOISE, UNKNOWN};
use super::picture;
use super::stacks::{Stacks, Weight};
use super::svg::{Paint, printable};

/// The graph of the second profile.
pub const FORWARD_FILE: &str = "before-to-after.svg";
/// The graph of the first profile.
pub const BACKWARD_FILE: &str = "after-to-before.svg";

const LEGEND: &str = "Blue: cheaper after the change. Red: more expensive. Grey: within noise. Both graphs have the same scale.";
const NO_LEGEND: &str = "No frame is coloured, because the loads were unequal or overloaded.";
const GREY: [u8; 3] = [222, 222, 222];
/// The colours of the smallest and the largest saving. Black text is legible on all of them.
const BLUES: [[u8; 3]; 2] = [[190, 218, 255], [70, 145, 255]];
/// The colours of the smallest and the largest increase.
const REDS: [[u8; 3]; 2] = [[255, 205, 195], [255, 100, 85]];

/// Writes both graphs into `folder`.
///
/// # Errors
/// A graph cannot be rendered or written.
pub fn draw(comparison: &Comparison, folder: &Path) -> Result<()> {
    let Comparison { before, after, is_timed, .. } = comparison;
    let trees = [before, after].map(Tree::new);
    let functions = trees.each_ref().map(|tree| tree.stacks.by_frame());
    let legend = if comparison.obstacle.is_some() { NO_LEGEND } else { LEGEND };
    for (what, side, tree, file) in
        [("Before", before, &trees[0], BACKWARD_FILE), ("After", after, &trees[1], FORWARD_FILE)]
    {
        let name = Path::new(&side.input.name).file_name().unwrap_or_default().display();
        let width = match is_timed {
            true => format!("{:.1} us of CPU time per request", side.total),
            false => "shares of the samples".to_owned(),
        };
        let (title, scale) =
            (format!("{what}: {width} ({name})"), side.total / before.total.max(after.total));
        let paint = |path: &str| paint(comparison, &trees, &functions, path);
        picture::draw_painted(&tree.stacks, &title, legend, scale, &paint, &folder.join(file))?;
    }
    Ok(())
}

/// The colour and tooltip of the frame at the end of `path`. The empty path is the whole profile.
///
/// Work that has only moved between callers or threads is no change. So a path whose change contradicts its function's row
/// of the table is coloured by that row.
fn paint(
    comparison: &Comparison,
    trees: &[Tree; 2],
    functions: &[HashMap<&str, Weight>; 2],
    path: &str,
) -> Paint {
    let mut samples = trees.each_ref().map(|tree| tree.samples(path));
    let mut verdict = match &comparison.cpu {
        Some(cpu) if path.is_empty() => cpu.verdict(),
        _ => comparison.verdict(samples, trees.each_ref().map(|tree| tree.hidden(path))),
    };
    let mut scope = "";
    if let Some((_, function)) = path.rsplit_once(';') {
        let all = functions.each_ref().map(|side| side.get(function).map_or(0, |it| it.with_callees));
        let of_function = comparison.verdict(all, trees.each_ref().map(|tree| tree.kept_samples_min));
        if verdict != NOISE && verdict != of_function {
            (samples, verdict, scope) = (all, of_function, " with all its callers");
        }
    }
    let (old, new) = (comparison.before.cost(samples[0]), comparison.after.cost(samples[1]));
    let [pale, full] = match new < old {
        _ if [NOISE, UNKNOWN].contains(&verdict) => [GREY; 2],
        true => BLUES,
        false => REDS,
    };
    let strength = (new - old).abs() / old.max(new);
    let mix =
        |at: usize| (f64::from(pale[at]) + strength * (f64::from(full[at]) - f64::from(pale[at]))) as u8;
    let unit = if comparison.is_timed { "us per request" } else { "% of the samples" };
    Paint {
        colour: std::array::from_fn(mix),
        details: format!("{old:.2} to {new:.2} {unit}{scope}: {verdict}"),
    }
}

/// A profile's call tree, with the threads of each pool merged. It has no entry per call path, because those would take
/// memory quadratic in the stacks' depth.
struct Tree<'a> {
    stacks: Stacks,
    /// Sorted, so that the stacks below a call path are adjacent.
    leaves: Vec<Leaf<'a>>,
    /// The threads of each pool.
    pools: HashMap<String, HashSet<&'a str>>,
    /// The most samples of one thread that pruning can have removed from a path.
    pruned_max: u64,
    /// The table's allowance for pruned samples.
    kept_samples_min: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Leaf<'a> {
    /// The stack as it is drawn, with a semicolon after every frame.
    stack: String,
    thread: &'a str,
    samples: u64,
}

impl<'a> Tree<'a> {
    fn new(side: &Side<'a>) -> Self {
        let (mut leaves, mut pools) = (Vec::new(), HashMap::<_, HashSet<_>>::new());
        for (frames, samples) in side.stacks.iter() {
            pools.entry(as_drawn(frames[0])).or_default().insert(frames[0]);
            leaves.push(Leaf { stack: as_drawn(&frames.join(";")) + ";", thread: frames[0], samples });
        }
        leaves.sort_unstable();
        let kept_samples_min = side.stacks.kept_samples_min();
        let pruned_max = if side.input.meta.is_some() { kept_samples_min } else { 0 };
        Self { stacks: side.stacks.renamed(as_drawn), leaves, pools, pruned_max, kept_samples_min }
    }

    fn below(&self, path: &str) -> &[Leaf<'a>] {
        let prefix = if path.is_empty() { String::new() } else { format!("{path};") };
        let rest = &self.leaves[self.leaves.partition_point(|leaf| leaf.stack < prefix)..];
        &rest[..rest.partition_point(|leaf| leaf.stack.starts_with(&prefix))]
    }

    fn samples(&self, path: &str) -> u64 {
        self.below(path).iter().map(|leaf| leaf.samples).sum()
    }

    /// The most samples that pruning can have removed from a path, in the threads of its pool that lack it.
    fn hidden(&self, path: &str) -> u64 {
        let pool = self.pools.get(path.split(';').next().unwrap_or_default()).map_or(1, HashSet::len);
        let threads: HashSet<&str> = self.below(path).iter().map(|leaf| leaf.thread).collect();
        pool.saturating_sub(threads.len()) as u64 * self.pruned_max
    }
}

/// Removes the thread's number and the module paths, which would fill the labels. Also detaches suffixes such as `_[k]`,
/// which the renderer would drop.
fn as_drawn(path: &str) -> String {
    let mut frames = path.split(';');
    let thread = frames.next().unwrap_or_default();
    let numbered = thread.rsplit_once('-').filter(|(_, number)| number.parse::<u16>().is_ok());
    let mut names = vec![numbered.map_or(thread, |(pool, _)| pool)];
    names.extend(frames.map(|name| name.rmatch_indices("::").nth(1).map_or(name, |(at, _)| &name[at + 2..])));
    printable(&names.join(";").replace("_[", " ["))
}
