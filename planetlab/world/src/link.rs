//! Adapts the link model and the scenario's timeline for the router, which identifies endpoints by device index.
//!
//! The model itself is in `violet-link`. This module builds [`Links`] from scenario files and options, and maps each
//! index ("place") to its endpoint: nodes first, then clients.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use violet_cli_support::text;

use violet_link::presets::Preset;
use violet_link::roster::Entry;
use violet_link::scenario::Wishes;
use violet_link::{Cause, Control, Counts, Endpoint, Network, Outcome, Parcel, Roster, Scenario, Timeline};

use crate::packet::Places;

/// The size limit of a scenario file.
const SCENARIO_BYTES_MAX: usize = 4 << 20;

/// All links of a run.
#[derive(Debug)]
pub struct Links {
    network: Network,
    roster: Roster,
    ends: Vec<Endpoint>,
    timeline: Timeline,
    length: Option<Duration>,
    about: Vec<String>,
    definition: String,
    /// The bytes offered to each link, including those that it dropped.
    bytes: BTreeMap<(Endpoint, Endpoint), usize>,
}

impl Links {
    /// Reads a scenario file. `wishes` override its values.
    pub fn from_file(file: &Path, wishes: &Wishes) -> Result<Self> {
        let place = || file.display().to_string();
        let text = text::read(file, SCENARIO_BYTES_MAX).map_err(anyhow::Error::msg)?;
        let mut links =
            Self::new(&Scenario::parse_with(&text, wishes).with_context(place)?).with_context(place)?;
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        links.definition += &format!("; scenario file: {}", lines.collect::<Vec<_>>().join(" "));
        Ok(links)
    }

    /// Builds a preset's network, with an empty timeline.
    pub fn from_preset(preset: &str, wishes: &Wishes) -> Result<Self> {
        Self::new(&Scenario::of_preset(Preset::parse(preset)?, wishes)?)
    }

    /// Builds a network in which every link has the default settings plus `change`, such as `delay=20ms`.
    pub fn uniform(nodes: usize, change: &str) -> Result<Self> {
        Self::new(&Scenario::parse(&format!("nodes = {nodes}\nlinks = [\"* * {change}\"]"))?)
    }

    fn new(scenario: &Scenario) -> Result<Self> {
        let is_client = |entry: &&Entry| entry.end.is_client();
        let clients: Vec<_> = scenario.roster.entries.iter().filter(is_client).collect();
        ensure!(
            !clients.is_empty(),
            "clients = []; must name at least one site, because the command runs at c1"
        );
        let places = scenario.roster.nodes().chain(clients);
        Ok(Self {
            network: scenario.network(),
            ends: places.map(|entry| entry.end).collect(),
            roster: scenario.roster.clone(),
            timeline: scenario.timeline.clone(),
            length: scenario.says_time.then_some(scenario.time),
            about: about(scenario),
            definition: [about(scenario), vec![format!("seed {}", scenario.seed)]].concat().join("; "),
            bytes: BTreeMap::new(),
        })
    }

    /// The endpoints in device order: nodes first, then clients.
    pub fn entries(&self) -> Vec<Entry> {
        self.ends.iter().filter_map(|end| self.roster.entry(*end)).cloned().collect()
    }

    /// The numbers of nodes and clients.
    pub fn places(&self) -> Places {
        let clients = self.ends.iter().filter(|end| end.is_client()).count();
        Places { nodes: self.ends.len() - clients, clients }
    }

    /// The MTU with which to create the device at index `place`: the largest among its outgoing links.
    pub fn device_mtu(&mut self, place: usize) -> u32 {
        let others = (0..self.ends.len()).filter(|to| *to != place);
        let longest = others.collect::<Vec<_>>().into_iter().map(|to| self.mtu(place, to)).max();
        u32::try_from(longest.unwrap_or_else(|| self.network.base().mtu)).expect("at most 65,535")
    }

    /// The current MTU of a link.
    pub fn mtu(&mut self, from: usize, to: usize) -> usize {
        self.network.settings(self.ends[from], self.ends[to]).mtu
    }

    /// The scenario's duration, if its file sets one.
    pub fn length(&self) -> Option<Duration> {
        self.length
    }

    /// Passes one IP packet through the link model.
    pub fn send(&mut self, now: Duration, from: usize, to: usize, parcel: Parcel) -> Outcome {
        *self.bytes.entry((self.ends[from], self.ends[to])).or_default() += parcel.bytes;
        self.network.send(now, self.ends[from], self.ends[to], parcel)
    }

    /// Passes a UDP datagram through the link model. It is lost if any of its fragments is.
    pub fn send_datagram(&mut self, now: Duration, from: usize, to: usize, bytes: usize) -> Outcome {
        *self.bytes.entry((self.ends[from], self.ends[to])).or_default() += bytes;
        self.network.send_datagram(now, self.ends[from], self.ends[to], bytes)
    }

    /// Empties all rate limiter queues. The caller requeues their packets with [`Links::wait_again`].
    pub fn empty_queues(&mut self) {
        self.network.empty_queues();
    }

    /// Requeues a packet at the current rate limits, and returns its new departure time.
    pub fn wait_again(&mut self, now: Duration, from: usize, to: usize, bytes: usize) -> Duration {
        self.network.wait_again(now, self.ends[from], self.ends[to], bytes)
    }

    /// When the next timeline event is due.
    pub fn next_event(&self) -> Option<Duration> {
        self.timeline.next_at()
    }

    /// Takes the next timeline command, if it is due by `now`.
    pub fn take_due(&mut self, now: Duration) -> Option<Control> {
        self.timeline.take_due(now)
    }

