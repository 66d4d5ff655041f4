//! A cluster overview, aggregated from the membership list and each member's statistics.
//!
//! [`Sheet`] builds a [`Cluster`] from GetStats replies without I/O. Between polls it keeps counters, to
//! compute rates, and last-seen times. `violet-client` re-exports this crate as `overview`, and adds the
//! polling. Release builds do not optimise it.
//!
//! Site names and event texts come from the network. Escape them before display.

mod health;
mod memory;
mod mode;
mod strict;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use violet_stats::Stats;

pub use health::{Health, Warning};
pub use memory::MemoryOwners;
pub use traffic::Traffic;
pub use violet_stats::{Backups, Strict, Voter};

/// The longest interval between two polls from which a rate is computed. Older counts do not reflect the current load.
const RATE_AGE_MAX: Duration = Duration::from_secs(10);
/// The most events in the result of one poll; the newest are kept.
const EVENTS_MAX: usize = 50;
/// The most events that are taken from one member, which is more than a node reports.
const EVENTS_EACH_MAX: usize = 50;
/// Events with the same text from different members within this time are merged into one.
const TOGETHER_MS: u64 = 10_000;
/// The most characters kept of an event's name or text, which is untrusted input.
const EVENT_CHARS_MAX: usize = 500;
/// The latest accepted event time: the end of the year 9999, beyond which date formatters may fail.
const UNIX_MS_MAX: u64 = 253_402_300_799_999;
/// The most characters kept of a site name. Nodes allow no more, but other servers may report anything.
const SITE_CHARS_MAX: usize = 32;
/// The most characters kept of another reported text, such as the reason why a member is not ready.
const SENTENCE_CHARS_MAX: usize = 400;

/// An entry in a node's membership list.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Listed {
    /// The member's address.
    pub address: SocketAddr,
    /// Whether the reporting node considers it alive.
    pub is_alive: bool,
    /// Whether it was decommissioned.
    pub has_left: bool,
    /// Its share of all partition replicas, if the reporting node knows it. Available even if the member is
    /// unresponsive.
    pub owned_share: Option<f64>,
}

/// A member's reply to GetStats.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The JSON text.
    pub stats: String,
    /// The response time, or `None` if the statistics were read locally or arrived only in part.
    pub after: Option<Duration>,
}

impl Answer {
    /// The statistics, unless the member has sent none or only a part.
    #[must_use]
    pub fn parse(&self) -> Option<Stats> {
        Stats::parse(&self.stats)
    }
}

/// A member's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Serving normally.
    Alive,
    /// Syncing writes that it may have missed. It does not serve its keys until that completes.
    CatchingUp,
    /// Degraded: it stalled too often and defers to other replicas.
    Aside,
    /// Handing off its data before it leaves.
    Leaving,
    /// Listed as alive, but it did not reply to this poll.
    Silent,
    /// Declared down by the failure detector.
    Down,
    /// Decommissioned after handing off its data.
    Left,
}

impl State {
    /// The state's stable name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::CatchingUp => "catching up",
            Self::Aside => "aside",
            Self::Leaving => "leaving",
            Self::Silent => "silent",
            Self::Down => "down",
            Self::Left => "left",
        }
    }

    /// Whether the member is down or has left.
    #[must_use]
    pub fn is_gone(self) -> bool {
        matches!(self, Self::Down | Self::Left)
    }
}

/// A member's statistics.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Figures {
    /// The rate of client GETs, PUTs and REMOVEs; `None` until there are two polls to compare.
    pub requests_per_second: Option<f64>,
    /// The response time of the poll.
    pub reply: Option<Duration>,
    /// Memory in use for data.
    pub memory_used_bytes: u64,
    /// The memory budget for data.
    pub memory_budget_bytes: u64,
    /// The number of keys that it stores.
    pub keys: u64,
    /// The number of writes held for hinted handoff.
    pub hints: u64,
    /// The number of partitions that it replicates, and the total; `None` if not reported.
    pub owned_partitions: Option<(u64, u64)>,
    /// It reports no pending repair or rebalancing, and no missing copies.
    pub is_settled: bool,
}

