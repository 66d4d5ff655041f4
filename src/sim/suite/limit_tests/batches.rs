//! Batches, sessions and pacing at their limits, and where a write group meets a fault.

use super::*;
use violet_base::ids::Form;
use violet_base::peer::JOINED_BYTES_MAX;
use violet_client::wire::batch::{self, split_reply_id};

fn batch_of(format: Format, id: MessageId, requests: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    let (mut batch, mut bytes) = (Batch::default(), Vec::new());
    assert!(requests.into_iter().all(|request| batch.push(&request)));
    batch.encode(format, id, &mut bytes);
    bytes
}

pub(super) fn batch(requests: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    batch_of(Format::Protobuf, MessageId([1; 16]), requests)
}

pub(super) fn puts(first: u128, keys: &[Key], value_bytes: usize) -> Vec<u8> {
    let value = Value { bytes: &vec![7; value_bytes], version: 0 };
    batch((first..).zip(keys).map(|(number, key)| request(number, Operation::Put { key: *key, value })))
}

/// The statuses in batch replies, in request order. Omitted ones are left out.
pub(super) fn statuses_in(format: Format, sent: &Sent) -> Vec<Status> {
    let values = sent
        .iter()
        .map(|(_, bytes)| wire::decode_response(format, batch::COMMAND, bytes).unwrap().value.unwrap());
    let mut replies: Vec<_> = values.flat_map(|value| batch::replies(value.bytes)).collect();
    replies.sort();
    replies
        .iter()
        .filter_map(|(_, reply)| Some(wire::decode_response(Format::Protobuf, 2, (*reply)?).unwrap().status))
        .collect()
}

impl Cluster {
    pub(super) fn run_batch(&mut self, datagram: Vec<u8>) -> Vec<Status> {
        statuses_in(Format::Protobuf, &self.ask(0, datagram))
    }

    pub(super) fn key_counts(&self) -> Vec<usize> {
        (0..self.0.hosts.len()).map(|node| self.node(node).replica().usage().keys).collect()
    }
}

#[test]
fn inserts_overwrites_and_removes_share_frames_that_fit_the_mtu() {
    let mut cluster = Cluster::new(3, &[]);
    let keys = cluster.keys_coordinated_by(0, 64);
    let removes = batch(keys.iter().map(|key| request(200, Operation::Remove { key: *key })));
    for (datagram, frames, held) in
        [(puts(0, &keys, 100), 24, 64), (puts(100, &keys, 100), 24, 64), (removes, 12, 0)]
    {
        let sent = cluster.handle(0, CLIENT, &datagram);
        assert!(sent.len() <= frames, "{}", sent.len());
        assert!(sent.iter().all(|(to, bytes)| *to != CLIENT && bytes.len() <= JOINED_BYTES_MAX));
        let replies = cluster.deliver(cluster.0.hosts[0].address, sent);
        assert_eq!(statuses_in(Format::Protobuf, &replies), [Status::Success; 64]);
        assert_eq!(cluster.key_counts(), [held; 3]);
    }
    assert_eq!(cluster.run_batch(puts(0, &keys, 100)), [Status::Success; 64], "a retry");
    assert_eq!((cluster.key_counts(), cluster.count(0, Metric::GroupedRequests)), (vec![0; 3], 192));
}

#[test]
fn a_lost_frame_is_retransmitted_and_excess_writes_are_shed() {
    let mut cluster = Cluster::new(3, &[("pending-max", "400")]);
    let mut sent = cluster.handle(0, CLIENT, &puts(0, &cluster.keys_coordinated_by(0, 64), 100));
    assert_eq!(cluster.count(0, Metric::ShedPeerFull), 64 - 400 / 8);
    // Parity would repair one.
    sent.drain(..3);
    assert_eq!(cluster.deliver(cluster.0.hosts[0].address, sent), []);
    cluster.0.run_for(Duration::from_millis(300));
    assert_eq!(cluster.key_counts(), [50; 3]);
    let metrics = [Metric::GroupsSplit, Metric::Retransmissions, Metric::Answered];
    assert_eq!(metrics.map(|metric| cluster.count(0, metric)), [1, 50, 51]);
    assert!(cluster.node(0).view().members().iter().all(|member| member.peer.in_flight() == 0));
}

#[test]
fn a_write_that_a_replica_refuses_continues_alone() {
    for groups_ignore_refusals in [false, true] {
        let mut cluster = Cluster::with_bugs(3, &[], Bugs { groups_ignore_refusals, ..Bugs::default() });
        cluster
            .node(2)
            .replica()
            .wipe(Version { time: (cluster.0.now + Duration::from_secs(1)).as_nanos(), writer: 1 });
        assert_eq!(
            cluster.run_batch(puts(0, &cluster.keys_coordinated_by(0, 4), 9_000)),
            [Status::Success; 4]
        );
        assert_eq!(cluster.key_counts() == [4; 3], !groups_ignore_refusals);
    }
}

