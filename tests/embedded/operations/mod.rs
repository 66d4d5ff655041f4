//! Every operation, through every entry point, in every mode, in virtual time. [`table`] has the expected outcomes.
//!
//! Each entry point takes a key of its own through each case. If it refuses a step or cannot express it, another protocol
//! does that step, so the cases also mix protocols on one key. A case ends at a step that the mode refuses.
//!
//! Beside each reply, this checks that the replicas agree, and that neither a refusal nor a retry writes anything.

mod caller;
mod cluster;
mod datagram;
mod entry;
mod memcached;
mod operation;
mod table;

use caller::{Call, Caller};
use cluster::Cluster;
use entry::{PROTOCOLS, ROLES};
use operation::{Operation, Outcome};
use table::{Case, Mode, Step, refusal_of_mode, refusal_of_protocol};
use violet::metrics::Metric;

fn check(mode: &Mode) {
    let mut cluster = Cluster::start(mode);
    let failures: Vec<String> =
        table::cases().iter().filter_map(|case| run_case(&mut cluster, mode, case).err()).collect();
    assert!(failures.is_empty(), "{mode:?}\n{}", failures.join("\n"));
    assert_eq!(0 < cluster.total(Metric::Forwarded), 1 < mode.nodes);
    assert_eq!(0 < cluster.total(Metric::ColdReads), mode.settings.contains("values=disk"));
}

/// A request, and what must come of it.
struct Expectation {
    /// The index of its sender.
    caller: usize,
    call: Call,
    outcome: Outcome,
    is_retry: bool,
}

fn run_case(cluster: &mut Cluster, mode: &Mode, case: &Case) -> Result<(), String> {
    let mut callers = Vec::new();
    for protocol in PROTOCOLS {
        callers.extend(
            ROLES.into_iter().filter_map(|role| Caller::new(cluster, protocol, role, case.key_bytes)),
        );
    }
    for (number, step) in (1..).zip(&case.steps) {
        if let Operation::WaitSeconds(seconds) = step.operation {
            cluster.wait(seconds);
            continue;
        }
        run_step(cluster, mode, step, &mut callers)
            .map_err(|failures| format!("{}, step {number}:\n{failures}", case.name))?;
        if refusal_of_mode(mode, &step.operation).is_some() {
            break;
        }
    }
    Ok(())
}

fn run_step(cluster: &mut Cluster, mode: &Mode, step: &Step, callers: &mut [Caller]) -> Result<(), String> {
    let outcome = refusal_of_mode(mode, &step.operation).map_or(step.outcome.clone(), Outcome::Refused);
    let (mut refusals, mut requests, mut retries) = (Vec::new(), Vec::new(), Vec::new());
    for (index, caller) in callers.iter_mut().enumerate() {
        let expect = |call, outcome| Expectation { caller: index, call, outcome, is_retry: false };
        if let Some(status) = refusal_of_protocol(caller.protocol, step) {
            let call = caller.encode(caller.protocol, step.operation);
            refusals.extend(call.map(|call| expect(call, Outcome::Refused(status))));
        }
        let mut accepting = [caller.protocol]
            .into_iter()
            .chain(PROTOCOLS)
            .filter(|it| refusal_of_protocol(*it, step).is_none());
        let Some(call) = accepting.find_map(|protocol| caller.encode(protocol, step.operation)) else {
            assert!(matches!(outcome, Outcome::Refused(_)), "no protocol accepts {:?}", step.operation);
            continue;
        };
        if call.protocol == caller.protocol
            && let Some(retry) = call.retry(mode.nodes)
        {
            retries.push(Expectation { is_retry: true, ..expect(retry, outcome.clone()) });
        }
        requests.push(expect(call, outcome.clone()));
    }
    [refusals, requests, retries].iter().try_for_each(|expectations| verify(cluster, callers, expectations))
}

/// Sends the requests at once. The error has a line for each that has gone wrong.
fn verify(cluster: &mut Cluster, callers: &mut [Caller], expectations: &[Expectation]) -> Result<(), String> {
    let before: Vec<_> = callers.iter().map(|caller| cluster.versions(&caller.subject.key())).collect();
    let replies = cluster.exchange(expectations.iter().map(|it| it.call.transmission.clone()).collect());
    let mut failures = String::new();
    for (expected, reply) in expectations.iter().zip(replies) {
        let caller = &mut callers[expected.caller];
        let outcome = caller.decode(&expected.call, &reply);
        let versions = cluster.versions(&caller.subject.key());
        // Removing a missing key may store a tombstone.
        let may_write =
            !expected.is_retry && matches!(outcome, Outcome::Done | Outcome::Number(_) | Outcome::Missing);
        let failure = if outcome != expected.outcome {
            format!(
                "expected {:.100}, got {:.200}",
                format!("{:?}", expected.outcome),
                format!("{outcome:?}")
            )
        } else if versions.iter().any(|version| *version != versions[0]) {
            format!("the replicas differ: {versions:?}")
        } else if !may_write && versions != before[expected.caller] {
            format!("it has changed {:?} to {versions:?}", before[expected.caller])
        } else {
            continue;
        };
        let retry = if expected.is_retry { ", retried" } else { "" };
        let protocol = if expected.is_retry { caller.protocol } else { expected.call.protocol };
        failures += &format!("  {protocol:?} at {:?}{retry}: {failure}\n", caller.role);
    }
    if failures.is_empty() { Ok(()) } else { Err(failures) }
}