/// One member in a poll.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    /// The member's address.
    pub address: SocketAddr,
    /// Its site; empty for none, and if neither the member nor its peers have reported it.
    pub site: String,
    /// Its state.
    pub state: State,
    /// How long it has been silent or down.
    pub state_for: Option<Duration>,
    /// Its share of all partition replicas.
    pub owned_share: Option<f64>,
    /// Its statistics, or `None` without a valid reply.
    pub figures: Option<Figures>,
}

/// The severity of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// Data loss, or a failure that needs an operator.
    Error,
    /// A fault that the cluster tolerates.
    Warn,
    /// A normal state change.
    Info,
}

impl Level {
    const ALL: [Self; 3] = [Self::Error, Self::Warn, Self::Info];

    /// The level's stable name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
        }
    }
}

/// An event logged by one or more members.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// Unix time in milliseconds, by the reporting member's clock.
    pub unix_ms: u64,
    /// The severity.
    pub level: Level,
    /// The event's stable name.
    pub name: String,
    /// The first member to report it.
    pub member: SocketAddr,
    /// The number of matching reports from other members.
    pub others: usize,
    /// The log message.
    pub text: String,
}

/// The result of one poll of the cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct Cluster {
    /// The node that supplied the membership list.
    pub seen_by: SocketAddr,
    /// The members, sorted by address.
    pub members: Vec<Member>,
    /// Recent events, newest first.
    pub events: Vec<Event>,
}

/// Aggregates polls and keeps the state needed between them.
#[derive(Debug, Default)]
pub struct Sheet {
    seen: BTreeMap<SocketAddr, Seen>,
    meter: traffic::Meter,
    health: Health,
}

#[derive(Debug, Default)]
struct Seen {
    site: String,
    heard_at: Option<Duration>,
    /// The time of the member's last statistics, and its request count then.
    requests: Option<(Duration, u64)>,
}

impl Sheet {
    /// Aggregates one poll. `now` is the time of the poll on a monotonic clock.
    pub fn add(
        &mut self,
        now: Duration,
        seen_by: SocketAddr,
        mut told: Vec<(Listed, Option<Answer>)>,
    ) -> Cluster {
        keep_one_per_address(&mut told);
        let is_listed = |address: &SocketAddr| told.iter().any(|(listed, _)| listed.address == *address);
        self.seen.retain(|address, _| is_listed(address));
        self.meter.retain(is_listed);
        let parsed: Vec<(Listed, Option<Duration>, Option<Stats>)> = told
            .into_iter()
            .map(|(listed, answer)| {
                let after = answer.as_ref().and_then(|answer| answer.after);
                // A reply that is not JSON still shows that the member is alive.
                (listed, after, answer.map(|answer| answer.parse().unwrap_or_default()))
            })
            .collect();
        let down = down_members(parsed.iter().filter_map(|(.., stats)| stats.as_ref()));
        let mut members: Vec<Member> = parsed
            .iter()
            .map(|(listed, after, stats)| match stats {
                Some(stats) => self.answering(now, listed, *after, stats),
                None => self.absent(now, listed, &down),
            })
            .collect();
        members.sort_by_key(|member| member.address);
        let told = parsed.iter().filter_map(|(listed, _, stats)| Some((listed.address, stats.as_ref()?)));
        let health =
            Health::parse(&members, told.clone(), |member, stats| self.meter.measure(now, member, stats));
        self.health = health.following(&self.health);
        let events = merged(told.flat_map(|(member, stats)| events_of(member, stats)).collect());
        Cluster { seen_by, members, events }
    }

    /// The health reports from the latest [`Self::add`].
    #[must_use]
    pub fn health(&self) -> &Health {
        &self.health
    }

