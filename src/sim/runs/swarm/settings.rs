//! Randomized node settings and internal limits.
//!
//! Invariant: a node accepts every drawn setting, so the guarantees must hold with it.

use crate::faults::profile::FaultProfile;
use crate::world::host::LOG_BYTES;
use violet_base::config::{Config, FanOut, ReadRule, ReplyMode, WriteRule};
use violet_base::limits::Limits;
use violet_core::node::disk::new_log;
use violet_link::Rng;
use violet_store::log::Geometry;

pub(super) fn config_of(profile: FaultProfile, rng: &mut Rng) -> Config {
    let mut config = Config { partitions_log2: 6, ..Config::default() };
    config.fan_out = match rng.below(10) {
        0 => FanOut::All,
        1 => FanOut::One,
        _ => FanOut::Adaptive,
    };
    config.reply_mode = match rng.below(10) {
        0 => ReplyMode::Proxy,
        1 => ReplyMode::Direct,
        _ => ReplyMode::Auto,
    };
    match profile {
        FaultProfile::Power | FaultProfile::Disks | FaultProfile::Sync | FaultProfile::Cold => {
            config.flush_ms = [20, 100, 1_000][rng.index(3)];
            config.hint_keep_s = [10, 3_600][rng.index(2)];
            config.forget_after_ms = [2_000, 8_000][rng.index(2)];
        }
        FaultProfile::Full => {
            config.forget_after_ms = 2_000;
            config.replicas = 2 + rng.index(2);
        }
        FaultProfile::Clocks => {
            config.hint_keep_s = 10;
            config.forget_after_ms = [2_000, 8_000][rng.index(2)];
        }
        FaultProfile::Moves => {
            config.forget_after_ms = [8_000, 300_000][rng.index(2)];
        }
        FaultProfile::Sick => config.await_members_s = 2,
        FaultProfile::Forget | FaultProfile::Churn => config.forget_after_ms = 2_000 + rng.below(3_000),
        FaultProfile::Rolling => config.forget_after_ms = 2_000 + rng.below(8_000),
        FaultProfile::Tombstones => {
            config.hint_keep_s = 10;
            config.forget_after_ms = if rng.chance(500_000) { 30_000 } else { 3_000 };
        }
        FaultProfile::Everything => {
            config.forget_after_ms = [1_000, 4_000, 30_000][rng.index(3)];
            config.hint_keep_s = [10, 3_600][rng.index(2)];
        }
        FaultProfile::Calm
        | FaultProfile::Skewed
        | FaultProfile::Rough
        | FaultProfile::Split
        | FaultProfile::Cuts
        | FaultProfile::Pauses
        | FaultProfile::Guests
        | FaultProfile::Crashes
        | FaultProfile::Far
        | FaultProfile::FarCrashes
        | FaultProfile::Busy
        | FaultProfile::Congested
        | FaultProfile::Crowded
        | FaultProfile::Upgrades
        | FaultProfile::Used
        | FaultProfile::Scripts
        | FaultProfile::Interleavings
        | FaultProfile::Expiry
        | FaultProfile::Restarts
        | FaultProfile::Restores
        | FaultProfile::Timeline => {}
    }
    if profile != FaultProfile::Skewed && rng.chance(100_000) {
        config.write_rule = WriteRule::Quorum;
        config.read_rule = ReadRule::Quorum;
    }
    config
}

/// Leaves one chunk of 2 MiB for records.
pub(crate) fn shrink_memory(config: &mut Config) {
    config.memory_mib = 12;
    if config.data.is_some() {
        // The log's buffers and the caches' larger share come on top.
        config.memory_mib += (new_log(config, Geometry::STANDARD, LOG_BYTES).limit_bytes() >> 20) as u64 + 1;
    }
}

/// Half of the runs behave as a large cluster does, and half keep switching their write paths.
/// In every third run, each limit is tiny with a probability of one half.
pub(super) fn limits_of(seed: u64, config: &mut Config) -> Limits {
    let mut rng = Rng::of_part(seed, "limits", 0);
    let usual = match Rng::of_part(seed, "large", 0).chance(500_000) {
        true => {
            Limits { small_cluster_max: 2, bids_per_slice: 2 << config.partitions_log2, ..Limits::DEFAULT }
        }
        false => Limits::DEFAULT,
    };
    let usual =
        Limits { switch_paths_ms: [0, 0, 100, 700][Rng::of_part(seed, "paths", 0).index(4)], ..usual };
    if rng.index(3) != 0 {
        return usual;
    }
    let mut tiny =
        |least: usize, usual: usize| if rng.chance(500_000) { least + rng.index(3) } else { usual };
    config.pending_max = tiny(16, config.pending_max);
    Limits {
        entries_per_page: tiny(1, usual.entries_per_page),
        ranges_per_request: tiny(1, usual.ranges_per_request),
        records_per_request: tiny(1, usual.records_per_request),
        partitions_per_pull: tiny(2, usual.partitions_per_pull),
        pulls: tiny(2, usual.pulls),
        roots_per_message: tiny(6, usual.roots_per_message),
        compares_per_tick: tiny(4, usual.compares_per_tick),
        hints_in_flight: tiny(6, usual.hints_in_flight),
        long_listing: 0,
        claims_waiting: tiny(4, usual.claims_waiting),
        // A prune examines every record once for each reference node, which must fit the deadlines of the checks.
        discards_per_tick: tiny(16, usual.discards_per_tick),
        drops_per_tick: tiny(4, usual.drops_per_tick),
        ..usual
    }
}

/// Draws the timeouts of one node. `fence-after-ms` may exceed its own or a peer's `suspect-after-ms`.
pub(super) fn draw_timeouts(config: &mut Config, rng: &mut Rng) {
    config.suspect_after_ms = [250, 350, 500, 700][rng.index(4)];
    config.fence_after_ms = [150, 200, 300, 600, 5_000][rng.index(5)];
    config.hint_after_ms = [10, 50, 150, 400][rng.index(4)];
    config.hedge_after_ms = [2, 25, 100, 400][rng.index(4)];
}
