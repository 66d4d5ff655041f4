//! The episodes: pairs of settings whose difference a flame graph shows, one row each.
//!
//! The first three reproduce the tuning steps of the 2015 system as settings, and the fourth shows the lock behind its
//! first step. The others are Violet's own tuning steps, each undone by a setting. Both sides of an
//! episode get the same nodes, requests and offered rate. The slower side must sustain that rate, because graphs of
//! different amounts of work cannot be compared.

use anyhow::{Result, anyhow};
use violet_client::Format;
use violet_measure::load::IdKind;
use violet_measure::load::steady::Entry;
use violet_results::cell::{Asked, Cell};

/// The size of the values of [`Datagrams`] and [`Throughput`].
pub const VALUE_BYTES: usize = 100;

/// Settings of nodes, `(name, value)`.
pub type Settings = &'static [(&'static str, &'static str)];

/// One configuration of an episode.
#[derive(Clone, Copy, Debug)]
pub struct Side {
    /// Its name on the command line.
    pub config: &'static str,
    /// What it sets, besides what both sides share.
    pub settings: Settings,
}

/// An experiment that profiles the same load before and after one change.
#[derive(Clone, Copy, Debug)]
pub struct Episode {
    /// The episode's number. It never changes, because recordings and links use it.
    pub number: usize,
    /// The episode's name. Its folders are called `NUMBER-NAME-…`.
    pub name: &'static str,
    /// What is changed, in a few words.
    pub title: &'static str,
    /// The configuration without the change.
    pub before: Side,
    /// The configuration with the change.
    pub after: Side,
    /// The node settings that both sides share.
    pub common: Settings,
    /// Nodes of the cluster.
    pub nodes: usize,
    /// The offered requests per second.
    pub rate: u32,
    /// What the generator sends.
    pub load: Datagrams,
    /// What to look for in the graphs.
    pub look_at: &'static str,
    /// A closed-loop load that is measured besides the profiles.
    pub throughput: Option<Throughput>,
    /// The gain that the 2015 system reported, if this is one of its three tuning steps.
    pub original: Option<Original>,
}

/// A cell of the course's grid, on a cluster of its own.
#[derive(Clone, Copy, Debug)]
pub struct Throughput {
    /// The clients, and which node they ask.
    pub cell: Cell,
    /// Nodes of the cluster.
    pub nodes: usize,
    /// The node settings that both sides share, in place of the episode's.
    pub common: Settings,
}

/// A tuning step of the 2015 system.
#[derive(Clone, Copy, Debug)]
pub struct Original {
    /// The requests per second that it reported for [`S16`].
    pub result: &'static str,
    /// How Violet differs from it.
    pub difference: &'static str,
}

impl Episode {
    /// The request IDs of one side.
    pub fn ids(&self, side: Side) -> IdKind {
        self.load.traffic.ids[usize::from(side.config == self.after.config)]
    }

    /// The settings of one side, as `NAME=VALUE`. Those in `overrides` replace the episode's own.
    pub fn settings(&self, side: Side, overrides: &[String]) -> Vec<String> {
        let is_overridden = |name| overrides.iter().any(|setting| setting.split('=').next() == Some(name));
        let own = self.common.iter().chain(side.settings).filter(|(name, _)| !is_overridden(*name));
        own.map(|(name, value)| format!("{name}={value}")).chain(overrides.iter().cloned()).collect()
    }
}

/// A load of GETs and PUTs.
#[derive(Clone, Copy, Debug)]
pub struct Datagrams {
    /// Which node the clients ask.
    pub entry: Entry,
    /// The generator's socket count. With few sockets, many replies go to one address.
    pub sockets: usize,
    /// The requests to send.
    pub traffic: Traffic,
}

/// The requests of an episode.
#[derive(Clone, Copy, Debug)]
pub struct Traffic {
    /// Requests per datagram.
    pub batch: u64,
    /// The wire format.
    pub format: Format,
    /// The number of keys.
    pub keys: usize,
    /// The share of GETs; the rest are PUTs.
    pub gets_percent: usize,
    /// Request IDs before and after.
    pub ids: [IdKind; 2],
}

/// The requests of a course client.
pub const SINGLE: Traffic =
    Traffic { batch: 1, format: Format::Protobuf, keys: 10_000, gets_percent: 50, ids: [IdKind::Course; 2] };
/// Full batches on enough keys to miss the CPU caches.
const BATCHED: Traffic =
    Traffic { batch: 64, format: Format::Raw, keys: 100_000, gets_percent: 50, ids: [IdKind::Session; 2] };

