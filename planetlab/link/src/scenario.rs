//! Scenario files: a network, its nodes and clients, and what happens to it when.
//!
//! ```toml
//! about = "Europe is cut off for half a minute"
//! preset = "global25"            # or none: wires that do nothing, and 'links'
//! nodes = 15
//! sites = ["westus2", "uksouth"] # optional: nodes are placed on them in turn; else spread over the preset's
//! clients = ["uksouth"]          # optional: where c1, c2 … are ("" where there are no places); else c1 beside n1
//! drift = true                   # optional: delays vary slowly as much as was measured
//! links = ["* * loss=0.1%"]      # optional: FROM TO key=value …, from the beginning on
//! seed = 1
//! seconds = 90                   # optional: else a minute, or as long as the timeline
//! timeline = ["30s isolate @eu", "60s heal"]
//! ```
//!
//! The simulator, the emulator and the proxy run the same file: [`Scenario::network`] builds the links, and
//! [`Timeline::take_due`] returns the commands that are due.

use crate::control::Control;
use crate::error::{Error, invalid};
use crate::network::Network;
use crate::presets::Preset;
use crate::roster::{Endpoint, Entry, Roster};
use crate::settings::Settings;
use crate::sites::{self, Site};
use crate::units;
use serde::Deserialize;
use std::time::Duration;
use violet_cli_support::text::syntax_error;

/// The maximum number of nodes in a scenario.
pub const NODES_MAX: u32 = 200;
const CLIENTS_MAX: usize = 50;
/// The default duration of a scenario, unless its timeline is longer.
const SECONDS: u64 = 60;
const SECONDS_MAX: u64 = 86_400;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    about: String,
    preset: Option<String>,
    nodes: Option<u32>,
    #[serde(default)]
    sites: Vec<String>,
    clients: Option<Vec<String>>,
    drift: Option<bool>,
    #[serde(default)]
    links: Vec<String>,
    seed: Option<u64>,
    seconds: Option<u64>,
    #[serde(default)]
    timeline: Vec<String>,
}

/// The caller's overrides of values in a scenario file.
#[derive(Clone, Debug, Default)]
pub struct Wishes {
    /// How many nodes.
    pub nodes: Option<u32>,
    /// The sites to assign to the nodes, round-robin. If empty, the file's apply.
    pub sites: Vec<String>,
    /// The random seed of the links.
    pub seed: Option<u64>,
}

impl Wishes {
    fn grant(&self, file: &mut File) {
        file.nodes = self.nodes.or(file.nodes);
        file.seed = self.seed.or(file.seed);
        if !self.sites.is_empty() {
            file.sites.clone_from(&self.sites);
        }
    }
}

/// A scenario's scheduled commands, sorted by time.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Timeline {
    /// Each command with its time since the start of the run.
    pub events: Vec<(Duration, Control)>,
    done: usize,
}

impl Timeline {
    /// Reads entries such as `30s isolate @eu`.
    ///
    /// # Errors
    /// Invalid syntax or value. The message names the offending word and the allowed values.
    pub fn parse<'a>(lines: impl IntoIterator<Item = &'a str>, roster: &Roster) -> Result<Self, Error> {
        let event = |line: &str| {
            let (at, command) = Self::split(line)?;
            Ok((at, Control::parse(command, roster)?))
        };
        let read = |(place, line)| {
            event(line).map_err(|error: Error| error.at(format_args!("timeline, entry {}", place + 1)))
        };
        let events: Result<Vec<_>, Error> = lines.into_iter().enumerate().map(read).collect();
        let mut events = events?;
        // The sort is stable, so simultaneous events keep their order in the file.
        events.sort_by_key(|(at, _)| *at);
        Ok(Self { events, done: 0 })
    }

    /// Splits an entry into its time and its command.
    ///
    /// # Errors
    /// The time is invalid.
    pub fn split(line: &str) -> Result<(Duration, &str), Error> {
        let line = line.trim();
        let (at, command) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        Ok((units::time(at)?, command.trim()))
    }

    /// When the next event is due.
    #[must_use]
    pub fn next_at(&self) -> Option<Duration> {
        self.events.get(self.done).map(|(at, _)| *at)
    }

    /// The next event if it is due by now; each is returned once.
    pub fn take_due(&mut self, now: Duration) -> Option<Control> {
        let (_, control) = self.events.get(self.done).filter(|(at, _)| *at <= now)?;
        self.done += 1;
        Some(control.clone())
    }
}

