//! The conformance stages, in the order in which they run, and what each needs.

mod as_graded;
mod at_most_once;
mod basics;
mod capacity;
mod consistency;
mod distinct_ids;
mod faults;
mod grading;
mod identity;
mod key_identity;
mod keys;
mod limits;
mod malformed;
mod runner;
mod siblings;
mod storage;
mod wipeout;

use violet_client::Format;

use crate::session::cluster::{Cluster, Finding, StageResult, Year};
pub use grading::Grading;
pub use runner::{Outcome, Runner};

/// The stages that show that PUT, GET and REMOVE work.
const BASICS: [&str; 5] = ["basics-first", "basics-random", "versions", "overwrite", "remove"];

/// The stages for the three ways in which a retry can arrive.
const RETRY_WAYS: &[&str] = &["at-most-once", "at-most-once-port", "at-most-once-server"];

/// The command-line flag that a stage requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// No flag: the stage neither pauses, fills nor kills servers.
    Nothing,
    /// `--suspend`.
    Suspend,
    /// `--destructive`.
    Destructive,
}

/// One conformance stage.
#[derive(Clone, Copy, Debug)]
pub struct Stage {
    /// Its name on the command line.
    pub name: &'static str,
    /// What it shows, in one line.
    pub about: &'static str,
    /// The only format that it makes sense in; `None` for both.
    pub only: Option<Format>,
    /// The switch that it needs.
    pub needs: Needs,
    /// Whether the stage is skipped unless the servers may be wiped.
    pub wipes: bool,
    /// Whether it relies on the stages in [`BASICS`].
    needs_basics: bool,
    /// Other stages that it relies on.
    after: &'static [&'static str],
    /// Earlier stages whose subjects it tests again, so that a plan that runs it also grades those. It relies on
    /// them too.
    pub covers: &'static [&'static str],
    /// The function that runs the stage.
    pub run: fn(&mut Cluster) -> StageResult,
}

const fn stage(name: &'static str, about: &'static str, run: fn(&mut Cluster) -> StageResult) -> Stage {
    Stage {
        name,
        about,
        only: None,
        needs: Needs::Nothing,
        wipes: false,
        needs_basics: true,
        after: &[],
        covers: &[],
        run,
    }
}

impl Stage {
    const fn only(mut self, format: Format) -> Self {
        self.only = Some(format);
        self
    }

    const fn needs(mut self, needs: Needs) -> Self {
        self.needs = needs;
        self
    }

    const fn wipes(mut self) -> Self {
        self.wipes = true;
        self
    }

    const fn without_basics(mut self) -> Self {
        self.needs_basics = false;
        self
    }

    const fn after(mut self, names: &'static [&'static str]) -> Self {
        self.after = names;
        self
    }

    const fn covers(mut self, names: &'static [&'static str]) -> Self {
        self.covers = names;
        self
    }

    /// Whether a failure of the named stage would make this one's result misleading.
    fn depends_on(&self, name: &str) -> bool {
        self.after.contains(&name)
            || self.covers.contains(&name)
            || (self.needs_basics && BASICS.contains(&name))
    }

    /// Whether this stage tests more than the grader of `year` did.
    pub fn is_stricter_than(&self, year: Year) -> bool {
        as_graded::test(self.name, year).is_some()
    }

    /// Runs the stage, or only its graded part if the cluster has a grader for its format.
    fn execute(&self, cluster: &mut Cluster) -> StageResult {
        let grader = cluster.overrides.grader.filter(|year| year.format() == cluster.format);
        let outcome = grader.and_then(|year| as_graded::test(self.name, year)).unwrap_or(self.run)(cluster);
        let trail = cluster.trail.take();
        outcome.map_err(|finding| if 1 < cluster.servers.len() { trail.explain(finding) } else { finding })
    }

    /// Why this stage is not run; `None` when it is.
    pub fn reason_to_skip(&self, cluster: &Cluster) -> Option<Finding> {
        let skip = |text: &str| Some(Finding::Skip(text.to_owned()));
        match (self.only, self.needs) {
            (Some(only), _) if only != cluster.format => skip("not supported in this format"),
            (_, Needs::Suspend) if !cluster.options.suspend => skip("needs --suspend"),
            (_, Needs::Destructive) if !cluster.options.destructive => skip("needs --destructive"),
            _ if self.wipes => cluster.wiping.refusal().map(Finding::Skip),
            _ => None,
        }
    }
}

