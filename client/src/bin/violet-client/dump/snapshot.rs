//! `violet-client snapshot`: copies the pinned logs of all live members into a directory.
//!
//! A snapshot is a dump ([`files::RECORDS`]) and a manifest with its length and hash ([`manifest`]). [`files`] writes it
//! durably, and [`stored`] verifies and reads it. The protocol is in [`violet_client::members::snapshot`].

mod bar;
mod failover;
mod files;
mod manifest;
pub mod stored;

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::SnapshotArguments;
use super::cluster::{Cluster, live_nodes};
use super::progress::{Progress, say};
use crate::interrupt::Interrupt;
use crate::report::Failure;
use bar::Bar;
use failover::{Failover, Setback};
use files::Target;
use violet_client::members::dump_writer::has_value;
use violet_client::members::snapshot::{Ask, Error, Refusal, Snapshot, Step};
use violet_client::{Client, Placement};

/// How often a member is asked whether it has written its log, and for how long in one attempt.
const POLL_EVERY: Duration = Duration::from_millis(5);
const PIN_WAIT_MAX: Duration = Duration::from_secs(10);
/// The interval between pin renewals, well within the 30 s after which a node drops an unused pin.
const RENEW_EVERY: Duration = Duration::from_secs(5);

/// Takes a snapshot. After a failure or Ctrl-C the directory is as it was before.
pub fn snapshot(client: &mut Client, list: &str, arguments: &SnapshotArguments) -> Result<(), Failure> {
    files::check_unused(&arguments.directory)?;
    let cluster = Cluster::connect(client, arguments.options.key.read_for_backup(list)?, &arguments.options)?;
    let mut failover = Failover::new(Duration::from_secs(arguments.options.wait_seconds));
    let mut pinned = pin(&cluster, &[])?;
    let mut interrupt = Interrupt::catch();
    loop {
        let Err(setback) = pinned.and_then(|pinned| copy(&cluster, &pinned, arguments, &mut interrupt))
        else {
            return Ok(());
        };
        let pause = failover.on_setback(Instant::now(), setback);
        if interrupt.sleep(pause.as_ref().copied().unwrap_or_default()) {
            say("interrupted; no snapshot was written");
            interrupt.deliver();
            return Err(Failure::NotReached("interrupted".into()));
        }
        pause.map_err(|error| failure(error, arguments))?;
        pinned = pin(&cluster, failover.skipped())?;
    }
}

/// Writes the snapshot while another thread renews its pins, and releases them.
fn copy(
    cluster: &Cluster<'_>,
    snapshot: &Snapshot,
    arguments: &SnapshotArguments,
    interrupt: &mut Interrupt,
) -> Result<(), Setback> {
    let progress = Progress::new(arguments.options.rate);
    let result = std::thread::scope(|scope| {
        let (_running, stopped) = mpsc::channel::<()>();
        scope.spawn(move || {
            while stopped.recv_timeout(RENEW_EVERY) == Err(RecvTimeoutError::Timeout) {
                snapshot.renew(&mut ask(cluster));
            }
        });
        failover::attribute(&mut ask(cluster), |ask| write(ask, snapshot, arguments, &progress, interrupt))
    });
    snapshot.release(&mut ask(cluster));
    result.inspect(|()| say(&format!("wrote {}: {}", arguments.directory.display(), progress.summary())))
}

fn ask(cluster: &Cluster<'_>) -> impl FnMut(SocketAddr, &[u8]) -> io::Result<Vec<u8>> {
    |node, request| cluster.with(node, |connection| connection.snapshot(request))
}

/// Pins the logs under one layout, retrying while the cluster changes.
fn pin(cluster: &Cluster<'_>, skipped: &[SocketAddr]) -> Result<Result<Snapshot, Setback>, Failure> {
    let is_transient = |error: &Error| match error {
        Error::Refused(_, refusal) => !matches!(refusal, Refusal::NoLog | Refusal::HasBackups),
        Error::NoCompleteCopy(_) => skipped.is_empty(),
        _ => true,
    };
    let pinned = cluster.retry(|placement, _| match pin_once(cluster, placement, skipped) {
        Err(Setback { error, sick_member: None }) if is_transient(&error) => Err(io::Error::other(error)),
        result => Ok(result),
    });
    pinned.map_err(|error| Failure::NotReached(format!(
            "no snapshot was written: {error}. Try again when 'top' shows a settled cluster, or raise --wait-seconds"
    )))
}