/// With `inline-batch=0`, a node sheds requests once half of its job buffers are in use. These two settings give it
/// over 400, so that a worker can wait for a core for 20 ms without loss.
const LONG_QUEUE: [(&str, &str); 2] = [("job-batches", "512"), ("memory-mib", "2048")];
/// The 2015 node: four workers, and one job per datagram.
const AS_IN_2015: Settings =
    &[("workers", "4"), ("inline-batch", "0"), ("batch-datagrams", "1"), LONG_QUEUE[0], LONG_QUEUE[1]];
/// [`AS_IN_2015`] with two replicas, so that one of three nodes has to forward a request.
const AS_IN_2015_TWO_COPIES: Settings = &[
    ("workers", "4"),
    ("inline-batch", "0"),
    ("batch-datagrams", "1"),
    LONG_QUEUE[0],
    LONG_QUEUE[1],
    ("replicas", "2"),
];
/// [`AS_IN_2015`] before its second step.
const BASE_OF_2015: Settings = &[
    ("workers", "4"),
    ("inline-batch", "0"),
    ("batch-datagrams", "1"),
    LONG_QUEUE[0],
    LONG_QUEUE[1],
    ("replication-sockets", "per-request"),
];
/// The load by which the 2015 system measured its steps.
const S16: Throughput =
    Throughput { cell: Cell { asked: Asked::First, clients: 16 }, nodes: 15, common: AS_IN_2015 };
/// The workers of a node that shares its host with many others.
const ONE_WORKER: Settings = &[("workers", "1")];
/// All requests go through the job channel.
const BY_WORKERS: Settings = &[("inline-batch", "0"), LONG_QUEUE[0], LONG_QUEUE[1]];

/// A configuration without settings, to tune from.
pub const DEFAULTS: Side = Side { config: "defaults", settings: &[] };
/// The episode whose cluster and load [`DEFAULTS`] uses.
const DEFAULTS_EPISODE: &str = "fan-out";

