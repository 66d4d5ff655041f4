//! Folded stacks: one line a stack, outermost frame first, separated by semicolons, then its samples.
//!
//! In a file, stacks whose share is too small to see are cut at the deepest frame that is large enough,
//! so that a file has tens of kilobytes and two of them can be compared as text.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use violet_cli_support::text;

use super::names;

/// Subtrees with fewer samples than one in this many are cut off.
const SHARE_MIN_INVERSE: u64 = 400;
/// The size limit of a profile file.
pub const BYTES_MAX: usize = 64 << 20;
/// The most frames of a stack, including its thread. Comparing stacks takes time quadratic in their depth.
const FRAMES_MAX: usize = 1_024;

/// Samples by stack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stacks {
    counts: BTreeMap<String, u64>,
}

impl Stacks {
    /// Adds samples of one stack, its thread first. A frame that repeats the one before it is left out:
    /// it was a closure of it, or a generic function's other instance.
    pub fn add(&mut self, frames: impl IntoIterator<Item = String>, samples: u64) {
        let mut kept: Vec<String> = frames.into_iter().collect();
        kept.dedup();
        *self.counts.entry(kept.join(";")).or_default() += samples;
    }

    /// Adds all stacks of another profile.
    pub fn add_all(&mut self, other: Self) {
        for (stack, samples) in other.counts {
            *self.counts.entry(stack).or_default() += samples;
        }
    }

    /// Reads a file.
    ///
    /// # Errors
    /// The file is unreadable, too large or invalid.
    pub fn read(path: &Path) -> Result<Self> {
        let text = text::read(path, BYTES_MAX).map_err(|why| anyhow!("cannot read {why}"))?;
        Self::parse(&text).with_context(|| path.display().to_string())
    }

    /// Reads folded lines.
    ///
    /// # Errors
    /// A line is malformed or too deep, or there are no stacks.
    pub fn parse(text: &str) -> Result<Self> {
        let mut stacks = Self::default();
        for (index, line) in text.lines().map(str::trim_end).enumerate().filter(|(_, line)| !line.is_empty())
        {
            let parts = line.rsplit_once(' ').filter(|(stack, _)| !stack.is_empty());
            let parsed = parts.and_then(|(stack, count)| Some((stack, count.parse::<u64>().ok()?)));
            let Some((stack, samples)) = parsed else {
                bail!("line {} is not a stack followed by a count", index + 1);
            };
            check_depth(ends(stack).count()).with_context(|| format!("line {}", index + 1))?;
            *stacks.counts.entry(stack.to_owned()).or_default() += samples;
        }
        if stacks.counts.is_empty() {
            bail!("the profile contains no stacks");
        }
        Ok(stacks)
    }

