//! Lost GSO bursts, to members and to clients.

use super::*;
use violet_client::wire::batch::{pieces::limited_read_id, split_reply_id};
use violet_sim::world::in_bursts;

fn put_long(number: u128, key: Key) -> Vec<u8> {
    request(number, Operation::Put { key, value: Value { bytes: &[7; 3_000], version: 0 } })
}

/// Whether node 0 turns GSO off under writes, and the writes that its replica has stored.
fn check_members(fault: fn(&mut World)) -> (bool, usize) {
    let mut cluster = Cluster::new(2, &[]);
    cluster.0.use_bursts(0, false);
    fault(&mut cluster.0);
    let keys = cluster.keys_coordinated_by(0, 4);
    for (number, key) in (1..).zip(&keys) {
        // The first copy is lost in any case.
        cluster.handle(0, CLIENT, &put_long(number, *key));
        cluster.0.run_for(Duration::from_millis(500));
    }
    (cluster.node(0).link().loses_bursts(), cluster.node(1).replica().usage().keys)
}

#[test]
fn probes_find_lost_bursts_and_resends_avoid_them() {
    assert_eq!(check_members(|world| world.use_bursts(0, true)), (true, 4));
}

#[test]
fn a_size_limit_is_not_blamed_on_bursts() {
    assert_eq!(check_members(|_| {}), (false, 4));
    assert!(!check_members(|world| world.drop_above(600, &[0], &[1])).0);
}

/// A client of a single node retries what comes in bursts. `requests` gets the number of the call and of the attempt.
fn check_client(requests: impl Fn(u64, u64) -> Vec<Vec<u8>>) {
    let mut cluster = Cluster::new(1, &[]);
    cluster.ask(0, put_long(1, key_of("long")));
    cluster.0.use_bursts(0, true);
    let attempts = Vec::from_iter((1..=20).map(|call| {
        cluster.0.run_for(Duration::from_millis(200));
        let (now, to) = (cluster.0.now, OwnAddress::default());
        (1..=3).find(|attempt| {
            let mut is_lost = false;
            cluster.capture(0, |node, outbox| {
                for bytes in &requests(call, *attempt) {
                    node.handle(now, &Datagram { from: CLIENT, to, received_at: now, bytes }, outbox);
                }
                node.seal(outbox);
                is_lost = in_bursts(outbox).contains(&true);
            });
            !is_lost
        })
    }));
    assert_eq!(attempts, [&[Some(2); 6][..], &[Some(1); 14]].concat());
    assert!(cluster.node(0).status.stats_json().contains(r#""fallbacks":["send-segments=off"]"#));
}

#[test]
fn retries_reveal_lost_bursts_to_a_single_node() {
    let (number, get) = (|id: MessageId| u128::from_be_bytes(id.0), Operation::Get { key: key_of("long") });
    check_client(|call, _| vec![request(number(limited_read_id(1_232, call)), get)]);
    check_client(|call, _| vec![request(number(split_reply_id(1_232, call)), Operation::GetStats)]);
    check_client(|call, _| (0..4).map(|place| put((4 * call + place).into(), key_of("k"))).collect());
    check_client(|call, attempt| {
        let (mut batch, mut datagram) = (Batch::default(), Vec::new());
        batch.push(&request(call.into(), get));
        batch.encode_for_pieces(Format::Protobuf, split_reply_id(1_232, 4 * call + attempt), &mut datagram);
        vec![datagram]
    });
}
