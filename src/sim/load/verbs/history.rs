//! What the [verb load](super) has sent to one key and seen, and which nodes held the key meanwhile.

use crate::faults::fault_log::Window;
use crate::world::host::{Host, State};
use crate::world::{BEGIN, World};
use std::fmt::{self, Display, Formatter};
use std::ops::Range;
use violet_base::ids::Version;
use violet_base::time::{Duration, Instant};
use violet_wire::Key;
use violet_wire::item;

/// The history of one key.
#[derive(Debug)]
pub struct KeyHistory {
    /// The item's name.
    pub name: String,
    /// The key under which nodes store it.
    pub key: Key,
    /// Which commands it gets.
    pub kind: Kind,
    /// Its commands. A write stores its own index as the value.
    pub calls: Vec<Call>,
    /// They do not overlap.
    pub rounds: Vec<Round>,
}

/// What a key is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An item without a TTL.
    Lasting,
    /// An item whose every write has a TTL.
    Expiring,
    /// A counter that starts at 1.
    Counter,
    /// An item that grows by appends. Its value in the history is its length.
    Appended,
    /// A set of siblings.
    Siblings,
}

/// One command, retries included.
#[derive(Debug)]
pub struct Call {
    /// What was asked.
    pub command: Command,
    /// The node asked first.
    pub node: usize,
    /// Its place in [`KeyHistory::rounds`].
    pub round: usize,
    /// What was answered.
    pub answer: Answer,
    /// The nodes that had a written sibling at the time of the reply.
    pub holders: Vec<usize>,
}

/// What was asked. Durations are TTLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// Reads the item or the siblings.
    Get,
    /// Stores a value.
    Set(Option<Duration>),
    /// Stores it if there is none.
    Add(Option<Duration>),
    /// Compare-and-set.
    Swap {
        /// The call that returned the token.
        read: usize,
        /// The new TTL.
        ttl: Option<Duration>,
    },
    /// Changes the TTL.
    Touch(Duration),
    /// Deletes the item.
    Delete,
    /// Adds 1.
    Increment,
    /// Appends a byte, and creates the item if necessary.
    Append,
    /// Writes a sibling.
    Merge {
        /// The call that returned the context, unless that is empty.
        read: Option<usize>,
    },
}

/// What was answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// A timeout or an error. A write may take effect at any later time.
    Unknown,
    /// "Out of space".
    Refused,
    /// It was executed, and the protocol does not report the result.
    Executed,
    /// Success of a write.
    Done,
    /// There is no such key.
    Missing,
    /// The condition failed.
    Conflict,
    /// Success of a read or an increment.
    Found {
        /// The value, or all siblings. One that is no number is `usize::MAX`.
        values: Vec<usize>,
        /// The token of an item.
        token: u64,
        /// The context of siblings.
        context: Vec<u8>,
    },
}

/// How the commands of a round are sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Form {
    /// By separate clients.
    #[default]
    Concurrent,
    /// On one memcached connection.
    Pipeline,
    /// Its one read is a scan, which tells only whether the key exists.
    Scan,
}

/// Commands that were sent at the same moment.
#[derive(Debug)]
pub struct Round {
    /// Their places in [`KeyHistory::calls`].
    pub calls: Range<usize>,
    /// How they are sent.
    pub form: Form,
    /// Until the last reply or timeout.
    pub window: Window,
    /// A lower bound on the version times of its writes.
    pub version_time_min: u64,
    /// The key at its start.
    pub before: Copies,
    /// The key at its end.
    pub after: Copies,
    /// How many processes assigned the versions that were replicated meanwhile.
    pub coordinators: usize,
}

/// Where the newest version of a key is.
#[derive(Debug, Default)]
pub struct Copies {
    /// That version.
    pub version: Option<Version>,
    /// The machines that have it, in memory or on disk.
    pub holders: Vec<usize>,
    /// The key's replicas.
    pub replicas: Vec<usize>,
    /// Its current or former replicas that are neither syncing nor ejected.
    pub serving: Vec<usize>,
}

impl KeyHistory {
    /// A key without commands.
    ///
    /// # Panics
    /// If the name is empty or too long.
    #[must_use]
    pub fn new(name: String, kind: Kind) -> Self {
        let key = item::key_of(name.as_bytes()).expect("the caller passes a valid name");
        Self { name, key, kind, calls: Vec::new(), rounds: Vec::new() }
    }

    /// The number of writes whose outcome may be unknown.
    #[must_use]
    pub fn unknown_writes(&self) -> usize {
        self.calls
            .iter()
            .filter(|it| it.command != Command::Get && matches!(it.answer, Answer::Unknown | Answer::Refused))
            .count()
    }

    /// The round of a call.
    #[must_use]
    pub fn round_of(&self, call: usize) -> &Round {
        &self.rounds[self.calls[call].round]
    }
}

impl Display for KeyHistory {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        for (number, Round { calls, window, after, form, .. }) in self.rounds.iter().enumerate() {
            let [since, until] = [window.since, window.until].map(|at| at.since(BEGIN).as_secs_f64());
            write!(f, "  round {number} +{since:.3}s .. +{until:.3}s, {form:?}:")?;
            for call in calls.clone() {
                let Call { command, node, answer, .. } = &self.calls[call];
                let answer: &dyn fmt::Debug =
                    if let Answer::Found { values, .. } = answer { values } else { answer };
                write!(f, " #{call} {command:?} via n{node} -> {answer:?};")?;
            }
            writeln!(f, " then {:?} on {:?}, replicas {:?}", after.version, after.holders, after.replicas)?;
        }
        Ok(())
    }
}

impl Answer {
    /// The values that it has returned.
    #[must_use]
    pub fn values(&self) -> &[usize] {
        if let Self::Found { values, .. } = self { values } else { &[] }
    }
}

impl Round {
    /// The nodes that may have coordinated its commands.
    pub fn nodes(&self) -> impl Iterator<Item = &usize> + Clone {
        [&self.before, &self.after]
            .into_iter()
            .flat_map(|it| it.replicas.iter().chain(it.holders.iter().filter(|_| it.version.is_some())))
    }

    pub(super) fn begin(world: &World, key: &Key, calls: Range<usize>, form: Form) -> Self {
        let times = world.hosts.iter().map(|it| it.cluster_time(world.now).unwrap_or(it.local(world.now)));
        Self {
            calls,
            form,
            window: Window { since: world.now, until: Instant::FAR },
            version_time_min: times.min().map_or(0, Instant::as_nanos),
            before: Copies::of(&world.hosts, key),
            after: Copies::default(),
            coordinators: 0,
        }
    }
}

impl Copies {
    pub(super) fn of(hosts: &[Host], key: &Key) -> Self {
        let versions: Vec<_> = hosts.iter().map(|host| host.version_of(key)).collect();
        let version = versions.iter().copied().max().flatten();
        let members = hosts.iter().filter(|host| host.process.is_some() && !host.is_foreign);
        let informed = members.min_by_key(|host| (host.state != State::Up, !host.is_serving()));
        let (list, count) = informed.map(|host| host.preference_list(key)).unwrap_or_default();
        Self {
            version,
            holders: (0..hosts.len()).filter(|node| versions[*node] == version).collect(),
            replicas: list[..count].iter().filter_map(|address| Host::at(hosts, *address)).collect(),
            serving: (0..hosts.len()).filter(|node| hosts[*node].serves(key)).collect(),
        }
    }
}
