//! `flame diff`: writes a [`Comparison`] as tables and differential flame graphs.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Args;

use super::change::Change;
use super::comparison::Comparison;
use super::groups::Group;
use super::stacks::Weight;
use super::{conditions, differential, input, warnings};
use violet_results::escape::{markdown, markdown_code};
use violet_results::table::Table;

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
    println!("{}", write(&Comparison::new(&pair)?, &folder)?);
    pair.iter().for_each(|input| warnings::print(&input.name, &input.warnings()));
    println!("in {}", folder.display());
    Ok(true)
}

/// Writes pictures and tables into a folder; returns the tables.
///
/// # Errors
/// The output cannot be rendered or written.
pub fn write(comparison: &Comparison, folder: &Path) -> Result<String> {
    let cannot = || format!("cannot write {}", folder.display());
    fs::create_dir_all(folder).with_context(cannot)?;
    let text = tables(comparison);
    fs::write(folder.join(TABLE_FILE), &text).with_context(cannot)?;
    differential::draw(comparison, folder)?;
    Ok(text)
}

fn tables(comparison: &Comparison) -> String {
    let (before, after) = (comparison.before.input, comparison.after.input);
    let mut text = format!("# {} to {}\n\n", markdown(&before.name), markdown(&after.name));
    text.extend(
        before.costs.as_ref().zip(after.costs.as_ref()).map(|(old, new)| conditions::changes(old, new)),
    );
    for (what, input) in [("Before", before), ("After", after)] {
        text += &format!("{what}: {}", input.about);
        text.extend(input.warnings().iter().map(|warning| format!(" **{}**", markdown(warning))));
        text += "\n\n";
    }
    let noise = if comparison.cpu.is_some() {
        "A row is marked as noise if the variation between rounds and the sampling error can explain its change."
    } else {
        "A row is marked as noise if the sampling error can explain its change. The variation between runs is \
         unknown; compare two profiles of one configuration to see it."
    };
    text.extend(comparison.findings().iter().map(|finding| markdown(finding) + "\n\n"));
    text.extend(comparison.obstacle.is_none().then(|| format!("{noise}\n\n")));
    // Groups are defined by module paths.
    if !before.is_graph && !after.is_graph {
        text += &format!("## Groups\n\n{}\n\n", group_table(comparison).text());
    }
    text += "## Frames by inclusive time\n\n";
    text += &format!("{}\n\n", frame_table(comparison, |weight| weight.with_callees).text());
    text += "## Frames by self time\n\n";
    text + &frame_table(comparison, |weight| weight.alone).text() + "\n"
}

fn empty_table(subject: &str, is_timed: bool) -> Table {
    let times: &[&str] = if is_timed { &["before us/request", "after us/request", "change us"] } else { &[] };
    Table::new(&[&[subject, "before %", "after %", "change"], times, &["verdict"]].concat(), 1)
}

fn row(name: &str, comparison: &Comparison, [old, new]: [u64; 2], verdict: &str) -> Vec<String> {
    let Comparison { before, after, .. } = comparison;
    let cells = |old: f64, new: f64, digits: usize| {
        [format!("{old:.digits$}"), format!("{new:.digits$}"), format!("{:+.digits$}", new - old)]
    };
    let mut row = vec![name.to_owned()];
    row.extend(cells(before.percent(old), after.percent(new), 1));
    if comparison.is_timed {
        row.extend(cells(before.cost(old), after.cost(new), 2));
    }
    row.push(verdict.to_owned());
    row
}

fn group_table(comparison: &Comparison) -> Table {
    let sides = [&comparison.before, &comparison.after];
    let mut table = empty_table("group", comparison.is_timed);
    for group in Group::ALL {
        let samples = sides.map(|side| side.samples_of(group));
        table.row(row(group.name(), comparison, samples, comparison.verdict(samples, [0; 2])));
    }
    let verdict = comparison.cpu.as_ref().map_or("", Change::verdict);
    table.row(row("all", comparison, sides.map(|side| side.samples), verdict));
    table
}

/// The frames that have changed most.
fn frame_table(comparison: &Comparison, count: impl Fn(&Weight) -> u64) -> Table {
    let Comparison { before, after, .. } = comparison;
    let (old, new) = (before.stacks.by_frame(), after.stacks.by_frame());
    let names: BTreeSet<&str> = old.keys().chain(new.keys()).copied().collect();
    let of = |weights: &HashMap<&str, Weight>, name| weights.get(name).map_or(0, &count);
    let mut rows: Vec<(f64, &str, u64, u64)> = names
        .into_iter()
        .map(|name| (name, of(&old, name), of(&new, name)))
        .map(|(name, old, new)| ((after.cost(new) - before.cost(old)).abs(), name, old, new))
        .filter(|(change, ..)| CHANGE_SHOWN_MIN <= *change)
        .collect();
    rows.sort_by(|one, other| other.0.total_cmp(&one.0));
    let mut table = empty_table("frame", comparison.is_timed);
    let hidden = [before, after].map(|side| side.stacks.kept_samples_min());
    for (_, name, old, new) in rows.into_iter().take(FRAMES_SHOWN_MAX) {
        let name = markdown_code(name).replace('|', "\\|");
        table.row(row(&name, comparison, [old, new], comparison.verdict([old, new], hidden)));
    }
    table
}