    /// As folded lines.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for (stack, samples) in &self.counts {
            writeln!(text, "{stack} {samples}").expect("a string takes everything");
        }
        text
    }

    /// Every stack as frames, with its samples.
    pub fn iter(&self) -> impl Iterator<Item = (Vec<&str>, u64)> {
        self.counts.iter().map(|(stack, samples)| (stack.split(';').collect(), *samples))
    }

    /// The total number of samples.
    pub fn samples(&self) -> u64 {
        self.counts.values().sum()
    }

    /// The fraction of samples whose stack satisfies the predicate.
    pub fn share(&self, is_so: impl Fn(&[&str]) -> bool) -> f64 {
        let found: u64 = self.iter().filter(|(frames, _)| is_so(frames)).map(|(_, samples)| samples).sum();
        found as f64 / self.samples().max(1) as f64
    }

    /// Share of the samples with a frame whose name is not known.
    pub fn unknown_share(&self) -> f64 {
        self.share(|frames| frames[1..].iter().any(|frame| names::lacks_symbol(frame)))
    }

    /// The inclusive and self sample counts of each frame.
    pub fn by_frame(&self) -> HashMap<&str, Weight> {
        let mut weights: HashMap<&str, Weight> = HashMap::new();
        for (frames, samples) in self.iter() {
            let distinct: HashSet<&str> = frames[1..].iter().copied().collect();
            for frame in distinct {
                weights.entry(frame).or_default().with_callees += samples;
            }
            if let [_, .., last] = frames[..] {
                weights.entry(last).or_default().alone += samples;
            }
        }
        weights
    }

    /// The inclusive samples of each call path, which is a stack up to one of its frames.
    fn by_path(&self) -> HashMap<&str, u64> {
        let mut paths: HashMap<&str, u64> = HashMap::new();
        for (stack, samples) in &self.counts {
            for end in ends(stack) {
                *paths.entry(&stack[..end]).or_default() += samples;
            }
        }
        paths
    }

    /// The fewest samples of a subtree that [`Stacks::pruned`] keeps.
    pub fn kept_samples_min(&self) -> u64 {
        self.samples().div_ceil(SHARE_MIN_INVERSE)
    }

    /// A copy without subtrees below [`Self::kept_samples_min`]. Their samples go to the deepest caller that is kept,
    /// if any.
    pub fn pruned(&self) -> Self {
        let least = self.kept_samples_min();
        let subtrees = self.by_path();
        let mut pruned = Self::default();
        for (stack, samples) in &self.counts {
            let kept = ends(stack).filter(|end| least <= subtrees[&stack[..*end]]).last();
            if let Some(end) = kept {
                *pruned.counts.entry(stack[..end].to_owned()).or_default() += samples;
            }
        }
        pruned
    }

    /// A copy with each folded stack rewritten. Stacks that become equal are merged.
    pub fn renamed(&self, rename: impl Fn(&str) -> String) -> Self {
        let mut renamed = Self::default();
        for (stack, samples) in &self.counts {
            *renamed.counts.entry(rename(stack)).or_default() += samples;
        }
        renamed
    }
}

/// Samples of a frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Weight {
    /// Inclusive samples: in the frame or its callees.
    pub with_callees: u64,
    /// Self samples: in the frame itself.
    pub alone: u64,
}

/// Refuses a stack of more than [`FRAMES_MAX`] frames.
pub fn check_depth(frames: usize) -> Result<()> {
    ensure!(frames <= FRAMES_MAX, "a stack exceeds the limit of {FRAMES_MAX} frames");
    Ok(())
}

/// Where each frame of a stack ends.
fn ends(stack: &str) -> impl Iterator<Item = usize> {
    stack.match_indices(';').map(|(at, _)| at).chain([stack.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stacks_are_read_as_they_are_written() {
        let text = "v-listener;a;b 3\nv-listener;a;c 1\nv-worker-1;[unknown]_x 4\n";
        let stacks = Stacks::parse(text).expect("stacks");
        assert_eq!(stacks.text(), text);
        assert_eq!(Stacks::parse(&text.replace('\n', " \n \n")).expect("stacks"), stacks);
        assert_eq!((stacks.samples(), stacks.unknown_share()), (8, 0.5));
        assert_eq!(stacks.by_frame()["a"], Weight { with_callees: 4, alone: 0 });
        assert_eq!(stacks.by_frame()["b"], Weight { with_callees: 3, alone: 3 });
        let error = |text: &str| Stacks::parse(text).expect_err("no stacks").to_string();
        assert_eq!(error("a;b 3\na;b c\n"), "line 2 is not a stack followed by a count");
        assert_eq!(error("\n"), "the profile contains no stacks");
    }

    #[test]
    fn repeated_frames_become_one() {
        let mut stacks = Stacks::default();
        stacks.add(["t", "f", "f", "g", "f"].map(str::to_owned), 2);
        assert_eq!(stacks.text(), "t;f;g;f 2\n");
    }

    #[test]
    fn what_is_too_small_to_see_is_cut_and_no_sample_is_lost() {
        let stacks = Stacks::parse("t;a 1600\nt;a;b 2\nt;a;b;c 2\nt;a;d;e 2\nt;f;g 394\n").expect("stacks");
        let pruned = stacks.pruned();
        assert_eq!(pruned.text(), "t;a 1606\nt;f;g 394\n");
        assert_eq!(pruned.samples(), stacks.samples());
    }
}
