//! Generated scripts: a few nodes, a few writes and overlapping faults, checked by the [oracle](crate::checks::oracle).
//!
//! A seed draws a `Plan`, which is rendered as an ordinary [script](crate::runs::script) and played. A plan that fails is shrunk.
//! For a new kind of step, add a `Step` and its commands in `plan.rs`, and a row to `KINDS` in `draw.rs`.
//!
//! A script overlaps crashes, power cuts, SIGTERM, pauses, network partitions and blocked TCP,
//! usually on three to five nodes. It adds what operators do, such as joins, leaves, restores,
//! loads and rolling restarts. The settings, sites, links and clock offsets are drawn
//! independently. Some scripts end with lasting cut links or a compound fault. A rare one restarts
//! six nodes under steady writes, to fill the receipt table.
//!
//! Clients write a key at most three times, so that an overwrite rarely hides a loss. Where the
//! model is regular, the other replicas must return a write once it is acknowledged. No read may
//! return an expired or refused item. After the faults, the cluster must converge, and no node may
//! have lost a write or revived a key.
//!
//! The oracle first judges a read without any exception. If that fails, it counts a minimal set of
//! exceptions that allows the read.
//!
//! The summary line `revivals:` covers the scripts in the `available` mode with `memory=short`. It
//! gives the share in which `verify` found a value that a delete or an expired item had replaced.
//! It leaves out a delete that answered `NOT_FOUND` on a full node, which `no-tombstone` counts.
//!
//! Invariant: the text of a script determines its run and its verdict, so `violet sim --script` repeats both.

mod cluster;
mod draw;
mod plan;
mod shrink;

pub use cluster::Cluster;

use crate::checks::checker::{Findings, Violation};
use crate::checks::oracle::{Reply, UsageTotals};
use crate::faults::Tally;
use crate::faults::profile::FaultProfile;
use crate::runs::many::catch_panic;
use crate::runs::script::{self, Played};
use crate::runs::swarm::{Options, Run};
use crate::world::{BEGIN, World};

/// The script of a seed.
#[must_use]
pub fn script_of(options: &Options, profile: FaultProfile) -> String {
    draw::plan(options, profile).render()
}

/// Plays the script of a seed.
#[must_use]
pub fn run(options: &Options, profile: FaultProfile) -> Run {
    let plan = draw::plan(options, profile);
    let blank = Run::blank(options.seed, profile, plan.cluster.nodes, plan.cluster.features.clone());
    let is_short = plan.cluster.is_short() && !plan.cluster.is_strict();
    let play = |text: &str, is_traced| match catch_panic(|| script::run(text, options.bugs, is_traced)) {
        Ok(Ok(Played { transcript, world: Some(world) })) => {
            Run { script: transcript, ..sum_up(world, blank.clone(), is_short) }
        }
        Ok(played) => panic!("a generated script is invalid: {:?}\n{text}", played.err()),
        Err(story) => {
            let violations = vec![Violation { claim: "nothing panics", story }];
            Run {
                script: text.into(),
                findings: Findings { violations, ..Findings::default() },
                ..blank.clone()
            }
        }
    };
    let claim_of = |run: &Run| run.findings.violations.first().map(|violation| violation.claim);
    let mut run = play(&plan.render(), options.is_traced);
    match claim_of(&run) {
        None => run.script.clear(),
        Some(claim) if options.shrinks => {
            let shrunk = shrink::shrink(plan, |text| claim_of(&play(text, false)) == Some(claim));
            run.script = play(&shrunk.render(), false).script;
        }
        Some(_) => {}
    }
    run
}

fn sum_up(world: World, blank: Run, is_short: bool) -> Run {
    let count = |names: &[&str]| {
        world.journal.iter().filter(|(_, line)| names.iter().any(|it| line.starts_with(it))).count() as u64
    };
    let writes = || world.checked.writes.values().flatten();
    Run {
        counts: world.network.counts(),
        tally: Tally {
            pauses: count(&["pause"]),
            crashes: count(&["crash", "terminate", "restore"]),
            power_cuts: count(&["power"]),
            disks_lost: count(&["disk"]),
            splits: count(&["partition", "cut"]),
            joins: count(&["join"]),
            leaves: count(&["leave"]),
            ..Tally::default()
        },
        datagrams: world.datagrams,
        simulated: world.now.since(BEGIN),
        trace_hash: world.trace_hash(),
        findings: Findings {
            ops: writes().count() + world.checked.reads,
            unanswered: writes().filter(|write| write.reply == Reply::Unknown).count(),
            pruned: world.prune_audit.checked,
            script_reads: world.checked.reads,
            exceptions: UsageTotals::of_script(&world.checked.usage, is_short),
            evictions: world.history.floors.evictions,
            violations: world.violations,
            ..Findings::default()
        },
        ..blank
    }
}
