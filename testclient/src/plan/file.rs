//! Reads a plan from TOML.
//!
//! The text is parsed into a table with source spans, which serde converts to the types of [`super::step`], rejecting
//! unknown keys. An error is one line with the file, the line number, the problem and the closest valid name. `--set`
//! overrides are inserted into the table first, so they are validated in the same way.

use std::borrow::Cow;
use std::ops::Range;

use anyhow::{Context, Result, anyhow};
use serde::Deserialize;
use serde::de::IntoDeserializer;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::step::{ClusterSettings, Fault, Head, KINDS, Kind, Plan, Step};
use super::words;
use crate::plan::orders::settings::{SETTINGS, Settings};
use violet_cli_support::text::syntax_error;
use violet_measure::load::waits;

/// The TOML keys that every step accepts.
const STEP_KEYS: [&str; 2] = ["do", "name"];
/// The top-level tables of a plan.
const TABLES: [&str; 3] = ["cluster", "defaults", "step"];
const HEAD_KEYS: [&str; 4] = ["name", "description", "seed", "thresholds"];
const CLUSTER_KEYS: [&str; 3] = ["nodes", "settings", "data"];

/// One `--set NAME=VALUE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The text before the first `=`: `KEY` or `STEP.KEY`, where `STEP` is a step name or kind.
    pub name: String,
    /// The text after the first `=`: a TOML value or an unquoted string.
    pub value: String,
    /// Whether it applies only where the plan does not set the key.
    pub is_default: bool,
}

impl Change {
    /// Parses `NAME=VALUE`.
    ///
    /// # Errors
    /// The text has no `=`.
    pub fn parse(text: &str) -> Result<Self> {
        let (name, value) = text.split_once('=').with_context(|| {
            format!("--set {text}: must be NAME=VALUE or STEP.NAME=VALUE, as in seconds=2 or R16.clients=32")
        })?;
        Ok(Self { name: name.trim().to_owned(), value: value.trim().to_owned(), is_default: false })
    }
}

/// A plan's text and overrides, for turning spans into error locations.
struct Source<'a> {
    file: &'a str,
    text: &'a str,
    changes: &'a [Change],
}

type Table<'a> = DeTable<'a>;

/// Reads a plan; `file` is what messages call it.
///
/// # Errors
/// The plan or an override is invalid. The one-line message gives the location and what was expected.
pub fn parse(file: &str, text: &str, changes: &[Change]) -> Result<Plan> {
    let source = Source { file, text, changes };
    let parsed = DeTable::parse(text).map_err(|error| {
        source.say(
            error.span(),
            &syntax_error(text, error.span().map_or(text.len(), |it| it.start), error.message()),
        )
    })?;
    let whole = parsed.span();
    let mut head = parsed.into_inner();
    let mut parts = Parts::take(&source, &mut head)?;
    parts.head = head;
    for (index, change) in changes.iter().enumerate() {
        parts.change(&source, index, change)?;
    }
    parts.into_plan(&source, whole)
}

/// A plan's TOML tables before deserialization.
struct Parts<'a> {
    head: Table<'a>,
    cluster: Table<'a>,
    defaults: Table<'a>,
    steps: Vec<(Range<usize>, Table<'a>)>,
}

impl<'a> Parts<'a> {
    fn take(source: &Source<'_>, head: &mut Table<'a>) -> Result<Self> {
        let mut table = |word: &str| match remove(head, word) {
            None => Ok(Table::new()),
            Some(value) => {
                let span = value.span();
                match value.into_inner() {
                    DeValue::Table(table) => Ok(table),
                    _ => Err(source.say(Some(span), &format!("{word:?} must be a table, [{word}]"))),
                }
            }
        };
        let (cluster, defaults) = (table("cluster")?, table("defaults")?);
        let mut steps = Vec::new();
        if let Some(list) = remove(head, "step") {
            let span = list.span();
            let DeValue::Array(list) = list.into_inner() else {
                return Err(source.say(Some(span), "write each step as [[step]], with double brackets"));
            };
            for step in list {
                let span = step.span();
                match step.into_inner() {
                    DeValue::Table(table) => steps.push((span, table)),
                    _ => {
                        return Err(
                            source.say(Some(span), "write each step as [[step]], with double brackets")
                        );
                    }
                }
            }
        }
        Ok(Self { head: Table::new(), cluster, defaults, steps })
    }

