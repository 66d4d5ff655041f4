//! Bulk connections over TLS: transfers, keys, downgrades and unfinished handshakes.

use super::*;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use violet_client::members::line::{Credential, Line};
use violet_client::members::tls::{HANDSHAKE_BYTES_MAX, HANDSHAKE_RECORD};
use violet_wire::AccessKey;

pub(super) fn backup_key() -> AccessKey {
    AccessKey::client(b"the backup key of these tests").unwrap()
}

/// Starts a TLS record of this length, and sends no more.
fn begin_record(host: &Host, length: u16) -> TcpStream {
    let mut stream = TcpStream::connect(host.address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    // The host may have closed the connection already.
    _ = stream.write_all(&[&[HANDSHAKE_RECORD, 3, 1][..], &length.to_be_bytes()].concat());
    stream
}

fn await_end(mut stream: TcpStream) {
    let ended = stream.read_to_end(&mut Vec::new());
    assert!(ended.is_ok() || ended.unwrap_err().kind() == ErrorKind::ConnectionReset);
}

#[test]
fn plaintext_and_a_wrong_key_are_refused_with_their_cause() {
    let (host, other_key) = (Host::start(), Host::start_with([2; 32], PATIENT));
    host.meet(&other_key);
    let mut plaintext = Foe::connect_without_tls(&host, other_key.me);
    plaintext.send(&plaintext.talk.hello());
    assert_eq!(plaintext.await_end(), 0);
    assert_eq!(other_key.exchange(&host, b"x"), None);
    wait_until("both are logged", || host.plane.refused.lock().len() == 2);
    assert_eq!((host.total(Metric::BulkPlaintext), host.total(Metric::BulkForged)), (1, 1));
    let causes = host.plane.refused.lock().clone();
    assert!(causes[0].contains("not encrypted") && causes[1].contains("wrong cluster key"), "{causes:?}");
}

#[test]
fn a_backup_key_makes_only_its_requests_and_is_no_member() {
    let host = Host::start();
    host.plane.members.lock().insert(MemberId::PROGRAM);
    let mut line = Line::connect(host.address, &Credential::backup(&backup_key())).unwrap();
    assert_eq!(line.ask(b"size 2").unwrap(), b"rr");
    assert!(line.ask(b"write").is_err());
    let impostor = Host::start_with(backup_key().for_backups(), PATIENT);
    host.meet(&impostor);
    assert_eq!(impostor.exchange(&host, b"size 2"), None);
    assert_eq!((host.total(Metric::RefusedPrivilege), host.total(Metric::BulkServed)), (2, 1));
}

#[test]
fn unfinished_handshakes_are_bounded_in_number_time_and_size() {
    let host = Host::start();
    let mut long = begin_record(&host, 16_000);
    long.write_all(&[1; HANDSHAKE_BYTES_MAX]).unwrap();
    await_end(long);
    let mut held: Vec<_> = (0..=unproven_max()).map(|_| begin_record(&host, 100)).collect();
    await_end(held.remove(0));
    assert_eq!((host.total(Metric::BulkForged), host.total(Metric::BulkRefusedFull)), (1, 1));

    let hasty = Host::start_with(KEY, Times { handshake: SHORT, ..PATIENT });
    await_end(begin_record(&hasty, 100));
    assert_eq!(hasty.total(Metric::BulkTimedOut), 1);
}