/// A parsed scenario: a network, its endpoints and a timeline.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The file's description of the scenario.
    pub about: String,
    /// The network that it starts from.
    pub preset: Option<Preset>,
    /// Its nodes and clients.
    pub roster: Roster,
    /// The random seed of the links.
    pub seed: u64,
    /// The duration of the run.
    pub time: Duration,
    /// Whether the file sets the duration explicitly.
    pub says_time: bool,
    /// The scheduled commands.
    pub timeline: Timeline,
    drifts: bool,
    links: Vec<Control>,
}

impl Scenario {
    /// Reads a scenario file.
    ///
    /// # Errors
    /// The file is invalid. The one-line message gives the location and the allowed values.
    pub fn parse(text: &str) -> Result<Self, Error> {
        Self::parse_with(text, &Wishes::default())
    }

    /// Like [`Scenario::parse`], but `wishes` override the file's values.
    ///
    /// # Errors
    /// See [`Scenario::parse`].
    pub fn parse_with(text: &str, wishes: &Wishes) -> Result<Self, Error> {
        let mut file = Self::read(text)?;
        wishes.grant(&mut file);
        Self::of(file)
    }

    /// Like [`Scenario::parse`], but if the file lists no clients, places `count` of them at the nodes' sites,
    /// round-robin.
    ///
    /// # Errors
    /// See [`Scenario::parse`].
    pub fn parse_with_clients(text: &str, count: u32) -> Result<Self, Error> {
        let mut file = Self::read(text)?;
        if file.clients.is_none() {
            let alone = Self::of(file.clone())?;
            let sites: Vec<&str> = alone.roster.nodes().map(|entry| entry.site.as_str()).collect();
            let of_client = |number: u32| sites[number as usize % sites.len()].to_owned();
            file.clients = Some((0..count).map(of_client).collect());
        }
        Self::of(file)
    }

    fn read(text: &str) -> Result<File, Error> {
        toml::from_str(text).map_err(|error| {
            let line = error.span().map(|span| text[..span.start.min(text.len())].matches('\n').count() + 1);
            let place = line.map_or_else(String::new, |line| format!("line {line}: "));
            let message =
                syntax_error(text, error.span().map_or(text.len(), |span| span.start), error.message());
            invalid!("{place}{message}")
        })
    }

    /// A scenario with a preset's network and an empty timeline. By default, five nodes are spread over the preset's
    /// sites.
    ///
    /// # Errors
    /// The node count or a site in `wishes` is invalid.
    pub fn of_preset(preset: Preset, wishes: &Wishes) -> Result<Self, Error> {
        let mut file = File { preset: Some(preset.name().to_owned()), nodes: Some(5), ..File::default() };
        wishes.grant(&mut file);
        Self::of(file)
    }

