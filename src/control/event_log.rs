//! What a node tells its user of the cluster and of itself: who went and who is back, what it does about that, and where it
//! is at its limits.
//!
//! It compares how things are with how they were before. Members are told of together: the first one at once, those that
//! follow within a second in one line. Other events have a line a second at most, and those that go on while a node is
//! overloaded one in ten.

use super::Control;
use crate::cluster::MemberState;
use crate::events::Level;
use crate::metrics::Metric;
use crate::outbox::Outbox;
use crate::time::{Duration, Instant};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Members of which the same is said within this time share a line.
const TOGETHER: Duration = Duration::from_secs(1);
/// How often things are compared.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// How often a node says that it still refuses requests.
const REMIND_EVERY: Duration = Duration::from_secs(10);
/// Members that a line names; of more it says how many there are.
const NAMED_MAX: usize = 5;
/// Catching up that is over sooner concerns nobody. After each change of members it takes some 2 s on all nodes, even without
/// any data.
const CATCH_UP_UNTOLD: Duration = Duration::from_secs(3);

/// What can be said of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum News {
    Joined,
    Down,
    GivenUp,
    Back,
    Left,
    Late,
    InTime,
}

impl News {
    /// Level, name of the event, and what is said of one member and of several.
    fn words(self) -> (Level, &'static str, &'static str, &'static str) {
        match self {
            Self::Joined => (Level::Info, "member-joined", "has joined", "have joined"),
            Self::Down => (Level::Warn, "member-down", "is down", "are down"),
            Self::GivenUp => (
                Level::Warn,
                "member-given-up",
                "was evicted; re-replicating its data",
                "were evicted; re-replicating their data",
            ),
            Self::Back => (Level::Info, "member-back", "is back", "are back"),
            Self::Left => (Level::Info, "member-left", "has left the cluster", "have left the cluster"),
            Self::Late => (
                Level::Warn,
                "member-late",
                "is slow and has taken itself out of service",
                "are slow and have taken themselves out of service",
            ),
            Self::InTime => (Level::Info, "member-in-time", "is in service again", "are in service again"),
        }
    }
}

/// How a member was when it was looked at last.
#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    is_down: bool,
    is_given_up: bool,
    is_leaving: bool,
    is_ejected: bool,
}

/// A time in which this node copies partitions, or compares them, before it serves them.
#[derive(Clone, Copy, Debug)]
struct CatchUp {
    since: Instant,
    /// The most partitions that were left at one look.
    partitions: usize,
    /// The user knows that it has begun, and is told of its end.
    is_told: bool,
}

/// What was said, and what is waited with.
#[derive(Debug, Default)]
pub(super) struct EventLog {
    members: BTreeMap<SocketAddr, Seen>,
    /// Members of which this is to be said, and when it was said last.
    held: BTreeMap<News, (Instant, Vec<String>)>,
    takes_part: bool,
    looked_at: Instant,
    /// When this node was last found to have been away.
    gap_at: Instant,
    catch_up: Option<CatchUp>,
    is_cut_off: bool,
    is_ejected: bool,
    is_short: bool,
    is_disk_full: bool,
    /// Counts that were told, and when.
    told: BTreeMap<&'static str, (Instant, u64)>,
}

/// Requests that a node could not take, as one number.
const SHED: &[Metric] = &[Metric::ShedFull, Metric::ShedPending, Metric::ShedPeerFull, Metric::ShedDisk];