    /// Applies one `--set` override. A key without a step prefix also replaces the value in every step that sets it.
    fn change(&mut self, source: &Source<'a>, index: usize, change: &'a Change) -> Result<()> {
        // Offsets past the end of the text identify the `--set` arguments.
        let place = source.text.len() + 1 + index;
        let value = || {
            let parsed = DeValue::parse(&change.value).map(Spanned::into_inner);
            Spanned::new(place..place, parsed.unwrap_or(DeValue::String(Cow::Borrowed(&change.value))))
        };
        let key = |word: &'a str| Spanned::new(place..place, Cow::Borrowed(word));
        let word = change.name.as_str();
        if change.is_default {
            if self.defaults.keys().all(|it| it.get_ref() != word) {
                put(&mut self.defaults, key(word), value());
            }
            return Ok(());
        }
        if let Some((step, word)) = word.split_once('.') {
            let mut is_found = false;
            for (_, table) in &mut self.steps {
                if text_of(table, "name") == Some(step) || text_of(table, "do") == Some(step) {
                    put(table, key(word), value());
                    is_found = true;
                }
            }
            let names =
                self.steps.iter().flat_map(|(_, table)| [text_of(table, "name"), text_of(table, "do")]);
            let names: Vec<&str> = names.flatten().collect();
            return if is_found {
                Ok(())
            } else {
                Err(source.say(
                    Some(place..place),
                    &format!("unknown step {step:?}; {}", words::instead(step, names)),
                ))
            };
        }
        if CLUSTER_KEYS.contains(&word) {
            put(&mut self.cluster, key(word), value());
            return Ok(());
        }
        if HEAD_KEYS.contains(&word) {
            put(&mut self.head, key(word), value());
            return Ok(());
        }
        let is_setting = SETTINGS.contains(&word);
        if is_setting {
            put(&mut self.defaults, key(word), value());
        }
        let mut is_used = is_setting;
        for (_, table) in &mut self.steps {
            if remove(table, word).is_some() {
                table.insert(key(word), value());
                is_used = true;
            }
        }
        if is_used {
            return Ok(());
        }
        let of_steps =
            self.steps.iter().flat_map(|(_, table)| table.keys().map(|key| key.get_ref().as_ref()));
        let allowed = SETTINGS.into_iter().chain(CLUSTER_KEYS).chain(HEAD_KEYS).chain(of_steps);
        let instead = words::instead(word, allowed);
        Err(source.say(Some(place..place), &format!("this plan has no setting {word:?}; {instead}")))
    }

    fn into_plan(self, source: &Source<'a>, whole: Range<usize>) -> Result<Plan> {
        let Self { head, cluster, defaults, steps } = self;
        let head: Head = source.read(whole.clone(), head, &TABLES)?;
        let nodes = cluster.iter().find(|(key, _)| key.get_ref() == "nodes").map(|(key, _)| key.span());
        let cluster: ClusterSettings = source.read(whole.clone(), cluster, &[])?;
        if !(1..=256).contains(&cluster.nodes) {
            let message = format!("\"nodes\" of [cluster] must be 1 to 256, not {}", cluster.nodes);
            return Err(source.say(nodes, &message));
        }
        source.settings(whole.clone(), defaults.clone())?;
        if steps.is_empty() {
            return Err(source.say(None, "a plan needs at least one [[step]]"));
        }
        let is_plain = |letter: char| letter.is_alphanumeric() || " -_.".contains(letter);
        if head.name.starts_with('.') || head.name.is_empty() || !head.name.chars().all(is_plain) {
            let message = "\"name\" is used as a directory name, so it may contain only letters, digits, spaces and -_.";
            return Err(source.say(None, message));
        }
        let step = |(span, table)| source.step(span, table, &defaults);
        let mut steps: Vec<Step> = steps.into_iter().map(step).collect::<Result<_, _>>()?;
        // Advice may kill a server, which must not affect a step that counts.
        steps.sort_by_key(|step| step.kind.is_advice());
        Ok(Plan {
            name: head.name,
            description: head.description,
            cluster,
            seed: head.seed,
            thresholds: head.thresholds,
            steps,
        })
    }
}