/// All stages, each after those that it depends on, so that a defect first fails the stage that is about it. Those that
/// harm the cluster come last.
pub const STAGES: &[Stage] = &[
    stage("alive", "every server passes a health check", basics::alive).without_basics(),
    stage(
        "basics-first",
        "PUT GET REMOVE GET with small to largest values through the first server",
        basics::through_first,
    )
    .without_basics(),
    stage("basics-random", "the same through random servers", basics::through_random)
        .without_basics()
        .after(&["basics-first"]),
    stage(
        "versions",
        "any version number is stored, and the latest PUT wins regardless of it",
        basics::versions,
    )
    .without_basics()
    .after(&["basics-first", "basics-random"])
    .only(Format::Protobuf),
    stage("overwrite", "a second PUT replaces the first, longer or shorter", basics::overwrite)
        .without_basics()
        .after(&["basics-first", "basics-random"]),
    stage(
        "distinct-ids",
        "requests with different ids are all executed, however similar",
        distinct_ids::distinct_ids,
    )
    .without_basics()
    .after(&["basics-first", "basics-random", "versions", "overwrite"]),
    stage("remove", "a removed key is gone, and a second REMOVE returns \"no such key\"", basics::remove)
        .without_basics()
        .after(&["basics-first", "basics-random"]),
    stage(
        "reply-form",
        "one reply per datagram, with the request id and every field that old clients require",
        identity::reply_form,
    )
    .without_basics(),
    stage("loss", "almost no request is lost under light load", identity::loss)
        .without_basics()
        .after(&["alive", "distinct-ids"]),
    stage("empty-value", "an empty value: stored in protobuf, refused with 6 in raw", limits::empty_value),
    stage("invalid-command", "unknown commands get code 5", basics::invalid_command).without_basics(),
    stage(
        "key-limits",
        "keys of 1 and 32 bytes work, every byte counts, longer ones get code 6",
        limits::keys,
    ),
    stage("value-limits", "the longest value works, longer ones get 7 (protobuf) or 6 (raw)", limits::values),
    stage("storage", "500 keys from concurrent clients each keep their own value", storage::storage)
        .after(&["distinct-ids"]),
    stage("at-most-once", "a retry from the same socket is not executed again", at_most_once::same_socket)
        .after(&["distinct-ids"]),
    stage("at-most-once-port", "the same from a new source port", at_most_once::new_port)
        .after(&["at-most-once"]),
    stage("at-most-once-server", "the same through another server", at_most_once::other_server)
        .after(&["at-most-once", "at-most-once-port"]),
    stage("at-most-once-later", "the same two seconds later, all three ways", at_most_once::later)
        .after(&["storage"])
        .covers(RETRY_WAYS),
    stage("at-most-once-busy", "the same after a thousand other PUTs", at_most_once::after_many_puts)
        .after(&["storage"])
        .covers(RETRY_WAYS),
    stage(
        "at-most-once-racing",
        "concurrent duplicates of a request are executed once",
        at_most_once::racing,
    )
    .after(&["at-most-once", "at-most-once-server"]),
    stage(
        "id-reuse",
        "a reused request id with a different payload is a new request",
        at_most_once::id_reuse,
    )
    .after(&["storage"]),
    stage(
        "read-your-writes",
        "PUT, overwrite and REMOVE are immediately visible through every server",
        consistency::read_your_writes,
    )
    .after(&["storage"]),
    stage("wipeout", "concurrent WIPEOUTs remove every key, and none reappears", wipeout::wipeout)
        .after(&["storage"])
        .wipes(),
    stage("wipeout-retry", "a retried WIPEOUT does not delete newer data", wipeout::retry)
        .after(&["wipeout", "at-most-once", "at-most-once-port"])
        .wipes(),
    stage("malformed", "corrupt, truncated, padded and random datagrams do no harm", malformed::malformed),
    stage(
        "crash-test",
        "concurrent PUT, GET, REMOVE and WIPEOUT cause no wrong value and no crash",
        consistency::crash_test,
    )
    .after(&["wipeout", "read-your-writes"])
    .wipes(),
    stage("pid", "GETPID returns each server's own process id", identity::pid).without_basics(),
    stage(
        "membership-count",
        "every server reports the exact number of live servers",
        identity::membership_count,
    )
    .without_basics(),
    stage("membership-list", "optional extension: the member list (0x22)", identity::membership_list)
        .without_basics(),
    stage("stats", "optional extension: the statistics (0x23)", identity::stats).without_basics(),
    stage(
        "siblings",
        "optional extension: concurrent writes are kept as siblings until resolved (0x25, 0x26)",
        siblings::siblings,
    ),
    stage("siblings-large", "optional extension: the same with 45,000 bytes in one reply", siblings::large)
        .after(&["siblings"]),
    stage(
        "suspend",
        "no acknowledged write lost or stale while servers are paused and after they resume",
        faults::suspend,
    )
    .after(&["read-your-writes"])
    .needs(Needs::Suspend),
    stage(
        "capacity",
        "a full server reports out of space, stays up, and accepts writes again after REMOVEs",
        capacity::capacity,
    )
    .after(&["wipeout"])
    .wipes()
    .needs(Needs::Destructive),
    stage("crash", "no acknowledged write lost or stale when servers die under load", faults::crash)
        .after(&["read-your-writes"])
        .needs(Needs::Destructive),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_precondition_is_an_earlier_stage() {
        for (index, stage) in STAGES.iter().enumerate() {
            for name in
                stage.after.iter().chain(stage.covers).chain(BASICS.iter().filter(|_| stage.needs_basics))
            {
                assert!(
                    STAGES[..index].iter().any(|earlier| earlier.name == *name),
                    "{}: {name}",
                    stage.name
                );
            }
        }
    }
}