#[test]
fn requests_for_one_key_run_in_batch_order() {
    let mut cluster = Cluster::new(1, &[]);
    let key = cluster.key_coordinated_by(0);
    let statuses = cluster.run_batch(batch([request(1, Operation::Remove { key }), put(2, key)]));
    assert_eq!(statuses, [Status::NoSuchKey, Status::Success]);
}

#[test]
fn a_placement_page_respects_the_limit() {
    let mut cluster = Cluster::new(1, &[("partitions-log2", "11")]);
    let sent = cluster.ask(
        0,
        request(u128::from_be_bytes(split_reply_id(1_232, 1).0), Operation::GetPlacement { offset: 0 }),
    );
    assert!((1_200..=1_232).contains(&sent[0].1.len()));
}

#[test]
fn split_replies_respect_the_limit() {
    let mut cluster = Cluster::new(1, &[]);
    let keys = cluster.keys_coordinated_by(0, 64);
    cluster.run_batch(puts(0, &keys, 100));
    cluster.run_batch(puts(100, &keys[..1], 5_000));
    for (format, limit) in [(Format::Raw, 1_472), (Format::Protobuf, 1_232), (Format::Protobuf, 0)] {
        let gets = keys.iter().map(|key| request(0, Operation::Get { key: *key }));
        let sent = cluster.ask(0, batch_of(format, split_reply_id(limit, 1), gets));
        assert_eq!(statuses_in(format, &sent), [Status::Success; 64]);
        assert!(
            sent[0].1.len() < 5_100
                && sent[1..].iter().all(|(_, bytes)| bytes.len() <= limit.max(512).into())
        );
    }
}

#[test]
fn pieces_keep_large_replies_within_the_limit() {
    let mut cluster = Cluster::new(1, &[]);
    let keys = cluster.keys_coordinated_by(0, 5);
    cluster.run_batch(puts(0, &keys, 5_000));
    for format in [Format::Raw, Format::Protobuf] {
        let (mut gets, mut datagram) = (batch::Batch::default(), Vec::new());
        assert!((100..).zip(&keys).all(|(id, key)| gets.push(&request(id, Operation::Get { key: *key }))));
        gets.encode_for_pieces(format, split_reply_id(1_232, 1), &mut datagram);
        let (mut pieces, mut complete) = (batch::pieces::Reassembly::default(), 0);
        for (_, bytes) in cluster.ask(0, datagram) {
            assert!(bytes.len() <= 1_232);
            let response = violet_client::wire::decode_response(format, batch::COMMAND, &bytes).unwrap();
            let replies = pieces.replies(response.value.unwrap().bytes).filter_map(|(_, reply)| reply);
            complete += replies.filter(|reply| 5_000 < reply.len()).count();
        }
        assert_eq!(complete, keys.len());
    }
}

#[test]
fn a_delayed_duplicate_stays_rejected_after_its_coordinator_restarts() {
    let mut cluster = Cluster::new(3, &[]);
    let key = cluster.key_coordinated_by(0);
    for write in [put(in_session(1), key), request(in_session(2), Operation::Remove { key })] {
        assert_eq!(cluster.run_batch(batch([write])), [Status::Success]);
    }
    assert_eq!(
        cluster.run_batch(batch([put(in_session(1), key), request(0, Operation::Get { key })])),
        [Status::NoSuchKey]
    );
    cluster.0.crash(0);
    cluster.0.run_for(Duration::from_millis(10));
    cluster.0.start(0);
    cluster.0.run_for(Duration::from_secs(3));
    cluster.ask(0, put(in_session(1), key));
    assert_eq!(cluster.key_counts(), [0; 3]);
}

#[test]
fn a_write_that_leaves_its_group_is_charged_once() {
    let mut cluster = Cluster::new(1, &[("reply-cache-mib", "1")]);
    for number in 0..6_000 {
        assert_eq!(
            cluster.run_batch(batch([request(number, Operation::Remove { key: key_of("k") })])),
            [Status::NoSuchKey]
        );
    }
}

#[test]
fn course_ids_are_paced_and_sessions_are_not() {
    let mut cluster = Cluster::new(3, &[("reply-cache-mib", "1")]);
    let key = cluster.key_coordinated_by(0);
    let mut stored = |number| cluster.run_batch(batch([put(number, key)])) == [Status::Success];
    // The burst is a sixteenth of 131,072 slots, at three records per write.
    assert_eq!((0..4_000).filter(|number| stored(*number)).count(), 2_736);
    assert!((0..4_000).all(|sequence| stored(in_session(sequence))));
    assert_eq!(cluster.count(0, Metric::WritesPaced), 4_000 - 2_736);
}