/// All episodes, in the order of their numbers.
pub const EPISODES: &[Episode] = &[
    Episode {
        number: 1,
        name: "reply-sockets",
        title: "A reply socket per worker instead of the shared receive socket",
        before: Side { config: "reply-shared", settings: &[("reply-sockets", "shared")] },
        after: Side { config: "reply-per-worker", settings: &[("reply-sockets", "per-worker")] },
        common: AS_IN_2015,
        nodes: 2,
        rate: 5_000,
        load: Datagrams { entry: Entry::First, sockets: 16, traffic: SINGLE },
        look_at: "Four workers answer clients. If they share one socket, they may have to wait for each other to \
            send. That wait would show as lock frames in the v-worker tower, above Sender::flush.",
        throughput: Some(Throughput { common: BASE_OF_2015, ..S16 }),
        original: Some(Original {
            result: "unknown → 1,430",
            difference: "The 2015 system was written in Go, which locks a socket for each send. Violet's threads \
                send on a shared socket without that lock, so there is no wait to remove.",
        }),
    },
    Episode {
        number: 2,
        name: "replication-sockets",
        title: "Long-lived replication sockets instead of one per request",
        before: Side {
            config: "replication-per-request",
            settings: &[("replication-sockets", "per-request")],
        },
        after: Side { config: "replication-per-worker", settings: &[("replication-sockets", "per-worker")] },
        common: AS_IN_2015,
        nodes: 2,
        rate: 5_000,
        load: Datagrams { entry: Entry::First, sockets: 16, traffic: SINGLE },
        look_at: "Before the change, a node opens, binds and closes a socket for every message to a replica. Look \
            for the blue frames around SingleUse::open in the first graph. The sending itself only moves from \
            sendto to sendmmsg, which is therefore red.",
        throughput: Some(S16),
        original: Some(Original {
            result: "1,430 → 1,670",
            difference: "Violet pays for the same system calls when it opens a socket per message.",
        }),
    },
    Episode {
        number: 3,
        name: "forwarding-sockets",
        title: "Forwarding and replication share one socket instead of having their own",
        before: Side { config: "forwarding-own", settings: &[("forwarding-sockets", "own")] },
        after: Side { config: "forwarding-shared-all", settings: &[("forwarding-sockets", "shared-all")] },
        common: AS_IN_2015_TWO_COPIES,
        nodes: 3,
        rate: 4_000,
        load: Datagrams { entry: Entry::First, sockets: 16, traffic: SINGLE },
        look_at: "A node that does not hold a key forwards the request. After the change, it does so through the \
            socket that also carries replication. Compare the sendmmsg towers: both sides make the same calls.",
        throughput: Some(S16),
        original: Some(Original {
            result: "1,670 → 3,020",
            difference: "Violet opens its forwarding sockets once, and no worker waits on one for a reply. So sharing \
                removes neither set-up nor waiting.",
        }),
    },
    Episode {
        number: 4,
        name: "reply-lock",
        title: "A reply socket per worker instead of one behind a lock",
        before: Side { config: "reply-locked", settings: &[("reply-sockets", "locked")] },
        after: Side { config: "reply-per-worker", settings: &[("reply-sockets", "per-worker")] },
        common: AS_IN_2015,
        nodes: 2,
        rate: 5_000,
        load: Datagrams { entry: Entry::First, sockets: 16, traffic: SINGLE },
        look_at: "Look at the lock's slow path and its futex calls, which emulate Go's per-descriptor lock in \
            the 2015 system. Contention grows with the core count, not the request rate.",
        throughput: None,
        original: None,
    },
    Episode {
        number: 5,
        name: "batches",
        title: "Jobs of up to 32 datagrams instead of one each",
        before: Side { config: "batch-1", settings: &[("batch-datagrams", "1")] },
        after: Side { config: "batch-32", settings: &[("batch-datagrams", "32")] },
        common: BY_WORKERS,
        nodes: 1,
        rate: 10_000,
        load: Datagrams { entry: Entry::First, sockets: 16, traffic: SINGLE },
        look_at: "Look at the channel, its wake-ups, and the receive and send calls. Each is now paid once per \
            batch instead of once per request.",
        throughput: None,
        original: None,
    },
    Episode {
        number: 6,
        name: "inline-batch",
        title: "The listener processes small batches inline instead of waking a worker",
        before: Side { config: "inline-0", settings: &[("inline-batch", "0")] },
        after: Side { config: "inline-16", settings: &[("inline-batch", "16")] },
        common: &LONG_QUEUE,
        nodes: 5,
        rate: 6_000,
        load: Datagrams { entry: Entry::Random, sockets: 16, traffic: SINGLE },
        look_at: "Waking a worker costs more than the one or two requests that it then handles. After the change, \
            the v-worker tower is gone. Its useful work moves to v-listener, which is therefore red, and its \
            sleeping and waking disappear.",
        throughput: None,
        original: None,
    },
    Episode {
        number: 7,
        name: "send-segments",
        title: "Replies to one client are sent together with UDP segmentation offload (GSO)",
        before: Side { config: "segments-off", settings: &[("send-segments", "off")] },
        after: Side { config: "segments-on", settings: &[("send-segments", "on")] },
        common: &[],
        nodes: 1,
        rate: 20_000,
        load: Datagrams { entry: Entry::First, sockets: 1, traffic: SINGLE },
        look_at: "With GSO, replies of one size to one client share a pass through the network stack, above \
            sendmmsg. That needs several replies at once. A node that keeps up with evenly spaced requests \
            rarely has more than one.",
        throughput: None,
        original: None,
    },
    Episode {
        number: 8,
        name: "fan-out",
        title: "Under load, a read queries the best replica instead of all replicas",
        before: Side { config: "fan-out-all", settings: &[("fan-out", "all")] },
        after: Side { config: "fan-out-adaptive", settings: &[("fan-out", "adaptive")] },
        common: &[],
        nodes: 5,
        rate: 8_000,
        load: Datagrams { entry: Entry::Random, sockets: 16, traffic: SINGLE },
        look_at: "Look at a replica's work for a remote read: receive, authenticate, look up the key, reply. \
            It runs once instead of three times.",
        throughput: None,
        original: None,
    },
    Episode {
        number: 9,
        name: "workers",
        title: "One worker instead of four, on two cores",
        before: Side { config: "workers-4", settings: &[("workers", "4")] },
        after: Side { config: "workers-1", settings: &[("workers", "1")] },
        common: BY_WORKERS,
        nodes: 1,
        rate: 10_000,
        load: Datagrams { entry: Entry::First, sockets: 16, traffic: SINGLE },
        look_at: "Four worker stacks become one. The saving is in wake-ups and scheduling; request processing is unchanged.",
        throughput: None,
        original: None,
    },
    Episode {
        number: 10,
        name: "reply-mode",
        title: "The replica replies directly to the client instead of through the forwarding node",
        before: Side { config: "reply-proxy", settings: &[("reply-mode", "proxy")] },
        after: Side { config: "reply-direct", settings: &[("reply-mode", "direct")] },
        common: &[],
        nodes: 5,
        rate: 8_000,
        load: Datagrams { entry: Entry::Random, sockets: 16, traffic: SINGLE },
        look_at: "Each forwarded request needs one peer message fewer, so the forwarding node spends less on \
            sending, receiving and authentication.",
        throughput: None,
        original: None,
    },
    Episode {
        number: 11,
        name: "lanes",
        title: "Kernel packet steering and batched system calls instead of one plain socket",
        before: Side { config: "lanes-shared", settings: &[("lanes", "shared")] },
        after: Side { config: "lanes-steered", settings: &[("lanes", "steered")] },
        common: &[],
        nodes: 5,
        rate: 8_000,
        load: Datagrams { entry: Entry::Random, sockets: 16, traffic: SINGLE },
        look_at: "recvfrom and sendto become recvmmsg and sendmmsg, and datagram classification moves into the kernel.",
        throughput: None,
        original: None,
    },
    Episode {
        number: 12,
        name: "sessions",
        title: "Session IDs instead of course IDs for batched writes",
        before: Side { config: "ids-course", settings: &[] },
        after: Side { config: "ids-session", settings: &[] },
        common: &[],
        nodes: 1,
        rate: 200_000,
        load: Datagrams {
            entry: Entry::Coordinator,
            sockets: 4,
            traffic: Traffic { gets_percent: 0, ids: [IdKind::Course, IdKind::Session], ..BATCHED },
        },
        look_at: "Look at the reply cache. Course IDs fill a large table for the whole reply window; a session \
            keeps only its unacknowledged writes. The rate is below the limit for course IDs.",
        throughput: None,
        original: None,
    },
    Episode {
        number: 13,
        name: "batch-execution",
        title: "A batch is executed as a unit instead of being split into single requests",
        before: Side { config: "execution-split", settings: &[("batch-execution", "split")] },
        after: Side { config: "execution-grouped", settings: &[("batch-execution", "grouped")] },
        common: &[],
        nodes: 1,
        rate: 300_000,
        load: Datagrams { entry: Entry::Coordinator, sockets: 4, traffic: BATCHED },
        look_at: "Each datagram carries 64 requests. Executing them together saves the dispatch of each, and lets \
            the CPU fetch their index entries from memory in parallel. The new code path is red: compare its \
            width with the blue one that it replaces.",
        throughput: None,
        original: None,
    },
    Episode {
        number: 14,
        name: "batch-replication",
        title: "A batch is replicated as a unit instead of write by write",
        before: Side { config: "replication-split", settings: &[("batch-execution", "split")] },
        after: Side { config: "replication-grouped", settings: &[("batch-execution", "grouped")] },
        common: &[],
        nodes: 3,
        rate: 80_000,
        load: Datagrams { entry: Entry::Coordinator, sockets: 4, traffic: BATCHED },
        look_at: "Each datagram carries 64 requests. Before the change, every write has its own message to each \
            replica, its own acknowledgement and its own entry in the table of pending writes. Afterwards a \
            batch shares them. The new code path is red: compare its width with the blue one that it replaces.",
        throughput: None,
        original: None,
    },
    Episode {
        number: 22,
        name: "worker-receive",
        title: "A busy worker receives its next datagrams itself instead of waiting for the listener",
        before: Side { config: "receive-listener", settings: &[("worker-receive", "off")] },
        after: Side { config: "receive-workers", settings: &[("worker-receive", "on")] },
        common: &[("workers", "4"), ("inline-batch", "0"), LONG_QUEUE[0], LONG_QUEUE[1]],
        nodes: 1,
        rate: 50_000,
        load: Datagrams { entry: Entry::Random, sockets: 64, traffic: SINGLE },
        look_at: "Look at the width of v-listener, whose inverse bounds the cores that a node can use. A part of \
            recvmmsg moves to the workers, and those requests need no wakeup.",
        throughput: None,
        original: None,
    },
    Episode {
        number: 25,
        name: "yield-before-sleep",
        title: "On a crowded host, a node lets the others run before it sleeps",
        before: Side { config: "yield-off", settings: &[("yield-before-sleep", "off")] },
        after: Side { config: "yield-on", settings: &[("yield-before-sleep", "on")] },
        common: ONE_WORKER,
        nodes: 15,
        rate: 16_000,
        load: Datagrams { entry: Entry::Random, sockets: 64, traffic: SINGLE },
        look_at: "A node that has run out of work sleeps in epoll_wait, and the next sender pays for waking it. If it \
            first yields its core, datagrams often arrive meanwhile and need no wakeup. The new sched_yield \
            is red. Compare its width with what epoll_wait, sendmmsg and recvmmsg lose.",
        throughput: Some(Throughput {
            cell: Cell { asked: Asked::Random, clients: 64 },
            nodes: 15,
            common: ONE_WORKER,
        }),
        original: None,
    },
];