impl<'a> Source<'a> {
    /// `FILE:LINE`, or the change on the command line.
    fn place(&self, span: Option<Range<usize>>) -> String {
        match span {
            None => self.file.to_owned(),
            Some(span) if self.text.len() < span.start => {
                let change = &self.changes[span.start - self.text.len() - 1];
                format!("--set {}={}", change.name, change.value)
            }
            Some(span) => {
                let line = 1 + self.text[..span.start].bytes().filter(|&byte| byte == b'\n').count();
                format!("{}:{line}", self.file)
            }
        }
    }

    fn say(&self, span: Option<Range<usize>>, message: &str) -> anyhow::Error {
        anyhow!("{}: {message}", self.place(span))
    }

    /// Deserializes a table. `more` lists further valid keys, to suggest when a key is unknown.
    fn read<T: Deserialize<'a>>(&self, span: Range<usize>, table: Table<'a>, more: &[&str]) -> Result<T> {
        let places: Vec<(String, Range<usize>, Range<usize>)> =
            table.iter().map(|(key, value)| (key.get_ref().to_string(), key.span(), value.span())).collect();
        let whole = Spanned::new(span.clone(), DeValue::Table(table));
        T::deserialize(whole.into_deserializer()).map_err(|error| {
            let message = error.message();
            let quoted: Vec<&str> = message.split('`').skip(1).step_by(2).collect();
            let at = error.span().unwrap_or(span);
            let place = |word: &str| places.iter().find(|(name, ..)| name == word);
            if message.starts_with("unknown field") {
                let (word, allowed) = (quoted[0], quoted[1..].iter().copied().chain(more.iter().copied()));
                let at = place(word).map_or(at, |(_, key, _)| key.clone());
                return self
                    .say(Some(at), &format!("unknown key {word:?}; {}", words::instead(word, allowed)));
            }
            if message.starts_with("unknown variant") {
                let (word, allowed) = (quoted[0], quoted[1..].iter().copied());
                return self
                    .say(Some(at), &format!("invalid value {word:?}; {}", words::instead(word, allowed)));
            }
            if message.starts_with("missing field") {
                return self.say(Some(at), &format!("{:?} is missing", quoted[0]));
            }
            // Name the key whose value is invalid.
            let of_word = places.iter().find(|(_, _, value)| value.contains(&at.start) || *value == at);
            let word = of_word.map_or(String::new(), |(name, ..)| format!("{name}: "));
            self.say(Some(at), &format!("{word}{}", words::plain(&message.trim().replace('\n', ", "))))
        })
    }

    fn settings(&self, span: Range<usize>, table: Table<'a>) -> Result<Settings> {
        let places: Vec<(String, Range<usize>)> =
            table.iter().map(|(key, _)| (key.get_ref().to_string(), key.span())).collect();
        let settings: Settings = self.read(span, table, &[])?;
        settings.check().map_err(|(word, right)| {
            let place = places.iter().find(|(name, _)| name == word).map(|(_, span)| span.clone());
            self.say(place, &format!("{word} {right}"))
        })?;
        Ok(settings)
    }

    /// Parses a step, separating its load settings from the keys specific to its kind.
    fn step(&self, span: Range<usize>, mut own: Table<'a>, defaults: &Table<'a>) -> Result<Step> {
        let mut text = |word: &str| match remove(&mut own, word) {
            None => Ok(None),
            Some(value) => match value.get_ref().as_str() {
                Some(text) => Ok(Some((text.to_owned(), value.span()))),
                None => Err(self.say(Some(value.span()), &format!("{word:?} must be a string"))),
            },
        };
        let Some((word, word_span)) = text("do")? else {
            let kinds = KINDS.join(", ");
            return Err(
                self.say(Some(span), &format!("this step has no \"do\" key; set it to one of {kinds}"))
            );
        };
        // Every output gives a name one line.
        let name = text("name")?.map_or_else(|| word.clone(), |(name, _)| name.replace('\n', " "));
        let Some(takes) = takes(&word) else {
            let instead = words::instead(&word, KINDS);
            return Err(self.say(Some(word_span), &format!("unknown step kind {word:?}; {instead}")));
        };
        let mut settings = Table::new();
        for (key, value) in defaults.iter().filter(|(key, _)| takes.contains(&key.get_ref().as_ref())) {
            settings.insert(key.clone(), value.clone());
        }
        for setting in takes {
            if let Some((key, value)) = remove_entry(&mut own, setting) {
                put(&mut settings, key, value);
            }
        }
        let settings = self.settings(span.clone(), settings)?;
        let more: Vec<&str> = takes.iter().copied().chain(STEP_KEYS).collect();
        let spans: Vec<(String, Range<usize>)> =
            own.iter().map(|(key, _)| (key.get_ref().to_string(), key.span())).collect();
        let kind = self.kind(&word, span.clone(), own, &more)?;
        check(&kind, &settings).map_err(|(word, right)| {
            let place =
                spans.iter().find(|(name, _)| name == word).map_or(span.clone(), |(_, span)| span.clone());
            self.say(Some(place), &format!("{word} {right}"))
        })?;
        Ok(Step { name, place: self.place(Some(span)), kind_name: word, kind, settings })
    }

    fn kind(&self, word: &str, span: Range<usize>, own: Table<'a>, more: &[&str]) -> Result<Kind> {
        Ok(match word {
            "conformance" => Kind::Conformance(self.read(span, own, more)?),
            "load" => Kind::Load(self.read(span, own, more)?),
            "grid" => Kind::Grid(self.read(span, own, more)?),
            "search" => Kind::Search(self.read(span, own, more)?),
            "bulk" => Kind::Bulk(self.read(span, own, more)?),
            "capacity" => Kind::Capacity(self.read(span, own, more)?),
            "faults" => Kind::Faults(self.read(span, own, more)?),
            "scaling" => Kind::Scaling(self.read(span, own, more)?),
            "wipe" => Kind::Wipe(self.read(span, own, more)?),
            "pause" => Kind::Pause(self.read(span, own, more)?),
            other => unreachable!("{other} takes no settings, so it was refused before"),
        })
    }
}