impl Control {
    /// Tells of what has changed since the last call.
    pub(super) fn tell_news(&mut self, now: Instant, outbox: &mut Outbox) {
        let states = self.node.states();
        if !states.condition().has_joined() || now.since(self.event_log.looked_at) < LOOK_EVERY {
            return;
        }
        let mut event_log = std::mem::take(&mut self.event_log);
        event_log.looked_at = now;
        if event_log.takes_part {
            self.compare_members(now, &mut event_log);
        } else {
            event_log.takes_part = true;
            event_log.gap_at = states.resumed_at();
            event_log.members = self.members_now(now);
            let (alive, all) = self.count_alive();
            if 1 < all {
                let text = format!("joined the cluster: {alive} of {all} members are alive");
                outbox.say(Level::Info, "takes-part", text);
            }
        }
        let (alive, all) = self.count_alive();
        event_log.tell_of_members(now, (alive, all), outbox);
        self.compare_self(now, &mut event_log, outbox);
        let backlog = self.node.anti_entropy().backlog();
        let left = if !states.condition().is_fenced() { backlog.syncing } else { backlog.owned };
        event_log.tell_of_catch_up(now, (left, backlog.owned), outbox);
        self.event_log = event_log;
    }

    /// Members that are alive, and all that are known, this node included.
    fn count_alive(&self) -> (usize, usize) {
        let known = self.membership.known();
        let alive = known.values().filter(|state| **state == MemberState::Alive).count();
        (alive + 1, known.len() + 1)
    }

    fn members_now(&self, now: Instant) -> BTreeMap<SocketAddr, Seen> {
        let seen = |(address, state): (&SocketAddr, &MemberState)| {
            let status = self.peers.get(address).map(|peer| peer.member_status()).unwrap_or_default();
            let is_given_up = match state {
                MemberState::Alive => false,
                MemberState::Down(since) => self.forget_after < now.since(*since),
            };
            let is_down = *state != MemberState::Alive;
            (*address, Seen { is_down, is_given_up, is_leaving: status.leaving, is_ejected: status.ejected })
        };
        self.membership.known().iter().map(seen).collect()
    }

    fn compare_members(&self, now: Instant, event_log: &mut EventLog) {
        let current = self.members_now(now);
        for (address, is) in &current {
            let Some(was) = event_log.members.get(address).copied() else {
                if !is.is_down {
                    event_log.hold(News::Joined, self.name_of(*address));
                }
                continue;
            };
            let news = match (was, *is) {
                (Seen { is_down: false, .. }, Seen { is_down: true, is_leaving: true, .. }) => News::Left,
                (Seen { is_down: false, .. }, Seen { is_down: true, .. }) => News::Down,
                (Seen { is_down: true, .. }, Seen { is_down: false, .. }) => News::Back,
                (Seen { is_given_up: false, .. }, Seen { is_given_up: true, is_leaving: false, .. }) => {
                    News::GivenUp
                }
                (Seen { is_ejected: false, .. }, Seen { is_ejected: true, is_down: false, .. }) => News::Late,
                (Seen { is_ejected: true, .. }, Seen { is_ejected: false, is_down: false, .. }) => {
                    News::InTime
                }
                _ => continue,
            };
            event_log.hold(news, self.name_of(*address));
        }
        event_log.members = current;
    }

    /// A member's address, and its site if it has one.
    fn name_of(&self, address: SocketAddr) -> String {
        match self.membership.sites().get(&address).filter(|site| !site.is_none()) {
            Some(site) => format!("{address} ({site})"),
            None => address.to_string(),
        }
    }

