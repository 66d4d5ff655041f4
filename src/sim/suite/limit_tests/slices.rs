//! The frames that the items, misses and unrouted requests of a batch share, and where they meet a fault.

use super::batches::{batch, puts, statuses_in};
use super::*;
use violet_base::peer::message::batched::ENTRY_BYTES_MAX;
use violet_client::wire::item::CONFLICT;

fn gets(keys: &[Key]) -> Vec<u8> {
    batch(keys.iter().map(|key| request(0, Operation::Get { key: *key })))
}

fn item(number: u128, verb: Verb, key: &Key, value_bytes: usize) -> Vec<u8> {
    let (value, mut bytes) = (Value { bytes: &vec![b'1'; value_bytes], version: 0 }, Vec::new());
    let command = Command { verb, name: key.as_bytes(), value, delta: 1, ..Command::default() };
    command.encode(Format::Protobuf, MessageId(number.to_be_bytes()), &mut bytes);
    bytes
}

impl Cluster {
    /// Runs a batch through node 0. Returns its statuses, and the kind of each frame that it has caused.
    fn trace_batch(&mut self, datagram: &[u8]) -> (Vec<Status>, String) {
        let mut queue = std::collections::VecDeque::from([(CLIENT, 0, datagram.to_vec())]);
        let (mut replies, mut kinds) = (Sent::new(), Vec::new());
        while let Some((from, node, bytes)) = queue.pop_front() {
            let sent = self.handle(node, from, &bytes);
            kinds.extend(
                self.messages(&sent).iter().map(|it| format!("{it:?}").split(' ').next().unwrap().to_owned()),
            );
            for (to, bytes) in sent {
                match self.0.hosts.iter().position(|host| host.address == to) {
                    Some(next) => queue.push_back((self.0.hosts[node].address, next, bytes)),
                    None => replies.push((to, bytes)),
                }
            }
        }
        (statuses_in(Format::Protobuf, &replies), kinds.join(" "))
    }

    /// Keys that node 0 does not hold.
    fn remote_keys(&self, count: usize) -> Vec<Key> {
        let view = self.node(0).view();
        let keys = (0..).map(|number| key_of(&format!("k{number}")));
        keys.filter(|key| !view.is_replica_of(view.partition_of(key.as_bytes()), view.me()))
            .take(count)
            .collect()
    }

    fn store_at(&self, node: usize, key: Key) {
        let (node, version) = (self.node(node), Version { time: self.0.now.as_nanos(), writer: 1 });
        let write = Write { key, version, value: Some(VALUE), form: Form::Plain, request: RequestKey(0) };
        let partition = node.view().partition_of(key.as_bytes());
        assert_eq!(node.replica().apply(partition, &write, false, false).0, WriteOutcome::Applied);
    }

    fn in_flight(&self) -> i64 {
        self.node(0).view().members().iter().map(|member| member.peer.in_flight().abs()).sum()
    }
}

#[test]
fn unrouted_commands_for_one_key_share_one_frame_per_hop() {
    let mut cluster = Cluster::new(3, DEFAULT);
    cluster.0.found_configuration();
    let key = cluster.key_coordinated_by(1);
    let verbs =
        [Verb::Add, Verb::Append, Verb::Increment, Verb::Decrement, Verb::Touch, Verb::Set, Verb::Remove];
    let (statuses, frames) =
        cluster.trace_batch(&batch((1..).zip(verbs).map(|(id, verb)| item(id, verb, &key, 1))));
    assert_eq!(statuses, [Status::Success; 7]);
    assert_eq!(frames, "Forwards Writes Writes WritesStored WritesStored Replies");
}

