//! Fault profiles for swarm testing: which faults a run can have.
//!
//! Invariant: a profile selects faults, and does not relax the consistency model.

use crate::world::network::quiet;
use violet_base::time::Duration;
use violet_link::{Jitter, Loss, Rng, Settings};

/// The mix of faults that a run injects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultProfile {
    /// None: delays, duplicates and some reordering.
    Calm,
    /// As calm, but the clocks are seconds apart, and clients wipe the nodes.
    Skewed,
    /// Datagrams are lost, damaged, doubled and overtaken.
    Rough,
    /// The network splits, also in one direction only.
    Split,
    /// Processes are stopped and go on later; some are starved.
    Pauses,
    /// Machines stand still like paused guests: no clock of theirs shows it.
    Guests,
    /// Processes die and start again with nothing.
    Crashes,
    /// Nodes are away for so long that the others do without them, and then come back.
    Forget,
    /// Nodes join and leave, and crash in the middle of it.
    Churn,
    /// As churn, but the next change waits until the cluster has come to terms with the last one: nothing
    /// may be lost.
    Rolling,
    /// Keys are removed all the time and the marks of that are kept for a short time only, while nodes are
    /// away.
    Tombstones,
    /// All of it.
    Everything,
    /// All are far from each other, and a few datagrams are lost on the way. In every other run the clocks are apart.
    Far,
    /// As far, and processes die or are stopped.
    FarCrashes,
    /// Nodes are overloaded: incoming datagrams queue up or are dropped.
    Busy,
    /// Nodes keep their data on disks, and lose power, one, some or all at once.
    Power,
    /// Like `Power`, with disks that are also slow, full, corrupted or lost.
    Disks,
    /// Each process that starts is of one of two releases, the later of which speaks a version of frames that the other does not.
    /// The number of replicas changes, too.
    Upgrades,
    /// Nodes are nearly full while they crash, join and leave and the replica count changes.
    Full,
    /// A generated script in which a node restarts from a copy of its directory, often older than the tombstone horizon.
    Restores,
    /// Nodes restart with clocks that are minutes to years wrong; sometimes the whole cluster does.
    Clocks,
    /// Nodes restart on new or swapped addresses, and are cloned, replaced and forgotten.
    Moves,
    /// Nodes with `durability=sync` all lose power at the moment of a reply.
    Sync,
    /// As disks, with `values=disk`, caches of a few values, packet loss, and reads that are slow, fail or are misdirected.
    Cold,
    /// Spares that have flushed, evicted or been wiped as a cluster of their own join, with their directories or while they run.
    Used,
    /// A generated script in which keys are deleted while a member is away, and short-lived items fill the nodes.
    Expiry,
    /// A generated script in which items expire while all nodes are stopped, and one node returns before the others.
    Restarts,
    /// One node stays stalled, read-only, full or damaged, also across a cold start, and requests must succeed meanwhile.
    Sick,
    /// Distant nodes with slow links are offered several times the large values that those carry.
    Congested,
    /// Many nodes share two cores, and are all paused at once.
    Crowded,
    /// Links stay cut while a third node reaches both ends: one, several, or all across a bridge; not chosen by a seed.
    Cuts,
    /// A [generated script](crate::runs::generator) with any faults; not chosen by a seed.
    Scripts,
    /// A generated script as in `Scripts`, in which threads are also [held](crate::world::host::Hold); not chosen by a seed.
    Interleavings,
    /// What a scenario file says; not chosen by a seed.
    Timeline,
}

/// Faults that only some seeds of a profile have.
#[derive(Clone, Copy, Debug)]
pub struct Variant {
    /// The first network partition outlasts member removal.
    pub long_partition: bool,
    /// Peer links drop large datagrams.
    pub size_loss: bool,
    /// Each node has its own timeout settings.
    pub random_timeouts: bool,
    /// Controllers are descheduled inside ticks.
    pub preemption: bool,
    /// Nodes often restart on another address.
    pub moves: bool,
    /// The nodes have `durability=sync`, unless the seed draws their features.
    pub sync: bool,
    /// Log replay takes seconds, and may stall.
    pub slow_replay: bool,
    /// Further faults are timed to hit the layout changes of a strict cluster.
    pub ambushes: bool,
}

