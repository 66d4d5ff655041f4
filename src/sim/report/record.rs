//! The record of a long simulation: which seeds are done, and which of them failed.
//!
//! It is text for people that the program reads again, so that a run that was stopped goes on where it was. It
//! belongs to one build, because another one may behave otherwise with the same seed. Reading and writing the file
//! is the caller's, as the core does no I/O.

use crate::checks::oracle::UsageTotals;
use crate::command;
use crate::runs::swarm::{Options, Run};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display, Formatter};

/// How every record begins, so that no other file is written over.
const TITLE: &str = "Seeds that `violet sim` has done. The same command goes on with those that are missing.";

/// What was done with one build of the program.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    build: String,
    /// Seeds by the flags that they were run with.
    done: BTreeMap<String, BTreeSet<u64>>,
    /// The commands that repeat them, each with the first claim that was broken.
    failed: Vec<String>,
    /// The exceptions that its scripts have used.
    exceptions: UsageTotals,
}

impl Record {
    /// An empty one.
    #[must_use]
    pub fn new(build: &str) -> Self {
        Self { build: build.into(), ..Self::default() }
    }

    /// Reads what [`Display`] wrote.
    ///
    /// # Errors
    /// The number of the first line that no record has.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut record = Self::default();
        for (number, line) in text.lines().enumerate() {
            let is_known = match line.split_once(": ") {
                None => number == 0 && line == TITLE,
                Some(("build", build)) => {
                    record.build = build.into();
                    true
                }
                Some(("failed", command)) => {
                    record.failed.push(command.into());
                    true
                }
                Some(("counted", counter)) => {
                    let counter =
                        counter.split_once(' ').and_then(|(name, count)| Some((name, count.parse().ok()?)));
                    record.exceptions.0.extend(counter.map(|(name, count)| (name.to_owned(), count)));
                    counter.is_some()
                }
                Some((flags, ranges)) => {
                    let seeds = ranges.split(' ').map(seeds_of).collect::<Option<Vec<_>>>();
                    let is_known = flags.starts_with("--") && seeds.is_some();
                    record.done.insert(flags.into(), seeds.into_iter().flatten().flatten().collect());
                    is_known
                }
            };
            if !is_known {
                return Err(format!("line {}: not a `violet sim --record` file", number + 1));
            }
        }
        if text.starts_with(TITLE) { Ok(record) } else { Err("not a `violet sim --record` file".into()) }
    }

    /// The build that it is of.
    #[must_use]
    pub fn build(&self) -> &str {
        &self.build
    }

    /// Whether the run with these options is in it.
    #[must_use]
    pub fn has(&self, options: &Options) -> bool {
        self.done.get(&command::flags(options)).is_some_and(|done| done.contains(&options.seed))
    }

    /// Takes in a run, which had these options.
    pub fn add(&mut self, options: &Options, run: &Run) {
        self.done.entry(command::flags(options)).or_default().insert(run.seed);
        self.exceptions.add(&run.findings.exceptions);
        if let Some(violation) = run.findings.violations.first() {
            self.failed.push(format!("{}  # {}", command::repeating(run, options), violation.claim));
        }
    }

    /// How many seeds failed.
    #[must_use]
    pub fn failed(&self) -> usize {
        self.failed.len()
    }

    /// What all of it comes to: the exceptions that scripts have used, and the failed seeds, each as the command that repeats it.
    #[must_use]
    pub fn verdict(&self) -> String {
        let commands = self.failed.iter().map(|command| format!("{command}\n")).collect::<String>();
        let seeds: usize = self.done.values().map(BTreeSet::len).sum();
        format!("{}{commands}{seeds} seeds, {} failed\n", self.exceptions, self.failed.len())
    }
}

impl Display for Record {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "{TITLE}\nbuild: {}", self.build)?;
        for (flags, seeds) in &self.done {
            writeln!(f, "{flags}: {}", ranges_of(seeds).join(" "))?;
        }
        self.exceptions.0.iter().try_for_each(|(name, count)| writeln!(f, "counted: {name} {count}"))?;
        self.failed.iter().try_for_each(|command| writeln!(f, "failed: {command}"))
    }
}

/// `3` or `5-9`.
fn seeds_of(range: &str) -> Option<std::ops::RangeInclusive<u64>> {
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    Some(first.parse().ok()?..=last.parse().ok()?)
}

fn ranges_of(seeds: &BTreeSet<u64>) -> Vec<String> {
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    for seed in seeds {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == *seed => *last = *seed,
            _ => ranges.push((*seed, *seed)),
        }
    }
    let text =
        |(first, last): (u64, u64)| if first == last { first.to_string() } else { format!("{first}-{last}") };
    ranges.into_iter().map(text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runs::swarm;

    fn options(line: &str) -> Options {
        let matches = command::command().try_get_matches_from(line.split(' ')).expect("a command line");
        command::request(&matches, None).options
    }

    #[test]
    fn a_record_is_read_as_it_was_written() {
        let mut record = Record::new("0123");
        let swarm = options("sim --profile everything --nodes 5-30");
        for seed in [1, 2, 3, 7, 5, 6] {
            let options = Options { seed, ..swarm.clone() };
            let mut run = swarm::panicked(&options, "it does not say why".into());
            run.nodes = 8;
            run.findings.violations.truncate(usize::from(seed == 6));
            record.add(&options, &run);
        }
        let text = record.to_string();
        let expected = format!(
            "{TITLE}\nbuild: 0123\n--seconds 10 --nodes 5-30 --profile everything: 1-3 5-7\n\
             failed: violet sim --seed 6 --seconds 10 --nodes 8 --profile everything  # nothing panics\n"
        );
        assert_eq!(text, expected);
        let read = Record::parse(&text).expect("a record");
        assert_eq!(read, record);
        let has = |line: &str| read.has(&options(line));
        assert!(has("sim --profile everything --nodes 5-30 --seed 7"));
        assert!(!has("sim --profile everything --nodes 5-30 --seed 4"));
        assert!(!has("sim --profile everything --nodes 5-31 --seed 7"));
        assert!(!has("sim --profile everything --nodes 5-30 --seed 7 --consistency strict"));
        assert!(!has("sim --profile calm --nodes 5-30 --seed 7"));
        let repeat = "violet sim --seed 6 --seconds 10 --nodes 8 --profile everything  # nothing panics";
        assert_eq!(read.verdict(), format!("{repeat}\n6 seeds, 1 failed\n"));
    }

    #[test]
    fn a_record_keeps_the_counts_of_exceptions() {
        let (mut record, options) = (Record::new("0123"), options("sim --scripts 1"));
        record.add(&options, &swarm::run(&options));
        assert!(record.verdict().contains("revivals: "));
        assert_eq!(Record::parse(&record.to_string()), Ok(record));
    }

    #[test]
    fn other_files_are_no_records() {
        for text in [
            "",
            "build: 7\n",
            "# Violet\n",
            &format!("{TITLE}\n--profile calm: 1-x\n"),
            &format!("{TITLE}\nseeds: 1\n"),
        ] {
            let why = Record::parse(text).expect_err(text);
            assert!(why.ends_with("not a `violet sim --record` file"), "{why}");
        }
    }
}