#[test]
fn a_group_is_answered_by_its_write_rule_and_still_reaches_every_replica() {
    for (rule, responses_needed) in [("one", 0), ("quorum", 1), ("all-live", 2)] {
        let mut cluster = Cluster::new(3, &[("write-rule", rule)]);
        let mut sent = cluster.handle(0, CLIENT, &puts(0, &cluster.keys_coordinated_by(0, 8), 10));
        let mut replies: Sent = sent.extract_if(.., |(to, _)| *to == CLIENT).collect();
        assert_eq!(sent.len(), 2, "{rule}");
        for frame in sent.into_iter().take(responses_needed) {
            assert_eq!(replies, [], "{rule}");
            replies = cluster.deliver(cluster.0.hosts[0].address, vec![frame]);
        }
        assert_eq!(statuses_in(Format::Protobuf, &replies), [Status::Success; 8], "{rule}");
        cluster.0.run_for(Duration::from_millis(300));
        assert_eq!((cluster.key_counts(), cluster.in_flight()), (vec![8; 3], 0), "{rule}");
        assert_eq!(cluster.count(0, Metric::Answered), 8 + 1, "the writes and their batch, once each");
    }
}

#[test]
fn a_conflict_with_a_grouped_write_is_answered() {
    let mut cluster = Cluster::new(3, DEFAULT);
    cluster.0.found_configuration();
    let key = cluster.key_coordinated_by(0);
    assert_eq!(
        cluster.run_batch(batch([1, 2].map(|id| item(id, Verb::Add, &key, 1)))),
        [Status::Success, CONFLICT]
    );
}

#[test]
fn grouped_requests_that_found_nothing_are_not_executed_after_a_failover() {
    let mut cluster = Cluster::new(3, DEFAULT);
    cluster.0.found_configuration();
    let keys = cluster.keys_coordinated_by(1, 2);
    let failing = batch([item(1, Verb::Remove, &keys[0], 0), item(2, Verb::Replace, &keys[1], 1)]);
    assert_eq!(cluster.run_batch(failing.clone()), [Status::NoSuchKey; 2]);
    assert_eq!(cluster.run_batch(puts(3, &keys, 1)), [Status::Success; 2]);
    cluster.0.crash(1);
    cluster.0.run_for(Duration::from_secs(4));
    assert_eq!(cluster.run_batch(failing), [Status::NoSuchKey; 2]);
}

#[test]
fn delayed_forwards_get_a_completion_check() {
    let mut cluster = Cluster::new(2, &[]);
    let sent = cluster.handle(1, CLIENT, &puts(0, &cluster.keys_coordinated_by(0, 1), 1));
    let [Message::Forwards { client, entries, .. }] = cluster.messages(&sent)[..] else { panic!("{sent:?}") };
    let sent = cluster.handle_message(&Message::Forwards { client, waited_ms: 300, entries });
    assert!(matches!(cluster.messages(&sent)[..], [Message::AskCompletion { .. }]), "{sent:?}");
}

/// No replica can prove a miss alone.
const UNPROVEN: &[(&str, &str)] = &[("write-rule", "quorum")];

#[test]
fn misses_and_remote_hits_share_one_frame_per_replica() {
    let mut cluster = Cluster::new(3, UNPROVEN);
    let (statuses, frames) = cluster.trace_batch(&gets(&cluster.keys_coordinated_by(1, 30)));
    assert_eq!((statuses, &frames[..]), (vec![Status::NoSuchKey; 30], "Reads Reads ReadResults ReadResults"));
    let mut cluster = Cluster::new(4, UNPROVEN);
    let keys = cluster.remote_keys(20);
    let (statuses, frames) = cluster.trace_batch(&gets(&keys));
    assert_eq!(
        (statuses, &frames[..]),
        (vec![Status::NoSuchKey; 20], "Reads ReadResults Reads Reads ReadResults ReadResults")
    );
    cluster.run_batch(puts(1, &keys, 10));
    assert_eq!(cluster.trace_batch(&gets(&keys)), (vec![Status::Success; 20], "Reads ReadResults".into()));
    assert_eq!(cluster.in_flight(), 0);
}

