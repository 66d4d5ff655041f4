//! Client streams and size-capped reads: the two ways for a value that does not fit a packet.

use super::*;
use violet_client::wire::batch::{self, pieces};
use violet_client::wire::item::{LARGE_VALUE_BYTES_MAX, VALUE_BYTES_MAX};
use violet_client::wire::session::NOT_PROTOBUF;
use violet_client::wire::stream::{self, GREETING_BYTES, IDLE_MAX, KEPT_MAX, Signer};
use violet_client::{AccessKey, Refusal};
use violet_core::memcached::{BufferAllowance, Connection, Context, Options};
use violet_sim::world::host::CLIENT_KEY;

const KEYED: &[(&str, &str)] = &[("client-key-file", "simulated")];
const LONG_WINDOW: &[(&str, &str)] = &[("reply-window-ms", "30000")];

fn command(verb: Verb, bytes: &[u8]) -> Command<'_> {
    let initial = verb.counts().then_some(1);
    Command {
        verb,
        name: &[b'n'; 250],
        value: Value { bytes, version: 0 },
        delta: 1,
        initial,
        ..Command::default()
    }
}

fn streamed(id: u8, verb: Verb, bytes: &[u8]) -> Vec<u8> {
    streamed_as(MessageId([0x80 + id; 16]), verb, bytes)
}

fn streamed_as(id: MessageId, verb: Verb, bytes: &[u8]) -> Vec<u8> {
    let mut request = Vec::new();
    stream::encode_request(id, stream::START_WITHIN, &command(verb, bytes), &mut request);
    request
}

impl Cluster {
    /// The value or the failure of each request.
    fn stream(&mut self, node: usize, requests: &[Vec<u8>]) -> Vec<Result<Vec<u8>, Status>> {
        let session = self.0.send_stream(node, &requests.concat());
        while !self.0.sessions[session].is_closed {
            self.0.run_for(Duration::from_millis(10));
        }
        let mut rest = &self.0.sessions[session].received[GREETING_BYTES..];
        let next = || {
            let (length, after) = rest.split_first_chunk()?;
            let (body, after) = after.split_at(u32::from_le_bytes(*length) as usize);
            rest = after;
            Some(stream::decode_reply(body).unwrap().1.map(|reply| reply.value.bytes.to_vec()))
        };
        std::iter::from_fn(next).collect()
    }
}

fn with_items(mode: &[(&str, &str)]) -> Cluster {
    Cluster::new(4, &[&[("memory-mib", "64")], mode].concat())
}

#[test]
fn a_stream_carries_the_longest_value_of_each_mode() {
    for (mode, limit) in
        [(DEFAULT, LARGE_VALUE_BYTES_MAX), (STRICT, LARGE_VALUE_BYTES_MAX), (BACKUPS, VALUE_BYTES_MAX)]
    {
        let (mut cluster, get) = (with_items(mode), streamed(0, Verb::Get, &[]));
        let sets = [0, 1, 200, 0]
            .map(|excess| streamed(excess % 100, Verb::Set, &vec![excess; limit + usize::from(excess)]));
        // The third is not even read, so it ends the stream.
        assert_eq!(
            cluster.stream(0, &sets),
            [Ok(vec![]), Err(Status::InvalidValue), Err(Status::InvalidValue)]
        );
        for node in 0..4 {
            assert!(cluster.stream(node, &[get.clone(), get.clone()]) == vec![Ok(vec![0; limit]); 2]);
        }
    }
}

#[test]
fn a_write_that_is_retried_on_another_stream_executes_once() {
    let increments = [1, 2].map(|id| streamed(id, Verb::Increment, &[]));
    let results = [b"1", b"2"].map(|digits| Ok(digits.to_vec()));
    for mode in [DEFAULT, STRICT, BACKUPS] {
        let mut cluster = with_items(mode);
        (0..4).for_each(|node| assert_eq!(cluster.stream(node, &increments), results));
    }
    let mut cluster = Cluster::new(1, DEFAULT);
    (0..2).for_each(|_| assert_eq!(cluster.stream(0, &increments), results));
}