/// The load settings that a kind of step accepts; `None` for an unknown kind.
fn takes(kind: &str) -> Option<&'static [&'static str]> {
    Some(match kind {
        "load" | "search" | "scaling" => &SETTINGS,
        "conformance" | "capacity" | "wipe" => &["format"],
        "grid" => &["format", "key-bytes", "value-bytes", "seconds", "repeats", "threads"],
        "bulk" => &[
            "format",
            "keys",
            "key-bytes",
            "value-bytes",
            "seconds",
            "repeats",
            "waits-ms",
            "failover",
            "threads",
        ],
        "faults" => &[
            "format",
            "keys",
            "key-bytes",
            "value-bytes",
            "mix",
            "arrivals",
            "waits-ms",
            "failover",
            "in-flight-max",
            "threads",
        ],
        "pause" => &[],
        _ => return None,
    })
}

/// Validates what serde cannot, such as ranges and non-empty lists. The error is the key and its requirement.
fn check(kind: &Kind, settings: &Settings) -> Result<(), (&'static str, String)> {
    let positive = |word, value: f64| {
        let right = format!("must be above 0, not {value}");
        if 0.0 < value && value.is_finite() { Ok(()) } else { Err((word, right)) }
    };
    let seconds = |word, value: f64| {
        let right = format!("must be 0 to 86400 seconds, not {value}");
        if (0.0..=86_400.0).contains(&value) { Ok(()) } else { Err((word, right)) }
    };
    match kind {
        Kind::Conformance(step) => {
            let known: Vec<&str> = crate::check::stages::STAGES.iter().map(|stage| stage.name).collect();
            for (word, list) in [("stages", &step.stages), ("without", &step.without)] {
                if let Some(stage) = list.iter().find(|stage| !known.contains(&stage.as_str())) {
                    let instead = words::instead(stage, known.iter().copied());
                    return Err((word, format!("contains the unknown stage {stage:?}; {instead}")));
                }
            }
            check_waits(step.waits_ms.as_deref())
        }
        Kind::Load(step) => {
            if step.rates.is_empty() && step.clients.is_empty() {
                let right = "(open loop, requests per second) or clients (closed loop) must be set";
                return Err(("rates", right.to_owned()));
            }
            if step.clients.contains(&0) {
                return Err(("clients", "must be above 0".to_owned()));
            }
            step.rates.iter().try_for_each(|&rate| positive("rates", rate))
        }
        Kind::Grid(step) if step.cells.is_empty() => {
            Err(("cells", "must list at least one cell, as in [\"S1\", \"R16\"]".to_owned()))
        }
        Kind::Grid(step) => {
            check_waits(step.waits_ms.as_deref())?;
            seconds("rest-seconds", step.rest_seconds)
        }
        Kind::Search(step) => {
            positive("from-rate", step.from_rate)?;
            if !(step.from_rate..=1e7).contains(&step.rate_max) {
                return Err((
                    "rate-max",
                    format!("must be between from-rate and 10000000, not {}", step.rate_max),
                ));
            }
            if (1.01..=10.0).contains(&step.factor) {
                Ok(())
            } else {
                Err(("factor", format!("must be 1.01 to 10, not {}", step.factor)))
            }
        }
        Kind::Bulk(step) if step.clients == 0 => Err(("clients", "must be above 0".to_owned())),
        Kind::Bulk(step) => {
            step.memory_multiple.map_or(Ok(()), |multiple| positive("memory-multiple", multiple))
        }
        Kind::Faults(step) => {
            positive("rate", step.rate)?;
            seconds("seconds-before", step.seconds_before)?;
            seconds("seconds-down", step.seconds_down)?;
            seconds("seconds-after", step.seconds_after)?;
            seconds("settle-seconds", step.settle_seconds)?;
            if step.nodes == 0 {
                return Err(("nodes", "must be above 0".to_owned()));
            }
            if step.fault == Fault::BadNode && step.nodes != 1 {
                return Err(("nodes", "must be 1 when the fault is bad-node".to_owned()));
            }
            super::rounds::schedule::check(step, settings.keys)
        }
        Kind::Scaling(step) => {
            positive("rate", step.rate)?;
            if step.nodes.is_empty()
                || step.nodes.iter().chain(&step.simulated).any(|nodes| !(1..=256).contains(nodes))
            {
                return Err(("nodes", "must be node counts from 1 to 256, as in [1, 2, 3]".to_owned()));
            }
            Ok(())
        }
        Kind::Pause(step) => seconds("pause-seconds", step.pause_seconds),
        Kind::Capacity(step) if step.mib_max == 0 => Err(("mib-max", "must be above 0".to_owned())),
        Kind::Capacity(step) => {
            step.seconds.map_or(Ok(()), |value| positive("seconds", value))?;
            check_waits(step.waits_ms.as_deref())
        }
        Kind::Wipe(_) => Ok(()),
    }
}