#[test]
fn a_replica_reports_a_dropped_record_and_checks_later_writes_with_its_peers() {
    let mut cluster = Cluster::new(2, &[("reply-cache-mib", "1")]);
    let key = cluster.key_coordinated_by(0);
    let write = Write {
        key,
        version: Version { time: 1, writer: 1 },
        value: None,
        form: Form::Plain,
        request: RequestKey(0),
    };
    // All records fall in one shard, which holds 7/8 of 8,192.
    for number in 0..7_170_u32 {
        let request = RequestKey(RequestKey::of(&number.to_le_bytes()).short().into());
        cluster.handle_message(&Message::Hint { write: Write { request, ..write } });
    }
    assert_eq!(cluster.count(0, Metric::CompletionsDropped), 2);
    let sent = cluster.handle(0, CLIENT, &batch([put(1, key)]));
    assert!(matches!(cluster.messages(&sent)[..], [Message::AskCompletion { .. }]));
}

#[test]
fn probes_that_wait_in_a_receive_queue_do_not_make_a_peer_distant() {
    let mut cluster = Cluster::new(2, &[]);
    let (view, queued) = (cluster.node(0).view(), Duration::from_millis(20));
    let (to, mut now) = (1 - view.me(), cluster.0.now);
    for _ in 0..3 {
        let probe = Message::Probe { stamp: now.as_nanos(), late: false };
        let mut sent = cluster.capture(0, |node, outbox| node.link().send(now, &view, to, &probe, outbox));
        for node in [1, 0] {
            let (from, bytes) = (cluster.0.hosts[1 - node].address, &sent.remove(0).1);
            let datagram = Datagram { from, to: OwnAddress::default(), received_at: now, bytes };
            now = now + queued;
            sent = cluster.capture(node, |node, outbox| node.handle(now, &datagram, outbox));
        }
        assert!(view.member(to).peer.round_trip() < queued);
    }
}

#[test]
fn groups_skip_a_down_replica_and_leave_its_hints() {
    // With four nodes, a fallback replica keeps them.
    for nodes in [3, 4] {
        let mut cluster = Cluster::new(nodes, &[("forget-after-ms", "600000"), ("data", "data")]);
        let keys: Vec<_> = (0..64).map(|number| key_of(&format!("k{number}"))).collect();
        let living: Vec<_> = (0..nodes - 1).collect();
        cluster.0.crash(nodes - 1);
        // The first writes take the partitions over, and ask about retries for a reply window.
        for first in [0, 100] {
            cluster.0.run_for(Duration::from_secs(20));
            cluster.run_batch(puts(first, &keys, 10));
        }
        cluster.0.run_for(Duration::from_secs(12));
        let totals = |cluster: &Cluster| {
            [Metric::GroupedRequests, Metric::HintsKept]
                .map(|it| living.iter().map(|node| cluster.count(*node, it)).sum::<u64>())
        };
        let before = totals(&cluster);
        assert_eq!(cluster.run_batch(puts(200, &keys, 10)), [Status::Success; 64]);
        let (after, hosts) = (totals(&cluster), &cluster.0.hosts);
        let is_missed = |key: &&Key| {
            hosts[0].preference_list(key).0.iter().take(3).any(|it| *it == hosts[nodes - 1].address)
        };
        let hints = keys.iter().filter(is_missed).count() as u64;
        assert_eq!([after[0] - before[0], after[1] - before[1]], [64, hints], "{nodes} nodes");
    }
}

#[test]
fn watchers_see_grouped_writes_and_only_a_followed_key_runs_alone() {
    let mut cluster = Cluster::new(3, &[]);
    let (keys, node) = (cluster.keys_coordinated_by(0, 64), cluster.node(0));
    let hex: String = keys[5].as_bytes().iter().map(|byte| format!("{byte:02x}")).collect();
    let poll = || {
        [r#"{"watcher":1}"#, r#"{"watcher":2,"over_ms":3}"#, &format!(r#"{{"watcher":3,"key":"{hex}"}}"#)]
            .map(|query| {
                let (request, mut response) =
                    ([&[violet_base::peer::transfer::WATCH], query.as_bytes()].concat(), Vec::new());
                assert!(node.bulk.answer_bulk(
                    violet_base::ids::MemberId::PROGRAM,
                    &request,
                    &mut |_, _, _| Ok(()),
                    &mut response
                ));
                String::from_utf8(response).unwrap()
            })
    };
    poll();
    let sent = cluster.handle(0, CLIENT, &puts(0, &keys, 10));
    cluster.0.run_for(Duration::from_millis(4));
    cluster.deliver(cluster.0.hosts[0].address, sent);
    assert_eq!([Metric::GroupedRequests, Metric::UngroupedKey].map(|it| cluster.count(0, it)), [63, 1]);
    let [hot, slow, steps] = poll();
    // One request in eight is sampled.
    assert!((7..=9).contains(&hot.matches(r#""key""#).count()), "{hot}");
    assert_eq!(
        [slow.matches("waited for ").count(), steps.matches("answered by").count()],
        [64, 1],
        "{slow}"
    );
}