/// The episode of a number or of a name.
///
/// # Errors
/// The episode is unknown. The message lists the valid ones.
pub fn find(wanted: &str) -> Result<&'static Episode> {
    let found =
        EPISODES.iter().find(|episode| wanted == episode.name || wanted.parse() == Ok(episode.number));
    found.ok_or_else(|| {
        let names =
            Vec::from_iter(EPISODES.iter().map(|episode| format!("{} ({})", episode.name, episode.number)));
        anyhow!("unknown episode '{wanted}'; use one of {}", names.join(", "))
    })
}

/// Finds a configuration by name, with the first episode that has it.
///
/// # Errors
/// The configuration is unknown. The message lists the valid ones.
pub fn find_config(wanted: &str) -> Result<(&'static Episode, Side)> {
    let defaults = (find(DEFAULTS_EPISODE)?, DEFAULTS);
    let sides = || {
        EPISODES
            .iter()
            .flat_map(|episode| [(episode, episode.before), (episode, episode.after)])
            .chain([defaults])
    };
    sides().find(|(_, side)| side.config == wanted).ok_or_else(|| {
        let mut names: Vec<&str> = sides().map(|(_, side)| side.config).collect();
        names.dedup();
        anyhow!("unknown configuration '{wanted}'; use one of {}", names.join(", "))
    })
}