    fn of(file: File) -> Result<Self, Error> {
        let preset = file.preset.as_deref().map(Preset::parse).transpose()?;
        let roster = roster(preset, &file)?;
        let link = |(place, line): (usize, &String)| {
            let read = Control::parse(&format!("set {line}"), &roster);
            read.map_err(|error| {
                invalid!("links, entry {}: {}", place + 1, error.to_string().trim_start_matches("set: "))
            })
        };
        let links = file.links.iter().enumerate().map(link).collect::<Result<_, Error>>()?;
        let timeline = Timeline::parse(file.timeline.iter().map(String::as_str), &roster)?;
        let last_at = timeline.events.last().map_or(Duration::ZERO, |(at, _)| *at);
        let seconds = file.seconds.unwrap_or_else(|| SECONDS.max(last_at.as_secs_f64().ceil() as u64));
        if !(1..=SECONDS_MAX).contains(&seconds) {
            return Err(invalid!("seconds = {seconds}; allowed: 1 to {SECONDS_MAX}"));
        }
        let time = Duration::from_secs(seconds);
        if let Some((at, control)) = timeline.events.last().filter(|(at, _)| time < *at) {
            return Err(invalid!("timeline: '{control}' at {at:?} is after the end; seconds = {seconds}"));
        }
        let drifts = file.drift.unwrap_or(preset.is_some_and(Preset::drifts));
        Ok(Self {
            about: file.about,
            preset,
            roster,
            seed: file.seed.unwrap_or(1),
            time,
            says_time: file.seconds.is_some(),
            timeline,
            drifts,
            links,
        })
    }

    /// Builds the network in its initial state.
    #[must_use]
    pub fn network(&self) -> Network {
        self.network_of(self.seed)
    }

    /// [`Scenario::network`] with another seed.
    #[must_use]
    pub fn network_of(&self, seed: u64) -> Network {
        let base = self.preset.map_or_else(Settings::default, Preset::base);
        let mut network = Network::new(seed, base);
        let pairs =
            self.roster.entries.iter().flat_map(|from| self.roster.entries.iter().map(move |to| (from, to)));
        for (from, to) in pairs {
            let mut settings = self.preset.map_or(base, |preset| preset.link(from, to, self.drifts));
            for link in &self.links {
                if let Control::Set(some, others, change) = link
                    && some.contains(from.end)
                    && others.contains(to.end)
                {
                    settings.apply(change);
                }
            }
            network.lay(from.end, to.end, settings);
        }
        network
    }
}

/// Assigns the nodes and clients to sites.
fn roster(preset: Option<Preset>, file: &File) -> Result<Roster, Error> {
    let nodes = file.nodes.ok_or_else(|| invalid!("'nodes' is missing; allowed: 1 to {NODES_MAX}"))?;
    if !(1..=NODES_MAX).contains(&nodes) {
        return Err(invalid!("nodes = {nodes}; allowed: 1 to {NODES_MAX}"));
    }
    let offered = preset.map_or_else(Vec::new, Preset::sites);
    let find = |key: &str, id: &String| {
        let site = offered.iter().find(|site| site.id == *id);
        let allowed = offered.iter().map(|site| site.id.as_str()).collect::<Vec<_>>().join(", ");
        let allowed = if allowed.is_empty() { "none (this network has no sites)" } else { &allowed };
        site.copied().ok_or_else(|| invalid!("{key}: unknown site '{id}'; allowed: {allowed}"))
    };
    let chosen = file.sites.iter().map(|id| find("sites", id)).collect::<Result<Vec<&Site>, Error>>()?;
    let mut entries: Vec<Entry> = Vec::new();
    let places = if chosen.is_empty() { spread(&offered) } else { chosen };
    for (number, place) in (1..=nodes).enumerate() {
        let site = (!places.is_empty()).then(|| places[number % places.len()]);
        entries.push(entry(Endpoint(place), site));
    }
    match &file.clients {
        Some(clients) if CLIENTS_MAX < clients.len() => {
            return Err(invalid!("{} clients; allowed: up to {CLIENTS_MAX}", clients.len()));
        }
        Some(clients) => {
            for (number, id) in clients.iter().enumerate() {
                // In a network without sites, a client is listed as an empty string.
                let site =
                    if id.is_empty() && offered.is_empty() { None } else { Some(find("clients", id)?) };
                entries.push(entry(Endpoint::client(number as u32 + 1), site));
            }
        }
        None => {
            let site = entries.first().and_then(|first| sites::find(&first.site));
            entries.push(entry(Endpoint::client(1), site));
        }
    }
    Ok(Roster { entries })
}