    /// Adds to the latest health reports the listed servers that are not among the live members, and whether each answers.
    pub fn set_outsiders(&mut self, outsiders: Vec<(SocketAddr, bool)>) {
        self.health.outsiders = outsiders;
    }

    fn answering(
        &mut self,
        now: Duration,
        listed: &Listed,
        reply: Option<Duration>,
        stats: &Stats,
    ) -> Member {
        let seen = self.seen.entry(listed.address).or_default();
        seen.heard_at = Some(now);
        seen.site = shortened(&stats.site, SITE_CHARS_MAX);
        let figures = figures(stats).map(|figures| {
            let counted = stats.requests();
            let before = seen.requests.replace((now, counted));
            Figures {
                requests_per_second: before.and_then(|before| rate(before, (now, counted))),
                reply,
                ..figures
            }
        });
        let state = match () {
            () if stats.leaving == Some(true) => State::Leaving,
            () if stats.aside => State::Aside,
            () if stats.catching_up || 0 < stats.repair.filling_partitions => State::CatchingUp,
            () => State::Alive,
        };
        let replicas = stats.placement.as_ref().map_or(0, |placement| placement.replicas);
        let owned = figures.as_ref().and_then(|figures| figures.owned_partitions);
        let own_share = owned.filter(|&(_, all)| 0 < all && 0 < replicas);
        let own_share = own_share.map(|(owned, all)| owned as f64 / (all as f64 * replicas as f64));
        Member {
            address: listed.address,
            site: seen.site.clone(),
            state,
            state_for: None,
            owned_share: listed.owned_share.or(own_share),
            figures,
        }
    }

    fn absent(&mut self, now: Duration, listed: &Listed, down: &BTreeMap<SocketAddr, Down>) -> Member {
        let seen = self.seen.entry(listed.address).or_default();
        let down = down.get(&listed.address);
        if let Some(site) = down.and_then(|down| down.site.as_ref()) {
            seen.site.clone_from(site);
        }
        let silent_for = seen.heard_at.map(|heard_at| now.saturating_sub(heard_at));
        let gone_for = || down.and_then(|down| down.time).or(silent_for);
        let (state, state_for) = match (listed.is_alive, listed.has_left) {
            (true, _) => (State::Silent, silent_for),
            (false, true) => (State::Left, gone_for()),
            (false, false) => (State::Down, gone_for()),
        };
        Member {
            address: listed.address,
            site: seen.site.clone(),
            state,
            state_for,
            owned_share: listed.owned_share,
            figures: None,
        }
    }
}

/// A dead member's address may have passed to another member. The live one wins.
fn keep_one_per_address(told: &mut Vec<(Listed, Option<Answer>)>) {
    let mut taken: BTreeSet<SocketAddr> =
        told.iter().filter(|(member, _)| member.is_alive).map(|(member, _)| member.address).collect();
    told.retain(|(member, _)| member.is_alive || taken.insert(member.address));
}

/// What the members that answered report about one that is down.
#[derive(Debug, Default)]
struct Down {
    /// The longest downtime reported.
    time: Option<Duration>,
    site: Option<String>,
}

fn down_members<'a>(answers: impl Iterator<Item = &'a Stats>) -> BTreeMap<SocketAddr, Down> {
    let mut all = BTreeMap::<SocketAddr, Down>::new();
    for one in answers.flat_map(|stats| &stats.down) {
        let down = all.entry(one.address).or_default();
        down.time = down.time.max(one.seconds.map(Duration::from_secs));
        down.site = down.site.take().or_else(|| Some(shortened(one.site.as_ref()?, SITE_CHARS_MAX)));
    }
    all
}

fn shortened(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).collect()
}

/// A text from the network, without control characters and of bounded length.
fn sentence(text: &str) -> String {
    text.chars().filter(|it| !it.is_control()).take(SENTENCE_CHARS_MAX).collect()
}

