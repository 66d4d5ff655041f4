//! The cases of the sweep: each combination of a mode, a fault and its length.

use crate::world::World;
use crate::world::network::quiet;
use std::collections::BTreeSet;
use violet_base::time::Duration;

/// One more than the replicas, so that requests are forwarded and there is a fallback replica.
pub(super) const NODES: usize = 4;
/// The member that has the fault, unless all have it.
const VICTIM: usize = 1;
/// The member that is dead in some cases.
const DEAD: usize = NODES - 1;

/// The name and the settings of each mode.
const MODES: [(&str, &str); 3] =
    [("default", ""), ("strict", "consistency=strict"), ("ramcloud", "backups=2")];
const LOSS_PERCENTS: [u8; 5] = [10, 30, 50, 80, 100];
const DELAYS_MS: [u64; 3] = [20, 100, 400];
const CUTS: [Fault; 3] = [
    Fault::Cut("link", &[(&[VICTIM], &[2])]),
    Fault::Cut("links", &[(&[VICTIM], &[2]), (&[2], &[3]), (&[3], &[VICTIM])]),
    Fault::Cut("bridge", &[(&[VICTIM], &[2, 3])]),
];
/// A cut lasts beyond the time that relays may take.
const CUT_LENGTH: Duration = Duration::from_secs(12);
const LENGTHS_MS: [u64; 4] = [200, 600, 1_000, 3_000];

/// Where a fault is. The links of clients never have one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    /// The links to the victim.
    Inbound,
    /// The links from the victim.
    Outbound,
    /// The victim, or its links in both directions.
    One,
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Loss {
        percent: u8,
    },
    Delay {
        ms: u64,
    },
    SlowFsync {
        ms: u64,
    },
    Pause,
    /// The links between each pair of groups are cut, and `n0` reaches all nodes.
    Cut(&'static str, &'static [(&'static [usize], &'static [usize])]),
}

/// One fault in one mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Case {
    mode: (&'static str, &'static str),
    fault: Fault,
    scope: Scope,
    /// Whether a member has crashed before, and keeps its place in the layout.
    has_dead_member: bool,
    pub(super) length: Duration,
}

impl Case {
    pub(super) fn is_default_mode(&self) -> bool {
        self.mode == MODES[0]
    }

    /// The cases whose names have all these words. `loss` also matches `loss=50%`.
    #[must_use]
    pub fn matching(words: &str) -> Vec<Self> {
        let mut faults = Vec::new();
        for scope in [Scope::Inbound, Scope::Outbound, Scope::All] {
            faults.extend(LOSS_PERCENTS.map(|percent| (Fault::Loss { percent }, scope)));
        }
        for scope in [Scope::One, Scope::All] {
            faults.extend(DELAYS_MS.map(|ms| (Fault::Delay { ms }, scope)));
            faults.extend(DELAYS_MS.map(|ms| (Fault::SlowFsync { ms }, scope)));
        }
        faults.push((Fault::Pause, Scope::One));
        let mut cases = Vec::new();
        for mode in MODES {
            for scope in [Scope::Outbound, Scope::One] {
                cases.extend(CUTS.map(|fault| Self {
                    mode,
                    fault,
                    scope,
                    has_dead_member: false,
                    length: CUT_LENGTH,
                }));
            }
            for &(fault, scope) in &faults {
                cases.extend(LENGTHS_MS.map(|ms| Self {
                    mode,
                    fault,
                    scope,
                    has_dead_member: false,
                    length: Duration::from_millis(ms),
                }));
            }
        }
        let total_loss = Fault::Loss { percent: 100 };
        for (fault, scope) in [
            (Fault::Pause, Scope::One),
            (Fault::Pause, Scope::All),
            (total_loss, Scope::One),
            (total_loss, Scope::All),
        ] {
            let case = |ms| Self {
                mode: MODES[0],
                fault,
                scope,
                has_dead_member: true,
                length: Duration::from_millis(ms),
            };
            cases.extend(LENGTHS_MS.map(case));
        }
        cases.retain(|case| words.split_whitespace().all(|word| case.has_word(word)));
        cases
    }

