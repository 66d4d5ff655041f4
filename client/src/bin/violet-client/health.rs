//! `violet-client health`: one verdict for scripts and people, by the rules that `top` and the web page use.

use std::thread;
use std::time::{Duration, Instant};

use super::report::{Failure, Report};
use serde_json::json;
use violet_client::Client;
use violet_client::overview::{Cluster, Health, State, Warning, Watcher};

const POLL_EVERY: Duration = Duration::from_millis(500);
/// The longest `--wait`: a day.
const WAIT_SECONDS_MAX: u64 = 86_400;

/// Its options.
#[derive(Debug, clap::Args)]
pub struct HealthArguments {
    /// Poll for up to this many seconds until the cluster is healthy
    #[arg(long, value_name = "SECONDS", default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=WAIT_SECONDS_MAX))]
    wait: u64,
}

/// Polls until there is no problem or the wait is over, and reports the last poll.
pub fn run(report: &mut Report, arguments: &HealthArguments, client: &mut Client) -> Result<(), Failure> {
    let deadline = Instant::now() + Duration::from_secs(arguments.wait);
    loop {
        // A watcher keeps its first list of members if no node answers, and that must fail here.
        let mut watcher = Watcher::default();
        let polled = watcher.look_at_all(client).map_err(Failure::from);
        let is_final = match &polled {
            Ok(_) => watcher.health().warnings().is_empty(),
            Err(failure) => !failure.may_pass(),
        };
        if is_final || deadline <= Instant::now() {
            return print(report, &polled?, watcher.health());
        }
        thread::sleep(POLL_EVERY);
    }
}

fn print(report: &mut Report, cluster: &Cluster, health: &Health) -> Result<(), Failure> {
    let (problems, mode) = (health.warnings(), health.mode());
    let verdict = if problems.is_empty() { "healthy" } else { "unhealthy" };
    let alive =
        cluster.alive() - cluster.members.iter().filter(|member| member.state == State::Silent).count();
    let mut text = format!("{verdict}: {alive} of {} members alive", cluster.expected());
    text.extend(mode.iter().map(|mode| format!("; mode: {mode}")));
    for Warning { name, level, text: cause, remedy, .. } in &problems {
        text += &format!("\n{} [{name}] {cause}\n  {remedy}", level.name());
    }
    // A single node is a valid cluster, so this is no problem.
    let missing = health.missing_replicas();
    let too_few = missing.map(|(placed, wanted)| {
        format!("too few members for all replicas, so each key has {placed} of {wanted}")
    });
    let notes = [
        health.loss_note(),
        too_few,
        health.pair_note(),
        note_on_sites(health),
        health.slow_start_note(),
        health.tuning_note(),
        health.pruning_note(),
        // The versions come from the network.
        health.version_note().map(|note| note.replace(char::is_control, "")),
    ];
    let notes = notes.into_iter().flatten().chain(health.fallback_notes()).chain(health.access_notes());
    let notes = Vec::from_iter(notes.chain(health.shedding_notes()));
    text.extend(notes.iter().map(|note| format!("\nnote: {note}")));
    let object = json!({
        "outcome": if problems.is_empty() { "success" } else { "unhealthy" },
        "healthy": problems.is_empty(),
        "mode": mode,
        "members_alive": alive,
        "members_expected": cluster.expected(),
        "missing_replicas": missing.map_or(0, |(placed, wanted)| wanted - placed),
        "site_loss_fits": health.site_loss_fits(),
        "retained_members": health.retained_members(),
        "settled": cluster.is_settled(),
        "shedding": health.shedding(),
        "notes": notes,
        "problems": problems.iter().map(Warning::to_json).collect::<Vec<_>>(),
    });
    report.verdict(problems.is_empty(), &text, object)
}

fn note_on_sites(health: &Health) -> Option<String> {
    let sites = health.site_loss_fits();
    let too_large: Vec<_> = sites.iter().filter(|(_, fits)| !**fits).map(|(site, _)| *site).collect();
    if 0 < health.retained_members() {
        Some("the copies of the members that are down do not fit on the others; add capacity before you forget them".into())
    } else if too_large.is_empty() {
        (!sites.is_empty()).then(|| "the loss of any one site fits on the others".into())
    } else {
        Some(format!(
            "the loss of site {} would not fit on the others, so its copies would not be replaced",
            too_large.join(" or ")
        ))
    }
}
