//! Responses that wait for an fsync.

use super::*;
use crate::bulk::answering::WORKING_MAX;

/// Starts a host whose request is held by the server.
fn held_by(server: &Host) -> Host {
    let (asker, end) = (Host::start(), server.plane.log_end.load(Ordering::SeqCst));
    asker.meet(server);
    server.plane.awaiting_fsync.lock().insert(asker.me);
    asker.ask(server, 1, b"held");
    wait_until("the response is made", || end < server.plane.log_end.load(Ordering::SeqCst));
    asker
}

#[test]
fn held_responses_leave_with_their_fsync_and_delay_no_other_connection() {
    let (member, server) = pair();
    let askers: Vec<Host> = (0..=WORKING_MAX).map(|_| held_by(&server)).collect();
    for (offset, asker) in (1..).zip(&askers) {
        assert_eq!(member.exchange(&server, b"ab"), Some(b"ba".into()));
        assert!(askers.iter().all(|asker| asker.line.outcomes.is_empty()));
        server.plane.durable.store(offset, Ordering::SeqCst);
        assert_eq!(asker.outcome(), (1, Some(b"dleh".into())));
    }
    askers.into_iter().chain([member, server]).for_each(|host| host.bulk.stop());
}

#[test]
fn a_response_whose_fsync_never_ends_is_dropped() {
    let server = Host::start_with(KEY, Times { transfer: SHORT, ..PATIENT });
    let asker = held_by(&server);
    assert_eq!(asker.outcome(), (1, None));
    assert_eq!((server.total(Metric::BulkTimedOut), server.total(Metric::BulkServed)), (1, 0));
    [asker, server].into_iter().for_each(|host| host.bulk.stop());
}