    /// Applies a control command to the link model.
    pub fn apply(&mut self, control: &Control) -> Result<()> {
        Ok(control.apply(&mut self.network)?)
    }

    /// The active changes, as commands, and each link's packet counters.
    pub fn show(&self) -> Value {
        let link = |((from, to), counts): ((Endpoint, Endpoint), Counts)| {
            let lost = Cause::ALL.map(|cause| (cause.name(), counts.lost(cause)));
            let lost: BTreeMap<_, _> = lost.into_iter().filter(|(_, count)| 0 < *count).collect();
            let bytes = self.bytes.get(&(from, to)).unwrap_or(&0);
            json!({"from": from.to_string(), "to": to.to_string(), "sent": counts.sent, "bytes": bytes, "lost": lost})
        };
        let links: Vec<Value> = self.network.counts_by_link().map(link).collect();
        json!({"in force": self.network.in_force(), "links": links})
    }

    /// The descriptions of the preset and the scenario, one line each.
    pub fn about(&self) -> Vec<String> {
        self.about.clone()
    }

    /// What it takes to repeat this network: its preset, seed and scenario.
    pub fn definition(&self) -> &str {
        &self.definition
    }

    /// All nodes and clients.
    pub fn roster(&self) -> Roster {
        self.roster.clone()
    }

    /// The device index of the endpoint that `name` selects. It must select exactly one.
    pub fn place_named(&self, name: &str) -> Result<usize> {
        let ends = self.roster.members(&self.roster.resolve(name)?);
        match ends[..] {
            [end] => self
                .ends
                .iter()
                .position(|known| *known == end)
                .with_context(|| format!("'{name}' is not in this network")),
            _ => bail!("'{name}' matches {} endpoints; must be exactly one, such as n1", ends.len()),
        }
    }
}

fn about(scenario: &Scenario) -> Vec<String> {
    let preset = scenario.preset.map(|preset| format!("network {}: {}", preset.name(), preset.about()));
    let own =
        (!scenario.about.is_empty()).then(|| format!("scenario: {}", scenario.about.replace('\n', " ")));
    preset.into_iter().chain(own).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wishes(nodes: u32) -> Wishes {
        Wishes { nodes: Some(nodes), ..Wishes::default() }
    }

    #[test]
    fn nodes_come_first_and_the_command_has_a_client() {
        let links = Links::from_preset("global25", &wishes(3)).expect("a preset");
        let names: Vec<String> = links.entries().iter().map(|entry| entry.end.to_string()).collect();
        assert_eq!(names, ["n1", "n2", "n3", "c1"]);
        assert!(links.entries().iter().all(|entry| !entry.site.is_empty()));
        assert_eq!(links.length(), None);
        assert_eq!(links.place_named("c1").unwrap(), 3);
        assert!(format!("{:#}", links.place_named("*").expect_err("all")).contains("must be exactly one"));
    }

    #[test]
    fn uniform_links_do_what_they_are_told() {
        let mut links = Links::uniform(2, "delay=20ms").expect("a change");
        let parcel = Parcel { bytes: 128, group: None };
        let at: Vec<_> = links.send(Duration::from_secs(1), 0, 1, parcel).deliveries().collect();
        assert_eq!(at.len(), 1);
        assert_eq!(at[0].at, Duration::from_millis(1_020));
        let isolate = Control::parse("isolate n2", &links.roster()).expect("a command");
        links.apply(&isolate).expect("few changes");
        assert_eq!(links.send(Duration::from_secs(2), 0, 1, parcel).deliveries().count(), 0);
        assert_eq!(links.show()["links"][0]["bytes"], 256);
    }

    #[test]
    fn a_short_link_shortens_no_other() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("s.toml");
        std::fs::write(&file, "nodes = 3\nlinks = [\"n1 n2 mtu=1280\", \"n3 * mtu=9000\"]\n")
            .expect("written");
        let mut links = Links::from_file(&file, &Wishes::default()).expect("a scenario");
        assert_eq!([0, 1, 2, 3].map(|place| links.device_mtu(place)), [1_500, 1_500, 9_000, 1_500]);
        assert_eq!((links.mtu(0, 1), links.mtu(1, 0)), (1_280, 1_500));
    }

    #[test]
    fn a_file_is_played_and_the_command_line_counts_more() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("s.toml");
        std::fs::write(&file, "nodes = 2\nseconds = 9\ntimeline = [\"3s isolate n1\", \"5s heal\"]\n")
            .expect("written");
        let mut links = Links::from_file(&file, &Wishes::default()).expect("a scenario");
        assert_eq!(links.length(), Some(Duration::from_secs(9)));
        assert_eq!(links.next_event(), Some(Duration::from_secs(3)));
        let mut due = || links.take_due(Duration::from_secs(4)).map(|control| control.to_string());
        assert_eq!((due(), due()), (Some("isolate n1".to_owned()), None));
        assert_eq!(Links::from_file(&file, &wishes(4)).expect("a scenario").entries().len(), 5);
    }

    #[test]
    fn a_bad_file_is_named_with_what_would_be_right() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("s.toml");
        for (text, place) in [
            ("nodes = 2\nseeds = 1\n", "seeds"),
            ("nodes = 2\nclients = []\n", "clients"),
            ("nodes", "s.toml"),
        ] {
            std::fs::write(&file, text).expect("written");
            for wishes in [Wishes::default(), wishes(3)] {
                let error = format!("{:#}", Links::from_file(&file, &wishes).expect_err(text));
                assert!(error.contains("s.toml") && error.contains(place), "{error}");
                assert!(!error.contains('\n'), "{error}");
            }
        }
    }
}
