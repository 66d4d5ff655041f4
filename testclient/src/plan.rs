//! The `run` command: plans, which are lists of steps in a TOML file or shipped with the program.
//!
//! [`mod@file`] parses a plan, and [`course`] runs its steps, which have their own modules, to produce one
//! [`violet_results::result::RunResult`]. The servers are external, or Violet nodes that the run starts ([`targets`]).
//! Load comes from this process ([`crate::plan::orders::own`]) or from agents ([`crate::plan::agents`]).

pub mod agents;
mod arguments;
mod canary_keys;
mod conformance;
mod cost;
mod course;
mod estimate;
mod event_log;
mod fault_injector;
mod faults;
mod file;
mod grading;
mod live;
mod load_start;
mod loads;
mod orders;
mod preconditions;
mod repetitions;
mod rounds;
mod scaling;
mod search;
mod shipped;
mod step;
mod targets;
mod words;

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use violet_cli_support::text;
use violet_client::{Format, Refusal};
use violet_measure::wiping::Wiping;

/// The size limit of a plan file.
const PLAN_BYTES_MAX: usize = 4 << 20;

pub use self::arguments::RunPlanArguments;
use self::course::Course;
use self::file::Change;
pub use self::grading::grading;
use self::shipped::SHIPPED;
use self::step::{Kind, Plan};
use self::targets::TargetServers;
use crate::load::host;
use crate::recording;
use crate::servers::own::Home;
use agents::AgentPool;
use orders::Loader;
use orders::own::OwnLoader;
use orders::settings::Settings;
use violet_measure::batch;
use violet_measure::interrupt::Stop;
use violet_measure::load::{Ask, Call};
use violet_measure::machine::Ticks;
use violet_measure::values::Random;
use violet_measure::workload::ValueBytes;
use violet_results::reports;
use violet_results::reports::thresholds::{self, Threshold};
use violet_results::result::{Machine, RunResult};
use violet_results::table::Table;
use violet_results::words as figures;

/// Runs the command. Returns whether the run was complete and passed its checks.
///
/// # Errors
/// Wrong usage or a wrong plan, in one sentence.
pub fn run(arguments: &RunPlanArguments) -> Result<bool> {
    if arguments.list {
        print_list();
        return Ok(true);
    }
    let name = arguments.plan.as_deref().context("specify a built-in plan or a plan file; see run --list")?;
    let (file, text) = find(name)?;
    if arguments.show {
        // Tabs are kept, so that the output is still a valid plan.
        violet_cli_support::print!(
            "{}",
            text.split('\t').map(text::lines_shown).collect::<Vec<_>>().join("\t")
        );
        return Ok(true);
    }
    let changes = changes(arguments)?;
    let whole = file::parse(&file, &text, &changes)?;
    let mut plan = whole.clone();
    plan.skip(&arguments.skip)?;
    let thresholds = thresholds(&file, &whole, &plan, arguments)?;
    if arguments.agents.is_empty() {
        check_files(&plan)?;
    }
    if arguments.dry_run {
        let about = plan.description.replace('\n', " ");
        let colon = if about.is_empty() { "" } else { ": " };
        println!("{}{colon}{about}\n\n{}", plan.name, estimate::table(&plan));
        return Ok(true);
    }
    perform(arguments, &plan, &thresholds)
}

fn print_list() {
    let mut table = Table::new(&["plan", "what it does"], 2);
    for (name, text) in SHIPPED {
        let plan = file::parse(name, text, &[]);
        let about =
            plan.map_or_else(|error| format!("{error:#}"), |plan| plan.description.replace('\n', " "));
        table.row(vec![name.to_owned(), about]);
    }
    println!("{}", table.text());
}

/// Returns the display name and text of a built-in plan or plan file. A name with a dot or slash is always a path.
fn find(name: &str) -> Result<(String, String)> {
    let is_path = name.contains(['/', '.']);
    if let Some(text) = shipped::text(name).filter(|_| !is_path) {
        return Ok((shipped::file_name(name), text.to_owned()));
    }
    text::read(Path::new(name), PLAN_BYTES_MAX).map(|text| (name.to_owned(), text)).map_err(|error| {
        let names = SHIPPED.iter().map(|(name, _)| *name);
        match is_path || Path::new(name).exists() {
            true => anyhow!("cannot read the plan {error}"),
            false => {
                anyhow!("{name:?} is neither a built-in plan nor a file; {}", words::instead(name, names))
            }
        }
    })
}

fn changes(arguments: &RunPlanArguments) -> Result<Vec<Change>> {
    let given = arguments.changes.iter().map(|text| Change::parse(text));
    let nodes = arguments.nodes.map(|nodes| Change::parse(&format!("nodes={nodes}")));
    let failover =
        arguments.failover.then(|| Ok(Change { is_default: true, ..Change::parse("failover=true")? }));
    given.chain(nodes).chain(failover).collect()
}

