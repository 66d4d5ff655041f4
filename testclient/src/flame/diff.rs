//! Two profiles compared: by share and by processor time per request.
//!
//! Shares alone mislead: an unchanged cost looks larger when another one disappears. So every figure is also given in
//! microseconds per request, and the graphs are drawn in nanoseconds per request. There are two graphs, because a stack
//! that only one side has is visible only with that side's frame widths. Unless the CPU time per request of both sides
//! is known, only shares are compared.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Args;

use super::groups;
use super::input::{self, Input};
use super::noise;
use super::picture;
use super::stacks::Stacks;
use violet_results::table::Table;

/// The differential flame graph with frame widths from the second profile.
pub const FORWARD_FILE: &str = "before-to-after.svg";
/// The differential flame graph with frame widths from the first profile.
pub const BACKWARD_FILE: &str = "after-to-before.svg";
/// The file with the comparison tables.
pub const TABLE_FILE: &str = "table.md";

/// Most rows of a table of frames.
const FRAMES_SHOWN_MAX: usize = 30;
/// Frames that have changed by less than this, in microseconds per request or in percent, are not listed.
const CHANGE_SHOWN_MIN: f64 = 0.05;

/// Options of `diff`.
#[derive(Clone, Debug, Args)]
pub struct DiffArguments {
    /// The first profile: a file of `violet profile`, a directory of `flame take`, or its name under --out.
    #[arg(long, value_name = "PROFILE")]
    pub before: PathBuf,
    /// The second profile.
    #[arg(long, value_name = "PROFILE")]
    pub after: PathBuf,
    /// The build of violet that a raw profile was taken from, if that is not found by itself. Repeatable.
    #[arg(long = "binary", value_name = "FILE")]
    pub binaries: Vec<PathBuf>,
    /// Directory that contains the profiles and gets the comparison.
    #[arg(long, default_value = "flamegraphs", value_name = "DIR")]
    pub out: PathBuf,
}

/// Compares and prints the tables.
///
/// # Errors
/// The profiles cannot be read or compared, or the output cannot be written.
pub fn run(arguments: &DiffArguments) -> Result<bool> {
    let find = |named: &Path| {
        let inside = arguments.out.join(named);
        if inside.is_dir() { inside } else { named.to_owned() }
    };
    let (before, after) = (find(&arguments.before), find(&arguments.after));
    let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let folder = arguments.out.join(format!("{}-to-{}", name(&before), name(&after)));
    let pair = input::read_pair(&before, &after, &arguments.binaries)?;
    println!("{}", compare(&pair, &folder)?);
    pair.iter().for_each(|input| noise::warn_of_few_samples(&input.name, recorded_samples(input)));
    println!("in {}", folder.display());
    Ok(true)
}

/// The number of samples taken, including any that were pruned from the stored stacks.
fn recorded_samples(input: &Input) -> u64 {
    input.meta.as_ref().map_or(input.stacks.samples(), |meta| meta.sampling.samples)
}

/// One side of a comparison.
struct Side<'a> {
    input: &'a Input,
    stacks: &'a Stacks,
    /// Whether costs are microseconds per request. Otherwise they are percent of all samples.
    is_timed: bool,
    /// The cost of all samples.
    total: f64,
}

impl<'a> Side<'a> {
    fn new(input: &'a Input, is_timed: bool) -> Self {
        let total = input.cpu_us_per_request.filter(|_| is_timed).unwrap_or(100.0);
        Self { input, stacks: &input.stacks, is_timed, total }
    }

    fn percent(&self, samples: u64) -> f64 {
        100.0 * samples as f64 / self.stacks.samples() as f64
    }

    fn cost(&self, samples: u64) -> f64 {
        self.total * samples as f64 / self.stacks.samples() as f64
    }

    /// The range of the rounds, if there are any.
    fn rounds(&self) -> Option<noise::Range> {
        self.input.meta.as_ref().filter(|_| self.is_timed).map(noise::of_total)
    }

    /// See [`noise::of_part`].
    fn range(&self, samples: u64, hidden: u64) -> noise::Range {
        noise::of_part(
            &self.rounds().unwrap_or(self.total..=self.total),
            samples,
            hidden,
            self.stacks.samples(),
        )
    }

    /// The stacks with each count converted to thousandths of the cost unit.
    fn scaled(&self) -> Stacks {
        self.stacks.scaled(self.cost(1_000))
    }
}

/// Writes pictures and tables into a folder; returns the tables.
///
/// # Errors
/// The profiles cannot be read or compared, or the output cannot be written.
pub fn write(before: &Path, after: &Path, folder: &Path) -> Result<String> {
    compare(&input::read_pair(before, after, &[])?, folder)
}

fn compare(pair: &[Input; 2], folder: &Path) -> Result<String> {
    let [first, second] = pair.each_ref().map(|input| &input.name);
    if pair[0].meta.as_ref().zip(pair[1].meta.as_ref()).is_some_and(|(a, b)| a.load != b.load) {
        bail!("{first} and {second} were taken under different loads, so they cannot be compared");
    }
    let is_timed = pair.iter().all(|input| input.cpu_us_per_request.is_some());
    let [before, after] = pair.each_ref().map(|input| Side::new(input, is_timed));
    let cannot = || format!("cannot write {}", folder.display());
    fs::create_dir_all(folder).with_context(cannot)?;
    let text = tables(&before, &after);
    fs::write(folder.join(TABLE_FILE), &text).with_context(cannot)?;
    let (old, new) = (before.scaled(), after.scaled());
    let unit = if is_timed { "ns per request" } else { "parts per 100,000" };
    let title = |shape: &str| format!("{first} to {second}, frame widths from {shape}");
    picture::draw_difference(&old, &new, false, &title(second), unit, &folder.join(FORWARD_FILE))?;
    picture::draw_difference(&new, &old, true, &title(first), unit, &folder.join(BACKWARD_FILE))?;
    Ok(text)
}