#[test]
fn a_group_finds_a_value_that_only_one_replica_has() {
    for nodes in [3, 4] {
        let mut cluster = Cluster::new(nodes, UNPROVEN);
        let keys = if nodes == 3 { cluster.keys_coordinated_by(0, 2) } else { cluster.remote_keys(3) };
        (1..).zip(&keys).for_each(|(node, key)| cluster.store_at(node, *key));
        assert_eq!(cluster.run_batch(gets(&keys)), vec![Status::Success; keys.len()]);
        assert_eq!(cluster.in_flight(), 0);
    }
}

#[test]
fn a_witness_gives_a_group_no_result_for_the_awaited_key() {
    use violet_base::peer::message::batched::{Finding, ReadResult};
    let mut cluster = Cluster::new(2, UNPROVEN);
    let (key, version) =
        (cluster.key_coordinated_by(1), Version { time: cluster.0.now.as_nanos(), writer: 1 });
    let write = Write { key, version, value: Some(VALUE), form: Form::Plain, request: RequestKey(1) };
    cluster.handle_message(&Message::Witness {
        token: 1,
        coordinator: cluster.node(1).me(),
        write,
        session: None,
    });
    let sent = cluster.handle(1, CLIENT, &gets(&[key]));
    let sent = cluster.handle(0, cluster.0.hosts[1].address, &sent[0].1);
    let [Message::ReadResults { entries, .. }] = cluster.messages(&sent)[..] else { panic!("{sent:?}") };
    assert_eq!(ReadResult::decode_all(entries).next().unwrap().finding, Finding::Undecided);
}

#[test]
fn a_lost_read_group_starts_again_and_excess_reads_are_shed() {
    let mut cluster = Cluster::new(2, &[("pending-max", "400"), UNPROVEN[0]]);
    let peer_share = 400 / 8;
    cluster.handle(0, CLIENT, &gets(&cluster.keys_coordinated_by(0, 64)));
    assert_eq!(cluster.count(0, Metric::ShedPeerFull), 64 - peer_share);
    cluster.0.run_for(Duration::from_millis(300));
    assert_eq!((cluster.count(0, Metric::ReadsUngrouped), cluster.in_flight()), (peer_share, 0));
    assert_eq!(cluster.count(0, Metric::Answered), peer_share + 1, "the reads and their batch");
}

#[test]
fn long_values_travel_alone_and_end_a_group() {
    let mut cluster = Cluster::new(4, DEFAULT);
    cluster.0.found_configuration();
    let key = cluster.remote_keys(1)[0];
    assert_eq!(cluster.run_batch(batch([item(1, Verb::Set, &key, ENTRY_BYTES_MAX + 1)])), [Status::Success]);
    assert_eq!(cluster.run_batch(batch([item(2, Verb::Get, &key, 0)])), [Status::Success]);
    assert_eq!([Metric::GroupedForwards, Metric::ReadsUngrouped].map(|it| cluster.count(0, it)), [0, 1]);
    let (key, before) = (cluster.key_coordinated_by(0), cluster.count(0, Metric::GroupedRequests));
    cluster.run_batch(batch([item(3, Verb::Set, &key, 32 * 1024)]));
    assert_eq!(
        cluster.run_batch(batch((4..16).map(|id| item(id, Verb::Append, &key, 1)))),
        [Status::Success; 12]
    );
    assert_eq!(cluster.count(0, Metric::GroupedRequests) - before, 256 / 32);
}

#[test]
fn a_remote_read_keeps_its_place_among_the_writes_of_its_key() {
    let mut cluster = Cluster::new(2, &[("replicas", "1")]);
    cluster.0.found_configuration();
    let key = cluster.key_coordinated_by(1);
    let get = item(0, Verb::Get, &key, 0);
    assert_eq!(cluster.trace_batch(&batch([put(1, key), get.clone()])).0, [Status::Success; 2]);
    cluster.run_batch(batch([item(2, Verb::Set, &key, ENTRY_BYTES_MAX + 1)]));
    assert_eq!(cluster.trace_batch(&batch([get, item(3, Verb::Remove, &key, 0)])).0, [Status::Success; 2]);
}
