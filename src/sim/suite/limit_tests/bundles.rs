//! Bundles between members, and the pieces of clients' batches.

use super::batches::{batch, statuses_in};
use super::*;
use violet_client::wire::batch::request_pieces::Piece;
use violet_core::outbox::Bundling;

#[test]
fn the_writes_and_forwards_of_a_batch_share_one_datagram_per_member() {
    let mut cluster = Cluster::new(3, &[]);
    let datagram = batch((0..3).map(|node| put(node as u128, cluster.key_coordinated_by(node))));
    let sent = cluster.handle(0, CLIENT, &datagram);
    assert_eq!((sent.len(), cluster.messages(&sent).len()), (2, 4));
    assert_eq!(
        statuses_in(Format::Protobuf, &cluster.deliver(cluster.0.hosts[0].address, sent)),
        [Status::Success; 3]
    );
}

/// This happens to a message that has waited for an fsync.
#[test]
fn an_old_message_does_not_take_the_time_of_a_new_bundle() {
    let mut cluster = Cluster::new(2, &[]);
    let (now, view) = (cluster.0.now, cluster.node(0).view());
    let sent = cluster.capture(0, |node, outbox| {
        outbox.set_bundling(Bundling::Bursts);
        for at in [now, now, now - Duration::from_secs(60)] {
            node.link().send(at, &view, 1 - view.me(), &Message::Status, outbox);
        }
    });
    assert_eq!(sent.len(), 2);
}

#[test]
fn a_lost_piece_costs_a_retry_and_executes_nothing_twice() {
    let mut cluster = Cluster::new(3, &[]);
    let (key, mut batch) = (cluster.key_coordinated_by(0), Batch::default());
    cluster.ask(0, put(1, key));
    batch.push(&request(2, Operation::Remove { key }));
    let (operation, mut long) =
        (Operation::Put { key: key_of("long"), value: Value { bytes: &[7; 4_000], version: 0 } }, Vec::new());
    // The raw format has no checksum of its own.
    wire::encode_request(&Request { format: Format::Raw, id: MessageId([0xff; 16]), operation }, &mut long);
    batch.push(&long);
    let mut send = |lost| {
        let replies = batch.cut(1_232).filter(|piece| piece.index != lost).flat_map(|piece: Piece<'_>| {
            let mut datagram = Vec::new();
            piece.encode(Format::Protobuf, MessageId([lost; 16]), &mut datagram);
            cluster.ask(0, datagram)
        });
        replies
            .map(|(_, bytes)| {
                wire::decode_response(Format::Protobuf, wire::batch::COMMAND, &bytes).unwrap().status
            })
            .collect::<Vec<_>>()
    };
    assert_eq!(send(1), []);
    // The second attempt loses another piece, and the third none.
    assert_eq!([send(2), send(9)], [[Status::Success]; 2]);
    assert_eq!((0..3).map(|node| cluster.count(node, Metric::WritesCoordinated)).sum::<u64>(), 3);
}
