//! Encryption and read-only keys against an adversary who records, alters, replays and reflects datagrams. Each injected bug
//! must be found.

use super::access_tests::{Run, client_of};
use super::limit_tests::{CLIENT, Cluster, Sent, put, request, status};
use violet_base::metrics::Metric;
use violet_base::peer::PEER_MAGIC;
use violet_base::time::Duration;
use violet_client::pipeline::Command;
use violet_client::{Operation, Status};
use violet_core::outbox::{Datagram, Lane};
use violet_sim::Bugs;
use violet_sim::world::host::READ_ONLY_KEY;

const ONE_COPY: &[(&str, &str)] = &[("replicas", "1")];
const SECRET: &[u8] = b"planted secret";

fn shows_secret(bytes: &[u8]) -> bool {
    bytes.windows(SECRET.len()).any(|part| part == SECRET)
}

/// Node 0 forwards a write to node 1. Returns that frame, which is not delivered.
fn forwarded_write(cluster: &mut Cluster) -> Sent {
    let sent = cluster.handle(0, CLIENT, &put(1, cluster.key_coordinated_by(1)));
    assert!(sent.len() == 1 && sent[0].1.starts_with(&PEER_MAGIC));
    sent
}

fn is_written(cluster: &mut Cluster, number: u128) -> bool {
    let get = request(number, Operation::Get { key: cluster.key_coordinated_by(1) });
    let reply = cluster.deliver(CLIENT, vec![(cluster.0.hosts[1].address, get)]);
    status(&reply) == Some(Status::Success)
}

#[test]
fn altered_reflected_and_replayed_frames_change_nothing() {
    let mut cluster = Cluster::with_bugs(2, ONE_COPY, Bugs::default());
    let (sender, receiver) = (cluster.0.hosts[0].address, cluster.0.hosts[1].address);
    let sent = forwarded_write(&mut cluster);
    let frame = &sent[0].1;
    for at in PEER_MAGIC.len()..frame.len() {
        let mut altered = frame.clone();
        altered[at] ^= 1;
        assert_eq!(cluster.handle(1, sender, &altered), [], "byte {at}");
    }
    assert_eq!(cluster.handle(0, receiver, frame), []);
    assert!((frame.len() - PEER_MAGIC.len()) as u64 == cluster.count(1, Metric::PeerForged));
    assert!(cluster.count(0, Metric::PeerForged) == 1 && !is_written(&mut cluster, 2));
    assert_eq!(status(&cluster.deliver(sender, sent.clone())), Some(Status::Success));
    assert_eq!((cluster.deliver(sender, sent), cluster.count(1, Metric::PeerReplayed)), (vec![], 1));
}

/// A frame that was recorded before its receiver restarted arrives afterwards, ahead of all others.
fn does_frame_outlive_restart(bugs: Bugs) -> bool {
    let mut cluster = Cluster::with_bugs(2, ONE_COPY, bugs);
    let sent = forwarded_write(&mut cluster);
    cluster.0.hosts[0].pause();
    cluster.0.start(1);
    cluster.0.run_for(Duration::from_millis(1));
    cluster.handle(1, cluster.0.hosts[0].address, &sent[0].1);
    assert_eq!(cluster.count(1, Metric::PeerUnknown) + cluster.count(1, Metric::PeerForged), 0);
    cluster.count(1, Metric::PeerMisaddressed) == 0
}

#[test]
fn a_frame_is_for_one_start_of_its_receiver() {
    assert!(!does_frame_outlive_restart(Bugs::default()));
    assert!(does_frame_outlive_restart(Bugs { frames_outlive_restarts: true, ..Bugs::default() }));
}