    fn compare_self(&self, now: Instant, event_log: &mut EventLog, outbox: &mut Outbox) {
        let (states, replica) = (self.node.states(), self.node.replica());
        if event_log.gap_at < states.resumed_at() {
            event_log.gap_at = states.resumed_at();
            let away = states.resumed_at().since(states.absent_since()).as_secs_f64();
            let text = format!("paused for {away:.1} s; catching up on missed writes");
            outbox.say(Level::Warn, "away", text);
            event_log.catch_up = Some(CatchUp { since: states.resumed_at(), partitions: 0, is_told: true });
        }
        let mut change = |was: &mut bool, is: bool, name: &'static str, [begins, ends]: [&str; 2]| {
            if std::mem::replace(was, is) != is {
                let (level, text) = if is { (Level::Warn, begins) } else { (Level::Info, ends) };
                outbox.say(level, name, text.to_owned());
            }
        };
        let cut_off = ["most members are unreachable; delaying requests", "most members are reachable again"];
        change(&mut event_log.is_cut_off, states.condition().is_isolated(), "cut-off", cut_off);
        let ejected = ["out of service: peers report this node as slow", "back in service"];
        change(&mut event_log.is_ejected, states.condition().is_ejected(), "late", ejected);
        let memory = ["memory is nearly full: new keys may be refused", "memory is available again"];
        change(&mut event_log.is_short, replica.is_short(), "memory", memory);
        let is_disk_full = replica.log_state().is_some_and(|log| log.is_full);
        let disk = ["the disk is full: new keys are refused", "disk space is available again"];
        change(&mut event_log.is_disk_full, is_disk_full, "disk", disk);
        let total = |metrics: &[Metric]| metrics.iter().map(|one| self.node.metrics().total(*one)).sum();
        let mut remind = |name: &'static str, metrics: &[Metric], text: &dyn Fn(u64) -> String| {
            let total: u64 = total(metrics);
            let (told_at, told) = event_log.told.entry(name).or_insert((Instant::ZERO, 0));
            if *told < total && REMIND_EVERY <= now.since(*told_at) {
                outbox.say(Level::Warn, name, text(total - *told));
                (*told_at, *told) = (now, total);
            }
        };
        remind("shed", SHED, &|more| format!("overloaded: {more} requests were shed"));
        remind("no-room", &[Metric::RefusedSpace], &|more| {
            format!("out of memory or disk space: {more} writes or repairs were refused")
        });
        remind("flood", &[Metric::Floods], &|_| {
            "overloaded: moved the heaviest clients to a separate receive buffer".to_owned()
        });
    }
}

impl EventLog {
    fn hold(&mut self, news: News, member: String) {
        self.held.entry(news).or_default().1.push(member);
    }

    /// Says that this node catches up when that takes long, and that it has caught up when the user knows of it. Given are the
    /// partitions that are left, and all that it owns; a node that leaves owns none in the end.
    fn tell_of_catch_up(&mut self, now: Instant, (left, owned): (usize, usize), outbox: &mut Outbox) {
        let begun = CatchUp { since: now, partitions: 0, is_told: false };
        let Some(mut catch_up) = self.catch_up.take().or((0 < left).then_some(begun)) else { return };
        catch_up.partitions = catch_up.partitions.max(left);
        let time = now.since(catch_up.since);
        if 0 < left {
            if !catch_up.is_told && CATCH_UP_UNTOLD <= time {
                catch_up.is_told = true;
                let text = format!("syncing: {left} of {owned} partitions remaining");
                outbox.say(Level::Info, "catching-up", text);
            }
            self.catch_up = Some(catch_up);
        } else if catch_up.is_told && 0 < owned {
            let text =
                format!("sync complete: {} partitions in {:.1} s", catch_up.partitions, time.as_secs_f64());
            outbox.say(Level::Info, "caught-up", text);
        }
    }

    /// Says what is held and was not said for a second.
    fn tell_of_members(&mut self, now: Instant, (alive, all): (usize, usize), outbox: &mut Outbox) {
        for (news, (said_at, members)) in &mut self.held {
            if members.is_empty() || now.since(*said_at) < TOGETHER {
                continue;
            }
            let (level, name, one, several) = news.words();
            let more = members.len().saturating_sub(NAMED_MAX);
            let named = members[..members.len() - more].join(", ");
            let text = match members.len() {
                1 => format!("member {named} {one}"),
                count if more == 0 => format!("{count} members {several}: {named}"),
                count => format!("{count} members {several}: {named} and {more} more"),
            };
            outbox.say(level, name, format!("{text}; {alive} of {all} are alive"));
            *said_at = now;
            members.clear();
        }
    }
}