impl Variant {
    /// Draws the variant of a run.
    #[must_use]
    pub fn of(profile: FaultProfile, seed: u64) -> Self {
        use FaultProfile::{
            Churn, Crashes, Everything, Forget, Guests, Pauses, Power, Rolling, Rough, Split, Upgrades,
        };
        let mut rng = Rng::of_part(seed, "variant", 0);
        let mut one_in = |runs: u64, profiles: &[FaultProfile]| {
            rng.below(runs) == 0 && (profile == Everything || profiles.contains(&profile))
        };
        Self {
            long_partition: one_in(if profile == Split { 4 } else { 10 }, &[Split]),
            size_loss: one_in(3, &[Rough]),
            random_timeouts: one_in(3, &[Rough, Split, Pauses, Guests, Crashes, Churn]),
            preemption: one_in(2, &[Split, Pauses, Crashes, Forget, Churn, Rolling, Power, Upgrades]),
            moves: matches!(profile, Power | FaultProfile::Disks) && rng.below(2) == 0,
            sync: profile == FaultProfile::Sync
                || (matches!(profile, Power | FaultProfile::Disks | FaultProfile::Cold) && rng.below(3) == 0),
            slow_replay: matches!(profile, Power | FaultProfile::Disks) && rng.below(3) == 0,
            ambushes: false,
        }
    }

    /// Draws the variant of a strict run.
    #[must_use]
    pub fn of_strict(profile: FaultProfile, seed: u64) -> Self {
        use FaultProfile::{Clocks, Cold, Disks, Power, Sync};
        let mut rng = Rng::of_part(seed, "strict variant", 0);
        let sync = rng.below(2) == 0 || matches!(profile, Power | Disks | Cold | Sync | Clocks);
        Self { sync, ambushes: rng.below(2) == 0, ..Self::of(profile, seed) }
    }
}

impl FaultProfile {
    /// All profiles that a seed may choose.
    pub const ALL: [Self; 30] = [
        Self::Calm,
        Self::Skewed,
        Self::Rough,
        Self::Split,
        Self::Pauses,
        Self::Guests,
        Self::Crashes,
        Self::Forget,
        Self::Churn,
        Self::Rolling,
        Self::Tombstones,
        Self::Everything,
        Self::Far,
        Self::FarCrashes,
        Self::Busy,
        Self::Power,
        Self::Disks,
        Self::Upgrades,
        Self::Full,
        Self::Restores,
        Self::Clocks,
        Self::Moves,
        Self::Sync,
        Self::Cold,
        Self::Used,
        Self::Expiry,
        Self::Restarts,
        Self::Sick,
        Self::Congested,
        Self::Crowded,
    ];

    /// Draws a profile. Those that fit only one or two faults into a run count twice.
    #[must_use]
    pub fn draw(rng: &mut Rng) -> Self {
        let profiles = [&Self::ALL[..], &[Self::Used, Self::Expiry, Self::Restarts]].concat();
        profiles[rng.index(profiles.len())]
    }