/// The events in a member's statistics, without those of an impossible time or an unknown level.
fn events_of(member: SocketAddr, stats: &Stats) -> impl Iterator<Item = Event> {
    let event = move |one: &violet_stats::Event| {
        let level = Level::ALL.into_iter().find(|level| one.level == level.name())?;
        let [name, text] = [&one.event, &one.text].map(|text| shortened(text, EVENT_CHARS_MAX));
        (one.unix_ms <= UNIX_MS_MAX).then_some(Event {
            unix_ms: one.unix_ms,
            level,
            name,
            member,
            others: 0,
            text,
        })
    };
    stats.events.iter().take(EVENTS_EACH_MAX).filter_map(event)
}

/// Merges events that several members report at about the same time, such as a node failure, and sorts them newest first.
fn merged(mut told: Vec<Event>) -> Vec<Event> {
    told.sort_by_key(|event| (event.unix_ms, event.member));
    let mut last: BTreeMap<String, usize> = BTreeMap::new();
    let mut events: Vec<Event> = Vec::new();
    for event in told {
        let same = last.get(&event.text).map(|place| &mut events[*place]);
        match same.filter(|first| event.unix_ms - first.unix_ms <= TOGETHER_MS) {
            Some(first) if first.member != event.member => first.others += 1,
            _ => {
                last.insert(event.text.clone(), events.len());
                events.push(event);
            }
        }
    }
    events.reverse();
    events.truncate(EVENTS_MAX);
    events
}

fn figures(stats: &Stats) -> Option<Figures> {
    let Stats { memory, placement, repair, impairment, .. } = stats;
    Some(Figures {
        requests_per_second: None,
        reply: None,
        memory_used_bytes: memory.used_bytes,
        memory_budget_bytes: memory.budget_bytes,
        keys: memory.keys?,
        hints: memory.hints,
        owned_partitions: placement.as_ref().map(|placement| (placement.owned, placement.partitions)),
        is_settled: repair.unsettled == Some(0) && !health::lacks_copies(stats) && impairment.is_none(),
    })
}

/// The rate per second between two (time, count) samples; `None` if the counter was reset, or the interval is zero or too
/// long.
fn rate((then, before): (Duration, u64), (now, counted): (Duration, u64)) -> Option<f64> {
    let apart = now.checked_sub(then).filter(|apart| !apart.is_zero() && *apart <= RATE_AGE_MAX)?;
    Some(counted.checked_sub(before)? as f64 / apart.as_secs_f64())
}

impl Cluster {
    /// The number of members that are neither down nor decommissioned.
    #[must_use]
    pub fn alive(&self) -> usize {
        self.members.iter().filter(|member| !member.state.is_gone()).count()
    }

    /// The number of members, including those that are down but excluding decommissioned ones.
    #[must_use]
    pub fn expected(&self) -> usize {
        self.members.iter().filter(|member| member.state != State::Left).count()
    }

