//! The loads that the features of a run add, and the [item load](crate::load::item_load) of `--items`.

use super::{REST_WITHIN, Stage};
use crate::checks::checker::EFFECT_WITHIN;
use crate::checks::history::Action;
use crate::faults::fault_log::Window;
use crate::faults::features::Verb;
use crate::load::item_load::ItemLoad;
use crate::load::verbs::VerbLoad;
use crate::load::verbs::history::Answer;
use crate::world::Stream;
use violet_base::time::{Duration, Instant};
use violet_store::storage::chunks::CHUNK_BYTES;

/// Clients write this many times the capacity of a cache during a run.
const CACHE_FILLS: usize = 2;

impl Stage {
    pub(super) fn add_verbs(&mut self, until: Instant) {
        let (now, trouble) = (self.world.now, until.since(self.world.now));
        if self.features.has_items() || self.features.has(Verb::Siblings) {
            let client = self.add_probe_client();
            self.world.add_verbs(VerbLoad::new(
                &self.world,
                client,
                &self.features,
                until + self.aftermath(),
            ));
        }
        if self.features.has(Verb::Flush) {
            for _ in 0..=self.rng.index(2) {
                self.world.flush_at(now + self.rng.time(Duration::ZERO, trouble));
            }
        }
        if self.features.evicts && !self.profile.fills_memory() {
            let bytes = CACHE_FILLS * CHUNK_BYTES * self.first / self.config.replicas.min(self.first);
            let bytes_per_second = bytes / trouble.as_secs().max(5) as usize;
            self.world.write_stream(Stream {
                until,
                bytes_per_second,
                value_bytes_max: Stream::LARGE_BYTES,
                ttls_s: &[0, 0, 0, 1],
            });
        }
    }

    pub(super) fn hurry_verbs(&mut self) {
        let until = self.world.now + Duration::from_secs(1);
        self.world.verbs.iter_mut().for_each(|load| load.hurry(until));
    }

    /// Reads every key of the verb load through a cluster at rest.
    pub(super) fn probe_verbs(&mut self) {
        let is_done = |it: &mut Self| it.world.verbs.as_ref().is_none_or(|load| load.is_done(it.world.now));
        self.holds_within(REST_WITHIN, is_done);
        let Some(mut load) = self.world.verbs.take() else { return };
        load.read_all();
        self.world.add_verbs(load);
        self.holds_within(REST_WITHIN, is_done);
        let mut keys = self.world.verbs.iter().flat_map(|load| &load.keys);
        if let Some(key) = keys.find(|key| key.calls.last().is_some_and(|it| it.answer == Answer::Unknown)) {
            self.fail("a cluster at rest answers item commands", format!("{}\n{key}", key.name));
        }
    }

    pub(super) fn add_items(&mut self, until: Instant) {
        if self.has_item_load {
            let has_large_values = self.config.backups == 0 && !self.profile.fills_memory();
            self.world.add_items(ItemLoad::new(self.world.rng("items", 0), until, has_large_values));
        }
    }

    pub(super) fn check_items(&mut self) {
        let Some(mut load) = self.world.items.take() else { return };
        load.probe(&mut self.world);
        let (history, faults) = (&self.world.history, &self.world.history.faults);
        let mut inexact: Vec<Window> =
            history.recoveries.iter().map(|&at| Window { since: at, until: at }).collect();
        if !self.is_strict() {
            inexact.extend(if self.has_guard() {
                self.limits_of_guard()
            } else {
                self.limits_without_guard()
            });
            // The replicas differ until the key is written again.
            let wipes = history.ops.iter().filter(|op| matches!(op.action, Action::Wipe { .. }));
            inexact.extend(wipes.map(|op| Window { since: op.invoked, until: Instant::FAR }));
        }
        let is_exact = |window: Window| {
            history.floors.at(window.until) == 0
                && !inexact.iter().any(|it| it.extended(EFFECT_WITHIN).overlaps(window))
        };
        // The first entry is the skew that the clocks start with.
        let steady_until = faults.clock_shifts.get(1).map_or(Instant::FAR, |(at, _)| *at);
        // The guard may refuse every command for as long as a fault lasts.
        let may_refuse = !self.is_strict() && faults.has_absences();
        let expiry_lag = Duration::from_millis(if self.is_strict() { 0 } else { 100 });
        self.violations.extend(load.check(is_exact, steady_until, may_refuse, expiry_lag));
    }
}