    /// Its name on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Calm => "calm",
            Self::Skewed => "skewed",
            Self::Rough => "rough",
            Self::Split => "split",
            Self::Pauses => "pauses",
            Self::Guests => "guests",
            Self::Crashes => "crashes",
            Self::Forget => "forget",
            Self::Churn => "churn",
            Self::Rolling => "rolling",
            Self::Tombstones => "tombstones",
            Self::Everything => "everything",
            Self::Far => "far",
            Self::FarCrashes => "far-crashes",
            Self::Busy => "busy",
            Self::Power => "power",
            Self::Disks => "disks",
            Self::Upgrades => "upgrades",
            Self::Full => "full",
            Self::Restores => "restores",
            Self::Clocks => "clocks",
            Self::Moves => "moves",
            Self::Sync => "sync",
            Self::Cold => "cold",
            Self::Used => "used",
            Self::Expiry => "expiry",
            Self::Restarts => "restarts",
            Self::Sick => "sick",
            Self::Congested => "congested",
            Self::Crowded => "crowded",
            Self::Cuts => "cuts",
            Self::Scripts => "scripts",
            Self::Interleavings => "interleavings",
            Self::Timeline => "timeline",
        }
    }

    /// Trouble of this kind shows only after some time.
    #[must_use]
    pub fn trouble_min(self) -> Duration {
        Duration::from_secs(match self {
            Self::Timeline
            | Self::Scripts
            | Self::Interleavings
            | Self::Expiry
            | Self::Restarts
            | Self::Restores => 0,
            Self::Calm
            | Self::Skewed
            | Self::Rough
            | Self::Split
            | Self::Pauses
            | Self::Guests
            | Self::Crashes
            | Self::Upgrades => 1,
            Self::Congested | Self::Crowded => 5,
            Self::Far | Self::FarCrashes | Self::Busy | Self::Sync => 10,
            Self::Everything | Self::Used => 15,
            Self::Churn | Self::Rolling | Self::Power | Self::Disks | Self::Cold => 20,
            Self::Forget | Self::Clocks | Self::Moves | Self::Sick | Self::Cuts => 30,
            Self::Tombstones | Self::Full => 60,
        })
    }

    /// Whether its runs are [generated scripts](crate::runs::generator).
    #[must_use]
    pub fn is_scripted(self) -> bool {
        matches!(self, Self::Scripts | Self::Interleavings | Self::Expiry | Self::Restarts | Self::Restores)
    }

    /// Whether ways are as long as around the world.
    #[must_use]
    pub fn is_far(self) -> bool {
        matches!(self, Self::Far | Self::FarCrashes)
    }

    /// Whether its faults need data directories.
    #[must_use]
    pub fn needs_disks(self) -> bool {
        use FaultProfile::{Clocks, Cold, Disks, Moves, Power, Restarts, Restores, Sick, Sync};
        matches!(self, Power | Disks | Sync | Cold | Restores | Clocks | Moves | Restarts | Sick)
    }

    /// Whether it fills the memory of the nodes with values.
    #[must_use]
    pub fn fills_memory(self) -> bool {
        self == Self::Full
    }

    /// Whether machines beside the first members take part.
    #[must_use]
    pub fn has_spares(self) -> bool {
        matches!(
            self,
            Self::Churn
                | Self::Rolling
                | Self::Everything
                | Self::Power
                | Self::Disks
                | Self::Cold
                | Self::Full
                | Self::Moves
                | Self::Used
        )
    }

    /// What the links of such a run are like.
    #[must_use]
    pub fn links(self, rng: &mut Rng) -> Settings {
        const PERCENT: u64 = 10_000;
        let mut per_million = |most: u64| rng.below(most + 1) as u32;
        let mut links =
            Settings { duplicate: per_million(3 * PERCENT), reorder: per_million(3 * PERCENT), ..quiet() };
        if matches!(self, Self::Rough | Self::Everything) {
            links.loss = Loss::Each(per_million(10 * PERCENT));
            links.corrupt = per_million(PERCENT);
            links.duplicate = per_million(10 * PERCENT);
            links.reorder = per_million(20 * PERCENT);
        }
        if self == Self::Cold {
            links.loss = Loss::Each(per_million(3 * PERCENT));
        }
        let millis = |rng: &mut Rng, most| rng.time(Duration::ZERO, Duration::from_millis(most));
        links.delay = Duration::from_micros(50) + millis(rng, 2);
        links.jitter = Jitter::Uniform(millis(rng, 5));
        links.reorder_by = millis(rng, if self == Self::Rough { 60 } else { 8 });
        if self == Self::Congested {
            links.delay = rng.time(Duration::from_millis(5), Duration::from_millis(110));
            links.rate = Some(2_000_000 + rng.below(8_000_000));
        }
        if self.is_far() {
            links.loss = Loss::Each(rng.below(PERCENT + 1) as u32);
            links.delay = rng.time(Duration::from_millis(20), Duration::from_millis(165));
        }
        links
    }
}