fn check_waits(waits_ms: Option<&[u64]>) -> Result<(), (&'static str, String)> {
    waits_ms.map(waits).transpose().map(drop).map_err(|right| ("waits-ms", right.to_owned()))
}

fn remove<'a>(table: &mut Table<'a>, word: &str) -> Option<Spanned<DeValue<'a>>> {
    remove_entry(table, word).map(|(_, value)| value)
}

type Entry<'a> = (Spanned<Cow<'a, str>>, Spanned<DeValue<'a>>);

fn remove_entry<'a>(table: &mut Table<'a>, word: &str) -> Option<Entry<'a>> {
    table.remove_entry(word)
}

/// Replaces an entry including its key, because a plain insert would keep the old key's span.
fn put<'a>(table: &mut Table<'a>, key: Spanned<Cow<'a, str>>, value: Spanned<DeValue<'a>>) {
    remove(table, key.get_ref());
    table.insert(key, value);
}

fn text_of<'t>(table: &'t Table<'_>, word: &str) -> Option<&'t str> {
    table.get(word)?.get_ref().as_str()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::orders::settings::FormatName;
    use violet_measure::workload::KeyOrder;

    const PLAN: &str = "name = \"mine\"
description = \"tries\"

[defaults]
seconds = 2
key-order = \"zipf:0.8\"

[[step]]
do = \"wipe\"

[[step]]
do = \"load\"
name = \"steady\"
rates = [100, 200.5]
format = \"raw\"

[[step]]
do = \"pause\"
pause-seconds = 0.5
";

    fn changes(texts: &[&str]) -> Vec<Change> {
        texts.iter().map(|text| Change::parse(text).unwrap()).collect()
    }

    #[test]
    fn a_plan_is_read_and_steps_take_what_the_defaults_say() {
        let plan = parse("mine.toml", PLAN, &[]).unwrap();
        assert_eq!((plan.name.as_str(), plan.steps.len(), plan.cluster.nodes), ("mine", 3, 5));
        let load = &plan.steps[1];
        assert_eq!((load.name.as_str(), load.place.as_str()), ("steady", "mine.toml:11"));
        assert_eq!(load.settings.seconds, 2.0);
        assert_eq!(load.settings.key_order, KeyOrder::Zipf { theta: 0.8 });
        assert_eq!(
            (load.settings.format, plan.steps[0].settings.format),
            (FormatName::Raw, FormatName::Protobuf)
        );
        let Kind::Load(kind) = &load.kind else { panic!("{load:?}") };
        assert_eq!(kind.rates, [100.0, 200.5]);
    }

    #[test]
    fn changes_of_the_command_line_win() {
        let list = changes(&[
            "seconds=7",
            "format=protobuf",
            "steady.rates=[5]",
            "nodes=3",
            "pause-seconds=1",
            "seed=4",
        ]);
        let plan = parse("mine.toml", PLAN, &list).unwrap();
        let load = &plan.steps[1];
        assert_eq!((load.settings.seconds, load.settings.format), (7.0, FormatName::Protobuf));
        assert_eq!((plan.cluster.nodes, plan.seed), (3, Some(4)));
        assert!(matches!(&load.kind, Kind::Load(kind) if kind.rates == [5.0]));
        assert!(matches!(&plan.steps[2].kind, Kind::Pause(kind) if kind.pause_seconds == 1.0));
    }

    /// Replaces a part of the plan and looks for the whole message.
    fn check(part: &str, by: &str, expected: &str) {
        assert!(PLAN.contains(part), "{part}");
        let message = parse("mine.toml", &PLAN.replacen(part, by, 1), &[]).unwrap_err().to_string();
        assert_eq!(message, expected);
    }

    #[test]
    fn a_step_name_is_one_line() {
        let plan = parse("mine.toml", &PLAN.replace("\"steady\"", "\"a\\nb\""), &[]).unwrap();
        assert_eq!(plan.steps[1].name, "a b");
    }

    #[test]
    fn typos_are_named_with_their_line_and_the_right_word() {
        check("seconds = 2", "secnds = 2", "mine.toml:5: unknown key \"secnds\"; did you mean \"seconds\"?");
        check(
            "name = \"mine\"",
            "nmae = \"mine\"",
            "mine.toml:1: unknown key \"nmae\"; did you mean \"name\"?",
        );
        check(
            "[[step]]\ndo = \"wipe\"",
            "[[steps]]\ndo = \"wipe\"",
            "mine.toml:8: unknown key \"steps\"; did you mean \"step\"?",
        );
        check("\"wipe\"", "\"wiep\"", "mine.toml:9: unknown step kind \"wiep\"; did you mean \"wipe\"?");
        check(
            "rates = [100, 200.5]",
            "rate = [100]",
            "mine.toml:14: unknown key \"rate\"; did you mean \"rates\"?",
        );
        check(
            "format = \"raw\"",
            "format = \"row\"",
            "mine.toml:15: invalid value \"row\"; did you mean \"raw\"?",
        );
        check(
            "do = \"pause\"\n",
            "",
            "mine.toml:17: this step has no \"do\" key; set it to one of conformance, load, grid, search, bulk, capacity, faults, scaling, wipe, pause",
        );
        check(
            "pause-seconds = 0.5",
            "seconds = 1",
            "mine.toml:19: unknown key \"seconds\"; allowed: pause-seconds, do, name",
        );
        check("pause-seconds = 0.5\n", "", "mine.toml:17: \"pause-seconds\" is missing");
    }

    #[test]
    fn values_that_cannot_be_are_named_with_what_would_be_right() {
        check("seconds = 2", "seconds = 0", "mine.toml:5: seconds must be 0.1 to 86400 seconds, not 0");
        check("seconds = 2", "seconds = \"two\"", "mine.toml:5: seconds: must be a number, not \"two\"");
        check("[100, 200.5]", "100", "mine.toml:14: rates: must be a list, as in [1, 2], not 100");
        check(
            "zipf:0.8",
            "zip",
            "mine.toml:6: key-order: invalid key order \"zip\": expected uniform, sequential, absent, zipf:0.99 (0 to 10) or hot:90:10 (percentages)",
        );
        check("[100, 200.5]", "[0]", "mine.toml:14: rates must be above 0, not 0");
        check(
            "rates = [100, 200.5]\n",
            "",
            "mine.toml:11: rates (open loop, requests per second) or clients (closed loop) must be set",
        );
        check("[defaults]", "[[defaults]]", "mine.toml:4: \"defaults\" must be a table, [defaults]");
        check(
            "seconds = 2",
            "seconds\u{a0}= 2",
            "mine.toml:5: invalid unquoted key, expected letters, numbers, `-`, `_`; the line has the non-ASCII character '\u{a0}' (U+00A0)",
        );
        check("name = \"steady\"", "name = 5", "mine.toml:13: \"name\" must be a string");
        check(
            "do = \"wipe\"",
            "do = wipe",
            "mine.toml:9: string values must be quoted, expected literal string",
        );
    }

    #[test]
    fn a_graders_keys_are_checked() {
        for (keys, expected) in [
            ("grader = 2024", "grader: must be 2016, 2019 or 2023, not 2024"),
            ("seconds = 0", "seconds must be above 0, not 0"),
            ("waits-ms = []\ngrader = 2023", "waits-ms must be 1 to 16 numbers above 0, one per attempt"),
        ] {
            check("\"wipe\"", &format!("\"capacity\"\n{keys}"), &format!("mine.toml:10: {expected}"));
        }
    }

    #[test]
    fn advice_runs_last() {
        let plan = parse("x", &PLAN.replace("\"wipe\"", "\"capacity\"\nadvice = true"), &[]).unwrap();
        assert_eq!(Vec::from_iter(plan.steps.iter().map(|step| &step.name)), ["steady", "pause", "capacity"]);
    }

    #[test]
    fn a_plan_without_steps_is_none() {
        let message = parse("x", "name = \"a\"\ndescription = \"b\"\n", &[]).unwrap_err().to_string();
        assert_eq!(message, "x: a plan needs at least one [[step]]");
        let message = parse("x", "description = \"b\"\n", &[]).unwrap_err().to_string();
        assert_eq!(message, "x:1: \"name\" is missing");
    }

    #[test]
    fn wrong_changes_are_named_as_they_stand_on_the_command_line() {
        let check = |change: &str, expected: &str| {
            let message = parse("mine.toml", PLAN, &changes(&[change])).unwrap_err().to_string();
            assert_eq!(message, expected);
        };
        check("secnds=3", "--set secnds=3: this plan has no setting \"secnds\"; did you mean \"seconds\"?");
        check("seconds=x", "--set seconds=x: seconds: must be a number, not \"x\"");
        check("seconds=-1", "--set seconds=-1: seconds must be 0.1 to 86400 seconds, not -1");
        check("stedy.seconds=1", "--set stedy.seconds=1: unknown step \"stedy\"; did you mean \"steady\"?");
        check(
            "steady.cells=1",
            "--set steady.cells=1: unknown key \"cells\"; allowed: rates, clients, fill, scan, format, keys, key-bytes, key-order, value-bytes, mix, arrivals, route, seconds, warm-up, repeats, waits-ms, failover, in-flight-max, batch, threads, do, name",
        );
        check("nodes=0", "--set nodes=0: \"nodes\" of [cluster] must be 1 to 256, not 0");
        assert!(Change::parse("seconds").unwrap_err().to_string().contains("must be NAME=VALUE"));
    }
}
