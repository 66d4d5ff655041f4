//! Cut links: relays hide them, nothing else confirms one, and nothing is worse than without relays.

use super::limit_tests::{CLIENT, Cluster, put, status};
use super::strict_tests::options;
use violet_base::config::Consistency::{Available, Strict};
use violet_base::metrics::{Metric, Metrics};
use violet_base::peer::{JOINED_BYTES_MAX, Message};
use violet_base::time::Duration;
use violet_client::Status;
use violet_core::outbox::Outbox;
use violet_sim::Bugs;
use violet_sim::faults::features::Draw;
use violet_sim::faults::profile::FaultProfile::Cuts;
use violet_sim::faults::size::Size;
use violet_sim::report::story_of;
use violet_sim::runs::script::play;
use violet_sim::runs::swarm::{self, Options};
use violet_sim::runs::sweep::{CUT_IS_HIDDEN, Case, Sweep};

fn cuts(seed: u64, nodes: usize) -> Options {
    Options {
        has_items: true,
        consistency: Available,
        size: Some(Size::exactly(nodes)),
        draw: Draw::WithinMode,
        ..options(seed, Cuts)
    }
}

#[test]
fn lasting_cuts_break_no_guarantee() {
    for options in [cuts(1, 3), cuts(2, 5), cuts(3, 5), Options { consistency: Strict, ..cuts(4, 5) }] {
        let run = swarm::run(&options);
        assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &options));
    }
}

#[test]
fn the_checkers_find_a_cut_without_a_relay() {
    let bugs = Bugs { links_are_not_relayed: true, ..Bugs::default() };
    let broken = (1..10).flat_map(|seed| swarm::run(&Options { bugs, ..cuts(seed, 3) }).findings.violations);
    let mut unbroken = vec!["reads are regular", "each increment counts once"];
    let is_found = broken.into_iter().any(|violation| {
        unbroken.retain(|claim| *claim != violation.claim);
        unbroken.is_empty()
    });
    assert!(is_found, "{unbroken:?}");
    let case = Case::matching("strict cut=link one")[0];
    assert!(Sweep::new(1, bugs).check(case).violations.contains(&CUT_IS_HIDDEN));
}

#[test]
fn nodes_that_reach_only_one_member_serve_through_it() {
    let case = Case::matching("default cut=links one")[0];
    assert_eq!(Sweep::new(1, Bugs::default()).check(case).violations, [""; 0]);
}

#[test]
fn other_faults_are_not_taken_for_a_cut() {
    for fault in [
        "crash n1",
        "pause n1",
        "partition n0 n1|n2 n3 n4",
        "cut n0 n2 n3 n4>n1",
        "set loss=30%",
        "bad n1 loss=50%",
        "between n0>n1: loss=70%",
        "between n0>n1: delay=600ms",
    ] {
        let warnings = (0..5).map(|node| format!("warnings n{node}\n")).collect::<String>();
        let played = play(&format!("nodes 5\n{fault}\noffer puts 100/s for 15s via n0\n{warnings}")).unwrap();
        assert!(!played.contains("UDP does not pass"), "{played}");
    }
}

#[test]
fn wrapped_fragments_fit_a_packet_on_both_hops() {
    let played = play(&format!(
        "nodes 3\npartition n0|n1\nrun 6s\ndrop-above {JOINED_BYTES_MAX} n0 n1 n2>n0 n1 n2\n\
         puts 16*9000=a via n0\nputs 16*1100=b via n1\nhints\ncopies 16"
    ))
    .unwrap();
    assert_eq!(played.matches("  16 of 16\n").count(), 2, "{played}");
    assert!(played.ends_with("  none\ncopies 16\n  16 keys on 3 nodes\n"), "{played}");
}

/// How many sets of a large value succeed, and how many gets through the same node then return it.
fn large_values(cluster: &str, nodes: usize, cut: &str) -> [usize; 2] {
    let request = |key: usize| {
        let node = key % nodes;
        format!("mc n{node} set b{key} 0 0 70000; x*70000\nmc n{node} get b{key}\nrun 1s\n")
    };
    let requests: String = (0..18).map(request).collect();
    let played = play(&format!("nodes {nodes} {cluster}\npartition {cut}\nrun 10s\n{requests}")).unwrap();
    ["  STORED", "  VALUE"].map(|reply| played.matches(reply).count())
}

#[test]
fn values_that_need_tcp_pass_a_cut_link_and_a_bridge() {
    for (nodes, cut) in [(3, "n0|n1"), (5, "n0 n3|n1 n4"), (9, "n0 n2 n3 n4|n1 n5 n6 n7")] {
        assert_eq!(large_values("", nodes, cut), [18, 18], "{cut}");
    }
}

#[test]
fn a_relayed_frame_cannot_be_replayed_or_relayed_again() {
    let mut cluster = Cluster::with_bugs(3, &[("replicas", "1")], Bugs::default());
    cluster.0.partition(&[0], &[1], true);
    cluster.0.run_for(Duration::from_secs(6));
    let [origin, end, relay] = [0, 1, 2].map(|node| cluster.0.hosts[node].address);
    let [first_hop] = &cluster.handle(0, CLIENT, &put(1, cluster.key_coordinated_by(1)))[..] else {
        panic!()
    };
    let [second_hop] = &cluster.handle(2, origin, &first_hop.1)[..] else { panic!() };
    assert_eq!((first_hop.0, second_hop.0), (relay, end));
    assert_eq!(status(&cluster.handle(1, relay, &second_hop.1)), Some(Status::Success));
    let [Message::Relayed { frame, .. }] = cluster.messages(std::slice::from_ref(second_hop))[..] else {
        panic!()
    };
    for (node, from, replayed) in
        [(2, origin, &first_hop.1[..]), (1, relay, &second_hop.1), (1, origin, frame)]
    {
        let before = cluster.count(node, Metric::PeerReplayed);
        assert_eq!(
            (cluster.handle(node, from, replayed), cluster.count(node, Metric::PeerReplayed)),
            (vec![], before + 1)
        );
    }

    // The frame that reaches n1 through the relay asks it to pass another one on.
    let (sender, mut outbox) =
        (&cluster.0.hosts[0].process.as_ref().unwrap().node, Outbox::new(Metrics::default().sheet()));
    let (view, now) = (sender.view(), cluster.0.hosts[0].local(cluster.0.now));
    let [end_id, relay_id] = [1, 2].map(|node| cluster.0.hosts[node].id);
    let nested = Message::Relay { to: relay_id, is_search: false, frame };
    sender.link().send(now, &view, view.index_of(end_id).unwrap(), &nested, &mut outbox);
    let wrapped = outbox.bytes(&outbox.sends()[0]).to_vec();
    let [passed] = &cluster.handle(2, origin, &wrapped)[..] else { panic!() };
    assert_eq!((cluster.handle(1, relay, &passed.1), cluster.count(1, Metric::PeerMalformed)), (vec![], 1));
}

#[test]
fn strict_mode_serves_large_values_through_both_ends_of_a_cut_link() {
    for nodes in [3, 5] {
        assert_eq!(large_values("consistency=strict", nodes, "n0|n1"), [18, 18], "{nodes}");
    }
}