/// The thresholds of the plan and of the command line. `whole` also has the skipped steps.
fn thresholds(file: &str, whole: &Plan, plan: &Plan, arguments: &RunPlanArguments) -> Result<Vec<Threshold>> {
    let of_plan = thresholds::parse_all(&plan.thresholds);
    let mut all = of_plan.with_context(|| format!("{file}: thresholds"))?;
    let is_skipped = |load: &str| whole.check_load(load).is_ok() && plan.check_load(load).is_err();
    all.retain(|threshold| !threshold.load().is_some_and(is_skipped));
    all.extend(thresholds::parse_all(&arguments.thresholds)?);
    for threshold in &all {
        if let Some(load) = threshold.load() {
            plan.check_load(load).with_context(|| format!("{file}: threshold {:?}", threshold.text()))?;
        }
    }
    Ok(all)
}

fn perform(arguments: &RunPlanArguments, plan: &Plan, thresholds: &[Threshold]) -> Result<bool> {
    violet_results::result_file::check_writable(&arguments.json)?;
    violet_results::result_file::check_writable(&arguments.load_start_file)?;
    arguments.outputs.check()?;
    let home = home(arguments, plan)?;
    let given = arguments.servers.as_deref().map(crate::settings::parse_servers).transpose()?;
    check_needs(plan, given.is_some(), home.is_some())?;
    let format = plan.format();
    // Agents send from other addresses, which the servers may treat differently.
    if let Some(servers) = given.as_ref().filter(|_| arguments.agents.is_empty()) {
        crate::session::watch::check_access(servers, format)?;
    }
    let stop = Stop::on_signals().context("cannot catch signals")?;
    let token = arguments.token_file.as_deref().map(crate::plan::agents::read_token).transpose()?;
    let mut own = OwnLoader::default();
    let mut pool = None;
    let mut machines = vec![host::this_machine()];
    if !arguments.agents.is_empty() {
        let met = AgentPool::meet(&arguments.agents, token.as_deref())?;
        met.warnings.iter().for_each(|warning| eprintln!("violet-testclient: {warning}"));
        machines = met.machines;
        pool = Some(met.pool);
    }
    let loader: &mut dyn Loader = match &mut pool {
        Some(pool) => pool,
        None => &mut own,
    };
    let result = first_result(arguments, plan, given.as_deref().unwrap_or_default(), machines);
    let mut result = result;
    if let Some(home) = &home {
        result.settings.insert("violet-binary".to_owned(), fingerprint(&home.violet)?);
    }
    let ticks = Ticks::now();
    let wiping = given.as_ref().map(|servers| Wiping::learn(servers, format, arguments.wiping.wipe));
    let wiping = wiping.transpose()?.unwrap_or(Wiping::Allowed);
    let asked = given.clone().unwrap_or_default();
    // Empty servers lose nothing by a trial WIPEOUT. If they refuse it, the steps remove their own keys.
    let refused = if wiping == Wiping::FoundEmpty { wipe_refusal(&asked, format)? } else { None };
    let wiping = if refused.is_some() { Wiping::Forbidden { keys: Some(0) } } else { wiping };
    let mut course = Course::new(plan, home, given.map(TargetServers::Given), loader, result, stop);
    course.wiping = wiping;
    course.may_stop = &arguments.may_stop;
    course.load_start_file = arguments.load_start_file.as_deref();
    let seed = course.result.seed;
    course.progress.line(&format!(
        "{}: {}, seed {seed}",
        plan.name,
        figures::several(plan.steps.len() as u64, "step", "steps")
    ));
    if !asked.is_empty() && (plan.cluster.data || !plan.cluster.settings.is_empty()) {
        let data = plan.cluster.data.then(|| "data".to_owned());
        let unused: Vec<String> = plan.cluster.settings.iter().cloned().chain(data).collect();
        let unused = unused.join(" ");
        course.progress.line(&format!("[cluster] is not applied to servers that already run: {unused}"));
    }
    course.run(refused.or_else(|| wiping.refusal()).as_deref());
    if wiping == Wiping::FoundEmpty {
        let everyone: Vec<usize> = (0..asked.len()).collect();
        for (server, what) in batch::wipe_out(&asked, &everyone, format)? {
            course.progress.line(&format!("at the end: WIPEOUT failed: {} {what}", asked[server]));
        }
    }
    let mut result = course.result;
    match &mut pool {
        Some(pool) => pool.ask_machines(&mut result.machines),
        None => result.machines.iter_mut().for_each(|machine| host::after(machine, ticks)),
    }
    finish(arguments, &mut result, thresholds)
}

