//! The settings of a run, and what clients may rely on in each mood.

use crate::config::{Config, FanOut, ReadRule, ReplyMode, WriteRule};
use crate::limits::Limits;
use crate::sim::checker::Claims;
use crate::sim::faults::Tally;
use crate::sim::mood::Mood;
use crate::time::Duration;
use violet_link::Dice;

pub(super) fn config_of(mood: Mood, dice: &mut Dice) -> Config {
    let mut config = Config { partitions_log2: 6, ..Config::default() };
    config.fan_out = match dice.below(10) {
        0 => FanOut::All,
        1 => FanOut::One,
        _ => FanOut::Adaptive,
    };
    config.reply_mode = match dice.below(10) {
        0 => ReplyMode::Proxy,
        1 => ReplyMode::Direct,
        _ => ReplyMode::Auto,
    };
    match mood {
        Mood::Power | Mood::Disks => {
            config.data = Some("yes".into());
            config.flush_ms = [20, 100, 1_000][dice.index(3)];
            config.hint_keep_s = [10, 3_600][dice.index(2)];
            config.forget_after_ms = [2_000, 8_000][dice.index(2)];
        }
        Mood::Full => {
            // One chunk of 2 MiB for records.
            (config.memory_mib, config.forget_after_ms) = (12, 2_000);
            config.replicas = 2 + dice.index(2);
        }
        Mood::Restores | Mood::Clocks => {
            config.data = Some("yes".into());
            config.hint_keep_s = 10;
            config.forget_after_ms = [2_000, 8_000][dice.index(2)];
        }
        Mood::Forget | Mood::Churn => config.forget_after_ms = 2_000 + dice.below(3_000),
        Mood::Rolling => config.forget_after_ms = 2_000 + dice.below(8_000),
        Mood::Tombstones => {
            config.hint_keep_s = 10;
            config.forget_after_ms = if dice.chance(500_000) { 30_000 } else { 3_000 };
        }
        Mood::Everything => {
            config.forget_after_ms = [1_000, 4_000, 30_000][dice.index(3)];
            config.hint_keep_s = [10, 3_600][dice.index(2)];
        }
        Mood::Calm
        | Mood::Skewed
        | Mood::Rough
        | Mood::Split
        | Mood::Pauses
        | Mood::Guests
        | Mood::Crashes
        | Mood::Far
        | Mood::FarCrashes
        | Mood::Busy
        | Mood::Upgrades
        | Mood::Timeline => {}
    }
    if mood != Mood::Skewed && dice.chance(100_000) {
        config.write_rule = WriteRule::Quorum;
        config.read_rule = ReadRule::Quorum;
    }
    config
}

/// In every third run, each limit is tiny with a probability of one half.
pub(super) fn limits_of(seed: u64, config: &mut Config) -> Limits {
    let mut dice = Dice::of_part(seed, "limits", 0);
    let usual = Limits::DEFAULT;
    if dice.index(3) != 0 {
        return usual;
    }
    let mut tiny =
        |least: usize, usual: usize| if dice.chance(500_000) { least + dice.index(3) } else { usual };
    config.pending_max = tiny(16, config.pending_max);
    Limits {
        entries_per_page: tiny(1, usual.entries_per_page),
        ranges_per_request: tiny(1, usual.ranges_per_request),
        records_per_request: tiny(1, usual.records_per_request),
        partitions_per_pull: tiny(2, usual.partitions_per_pull),
        pulls: tiny(2, usual.pulls),
        roots_per_message: tiny(6, usual.roots_per_message),
        compares_per_tick: tiny(4, usual.compares_per_tick),
        hints_per_tick: tiny(1, usual.hints_per_tick),
        claims_waiting: tiny(4, usual.claims_waiting),
        discards_per_tick: tiny(1, usual.discards_per_tick),
    }
}

/// Nodes that are cut off notice it when the cut lasts longer than this: three times `suspect-after-ms`, the longest
/// round trip, and what it takes to look.
pub(super) const CUT_NOTICED_AFTER: Duration = Duration::from_millis(1_800);

/// Within this time a node that stood still has got a frame of another member, and has handled it: every node pings a
/// silent member four times within `suspect-after-ms`.
pub(super) const AWARE_WITHIN: Duration = Duration::from_millis(200);

/// What a run has to keep. Not promised: that both sides of a split see each other's writes.
pub(super) fn claims_of(mood: Mood, config: &Config, tally: &Tally) -> Claims {
    let all_live = config.write_rule == WriteRule::AllLive;
    let calm = matches!(mood, Mood::Calm | Mood::Skewed);
    // Without a cut a scenario is no worse than these moods.
    let is_whole = mood == Mood::Timeline && tally.splits == 0;
    let brief = is_whole
        || matches!(
            mood,
            Mood::Rough
                | Mood::Pauses
                | Mood::Guests
                | Mood::Crashes
                | Mood::Upgrades
                | Mood::Far
                | Mood::FarCrashes
                | Mood::Busy
        );
    Claims {
        fresh: calm,
        once: calm || brief,
        kept: match mood {
            _ if !all_live || 0 < tally.splits => None,
            Mood::Calm
            | Mood::Skewed
            | Mood::Rough
            | Mood::Pauses
            | Mood::Crashes
            | Mood::Upgrades
            | Mood::Far
            | Mood::FarCrashes
            | Mood::Busy
            | Mood::Power
            | Mood::Disks => Some(Duration::ZERO),
            Mood::Forget | Mood::Churn | Mood::Rolling | Mood::Tombstones => Some(Duration::ZERO),
            Mood::Timeline | Mood::Full | Mood::Restores | Mood::Clocks => Some(Duration::ZERO),
            Mood::Split | Mood::Guests | Mood::Everything => None,
        },
        mended_from: None,
        durable: calm
            || brief
            || matches!(
                mood,
                Mood::Churn
                    | Mood::Rolling
                    | Mood::Power
                    | Mood::Disks
                    | Mood::Full
                    | Mood::Restores
                    | Mood::Clocks
            ),
        wiped: mood == Mood::Skewed,
        resume: (matches!(mood, Mood::Pauses | Mood::Guests) && all_live)
            .then(|| Duration::from_millis(config.fence_after_ms)),
        aware_within: if mood == Mood::Guests { AWARE_WITHIN } else { Duration::ZERO },
        rejoined: (matches!(mood, Mood::Split | Mood::Timeline) && all_live).then_some(CUT_NOTICED_AFTER),
        replicated: mood == Mood::Calm && all_live,
    }
}
