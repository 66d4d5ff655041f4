//! Requests that name their cluster.

use super::*;
use violet_client::wire::cluster::{ClusterTag, TAG_OFFSET};

fn encoded(id: u8, operation: Operation<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    wire::protobuf::encode_request(
        &Request { format: Format::Protobuf, id: MessageId([id; 16]), operation },
        &mut bytes,
    );
    bytes
}

fn reply(cluster: &mut Cluster, node: usize, datagram: &[u8]) -> Vec<u8> {
    let sent = cluster.handle(node, CLIENT, datagram);
    cluster.deliver(cluster.0.hosts[node].address, sent).remove(0).1
}

#[test]
fn only_the_own_tag_lets_a_write_run() {
    for is_ignored in [false, true] {
        let cluster = &mut Cluster::with_bugs(
            3,
            DEFAULT,
            Bugs { cluster_tags_are_ignored: is_ignored, ..Bugs::default() },
        );
        let answer = reply(cluster, 0, &encoded(1, Operation::GetPlacement { offset: TAG_OFFSET }));
        let value = wire::decode_response(Format::Protobuf, 0x28, &answer).unwrap().value.unwrap();
        let (own, other) = (ClusterTag(value.bytes.try_into().unwrap()), ClusterTag([7; 8]));
        let key = cluster.key_coordinated_by(2);
        let status = |cluster: &mut Cluster, header: &[u8], request: &[u8]| {
            let answer = reply(cluster, 1, &[header, request].concat());
            (answer != other.refusal())
                .then(|| wire::decode_response(Format::Protobuf, 1, &answer).unwrap().status)
        };
        let (put, remove) =
            (encoded(2, Operation::Put { key, value: VALUE }), encoded(3, Operation::Remove { key }));
        assert_eq!(status(cluster, &other.header(), &put).is_some(), is_ignored);
        assert_eq!(
            status(cluster, &[], &encoded(4, Operation::Get { key })) == Some(Status::Success),
            is_ignored
        );
        assert_eq!(cluster.count(1, Metric::RefusedWrongCluster), u64::from(!is_ignored));

        assert_eq!(status(cluster, &own.header(), &put), Some(Status::Success));
        assert_eq!(status(cluster, &own.header(), &remove), Some(Status::Success));
        assert_eq!(status(cluster, &[], &remove), Some(Status::Success), "a retry may omit the tag");

        let stream = cluster.0.send_stream(2, &[]);
        cluster.0.run_for(Duration::from_millis(100));
        assert!(own.has_marked(cluster.0.sessions[stream].received.last_chunk().unwrap()));
    }
}