    /// Whether every live member replied, is serving normally, and has no pending repair, rebalancing or
    /// hints.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let is_calm = |figures: &Figures| figures.is_settled && figures.hints == 0;
        self.members.iter().filter(|member| !member.state.is_gone()).all(|member| {
            !matches!(member.state, State::CatchingUp | State::Aside | State::Leaving)
                && member.figures.as_ref().is_some_and(is_calm)
        })
    }

    /// The total request rate of the members for which it is known.
    #[must_use]
    pub fn requests_per_second(&self) -> Option<f64> {
        let rates: Vec<f64> = self.figures().filter_map(|figures| figures.requests_per_second).collect();
        (!rates.is_empty()).then(|| rates.iter().sum())
    }

    /// The estimated number of distinct keys, extrapolated from the members that report their partitions;
    /// `None` if none does. A member that is catching up lacks keys, so it counts only if all do.
    #[must_use]
    pub fn keys(&self) -> Option<u64> {
        let is_complete = |member: &&Member| member.figures.is_some() && member.state != State::CatchingUp;
        let has_complete = self.members.iter().any(|member| is_complete(&member));
        let counted = self.members.iter().filter(|member| !has_complete || is_complete(member));
        let figures = counted.filter_map(|member| member.figures.as_ref());
        let known = figures.filter_map(|figures| Some((figures.keys, figures.owned_partitions?)));
        let (copies, owned, partitions) =
            known.fold((0.0, 0.0, 0.0_f64), |(copies, owned, partitions), (keys, (own, all))| {
                (copies + keys as f64, owned + own as f64, partitions.max(all as f64))
            });
        (0.0 < owned).then(|| (copies / owned * partitions).round() as u64)
    }

    /// Used and budgeted bytes, summed over the members that replied.
    #[must_use]
    pub fn memory_bytes(&self) -> (u64, u64) {
        self.figures().fold((0, 0), |(used, budget), figures| {
            (
                used.saturating_add(figures.memory_used_bytes),
                budget.saturating_add(figures.memory_budget_bytes),
            )
        })
    }

    /// The total number of writes held for hinted handoff.
    #[must_use]
    pub fn hints(&self) -> u64 {
        self.figures().fold(0, |sum, figures| sum.saturating_add(figures.hints))
    }

    fn figures(&self) -> impl Iterator<Item = &Figures> {
        self.members.iter().filter_map(|member| member.figures.as_ref())
    }

    /// The overview as a JSON object. Unknown values are null.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let (used, budget) = self.memory_bytes();
        json!({
            "seen_by": self.seen_by.to_string(),
            "members_alive": self.alive(),
            "members_known": self.members.len(),
            "settled": self.is_settled(),
            "requests_per_second": self.requests_per_second().map(|rate| rounded(rate, 1)),
            "keys": self.keys(),
            "hints": self.hints(),
            "memory_used_bytes": used,
            "memory_budget_bytes": budget,
            "members": self.members.iter().map(Member::to_json).collect::<Vec<_>>(),
            "events": self.events.iter().map(Event::to_json).collect::<Vec<_>>(),
        })
    }
}

impl Event {
    fn to_json(&self) -> Value {
        json!({
            "unix_ms": self.unix_ms,
            "level": self.level.name(),
            "event": self.name,
            "member": self.member.to_string(),
            "others": self.others,
            "text": self.text,
        })
    }
}

impl Member {
    fn to_json(&self) -> Value {
        let has_left = self.state == State::Left;
        // Report a member that has left as "down", so that scripts need only one state for absent members.
        let state = if has_left { State::Down } else { self.state };
        let figures = self.figures.as_ref();
        let reply = figures.and_then(|figures| figures.reply);
        let rate = figures.and_then(|figures| figures.requests_per_second);
        json!({
            "address": self.address.to_string(),
            "site": self.site,
            "state": state.name(),
            "left": has_left,
            "state_seconds": self.state_for.map(|time| time.as_secs()),
            "owned_share": self.owned_share.map(|share| rounded(share, 4)),
            "requests_per_second": rate.map(|rate| rounded(rate, 1)),
            "reply_ms": reply.map(|time| rounded(time.as_secs_f64() * 1e3, 3)),
            "memory_used_bytes": figures.map(|figures| figures.memory_used_bytes),
            "memory_budget_bytes": figures.map(|figures| figures.memory_budget_bytes),
            "keys": figures.map(|figures| figures.keys),
            "hints": figures.map(|figures| figures.hints),
        })
    }
}

/// Adds the fields of one JSON object to another.
fn extend(object: &mut Value, fields: Value) {
    if let (Value::Object(object), Value::Object(fields)) = (object, fields) {
        object.extend(fields);
    }
}

fn rounded(number: f64, digits: i32) -> f64 {
    let unit = 10_f64.powi(digits);
    (number * unit).round() / unit
}

#[cfg(test)]
mod tests;