/// Node 1 restarts while node 0 is gone, and gets a recording of node 0's frames on both lanes.
fn does_recording_count_as_life(bugs: Bugs) -> bool {
    let mut cluster = Cluster::with_bugs(2, ONE_COPY, bugs);
    let (write, id) = (forwarded_write(&mut cluster), {
        let view = cluster.0.hosts[0].process.as_ref().unwrap().node.view();
        view.member(view.me()).id
    });
    let (from, process) = (cluster.0.hosts[0].address, cluster.0.hosts[0].process.as_mut().unwrap());
    process.control.tick(cluster.0.now + Duration::from_secs(1), &mut process.outbox);
    let recorded = process
        .outbox
        .datagrams(&[Lane::Gossip])
        .map(|(_, send)| process.outbox.bytes(send).to_vec())
        .next()
        .unwrap();
    process.outbox.clear();
    cluster.0.hosts[0].pause();
    cluster.0.start(1);
    cluster.0.run_for(Duration::from_millis(1));
    cluster.handle(1, from, &write[0].1);
    let (now, process) = (cluster.0.now, cluster.0.hosts[1].process.as_mut().unwrap());
    let datagram = Datagram { from, to: Default::default(), received_at: now, bytes: &recorded };
    (0..2).for_each(|_| process.control.handle(now, &datagram, &mut process.outbox));
    let view = cluster.0.hosts[1].process.as_ref().unwrap().node.view();
    view.member(view.index_of(id).unwrap()).peer.generation() != 0
}

#[test]
fn recorded_frames_are_no_sign_of_life() {
    assert!(!does_recording_count_as_life(Bugs::default()));
    assert!(does_recording_count_as_life(Bugs { frames_outlive_restarts: true, ..Bugs::default() }));
}

#[test]
fn a_frame_that_is_labelled_as_plaintext_is_refused_and_counted() {
    let mut cluster = Cluster::with_bugs(2, ONE_COPY, Bugs::default());
    let (_, mut frame) = forwarded_write(&mut cluster).remove(0);
    frame[PEER_MAGIC.len()] &= 0x7f;
    assert_eq!(cluster.handle(1, cluster.0.hosts[0].address, &frame), []);
    assert!(cluster.count(1, Metric::PeerPlaintext) == 1 && !is_written(&mut cluster, 2));
}

/// Whether the client's datagrams show a key or value, in a mode of the cluster.
fn is_secret_visible(mode: &[(&str, &str)], bugs: Bugs) -> bool {
    let keys = [("client-key-file", "simulated"), ("client-encryption", "accept")];
    let mut run = Run::new(1, &[&keys, mode].concat(), bugs);
    for (number, copies) in [1, 1, 1, 1, 500].into_iter().enumerate() {
        let (key, value) = ([SECRET, &[b'0' + number as u8]].concat(), SECRET.repeat(copies));
        for command in [Command::Put { key: &key, value: &value, version: 0 }, Command::Get(&key)] {
            run.engine.submit(command).unwrap();
            let result = run.complete(false).result;
            if run.replies.iter().any(|reply| shows_secret(reply)) {
                return true;
            }
            assert!(result.is_ok() || bugs.replies_are_not_encrypted, "{mode:?}: {result:?}");
        }
    }
    run.captured.iter().any(|(_, request)| shows_secret(request))
}

#[test]
fn an_encrypting_client_reveals_nothing() {
    for mode in [&[][..], &[("fan-out", "all")], &[("reply-mode", "proxy")]] {
        assert!(!is_secret_visible(mode, Bugs::default()), "{mode:?}");
    }
    assert!(is_secret_visible(&[], Bugs { replies_are_not_encrypted: true, ..Bugs::default() }));
}

/// A reader sends this many writes at once; more than one make a batch.
fn can_reader_write(writes: usize, encrypts: bool, bugs: Bugs) -> bool {
    let mut run = Run::new(1, &[("client-key-file", "simulated"), ("read-only-key-file", "simulated")], bugs);
    run.put(b"k", b"old", false);
    run.engine = client_of(&run.cluster, READ_ONLY_KEY, encrypts, 2);
    // These fetch the cookies.
    assert!((0..16).all(|_| run.holds(b"k", b"old")));
    for key in [b"k", b"l", b"m", b"n", b"o", b"p"].into_iter().take(writes) {
        run.engine.submit(Command::Put { key, value: b"new", version: 0 }).unwrap();
    }
    let written = (0..writes).filter(|_| run.complete(false).result.is_ok()).count();
    assert!(0 < written || (run.holds(b"k", b"old") && writes as u64 <= run.total(Metric::RefusedPrivilege)));
    0 < written
}

#[test]
fn a_read_only_key_cannot_write() {
    for (writes, encrypts) in [(1, false), (1, true), (6, false), (6, true)] {
        assert!(!can_reader_write(writes, encrypts, Bugs::default()));
    }
    assert!(can_reader_write(6, true, Bugs { readers_write_in_batches: true, ..Bugs::default() }));
}
