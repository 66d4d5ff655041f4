//! The limits of strict mode.

use super::{CLIENT, Cluster, put, request, status};
use violet_base::metrics::Metric;
use violet_base::peer::Message;
use violet_base::time::Duration;
use violet_client::{Operation, Status, Value};
use violet_core::requests::strict::message::{Body, Request};
use violet_sim::runs::script::play;

fn cluster(nodes: usize, settings: &[(&str, &str)]) -> Cluster {
    Cluster::new(nodes, &[settings, &[("consistency", "strict"), ("data", "yes")]].concat())
}

/// Node 0 gets one write after another for a key that it heads. Returns how many it forwards.
fn forwarded(cluster: &mut Cluster, writes: u128, value: &[u8]) -> usize {
    let (key, value) = (cluster.key_coordinated_by(0), Value { bytes: value, version: 0 });
    let sent =
        (0..writes).map(|number| cluster.handle(0, CLIENT, &request(number, Operation::Put { key, value })));
    sent.filter(|sent| !sent.is_empty()).count()
}

#[test]
fn excess_strict_writes_are_held_then_dropped() {
    let mut cluster = cluster(3, &[]);
    assert_eq!(forwarded(&mut cluster, 800, &[0; 1_000]), 256);
    let held = 800 - 256 - cluster.count(0, Metric::ShedPending);
    assert!((450..=512).contains(&held), "{held}");
    cluster.0.run_for(Duration::from_secs(1));
    assert_eq!(cluster.count(2, Metric::WritesApplied), 256 + held);
}

#[test]
fn unconfirmed_writes_take_a_bounded_share_of_memory() {
    let mut cluster = cluster(3, &[("memory-mib", "64")]);
    assert_eq!(forwarded(&mut cluster, 120, &[0; 10_000]), 104);
    cluster.0.run_for(Duration::from_secs(1));
    assert_eq!(cluster.count(2, Metric::WritesApplied), 120);
    let mut cluster = self::cluster(3, &[("memory-mib", "32"), ("partitions-log2", "10")]);
    let (keys, value) = (cluster.keys_coordinated_by(0, 200), Value { bytes: &[0; 10_000], version: 0 });
    let sent = (0..)
        .zip(keys)
        .map(|(number, key)| cluster.handle(0, CLIENT, &request(number, Operation::Put { key, value })));
    assert_eq!(sent.filter(|sent| !sent.is_empty()).count(), 104);
}

#[test]
fn retransmissions_have_a_budget() {
    let mut cluster = cluster(3, &[]);
    let keys = cluster.keys_coordinated_by(0, 2_000);
    (0..).zip(keys).for_each(|(number, key)| _ = cluster.handle(0, CLIENT, &put(number, key)));
    cluster.0.partition(&[0], &[1, 2], true);
    cluster.0.run_for(Duration::from_millis(100));
    let retransmissions = cluster.count(0, Metric::Retransmissions);
    assert!((200..1_500).contains(&retransmissions), "{retransmissions}");
}

#[test]
fn a_strict_request_is_dropped_after_eighteen_forwards() {
    let mut cluster = cluster(2, &[("replicas", "1")]);
    let key = cluster.key_coordinated_by(1);
    let sent = cluster.handle(0, CLIENT, &put(0, key));
    let [Message::Strict(body)] = cluster.messages(&sent)[..] else { panic!("it is forwarded") };
    let Some(Body::Request(request)) = Body::decode(body) else { panic!("it is a request") };
    let mut forwards = |hops| {
        let mut body = Vec::new();
        Body::Request(Request { hops, ..request }).encode(&mut body);
        cluster.handle_message(&Message::Strict(&body)).len()
    };
    assert_eq!([17, 18, u8::MAX].map(&mut forwards), [1, 0, 0]);
    assert_eq!(cluster.count(0, Metric::DroppedHops), 2);
}

#[test]
fn the_delays_of_a_reads_hops_do_not_add_up() {
    let mut cluster = cluster(3, &[]);
    let key = cluster.key_coordinated_by(0);
    let mut sent = cluster.handle(0, CLIENT, &request(0, Operation::Get { key }));
    let mut from = cluster.0.hosts[0].address;
    for _ in 0..2 {
        cluster.0.run_for(Duration::from_millis(1_200));
        let (to, frame) = sent.pop().expect("it is forwarded");
        let node = cluster.0.hosts.iter().position(|host| host.address == to).unwrap();
        (sent, from) = (cluster.handle(node, from, &frame), to);
    }
    assert_eq!(status(&sent), Some(Status::NoSuchKey));
}

#[test]
fn writes_in_flight_fit_into_a_member_that_fills_up() {
    let puts = (0..3_200).map(|number| {
        let wait = if number % 100 == 99 { "await\n" } else { "" };
        format!("send put k{number}=x*9000 via n{}\n{wait}", number % 5)
    });
    let script = format!("nodes 5 consistency=strict memory-mib=32\n{}strict n0\n", puts.collect::<String>());
    let played = play(&script).unwrap();
    assert!(played.contains("out of space") && played.ends_with("n0: voters n0 n1 n2 n3 n4\n"));
    assert_eq!(played.matches("no answer").count(), 0);
}