/// The change of the total, and what the verdicts rest on.
fn summary(before: &Side, after: &Side) -> String {
    const SINGLE: &str = "A row is marked as noise if the sampling error can explain its change. The variation between \
        runs is unknown; compare two profiles of one configuration to see it.";
    if !before.is_timed {
        return format!(
            "Only shares are compared, because a profile was idle or lacks its .costs.json.\n\n{SINGLE}"
        );
    }
    let change = 100.0 * (after.total / before.total - 1.0);
    let total = format!("CPU time per request: {:.1} to {:.1} us, {change:+.1} %", before.total, after.total);
    let Some((old, new)) = before.rounds().zip(after.rounds()) else {
        return format!("{total}.\n\n{SINGLE}");
    };
    let verdict = if noise::is_noise(&old, &new) { "**within noise**" } else { "beyond noise" };
    let rounds = |side: &Side| match side.input.meta.as_ref().map(|meta| &meta.result.cpu_us_rounds[..]) {
        Some([first, .., last]) => format!("{first:.2} to {last:.2} us"),
        _ => "unknown (use more --rounds)".to_owned(),
    };
    format!(
        "{total}, {verdict}. Range of the rounds: {} before, {} after.\n\n\
         A row is marked as noise if the range of the rounds and the sampling error can explain its change.",
        rounds(before),
        rounds(after)
    )
}

fn tables(before: &Side, after: &Side) -> String {
    let mut text = format!("# {} to {}\n\n", before.input.name, after.input.name);
    for (what, input) in [("Before", before.input), ("After", after.input)] {
        let warning = noise::few_samples(recorded_samples(input)).map(|warning| format!(" **{warning}**"));
        text += &format!("{what}: {}{}\n\n", input.about, warning.unwrap_or_default());
    }
    text += &format!("{}\n\n", summary(before, after));
    // Groups are defined by module paths.
    if !before.input.is_graph && !after.input.is_graph {
        text += &format!("## Groups\n\n{}\n\n", group_table(before, after).text());
    }
    text += "## Frames by inclusive time\n\n";
    text += &format!("{}\n\n", frame_table(before, after, |weight| weight.with_callees).text());
    text += "## Frames by self time\n\n";
    text + &frame_table(before, after, |weight| weight.alone).text() + "\n"
}

fn empty_table(subject: &str, is_timed: bool) -> Table {
    let times: &[&str] = if is_timed { &["before us/request", "after us/request", "change us"] } else { &[] };
    Table::new(&[&[subject, "before %", "after %", "change"], times, &["verdict"]].concat(), 1)
}

fn row(name: &str, before: &Side, after: &Side, (old, new): (u64, u64), verdict: &str) -> Vec<String> {
    let cells = |old: f64, new: f64, digits: usize| {
        [format!("{old:.digits$}"), format!("{new:.digits$}"), format!("{:+.digits$}", new - old)]
    };
    let mut row = vec![name.to_owned()];
    row.extend(cells(before.percent(old), after.percent(new), 1));
    if before.is_timed {
        row.extend(cells(before.cost(old), after.cost(new), 2));
    }
    row.push(verdict.to_owned());
    row
}

/// Compares the frame groups. It prefers the shares in `meta.json`, because the stored stacks are pruned.
fn group_table(before: &Side, after: &Side) -> Table {
    let mut table = empty_table("group", before.is_timed);
    let samples = |side: &Side, group: groups::Group| {
        let known = side
            .input
            .meta
            .iter()
            .flat_map(|meta| &meta.sampling.groups)
            .find(|(name, _)| name == group.name());
        let share = known.map(|(_, share)| *share);
        let share = share.unwrap_or_else(|| side.stacks.share(|frames| groups::group_of(frames) == group));
        (share * side.stacks.samples() as f64).round() as u64
    };
    for group in groups::Group::ALL {
        let (old, new) = (samples(before, group), samples(after, group));
        let verdict = noise::verdict(&before.range(old, 0), &after.range(new, 0));
        table.row(row(group.name(), before, after, (old, new), verdict));
    }
    let verdict = before.rounds().zip(after.rounds()).map_or("", |(old, new)| noise::verdict(&old, &new));
    table.row(row("all", before, after, (before.stacks.samples(), after.stacks.samples()), verdict));
    table
}

/// The frames that have changed most.
fn frame_table(before: &Side, after: &Side, count: impl Fn(&super::stacks::Weight) -> u64) -> Table {
    let (old, new) = (before.stacks.by_frame(), after.stacks.by_frame());
    let names: BTreeSet<&str> = old.keys().chain(new.keys()).copied().collect();
    let of = |weights: &std::collections::HashMap<&str, super::stacks::Weight>, name| {
        weights.get(name).map_or(0, &count)
    };
    let mut rows: Vec<(f64, &str, u64, u64)> = names
        .into_iter()
        .map(|name| (name, of(&old, name), of(&new, name)))
        .map(|(name, old, new)| ((after.cost(new) - before.cost(old)).abs(), name, old, new))
        .filter(|(change, ..)| CHANGE_SHOWN_MIN <= *change)
        .collect();
    rows.sort_by(|one, other| other.0.total_cmp(&one.0));
    let mut table = empty_table("frame", before.is_timed);
    for (_, name, old, new) in rows.into_iter().take(FRAMES_SHOWN_MAX) {
        let range = |side: &Side, samples| side.range(samples, side.stacks.kept_samples_min());
        let verdict = noise::verdict(&range(before, old), &range(after, new));
        table.row(row(&format!("`{name}`"), before, after, (old, new), verdict));
    }
    table
}