fn pin_once(
    cluster: &Cluster<'_>,
    placement: &Placement,
    skipped: &[SocketAddr],
) -> Result<Snapshot, Setback> {
    let id = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), std::process::id());
    let members: Vec<_> = live_nodes(placement).collect();
    let mut snapshot =
        Snapshot::new(id, placement.version(), placement.partitions(), &members).skipping(skipped);
    let started = Instant::now();
    let pinned = await_pins(&mut snapshot, &mut ask(cluster), || {
        std::thread::sleep(POLL_EVERY);
        started.elapsed()
    });
    pinned.map(|()| snapshot)
}

/// Polls until all logs are pinned, and releases them on failure. `pause` sleeps, and returns the time waited so far.
fn await_pins(
    snapshot: &mut Snapshot,
    ask: Ask<'_>,
    mut pause: impl FnMut() -> Duration,
) -> Result<(), Setback> {
    let setback = loop {
        match failover::attribute(ask, |ask| snapshot.pin(ask)) {
            Ok(None) => return Ok(()),
            Ok(Some(_)) if pause() < PIN_WAIT_MAX => {}
            Ok(Some(node)) => {
                let error = Error::Io(io::Error::other(format!("{node}: its disk is not keeping up")));
                break Setback { error, sick_member: Some(node) };
            }
            Err(setback) => break setback,
        }
    };
    snapshot.release(ask);
    Err(setback)
}

fn write(
    ask: Ask<'_>,
    snapshot: &Snapshot,
    arguments: &SnapshotArguments,
    progress: &Progress,
    interrupt: &mut Interrupt,
) -> Result<(), Error> {
    let mut target = Target::create(&arguments.directory).map_err(Error::Output)?;
    let mut bar = Bar::on_terminal();
    snapshot.copy_with_scratch(ask, &|| files::scratch(&arguments.directory), &mut |step| {
        match step {
            Step::Listed(fraction) => bar.show("reading logs", fraction),
            Step::Fetched(record, fraction) if has_value(record) => {
                bar.show("copying values", fraction);
                target.push(record)?;
                progress.pace(1);
            }
            Step::Fetched(..) => {}
        }
        if interrupt.sleep(Duration::ZERO) { Err(ErrorKind::Interrupted.into()) } else { Ok(()) }
    })?;
    target.commit(snapshot.time(), snapshot.members().count()).map_err(Error::Output)
}

fn failure(error: Error, arguments: &SnapshotArguments) -> Failure {
    let message = format!("no snapshot was written: {error}");
    match error {
        Error::Output(error) => {
            let directory = arguments.directory.display();
            Failure::Usage(format!("no snapshot was written: cannot write to {directory}: {error}"))
        }
        Error::Refused(..) => Failure::Refused(message),
        _ => Failure::NotReached(format!("{message}. Run the same command again")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use violet_client::members::snapshot::{ACCEPTED, Action, PinStatus, Request};

    /// Pins a member that writes its log after this time. Returns the result and the last request.
    fn pin_written_after(written_after: Duration) -> (Result<(), String>, Option<Action>) {
        let (waited, mut last) = (Cell::new(Duration::ZERO), None);
        let mut ask = |_, request: &[u8]| {
            last = Request::decode(request).map(|request| request.action);
            let (pinned, mut response) = ((written_after <= waited.get()).then_some(0..1), vec![ACCEPTED]);
            PinStatus { layout: 1, time: 1, purged_until: 0, pinned, complete: vec![true] }
                .encode(&mut response);
            Ok(response)
        };
        let mut snapshot = Snapshot::new(7, 1, 1, &[([127, 0, 0, 1], 1).into()]);
        let result = await_pins(&mut snapshot, &mut ask, || {
            waited.set(waited.get() + POLL_EVERY);
            waited.get()
        });
        (result.map_err(|setback| setback.error.to_string()), last)
    }

    #[test]
    fn a_pin_that_is_not_granted_in_time_is_released() {
        assert_eq!(pin_written_after(PIN_WAIT_MAX - POLL_EVERY), (Ok(()), Some(Action::Renew)));
        let late = Err("127.0.0.1:1: its disk is not keeping up".into());
        assert_eq!(pin_written_after(PIN_WAIT_MAX + POLL_EVERY), (late, Some(Action::Release)));
    }
}