    /// The words of all names, sorted.
    #[must_use]
    pub fn words() -> Vec<String> {
        let names = Vec::from_iter(Self::matching("").iter().map(Self::to_string));
        BTreeSet::from_iter(names.iter().flat_map(|name| name.split(' ')))
            .into_iter()
            .map(Into::into)
            .collect()
    }

    fn has_word(self, word: &str) -> bool {
        self.to_string().split(' ').any(|own| own == word || own.split('=').next() == Some(word))
    }

    /// The same case with total packet loss; `None` for other faults.
    pub(super) fn with_total_loss(self) -> Option<Self> {
        matches!(self.fault, Fault::Loss { .. })
            .then_some(Self { fault: Fault::Loss { percent: 100 }, ..self })
    }

    pub(super) fn is_cut(self) -> bool {
        matches!(self.fault, Fault::Cut(..))
    }

    pub(super) fn affects(self, node: usize) -> bool {
        node == VICTIM || self.scope == Scope::All || (self.is_cut() && node != 0)
    }

    /// The script that starts the cluster. Requests wait for fsyncs only where those are the fault.
    pub(super) fn cluster(self, seed: u64) -> String {
        let durability = if matches!(self.fault, Fault::SlowFsync { .. }) { "durability=sync" } else { "" };
        let (settings, crash) = match self.has_dead_member {
            true => ("forget-after-ms=600000", format!("crash n{DEAD}\nrun 10s")),
            false => (self.mode.1, String::new()),
        };
        format!("nodes {NODES} seed={seed} data=yes {settings} {durability}\nrest\n{crash}")
    }

    /// The nodes that run.
    pub(super) fn live_nodes(self) -> usize {
        if self.has_dead_member { DEAD } else { NODES }
    }

    /// Starts or ends the fault.
    pub(super) fn switch(self, world: &mut World, is_on: bool) {
        match self.fault {
            Fault::Loss { percent } => {
                self.change_links(world, &format!("loss={}%", percent * u8::from(is_on)))
            }
            Fault::Delay { ms } if is_on => self.change_links(world, &format!("delay={ms}ms")),
            Fault::Delay { .. } => {
                self.change_links(world, &format!("delay={}us", quiet().delay.as_micros()))
            }
            Fault::SlowFsync { ms } => {
                for node in (0..NODES).filter(|node| self.affects(*node)) {
                    world.hosts[node].fsync_delay = Duration::from_millis(ms * u64::from(is_on));
                }
            }
            Fault::Pause => {
                for node in (0..self.live_nodes()).filter(|node| self.affects(*node)) {
                    if is_on { world.pause(node) } else { world.resume(node) }
                }
            }
            Fault::Cut(_, cuts) if is_on => {
                cuts.iter().for_each(|(some, others)| world.partition(some, others, self.scope == Scope::One))
            }
            Fault::Cut(..) => world.heal(),
        }
    }

    fn change_links(self, world: &mut World, change: &str) {
        let all = Vec::from_iter(0..NODES);
        let (all, victim) = (&all[..], &[VICTIM][..]);
        let links = match self.scope {
            Scope::Inbound => vec![(all, victim)],
            Scope::Outbound => vec![(victim, all)],
            Scope::One => vec![(all, victim), (victim, all)],
            Scope::All => vec![(all, all)],
        };
        for (from, to) in links {
            world.network.change_between(from, to, change).expect("the change is valid");
        }
    }
}

impl std::fmt::Display for Case {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let fault = match self.fault {
            Fault::Loss { percent } => format!("loss={percent}%"),
            Fault::Delay { ms } => format!("delay={ms}ms"),
            Fault::SlowFsync { ms } => format!("fsync={ms}ms"),
            Fault::Pause => "pause".into(),
            Fault::Cut(name, _) => format!("cut={name}"),
        };
        let scope = match self.scope {
            Scope::Inbound => "in",
            Scope::Outbound => "out",
            Scope::One => "one",
            Scope::All => "all",
        };
        let mode = if self.has_dead_member { "dead" } else { self.mode.0 };
        write!(out, "{mode} {fault} {scope} {}ms", self.length.as_millis())
    }
}
