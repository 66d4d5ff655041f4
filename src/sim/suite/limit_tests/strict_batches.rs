//! Strict mode's bundles and read groups: their frames, their limits, and answers that must not count.

use super::batches::{batch, puts, statuses_in};
use super::*;
use violet_base::peer::JOINED_BYTES_MAX;
use violet_core::requests::strict::message::{Body, Bundled, Check};

fn gets(first: u128, keys: &[Key]) -> Vec<u8> {
    batch((first..).zip(keys).map(|(number, key)| request(number, Operation::Get { key: *key })))
}

/// The bodies of the strict frames.
fn bodies(cluster: &Cluster, sent: &Sent) -> Vec<Body<'static>> {
    let body = |message| if let Message::Strict(bytes) = message { Body::decode(bytes) } else { None };
    cluster.messages(sent).into_iter().filter_map(body).collect()
}

impl Cluster {
    /// Stores keys that node 0 heads, and waits for their confirmation.
    fn preload(&mut self, count: usize, value_bytes: usize) -> Vec<Key> {
        let keys = self.keys_coordinated_by(0, count);
        assert_eq!(self.run_batch(puts(0, &keys, value_bytes)), vec![Status::Success; count]);
        self.0.run_for(Duration::from_millis(200));
        keys
    }

    /// Delivers the frames of node 0 and all that they cause. Returns the statuses of the batch that they complete.
    fn complete(&mut self, sent: Sent) -> Vec<Status> {
        statuses_in(Format::Protobuf, &self.deliver(self.0.hosts[0].address, sent))
    }

    /// Delivers one frame of node 0. Returns its receiver, and what that sends.
    fn step(&mut self, (to, frame): &(SocketAddr, Vec<u8>)) -> (SocketAddr, Sent) {
        let node = self.0.hosts.iter().position(|host| host.address == *to).unwrap();
        (*to, self.handle(node, self.0.hosts[0].address, frame))
    }
}

#[test]
fn strict_writes_share_frames_along_their_chains() {
    let mut cluster = Cluster::new(3, STRICT);
    let keys = cluster.keys_coordinated_by(0, 64);
    let sent = cluster.handle(0, CLIENT, &puts(0, &keys, 10));
    assert!(sent.len() <= 14 && sent.iter().all(|(_, frame)| frame.len() <= JOINED_BYTES_MAX));
    let replies = cluster.deliver(cluster.0.hosts[0].address, sent);
    // The chains run through the other two members in both orders.
    assert_eq!([0, 1, 2].map(|node| cluster.count(node, Metric::StrictBundles)), [2, 1, 1]);
    assert_eq!(statuses_in(Format::Protobuf, &replies), [Status::Success; 64]);
}

#[test]
fn strict_reads_need_one_check_per_member_whatever_other_keys_are_written() {
    let mut cluster = Cluster::new(3, STRICT);
    let keys = cluster.preload(64, 100);
    let others = cluster.keys_coordinated_by(0, 128).split_off(64);
    cluster.handle(0, CLIENT, &puts(100, &others, 1));
    let sent = cluster.handle(0, CLIENT, &gets(200, &keys));
    assert!(matches!(bodies(&cluster, &sent)[..], [Body::Check(_), Body::Check(_)]));
    assert_eq!(cluster.complete(sent[..1].to_vec()), []);
    assert_eq!(cluster.complete(sent[1..].to_vec()), [Status::Success; 64]);
}

#[test]
fn a_batch_with_backups_takes_one_round() {
    let mut cluster = Cluster::new(3, BACKUPS);
    let keys = cluster.preload(64, 1);
    let sent = cluster.handle(0, CLIENT, &gets(100, &keys));
    let acks: Vec<_> = sent.iter().map(|frame| cluster.step(frame)).collect();
    let replies: Sent = acks.iter().flat_map(|(from, ack)| cluster.handle(0, *from, &ack[0].1)).collect();
    assert!(replies.iter().all(|(to, _)| *to == CLIENT));
    assert_eq!(statuses_in(Format::Protobuf, &replies), [Status::Success; 64]);
}

#[test]
fn a_check_covers_64_reads() {
    let mut cluster = Cluster::new(4, &[STRICT, &[("cut-frames", "never")]].concat());
    let outsider = &cluster.0.hosts[1];
    let mut keys = cluster.keys_coordinated_by(0, 64).into_iter();
    let key = keys.find(|key| !outsider.preference_list(key).0[..3].contains(&outsider.address)).unwrap();
    let (forwarded, mut bundle) =
        (cluster.handle(1, CLIENT, &request(0, Operation::Get { key })), Vec::new());
    (0..70).for_each(|_| Bundled::push(&mut bundle, &bodies(&cluster, &forwarded)[0]));
    let sent = cluster.handle_message(&Message::Strict(&bundle));
    assert_eq!(cluster.deliver(cluster.0.hosts[0].address, sent).len(), 70);
    assert_eq!(cluster.count(0, Metric::StrictGroupedReads), 64);
}

#[test]
fn read_groups_take_a_bounded_share_of_memory() {
    let mut cluster = Cluster::new(3, STRICT);
    let keys = cluster.preload(4, 8_000);
    for round in 1..=2 {
        let sent: Vec<_> =
            (0..30).map(|it| cluster.handle(0, CLIENT, &gets(round * 1_000 + it * 4, &keys))).collect();
        assert_eq!(cluster.complete(sent.concat()), [Status::Success; 120]);
        let grouped = u128::from(cluster.count(0, Metric::StrictGroupedReads));
        assert!((round * 56..=round * 66).contains(&grouped), "{grouped}");
    }
}

#[test]
fn a_restarted_node_reuses_no_token_of_a_check() {
    let mut cluster = Cluster::new(3, STRICT);
    let keys = cluster.keys_coordinated_by(0, 2);
    let [before, after] = [0, 10].map(|first| {
        let sent = cluster.handle(0, CLIENT, &gets(first, &keys));
        let Body::Check(check) = bodies(&cluster, &sent)[0] else { panic!("the reads are grouped") };
        cluster.0.stop(0);
        cluster.0.start(0);
        cluster.0.run_for(Duration::from_secs(10));
        check.token
    });
    assert_ne!(before, after);
}

#[test]
fn nested_bundles_and_checks_of_another_register_are_refused() {
    let mut cluster = Cluster::new(3, STRICT);
    let keys = cluster.keys_coordinated_by(1, 2);
    let sent = cluster.handle(1, CLIENT, &gets(0, &keys));
    let Body::Check(check) = bodies(&cluster, &sent)[0] else { panic!("the reads are grouped") };
    for (register, expected) in [(check.register, 0b11), (check.register ^ 1, 0)] {
        let (mut bundle, mut nested) = (Vec::new(), Vec::new());
        Bundled::push(&mut bundle, &Body::Check(Check { register, ..check }));
        let answer = cluster.handle_message(&Message::Strict(&bundle));
        assert!(
            matches!(bodies(&cluster, &answer)[..], [Body::Validated { validated, .. }] if validated == expected)
        );
        Bundled::push(&mut nested, &Body::Bundle(Bundled(&bundle)));
        assert_eq!(cluster.handle_message(&Message::Strict(&nested)), []);
    }
    assert_eq!(cluster.count(0, Metric::PeerMalformed), 2);
}