/// The folder of an episode's side.
pub fn folder(episode: &Episode, what: &str) -> String {
    format!("{:02}-{}-{what}", episode.number, episode.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn episodes_and_configurations_are_found_or_what_there_is_is_said() {
        assert_eq!(
            find("2").map(|episode| (episode.number, episode.name)).unwrap(),
            (2, "replication-sockets")
        );
        assert_eq!(
            ["lanes", "worker-receive", "yield-before-sleep"].map(|name| find(name).unwrap().number),
            [11, 22, 25]
        );
        let error = find("12x").expect_err("there is none").to_string();
        assert!(error.starts_with("unknown episode '12x'; use one of reply-sockets (1), "));
        let (episode, side) = find_config("replication-per-request").expect("it is there");
        assert_eq!((episode.name, side.settings), ("replication-sockets", episode.before.settings));
        assert!(find_config("x").expect_err("there is none").to_string().contains("batch-32"));
    }

    #[test]
    fn a_setting_on_the_command_line_replaces_that_of_the_episode() {
        let (episode, side) = find_config("workers-4").unwrap();
        let overrides = ["workers=2", "job-batches=16", "replicas=1"].map(String::from);
        assert_eq!(
            episode.settings(side, &overrides),
            ["inline-batch=0", "memory-mib=2048", "workers=2", "job-batches=16", "replicas=1"]
        );
    }

    #[test]
    fn both_sides_differ_and_names_are_unique() {
        for (index, episode) in EPISODES.iter().enumerate() {
            let [before, after] =
                [episode.before, episode.after].map(|side| (side.settings, episode.ids(side)));
            assert_ne!(before, after);
            assert!(
                EPISODES[..index]
                    .iter()
                    .all(|other| other.name != episode.name && other.number < episode.number)
            );
        }
    }

    #[test]
    fn the_steps_of_2015_have_its_direction_and_its_load() {
        let steps = EPISODES.iter().filter(|episode| episode.original.is_some()).map(|episode| {
            let Throughput { cell, nodes, .. } = episode.throughput.unwrap();
            format!("{} {} {nodes}", episode.after.config, cell.name())
        });
        assert_eq!(
            Vec::from_iter(steps),
            ["reply-per-worker S16 15", "replication-per-worker S16 15", "forwarding-shared-all S16 15"]
        );
    }

    #[test]
    fn the_configuration_defaults_sets_nothing() {
        let (episode, side) = find_config("defaults").unwrap();
        assert!(episode.settings(side, &[]).is_empty());
    }
}