/// Orders sites round-robin by area, so that even a few nodes span the world, and adding a node moves no other.
fn spread(sites: &[&'static Site]) -> Vec<&'static Site> {
    let rank = |site: &Site| {
        let of_area = sites.iter().filter(|other| other.area == site.area);
        of_area.take_while(|other| other.id != site.id).count()
    };
    let mut spread = sites.to_vec();
    spread.sort_by_key(|site| rank(site));
    spread
}

fn entry(end: Endpoint, site: Option<&Site>) -> Entry {
    let text = |of: fn(&Site) -> &String| site.map_or_else(String::new, |site| of(site).clone());
    Entry { end, site: text(|site| &site.id), area: text(|site| &site.area) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Loss;

    const FILE: &str = r#"
        about = "Europe is cut off"
        preset = "global25"
        nodes = 15
        clients = ["uksouth"]
        links = ["* * loss=0.1%", "n1 n2 delay=7ms"]
        seconds = 90
        timeline = ["60s heal", "30s isolate @eu"]
    "#;

    #[test]
    fn the_course_delays_and_drops_only_what_servers_send() {
        for (links, loss) in [("[]", 25_000), ("['n1-n2 * loss=0.25%']", 2_500)] {
            let text = format!("preset = 'course'\nnodes = 2\nlinks = {links}");
            let mut network = Scenario::parse_with_clients(&text, 2).expect("it is allowed").network();
            let (node, clients) = (Endpoint(1), [1, 2].map(Endpoint::client));
            for to in [Endpoint(2), clients[0], clients[1]] {
                let link = network.settings(node, to);
                assert_eq!((link.delay, link.loss), (Duration::from_millis(5), Loss::Each(loss)));
            }
            assert_eq!(clients.map(|client| network.settings(client, node)), [Settings::default(); 2]);
        }
    }

    #[test]
    fn a_file_is_read() {
        let scenario = Scenario::parse(FILE).expect("it is allowed");
        let areas: std::collections::BTreeSet<&str> =
            scenario.roster.nodes().map(|entry| entry.area.as_str()).collect();
        assert_eq!((scenario.roster.nodes().count(), areas.len()), (15, 7), "all areas have nodes");
        let mut network = scenario.network();
        let link = network.settings(Endpoint(1), Endpoint(2));
        assert_eq!((link.delay, link.loss), (Duration::from_millis(7), Loss::Each(1_000)));
        let [a, b] =
            [Endpoint(2), Endpoint(1)].map(|end| scenario.roster.entry(end).expect("there").site.clone());
        let rtt = sites::rtt(&a, &b).expect("two sites").0;
        assert_eq!(network.settings(Endpoint(2), Endpoint(1)).delay, rtt / 2);
        let mut timeline = scenario.timeline.clone();
        assert_eq!(timeline.next_at(), Some(Duration::from_secs(30)));
        assert_eq!(timeline.take_due(Duration::from_secs(29)), None);
        let cut = timeline.take_due(Duration::from_secs(30)).expect("it is due");
        cut.apply(&mut network).expect("few changes");
        let eu = scenario.roster.nodes().find(|entry| entry.area == "eu").expect("somebody").end;
        assert!(network.is_cut(Endpoint(1), eu) && network.is_cut(eu, Endpoint(1)));
        assert!(!network.is_cut(eu, Endpoint::client(1)), "the client is in Europe, too");
        assert_eq!(timeline.take_due(Duration::from_secs(99)), Some(Control::Heal));
        assert_eq!(timeline.take_due(Duration::from_secs(99)), None);
    }

    #[test]
    fn a_wrong_place_is_named_with_what_is_allowed() {
        let error = |text: &str| Scenario::parse(text).expect_err("it is wrong").to_string();
        assert_eq!(error(""), "'nodes' is missing; allowed: 1 to 200");
        assert_eq!(error("nodes = 0"), "nodes = 0; allowed: 1 to 200");
        assert_eq!(error("nodes = 3\nseconds = 0"), "seconds = 0; allowed: 1 to 86400");
        let unknown = error("nodes = 3\nspeed = 3");
        assert!(unknown.starts_with("line 2: unknown field `speed`, expected one of"), "{unknown}");
        assert_eq!(
            error("nodes = 3\nsites = [\"uksouth\"]"),
            "sites: unknown site 'uksouth'; allowed: none (this network has no sites)"
        );
        assert_eq!(
            error("nodes = 3\ntimeline = [\"1s heal\", \"2s isolate n4\"]"),
            "timeline, entry 2: isolate: unknown target 'n4'; allowed: *, n1 to n3, n1-n3, c1"
        );
        assert_eq!(
            error("nodes = 3\ntimeline = [\"soon heal\"]"),
            "timeline, entry 1: 'soon' is not a valid duration; allowed: up to 86400s, such as 20ms, 1.5s or 100us"
        );
        assert_eq!(
            error("nodes = 3\nseconds = 5\ntimeline = [\"6s heal\"]"),
            "timeline: 'heal' at 6s is after the end; seconds = 5"
        );
        assert_eq!(
            error("nodes = 3\nlinks = [\"n1 n5 loss=1%\"]"),
            "links, entry 1: unknown target 'n5'; allowed: *, n1 to n3, n1-n3, c1"
        );
        let london = error("nodes = 3\npreset = \"us\"\nclients = [\"london\"]");
        assert!(london.starts_with("clients: unknown site 'london'; allowed: "), "{london}");
        assert!(error("nodes = 3\npreset = \"moon\"").starts_with("unknown preset 'moon'"));
        for line in ["nodes\u{a0}= 3", "nodes =\u{a0}3", "\u{a0}", "preset = \u{201c}us\u{201d}"] {
            let said = error(&format!("seed = 1\n{line}\n"));
            assert!(
                said.starts_with("line 2: ") && said.contains("the line has the non-ASCII character"),
                "{said}"
            );
        }
        assert!(error("abuot = \"a\u{a0}b\"").starts_with("line 1: unknown field"));
        assert!(!error("nodes = \"\n").contains('\n'));
    }

    #[test]
    fn wishes_count_more_than_the_file_whose_errors_keep_their_place() {
        let wishes = Wishes { nodes: Some(4), sites: vec!["westus".into()], seed: Some(u64::MAX) };
        let scenario = Scenario::parse_with(FILE, &wishes).expect("it is allowed");
        let sites: Vec<&str> = scenario.roster.nodes().map(|entry| entry.site.as_str()).collect();
        assert_eq!((sites, scenario.seed), (vec!["westus"; 4], u64::MAX));
        let error =
            Scenario::parse_with("seed = 1\n\nspeed = 3", &wishes).expect_err("it is wrong").to_string();
        assert!(error.starts_with("line 3: unknown field `speed`"), "{error}");
    }

    #[test]
    fn a_scenario_lasts_to_its_last_event() {
        let time = |text: &str| Scenario::parse(text).map(|scenario| scenario.time.as_secs());
        assert_eq!(time("nodes = 3\ntimeline = [\"90.5s heal\"]"), Ok(91));
        assert_eq!(time("nodes = 3\ntimeline = [\"5s heal\"]"), Ok(60));
    }

    #[test]
    fn the_files_that_are_shipped_can_be_played() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../scenarios");
        let mut count = 0;
        for file in std::fs::read_dir(folder).expect("the folder is there") {
            let path = file.expect("an entry").path();
            let text = std::fs::read_to_string(&path).expect("it can be read");
            Scenario::parse(&text).unwrap_or_else(|why| panic!("{}: {why}", path.display()));
            count += 1;
        }
        assert!(2 <= count);
    }
}
