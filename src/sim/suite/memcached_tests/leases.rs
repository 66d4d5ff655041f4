//! Leases, stale items, get-and-touch, and the other meta flags that need more than an ordinary item command.

use super::*;
use violet_client::wire::item::{Command, Verb};
use violet_client::{Format, MessageId};
use violet_core::outbox::Datagram;

const MODES: [&str; 6] =
    ["", "replicas=1", "write-rule=one", "data=yes values=disk durability=sync", STRICT, BACKUPS];

/// How many of six clients win each kind of lease, in several rounds with packet loss.
fn winners(settings: &str) -> Vec<usize> {
    let mut links = quiet();
    links.apply(&Settings::parse_change("loss=3%").unwrap());
    let (mut world, mut winners) = (cluster_with_links(settings, links), Vec::new());
    for key in keys(8) {
        for (write, flags) in
            [("mn".to_owned(), "N30"), (format!("ms {key} 1 T20; x"), "R30"), (format!("md {key} I"), "v")]
        {
            together(&mut world, &[(0, &write)]);
            let read = format!("mg {key} {flags}");
            let replies = together(&mut world, &[0, 1, 2, 0, 1, 2].map(|node| (node, read.as_str())));
            assert!(replies.iter().all(|reply| !reply.contains("ERROR")), "{settings}: {replies:?}");
            winners.push(replies.iter().filter(|reply| reply.contains('W')).count());
        }
    }
    winners
}

#[test]
fn a_lease_has_one_winner_in_every_mode() {
    for settings in MODES {
        assert_eq!(winners(settings), [1; 24], "{settings}");
    }
}

#[test]
fn a_lease_survives_the_crash_of_any_node() {
    for settings in ["", STRICT] {
        let mut world = cluster(settings);
        keys(9).for_each(|key| check(&mut world, 0, &format!("mg {key} N30"), "HD W"));
        world.crash(0);
        keys(9).for_each(|key| check(&mut world, 1, &format!("mg {key} N30"), "HD Z"));
    }
}

/// The sum of what `gat -1` takes out of a counter that gets 200 increments meanwhile.
fn drained(settings: &str) -> u64 {
    let mut world = cluster(settings);
    let (count, drain) = (["ma n N0 J1 T0 q"; 100].join("; "), ["gat -1 n; delete other"; 30].join("; "));
    let mut replies = together(&mut world, &[(0, &count), (1, &count), (1, &drain), (2, &drain)]);
    replies.extend(together(&mut world, &[(0, "get n")]));
    replies.iter().flat_map(|reply| reply.split("; ")).filter_map(|line| line.parse::<u64>().ok()).sum()
}

#[test]
fn get_and_touch_is_atomic_beside_writers() {
    for settings in MODES {
        assert_eq!(drained(settings), 200, "{settings}");
    }
}

#[test]
fn meta_flags_follow_memcached() {
    for settings in ["", "replicas=1", STRICT, BACKUPS] {
        let mut world = cluster(settings);
        for (lines, replies) in [
            (
                "mg a N30 t s; mg a N30; ms a 1 T50; x; mg a R40; mg a R60; mg a",
                "HD t30 s0 W; HD Z; HD; HD; HD W; HD Z",
            ),
            ("md a I T9; get a; mg a t; mg a v", "HD; VALUE a 0 1; x; END; HD t9 X W; VA 1 Z X; x"),
            ("ms a 1 I C1 T99; y; mg a t v; ms a 1; z; mg a", "HD; VA 1 t9 Z X; y; HD; HD"),
            ("ms b 1 E7 c s; x; mg b C7 v; mg b C6 v; ms b 1 I C8; y", "HD c7 s1; HD; VA 1; x; EX"),
            ("md b x; mg b s c; md b I E9; mg b c; md none I", "HD; HD s0 c7; HD; HD c9 X W; NF"),
            ("mg c N0 E9007199254740991 c", "HD c9007199254740991 W"),
            ("md c I E9007199254740992", "CLIENT_ERROR a CAS token has at most 53 bits"),
            ("ms d 1 T90; 5; ma d C1 T5; mg d t; ma d T-1 N50 v; mg d", "HD; EX; HD t90; VA 1; 6; EN"),
            ("ma d C1 T5 N50 t; mg d t T70; gat -1 d; mg d", "HD t50; HD t50; VALUE d 0 1; 0; END; EN"),
            ("ms e 1 MA C1; x; ms e 1 MA C1 N100 T5; x; ms e 2 MP s; yz; mg e t", "NS; HD; HD s3; HD t100"),
            ("ms f 1 ME C1; x; ms f 1 ME C1; x; set f 0 0 2 extra; mn; mg f s", "HD; NS; STORED; HD s2"),
        ] {
            check(&mut world, 0, lines, replies);
        }
    }
}

#[test]
fn large_items_with_long_names_are_leased_and_touched() {
    let name = "n".repeat(250);
    // The test log has short segments.
    for (settings, bytes) in [("replicas=2", 1 << 20), (STRICT, 100_000)] {
        let (mut world, value) = (cluster(settings), "x".repeat(bytes - 1));
        for node in 0..3 {
            together(&mut world, &[(node, &format!("ms {name} {} E1; {value}", value.len()))]);
            let lines = format!("ms {name} 1 MA s; y; md {name} I; mg {name} s; mg {name} T9 s");
            check(&mut world, node, &lines, &format!("HD s{bytes}; HD; HD s{bytes} X W; HD s{bytes} Z X"));
        }
    }
}

#[test]
fn a_claim_gives_up_if_the_item_keeps_changing() {
    let mut links = quiet();
    links.apply(&Settings::parse_change("delay=5ms").unwrap());
    let mut world = cluster_with_links("replicas=1", links);
    check(&mut world, 0, "ms k 1 T9; 0", "HD");
    // The coordinator's own client needs a round trip for the other keys.
    let writes: Vec<_> = keys(300).map(|key| format!("ma k q; delete {key} noreply")).collect();
    let (writes, read) = (writes.join("; "), "mg k R30");
    let replies =
        together(&mut world, &[(0, read), (1, read), (2, read), (0, &writes), (1, &writes), (2, &writes)]);
    assert!(replies.iter().any(|reply| reply.ends_with("the item keeps changing")), "{replies:?}");
}

#[test]
fn native_clients_cannot_send_extended_commands() {
    let world = cluster("");
    let process = world.hosts[0].process.as_ref().unwrap();
    for verb in [Verb::Extended, Verb::ExtendedCount] {
        let (mut bytes, mut outbox) = (Vec::new(), Outbox::new(process.metrics.sheet()));
        Command { verb, name: b"k", ..Command::default() }.encode(
            Format::Raw,
            MessageId([7; 16]),
            &mut bytes,
        );
        let from = ([127, 0, 0, 1], 9).into();
        process.node.handle(
            world.now,
            &Datagram { from, to: <_>::default(), received_at: world.now, bytes: &bytes },
            &mut outbox,
        );
        let mut codes = Vec::new();
        outbox.extract(0, |_| true, |_, reply| codes.push(reply[16]));
        assert_eq!(codes, [5]);
    }
}