/// Sends WIPEOUT once to each server, and describes the first refusal by access control.
fn wipe_refusal(servers: &[SocketAddr], format: Format) -> Result<Option<String>> {
    let (mut queue, mut refusal) = (0..servers.len(), None);
    let next = |_: &mut Vec<u8>| queue.next().map(|server| (Call { server, ask: Ask::Wipeout }, server));
    batch::run(servers, format, &[Duration::from_secs(1)], servers.len(), next, |server, end| {
        if end.status().and_then(Refusal::of).is_some() {
            let what = batch::failure_text(end.status());
            refusal.get_or_insert(format!("continuing without WIPEOUT: {} {what}", servers[server]));
        }
    })?;
    Ok(refusal)
}

/// The configuration for starting local nodes; `None` without `--violet`.
fn home(arguments: &RunPlanArguments, plan: &Plan) -> Result<Option<Home>> {
    let Some(violet) = &arguments.violet else { return Ok(None) };
    // A bare file name would be looked up in `PATH`.
    let whole = violet.canonicalize().with_context(|| format!("--violet {}", violet.display()))?;
    Ok(Some(Home {
        violet: whole,
        directory: arguments.dir.join(&plan.name),
        port: arguments.port,
        admin_port: None,
        settings: plan.cluster.settings.clone(),
        has_data: plan.cluster.data,
    }))
}

/// Checks the `value-bytes` files up front, because a step may read them long after the start.
fn check_files(plan: &Plan) -> Result<()> {
    let mut checked: Vec<&ValueBytes> = Vec::new();
    for step in &plan.steps {
        let value_bytes = &step.settings.value_bytes;
        if matches!(value_bytes, ValueBytes::File(_)) && !checked.contains(&value_bytes) {
            value_bytes.load().with_context(|| format!("{}: value-bytes", step.place))?;
            checked.push(value_bytes);
        }
    }
    Ok(())
}

/// Checks that the cluster has more nodes than any `faults` step has victims, because the first node is spared.
fn check_victims(plan: &Plan) -> Result<()> {
    for step in &plan.steps {
        if let Kind::Faults(kind) = &step.kind
            && plan.cluster.nodes <= kind.nodes
        {
            let reason = preconditions::too_few(plan, kind, &plan.cluster.nodes.to_string(), false);
            bail!("{}: {reason}", step.place);
        }
    }
    Ok(())
}

/// Checks that the plan has the servers or the binary that it needs, before anything is started.
fn check_needs(plan: &Plan, has_servers: bool, has_binary: bool) -> Result<()> {
    if !has_servers && !has_binary {
        bail!("specify the servers with --servers or VIOLET_SERVERS, or the violet binary with --violet");
    }
    if !has_servers {
        check_victims(plan)?;
    }
    let needs_binary = plan.steps.iter().find(|step| matches!(step.kind, Kind::Scaling(_)));
    match needs_binary {
        Some(step) if !has_binary => Err(anyhow!(
            "{}: scaling starts its own clusters; specify the violet binary with --violet",
            step.place
        )),
        _ => Ok(()),
    }
}

fn first_result(
    arguments: &RunPlanArguments,
    plan: &Plan,
    servers: &[SocketAddr],
    machines: Vec<Machine>,
) -> RunResult {
    let seed = arguments.seed.or(plan.seed).unwrap_or_else(Random::fresh_seed);
    RunResult {
        settings: settings_of(plan, !servers.is_empty()),
        machines,
        ..recording::begin(&plan.name, seed, servers)
    }
}

/// A SHA-256 prefix that identifies the build of a binary.
fn fingerprint(binary: &Path) -> Result<String> {
    let bytes = fs::read(binary).with_context(|| format!("--violet {}", binary.display()))?;
    let digest = Sha256::digest(bytes);
    Ok(format!("sha256 {}", digest.iter().take(8).map(|byte| format!("{byte:02x}")).collect::<String>()))
}

/// The plan's `[cluster]` table as settings of a result.
fn cluster_settings(plan: &Plan) -> BTreeMap<String, String> {
    let mut all = BTreeMap::from([
        ("cluster.nodes".to_owned(), plan.cluster.nodes.to_string()),
        ("cluster.settings".to_owned(), plan.cluster.settings.join(" ")),
    ]);
    all.extend(plan.cluster.data.then(|| ("cluster.data".to_owned(), "true".to_owned())));
    all
}

