//! A node's own checks of what a loader sends.

use super::Nodes;
use std::sync::Arc;
use violet::config::Config;
use violet::control::Control;
use violet::log::{Log, Times, Writer};
use violet::node::Boot;
use violet::peer::greeting::ClusterConfig;
use violet::time::{Duration, Instant};
use violet_client::members::import::{self, NodeStatus, Outcome, STATUS};
use violet_client::members::line::Line;
use violet_client::members::questions::{self, Copied};
use violet_client::members::{MemberId, Version, key};
use violet_client::wire::VALUE_BYTES_MAX;
use violet_client::{Key, Value};

fn record(time: u64, bytes: &[u8]) -> Copied<'_> {
    let (key, value) = (Key::parse(b"k").unwrap(), Some(Value { bytes, version: 0 }));
    Copied { partition: 0, key, version: Version { time, writer: 1 }, value, is_set: false }
}

#[test]
fn a_stalled_disk_bounds_what_a_load_can_buffer() {
    let (config, log) = (Config::default(), Arc::new(Log::new(1 << 20, 11)));
    let boot = Boot {
        identity: Default::default(),
        client_keys: Vec::new(),
        read_only_keys: Vec::new(),
        now: Instant::ZERO,
        pid: 1,
        seed: 1,
        cluster_config: ClusterConfig::new([7; 32], config.shared(), 0),
        members: vec![config.listen],
        sites: std::collections::BTreeMap::new(),
        log: Some(Arc::clone(&log)),
        huge_pages: false,
        is_supervised: true,
    };
    let node = Control::start(&config, &boot, Arc::default()).node;
    node.states().poll_catch_up(|_| true, std::iter::empty(), &<_>::default());
    node.states().end_catch_up(boot.now, 1);
    node.states().advance_join(violet::replica::state::Join::Joined);
    // The writer opens the log and is never run.
    let _writer = Writer::begin(
        &log,
        (1, 4),
        boot.now,
        Times { flush_after: Duration::ZERO, keep_for: Duration::ZERO },
    );
    let (layout, partition) = (node.view().layout(), node.view().partition_of(b"k"));
    let load = |time| {
        let (mut request, mut response) = (Vec::new(), Vec::new());
        import::begin_request(layout, &mut request);
        questions::push_record(&mut request, &Copied { partition, ..record(time, &[0; 10_000]) });
        assert!(node.bulk.answer_bulk(
            MemberId::PROGRAM,
            &request,
            &mut |_, _, _| unreachable!(),
            &mut response
        ));
        import::decode_response(&response).unwrap().0[0]
    };
    let outcomes: Vec<_> = (1..200).map(load).collect();
    assert_eq!(outcomes[0], Outcome::Stored);
    assert!(outcomes[60..].iter().all(|outcome| *outcome == Outcome::Busy), "{outcomes:?}");
}

#[test]
fn a_node_checks_layout_clock_and_size() {
    let mut nodes = Nodes::start(1, 1);
    let placement = nodes.placement();
    let (layout, partition) = (placement.version(), placement.partition_of(b"k") as u16);
    let mut line = Line::open(nodes.addresses[0], &key::development()).unwrap();
    let future = Copied { partition, ..record(u64::MAX / 2, b"v") };
    for (layout, record, expected) in [
        (!layout, record(1, b"v"), Outcome::WrongLayout),
        (layout, future, Outcome::Future),
        (layout, record(1, &[0; VALUE_BYTES_MAX + 1]), Outcome::Invalid),
        (layout, Copied { is_set: true, ..record(1, b"v") }, Outcome::Invalid),
        (layout, record(1, b"v"), Outcome::Stored),
        (layout, record(1, b"w"), Outcome::Tie),
    ] {
        let mut request = Vec::new();
        import::begin_request(layout, &mut request);
        questions::push_record(&mut request, &Copied { partition, ..record });
        assert_eq!(import::decode_response(&line.ask(&request).unwrap()).unwrap().0, [expected]);
    }
    nodes.client.put(b"k", b"later", 0).unwrap();
    assert!(NodeStatus::decode(&line.ask(&STATUS).unwrap()).unwrap().time < future.version.time);
}