/// After the event, sends a late copy of a retired increment to each node. Returns how many of them delay the read behind it.
fn blocked_by_retired_write(mut cluster: Cluster, event: impl FnOnce(&mut World)) -> usize {
    let id = |sequence| SessionId { session: 1 | NOT_PROTOBUF, sequence, lag: 0 }.encode();
    let increments: Vec<_> = (100..140).map(|it| streamed_as(id(it), Verb::Increment, &[])).collect();
    assert!(cluster.stream(0, &increments).iter().all(Result::is_ok));
    event(&mut cluster.0);
    let nodes = 0..cluster.0.hosts.len();
    let is_blocked = |node: &usize| {
        let started = cluster.0.now;
        let replies = cluster.stream(*node, &[increments[0].clone(), streamed(0, Verb::Get, &[])]);
        assert_eq!(replies, [Err(Status::Overload), Ok(b"40".to_vec())]);
        Duration::from_millis(40) < cluster.0.now.since(started)
    };
    nodes.filter(is_blocked).count()
}

#[test]
fn a_retired_write_does_not_block_its_stream() {
    for (nodes, mode) in [(1, DEFAULT), (4, DEFAULT), (4, STRICT), (4, BACKUPS)] {
        let mode = [mode, LONG_WINDOW].concat();
        assert_eq!(blocked_by_retired_write(Cluster::new(nodes, &mode), |_| {}), 0, "{mode:?}");
    }
}

#[test]
fn a_restarted_node_learns_that_a_write_is_retired() {
    for node in 0..3 {
        let restart = |world: &mut World| {
            world.crash(node);
            world.start(node);
            world.run_for(Duration::from_secs(5));
        };
        let blocked = blocked_by_retired_write(Cluster::new(3, &[DEFAULT, LONG_WINDOW].concat()), restart);
        assert_eq!(blocked, 0, "node {node}");
    }
}

#[test]
fn a_stream_needs_the_client_key_for_every_request() {
    let mut cluster = Cluster::new(1, KEYED);
    let tag = cluster.node(0).metadata.cluster_tag().unwrap();
    let signed = |key: &[u8], nonce| {
        let mut signer = Signer::new(AccessKey::client(key).unwrap(), tag.mark([nonce; 16]));
        let (proof, mut set) = (signer.proof().to_vec(), streamed(1, Verb::Set, b"v"));
        signer.sign(&mut set);
        [proof, set]
    };
    let [proof, set] = signed(CLIENT_KEY, 0);
    let altered = [&set[..set.len() - 1], b"w"].concat();
    for (requests, accepted) in [
        (vec![set.clone()], 0),
        (signed(b"an unrelated client key", 0).to_vec(), 0),
        (signed(CLIENT_KEY, 1).to_vec(), 0),
        (vec![proof.clone(), altered, set.clone()], 1),
        (vec![proof, set.clone(), set], 2),
    ] {
        assert_eq!(cluster.node(0).replica().usage().keys, 0);
        let expected = [vec![Ok(vec![]); accepted], vec![Err(Refusal::WrongClientKey.status())]].concat();
        assert_eq!(cluster.stream(0, &requests), expected);
    }
    assert_eq!(cluster.count(0, Metric::StreamsRefused), 5);
}

#[test]
fn a_request_that_has_waited_through_a_pause_does_not_run() {
    let mut cluster = Cluster::new(1, DEFAULT);
    let now = cluster.0.now;
    let options = &Options::new(cluster.0.hosts[0].config(), now, 0);
    cluster.capture(0, |node, outbox| {
        let mut connection = Connection::new(1, now).into_native_protocol(node, options, CLIENT, [0; 16]);
        let resumed = now + stream::START_WITHIN + Duration::from_millis(1);
        connection.receive(resumed, &streamed(1, Verb::Set, b"v"));
        let context = Context { node, options, connections: 0, allowance: BufferAllowance::Ample };
        connection.advance(&context, resumed, outbox, &mut Vec::new());
        let reply = stream::decode_reply(&connection.output()[GREETING_BYTES + stream::LENGTH_BYTES..]);
        assert_eq!((reply.unwrap().1, node.replica().usage().keys), (Err(stream::TOO_LATE), 0));
    });
}