/// The settings to record in the result: each step's parameters and non-default load settings, and the cluster's if the run
/// starts one.
fn settings_of(plan: &Plan, has_given_servers: bool) -> BTreeMap<String, String> {
    let usual = serde_json::to_value(Settings::default()).unwrap_or_default();
    let starts_clusters = plan.steps.iter().all(|step| matches!(step.kind, Kind::Scaling(_)));
    let mut all =
        if has_given_servers && !starts_clusters { BTreeMap::new() } else { cluster_settings(plan) };
    for (index, step) in plan.steps.iter().enumerate() {
        let namesakes = plan.steps[..index].iter().filter(|other| other.name == step.name).count();
        let name =
            if namesakes == 0 { step.name.clone() } else { format!("{} ({})", step.name, namesakes + 1) };
        let (words, settings) = (step.kind.words(), serde_json::to_value(&step.settings).unwrap_or_default());
        let is_said =
            |value: &Value| !matches!(value, Value::Null | Value::Bool(false)) && *value != json!([]);
        let words = words.as_object().into_iter().flatten().filter(|(_, value)| is_said(value));
        let unusual = |(word, value): &(&String, &Value)| usual.get(word.as_str()) != Some(*value);
        let settings = settings.as_object().into_iter().flatten().filter(unusual);
        for (word, value) in settings.chain(words) {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            all.insert(format!("{name}.{word}"), text);
        }
    }
    all
}

/// Checks the thresholds, prints the summary and writes the reports. Returns whether the run passed.
fn finish(arguments: &RunPlanArguments, result: &mut RunResult, thresholds: &[Threshold]) -> Result<bool> {
    result.mark_faults();
    let found = thresholds::check_all(thresholds, result);
    result.checks.extend(found);
    let failed: Vec<&violet_results::result::Check> =
        result.checks.iter().filter(|check| check.passed == Some(false)).collect();
    let unknown = result.checks.iter().filter(|check| check.passed.is_none()).count();
    let passed = result.checks.len() - failed.len() - unknown;
    println!("\n{}", reports::summary(&result.name, result));
    let passed = figures::several(passed as u64, "check", "checks");
    println!("\n{passed} passed, {} failed, {unknown} undecided", failed.len());
    for check in &failed {
        println!("  FAIL {}: {}", check.name, check.seen);
    }
    if let Some(why) = &result.incomplete {
        println!("INCOMPLETE: {why}");
    }
    if let Some(path) = &arguments.json {
        violet_results::result_file::write_json(path, result)?;
    }
    reports::write(&arguments.outputs, &[(result.name.clone(), result.clone())])?;
    Ok(result.has_passed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_drills_that_differ_have_other_settings() {
        let plan = "name = \"a\"\n[[step]]\ndo = \"faults\"\nfault = \"kill\"\n\
                    [[step]]\ndo = \"faults\"\nfault = \"suspend\"\nkeys = 7\n";
        let plan = file::parse("x", plan, &[]).unwrap();
        let settings = settings_of(&plan, true);
        assert!(
            settings_of(&plan, false).contains_key("cluster.settings")
                && !settings.contains_key("cluster.settings")
        );
        let said = |name: &str| settings.get(name).map(String::as_str);
        assert_eq!((said("faults.fault"), said("faults (2).fault")), (Some("kill"), Some("suspend")));
        assert_eq!((said("faults.seconds-down"), said("faults (2).keys")), (Some("10.0"), Some("7")));
        assert_eq!((said("faults.restart"), said("faults.keys")), (None, None), "what is usual is not said");
    }

    #[test]
    fn a_threshold_for_a_load_that_no_step_makes_is_named_before_the_start() {
        let plan = "name = \"a\"\n[[step]]\ndo = \"grid\"\ncells = [\"R16\"]\n\
                    [[step]]\ndo = \"load\"\nname = \"open\"\nrates = [5, 6]\n";
        let plan = file::parse("x", plan, &[]).unwrap();
        for name in ["R16", "open", "open 5/s", "open · 5.00 /s"] {
            assert!(plan.check_load(name).is_ok(), "{name}");
        }
        assert_eq!(
            plan.check_load("R17").unwrap_err().to_string(),
            "no step has a load named \"R17\"; did you mean \"R16\"?"
        );
        assert!(plan.check_load("R1").is_err() && plan.check_load("opening").is_err());
    }

    #[test]
    fn a_step_may_be_skipped_by_both_kind_and_name() {
        let mut plan = file::parse("x", shipped::text("grade-2023").unwrap(), &[]).unwrap();
        plan.skip(&["capacity", "full"].map(str::to_owned)).unwrap();
        assert!(plan.steps.iter().all(|step| step.kind_name != "capacity"));
    }

    #[test]
    fn skip_takes_a_list_and_advice_matches_every_advice_step() {
        for name in ["grade-2016", "grade-2023"] {
            let mut plan = file::parse("x", shipped::text(name).unwrap(), &[]).unwrap();
            plan.skip(&["advice,grid".to_owned()]).unwrap();
            assert!(plan.steps.iter().all(|step| !step.kind.is_advice() && step.kind_name != "grid"));
        }
    }
}
