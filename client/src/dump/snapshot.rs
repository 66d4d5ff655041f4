//! `violet-client snapshot`: copies the pinned logs of all live members into a directory.
//!
//! A snapshot is a dump ([`files::RECORDS`]) and a manifest with its length and hash ([`manifest`]). [`files`] writes it
//! durably, and [`stored`] verifies and reads it. The protocol is in [`violet_client::members::snapshot`].

mod bar;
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
use files::Target;
use violet_client::members::dump_writer::has_value;
use violet_client::members::snapshot::{Ask, Error, Refusal, Snapshot, Step};
use violet_client::{Client, Placement};

/// How often a member is asked whether it has written its log, and for how long in one attempt.
const POLL_EVERY: Duration = Duration::from_millis(5);
const PIN_WAIT_MAX: Duration = Duration::from_secs(10);
/// Well within the 30 s after which a node drops an unused pin.
const RENEW_EVERY: Duration = Duration::from_secs(5);

/// Takes a snapshot. After a failure or Ctrl-C the directory is as it was before.
pub fn snapshot(client: &mut Client, list: &str, arguments: &SnapshotArguments) -> Result<(), Failure> {
    files::check_unused(&arguments.directory)?;
    let cluster = Cluster::connect(client, list, &arguments.options)?;
    let progress = Progress::new(arguments.options.rate);
    let snapshot = pin(&cluster)?;
    let mut interrupt = Interrupt::catch();
    let result = std::thread::scope(|scope| {
        let (_running, stopped) = mpsc::channel::<()>();
        let (cluster, snapshot) = (&cluster, &snapshot);
        scope.spawn(move || {
            while stopped.recv_timeout(RENEW_EVERY) == Err(RecvTimeoutError::Timeout) {
                snapshot.renew(&mut ask(cluster));
            }
        });
        write(cluster, snapshot, arguments, &progress, &mut interrupt)
    });
    snapshot.release(&mut ask(&cluster));
    match &result {
        Ok(()) => say(&format!("wrote {}: {}", arguments.directory.display(), progress.summary())),
        Err(_) if interrupt.sleep(Duration::ZERO) => {
            say("interrupted; no snapshot was written");
            interrupt.deliver();
        }
        Err(_) => {}
    }
    result
}

fn ask(cluster: &Cluster<'_>) -> impl FnMut(SocketAddr, &[u8]) -> io::Result<Vec<u8>> {
    |node, request| cluster.with(node, |connection| connection.snapshot(request))
}

/// Pins all logs under one layout, retrying while the cluster changes.
fn pin(cluster: &Cluster<'_>) -> Result<Snapshot, Failure> {
    let pinned = cluster.retry(|placement, _| match pin_once(cluster, placement) {
        Err(Error::Io(error)) if error.kind() == ErrorKind::Unsupported => Ok(Err(Error::Io(error))),
        Err(error @ Error::Refused(_, Refusal::NoLog | Refusal::ReadOnly | Refusal::HasBackups)) => {
            Ok(Err(error))
        }
        Err(error) => Err(io::Error::other(error)),
        Ok(snapshot) => Ok(Ok(snapshot)),
    });
    match pinned {
        Ok(pinned) => pinned.map_err(failure),
        Err(error) => Err(Failure::NotReached(format!(
            "no snapshot was written: {error}. Try again when 'top' shows a settled cluster, or raise --wait-seconds"
        ))),
    }
}

fn pin_once(cluster: &Cluster<'_>, placement: &Placement) -> Result<Snapshot, Error> {
    let id = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), std::process::id());
    let members: Vec<_> = live_nodes(placement).collect();
    let mut snapshot = Snapshot::new(id, placement.version(), placement.partitions(), &members);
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
) -> Result<(), Error> {
    let error = loop {
        match snapshot.pin(ask) {
            Ok(None) => return Ok(()),
            Ok(Some(_)) if pause() < PIN_WAIT_MAX => {}
            Ok(Some(node)) => {
                break Error::Io(io::Error::other(format!("{node}: its disk is not keeping up")));
            }
            Err(error) => break error,
        }
    };
    snapshot.release(ask);
    Err(error)
}

fn write(
    cluster: &Cluster<'_>,
    snapshot: &Snapshot,
    arguments: &SnapshotArguments,
    progress: &Progress,
    interrupt: &mut Interrupt,
) -> Result<(), Failure> {
    let unwritable = |error: io::Error| {
        let directory = arguments.directory.display();
        Failure::Usage(format!("no snapshot was written: cannot write to {directory}: {error}"))
    };
    let mut target = Target::create(&arguments.directory).map_err(unwritable)?;
    let mut bar = Bar::on_terminal();
    let copied = snapshot.copy(&mut ask(cluster), &mut |step| {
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
    });
    match copied {
        Ok(()) => target.commit(snapshot.time(), snapshot.members().count()).map_err(unwritable),
        Err(Error::Output(error)) => Err(unwritable(error)),
        Err(error) => Err(failure(error)),
    }
}

fn failure(error: Error) -> Failure {
    let message = format!("no snapshot was written: {error}");
    match error {
        Error::Refused(..) => Failure::Refused(message),
        Error::Io(error) if error.kind() == ErrorKind::Unsupported => Failure::Refused(message),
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
        (result.map_err(|error| error.to_string()), last)
    }

    #[test]
    fn a_pin_that_is_not_granted_in_time_is_released() {
        assert_eq!(pin_written_after(PIN_WAIT_MAX - POLL_EVERY), (Ok(()), Some(Action::Renew)));
        let late = Err("127.0.0.1:1: its disk is not keeping up".into());
        assert_eq!(pin_written_after(PIN_WAIT_MAX + POLL_EVERY), (late, Some(Action::Release)));
    }
}