#[test]
fn an_idle_stream_stays_longer_than_an_unproven_or_stalled_one() {
    for (settings, input, limit) in [(DEFAULT, 0, KEPT_MAX), (DEFAULT, 1, IDLE_MAX), (KEYED, 0, IDLE_MAX)] {
        let mut cluster = Cluster::new(1, settings);
        let now = cluster.0.now;
        let options = &Options::new(cluster.0.hosts[0].config(), now, 0);
        cluster.capture(0, |node, outbox| {
            let mut connection = Connection::new(1, now).into_native_protocol(node, options, CLIENT, [0; 16]);
            connection.on_sent(now, GREETING_BYTES);
            connection.receive(now, &vec![0; input]);
            assert_eq!(connection.deadline(), now + limit);
            for idle in [limit / 2, limit] {
                let context = Context { node, options, connections: 0, allowance: BufferAllowance::Ample };
                connection.advance(&context, now + idle, outbox, &mut Vec::new());
                assert_eq!(connection.is_finished(), idle == limit);
            }
        });
    }
}

#[test]
fn a_stream_ends_when_its_key_has_encrypted_enough() {
    let mut cluster = Cluster::new(1, KEYED);
    let now = cluster.0.now;
    let mut options = Options::new(cluster.0.hosts[0].config(), now, 0);
    let get = streamed(1, Verb::Get, &[]);
    options.key_bytes_max = get.len() as u64;
    cluster.capture(0, |node, outbox| {
        let mut connection = Connection::new(1, now).into_native_protocol(node, &options, CLIENT, [0; 16]);
        let greeting = stream::Greeting::decode(connection.output().try_into().unwrap()).unwrap();
        let (mut keys, opening) =
            stream::Encryption::open(&AccessKey::client(CLIENT_KEY).unwrap(), &greeting, &[1; 16]);
        connection.receive(now, &opening);
        for is_last in [false, true] {
            let mut request = get.clone();
            keys.requests.encrypt(&mut request);
            connection.receive(now, &request);
            connection.advance(
                &Context { node, options: &options, connections: 0, allowance: BufferAllowance::Ample },
                now,
                outbox,
                &mut Vec::new(),
            );
            assert_eq!(connection.wanted_bytes(BufferAllowance::Ample) == 0, is_last);
        }
    });
}

#[test]
fn a_size_capped_read_is_split_only_above_its_limit() {
    for mode in [DEFAULT, STRICT] {
        let mut cluster = with_items(mode);
        for (number, bytes) in (0..).zip([1_000, 1_200, 58_000, VALUE_BYTES_MAX]) {
            assert_eq!(cluster.stream(0, &[streamed(number, Verb::Set, &vec![7; bytes])]), [Ok(vec![])]);
            cluster.0.run_for(Duration::from_millis(100));
            for node in 0..4 {
                let (id, mut get) = (pieces::limited_read_id(1_232, (bytes + node) as u64), Vec::new());
                command(Verb::Get, &[]).encode(Format::Protobuf, id, &mut get);
                let (mut reassembly, mut reply) = (pieces::Reassembly::default(), Vec::new());
                for (_, datagram) in cluster.ask(node, get) {
                    assert!(datagram.len() <= 1_232);
                    let response =
                        wire::decode_response(Format::Protobuf, batch::COMMAND, &datagram).unwrap();
                    if (1_200..VALUE_BYTES_MAX).contains(&bytes) {
                        assert_eq!(Some(response.id), pieces::batch_id_of(id));
                        reassembly
                            .replies(response.value.unwrap().bytes)
                            .for_each(|(_, it)| reply = it.unwrap().into());
                    } else {
                        reply = datagram;
                    }
                }
                let response = wire::decode_response(Format::Protobuf, wire::item::COMMAND, &reply).unwrap();
                let length =
                    response.value.map(|it| wire::item::Reply::decode(it.bytes).unwrap().value.bytes.len());
                let expected = if bytes < VALUE_BYTES_MAX {
                    (Status::Success, Some(bytes))
                } else {
                    (Status::InvalidValue, None)
                };
                assert_eq!((response.id, (response.status, length)), (id, expected));
            }
        }
    }
}
