//! Stops a handler at each of its lock points, and runs another command, a flush, a pause or a view change there.

use std::num::NonZeroUsize;
use violet_base::time::Duration;
use violet_sim::Bugs;
use violet_sim::runs::script::{self, play_with};
use violet_sim::world::World;
use violet_sim::world::host::{Handler, Hold};

/// The first wrong transcript of a script, for each `$POINT` until `held` reports nothing.
fn first_fault(text: &str, bugs: Bugs) -> Option<String> {
    for point in 1.. {
        let played = play(&text.replace("$POINT", &point.to_string()), bugs);
        if !played.contains("  stopped in") {
            assert!(1 < point, "nothing was held:\n{played}");
            break;
        }
        if !is_right(&played) {
            return Some(played);
        }
    }
    None
}

fn play(text: &str, bugs: Bugs) -> String {
    play_with(&text.lines().map(str::trim).collect::<Vec<_>>().join("\n"), bugs).unwrap()
}

/// Whether the oracle is satisfied, and each comment `# expect TEXT` follows that output.
fn is_right(played: &str) -> bool {
    let mut pairs = played.lines().zip(played.lines().skip(1));
    !played.contains("FAILED")
        && pairs.all(|(output, next)| {
            next.strip_prefix("# expect ").is_none_or(|it| output.trim().split(" (after").next() == Some(it))
        })
}

/// The script is right at every lock point, and wrong at some with each of the bugs.
#[track_caller]
fn check(text: &str, bugs: &[Bugs]) {
    if let Some(played) = first_fault(text, Bugs::default()) {
        panic!("{played}");
    }
    for (index, bugs) in bugs.iter().enumerate() {
        assert!(first_fault(text, *bugs).is_some(), "bug {index} is not found by\n{text}");
    }
}

fn undetected() -> Bugs {
    Bugs { stalled_turns_are_not_detected: true, ..Bugs::default() }
}

fn unvalidated() -> Bugs {
    Bugs { turns_never_expire: true, ..undetected() }
}

#[test]
fn a_worker_that_resumes_after_its_process_undoes_no_write() {
    // After its restart, the coordinator takes the way of a completion check.
    for (before, time) in [("run 1s", "2300ms"), ("start c\nrest", "3800ms")] {
        let text = format!(
            "nodes 3
            let c = k.0
            let other = k.1
            put k=initial via c
            {before}
            client late
            hold c request at $POINT for {time}
            send put k=first via c as late once
            run 1ms
            held c
            pause c
            send put x=y via other
            run 2s
            repeat late via other
            # expect success
            put k=second via other
            resume c
            run 3s
            rest
            get k via other
            # expect second"
        );
        check(&text, &[unvalidated()]);
    }
}

#[test]
fn a_write_that_stalls_through_a_join_reaches_the_new_member() {
    check(
        "nodes 1 spares=1
        write set k via n0
        hold n0 request at $POINT for 3s
        send-write set k via n0
        run 1ms
        held n0
        join n1 via n0
        run 4s
        verify",
        &[unvalidated()],
    );
}

#[test]
fn a_key_that_is_handed_off_during_a_read_is_not_missing() {
    check(
        "nodes 1 spares=1 replicas=1
        write set a via n0, set b via n0, set c via n0, set d via n0
        hold n0 request at $POINT for 15s
        send-reads via n0
        run 1ms
        held n0
        join n1 via n0
        run 16s",
        &[unvalidated()],
    );
}

#[test]
fn a_write_that_outlives_the_record_of_its_retry_does_not_run_again() {
    for mode in ["1", "3 consistency=strict", "3 backups=1"] {
        let text = format!(
            "nodes {mode}
            mc n0 set @k 0 0 1; 0
            hold k.0 request at $POINT for 25s
            send-incr k id=1 via k.0
            held k.0
            incr k id=1 via k.0
            mc n0 set @k 0 0 1; 7
            run 26s
            mc n0 get @k
            # expect VALUE k 0 1; 7; END"
        );
        check(&text, &[unvalidated()]);
    }
}

#[test]
fn a_restarted_write_needs_no_retry_and_runs_once() {
    for mode in ["1", "3", "3 consistency=strict"] {
        let text = format!(
            "nodes {mode}
            mc n0 set @k 0 0 1; 0
            hold k.0 request at $POINT for 250ms
            send-incr k id=1 via k.0
            held k.0
            run 500ms
            mc n0 get @k
            # expect VALUE k 0 1; 1; END
            incr k id=1 via n0
            # expect 1
            count fences
            # expect 0"
        );
        check(&text, &[]);
    }
}

#[test]
fn no_path_stores_a_stalled_write_over_a_later_one() {
    for (cluster, handler, write) in [
        ("3", "k.0 request", "batch k=first via k.0"),
        ("3", "k.0 frame", "send put k=first via k.1 once"),
        ("1", "n0 request", "siblings k=first via n0"),
        ("1", "n0 request", "send remove k via n0 once"),
    ] {
        let (node, _) = handler.split_once(' ').unwrap();
        let text = format!(
            "nodes {cluster}
            hold {handler} at $POINT for 14s
            {write}
            run 1ms
            held {node}
            run 1s
            batch k=second via n0
            run 15s
            batch k via {node}
            # expect second"
        );
        check(&text, &[unvalidated()]);
    }
}

#[test]
fn restarts_beyond_the_limit_of_deferred_requests_are_shed() {
    let writes: Vec<_> = (0..20).map(|key| format!("k{key}=v")).collect();
    let text = format!(
        "nodes 1 pending-max=16
        hold n0 request at 1 for 250ms
        batch {} via n0
        count requests_restarted
        # expect 16
        count shed_pending
        # expect 4",
        writes.join(" ")
    );
    let played = play(&text, Bugs::default());
    assert!(is_right(&played), "{played}");
}

#[test]
fn a_stalled_replica_revives_no_deleted_key() {
    check(
        "nodes 3 hint-keep-s=10
        hold k.1 frame at $POINT for 40s
        send put k=v via k.0
        run 1ms
        held k.1
        await
        remove k via k.0
        run 41s
        get k via k.1
        # expect no such key",
        &[unvalidated()],
    );
}

#[test]
fn a_stall_makes_no_peer_seem_unreachable() {
    check(
        "nodes 3 delay=80ms
        mc n0 mg first
        run 2s
        hold k.0 request at $POINT for 3s
        mc-send k.0 set @k 0 0 1; v
        run 1ms
        held k.0
        run 4s
        count peer_suspicions
        # expect 0",
        &[undetected()],
    );
}

#[test]
fn stalls_are_all_counted_but_fence_a_node_once_a_minute() {
    let stall = "hold n0 request at 1 for 1s\nsend put k=v via n0\nrun 2s\n";
    let text = format!(
        "nodes 3
        {}
        count thread_stalls
        # expect 31
        count fences
        # expect 2
        rest
        get k via n0
        # expect v",
        stall.repeat(30) + "run 1s\n" + stall
    );
    let played = play(&text, Bugs::default());
    assert!(is_right(&played), "{played}");
    assert!(!is_right(&play(&text, undetected())));
}

#[test]
fn busy_connections_do_not_hide_a_stalled_listener() {
    let reads = "send-reads via n1\nrun 50ms\n".repeat(8);
    let text = format!("nodes 3\nwrite set k via n0\nstall n1 1s\n{reads}count fences\n# expect 1");
    let played = play(&text, Bugs::default());
    assert!(is_right(&played), "{played}");
}

/// Memcached commands for the key `$K`. `$V` differs between two clients.
const ADD: &str = "add $K 0 0 1\r\n$V\r\n";
const COMMANDS: [&str; 6] = [
    ADD,
    "set $K 0 0 1\r\n$V\r\n",
    "append $K 0 0 1\r\n$V\r\n",
    "incr $K $V\r\n",
    "delete $K\r\n",
    "get $K\r\n",
];

/// A cluster on which pairs of commands race, each pair for a new key.
struct Races {
    world: World,
    keys: usize,
}

impl Races {
    fn new(cluster: &str, bugs: Bugs) -> Self {
        let text = format!("nodes {cluster}\nmc n0 set other 0 0 1; 0");
        Self { world: script::run(&text, bugs, false).unwrap().world.unwrap(), keys: 0 }
    }

    /// A result of running `inner` inside `outer` that neither serial order has.
    fn first_anomaly(&mut self, outer: &str, inner: &str) -> Option<String> {
        let (outer, inner) = (&outer.replace("$V", "1"), &inner.replace("$V", "2"));
        [false, true].into_iter().find_map(|exists| {
            let [inner_reply, outer_reply, value] = self.run(exists, [inner, outer], None)?;
            let serial = [[outer_reply, inner_reply, value], self.run(exists, [outer, inner], None)?];
            let nested: Vec<_> =
                (1..).map_while(|point| self.run(exists, [outer, inner], NonZeroUsize::new(point))).collect();
            assert!(!nested.is_empty(), "{outer:?} has no lock point");
            let wrong = nested.iter().find(|result| !serial.contains(result))?;
            Some(format!("{inner:?} in {outer:?} gives {wrong:?}, and not one of {serial:?}"))
        })
    }

    /// Both replies and the final value; `None` if the first command has no such lock point.
    fn run(
        &mut self,
        exists: bool,
        [first, second]: [&str; 2],
        point: Option<NonZeroUsize>,
    ) -> Option<[String; 3]> {
        const HELD_FOR: Duration = Duration::from_millis(40);
        self.keys += 1;
        if exists {
            self.ask("set $K 0 0 1\r\n5\r\n");
        }
        let (node, session) = self.send(first);
        if let Some(point) = point {
            self.world.hold(node, Hold { handler: Handler::Request, point, time: HELD_FOR });
            self.world.run_for(Duration::ZERO);
            if self.world.hosts[node].process.as_ref().unwrap().held().count() == 0 {
                self.world.run_for(HELD_FOR);
                return None;
            }
        } else {
            self.reply(session);
        }
        let second = self.ask(second);
        Some([self.reply(session), second, self.ask("get $K\r\n")])
    }

    fn key(&self) -> String {
        format!("key{}", self.keys)
    }

    /// Returns the key's coordinator, and the session with it.
    fn send(&mut self, command: &str) -> (usize, usize) {
        let (replicas, _) = self.world.hosts[0]
            .preference_list(&violet_client::wire::item::key_of(self.key().as_bytes()).unwrap());
        let node = violet_sim::world::host::Host::at(&self.world.hosts, replicas[0]).unwrap();
        (node, self.world.send_memcached(node, command.replace("$K", &self.key()).as_bytes()))
    }

    fn reply(&mut self, session: usize) -> String {
        while !self.world.sessions[session].is_closed {
            self.world.run_for(Duration::from_millis(1));
        }
        let reply =
            String::from_utf8_lossy(&self.world.sessions[session].received).replace(&self.key(), "$K");
        assert!(!reply.contains("ERROR"), "{reply}");
        reply
    }

    fn ask(&mut self, command: &str) -> String {
        let (_, session) = self.send(command);
        self.reply(session)
    }
}

/// The command as the second write of a group.
fn grouped(command: &str) -> String {
    format!("set other 0 0 1\r\n0\r\n{command}")
}

#[test]
fn nested_commands_have_the_result_of_a_serial_order() {
    for cluster in ["1", "3 memcached-order=per-key", "3 consistency=strict"] {
        let mut races = Races::new(cluster, Bugs::default());
        for outer in COMMANDS.into_iter().flat_map(|it| [it.to_owned(), grouped(it)]) {
            for inner in COMMANDS {
                assert_eq!(races.first_anomaly(&outer, inner), None, "nodes {cluster}");
            }
        }
    }
}

#[test]
fn a_flush_inside_a_group_erases_no_write_that_has_seen_it() {
    // With fsyncs, even a single node groups its memcached writes.
    let (cluster, flush) =
        ("1 data=yes durability=sync memcached-flush=on memcached-order=per-key", "flush_all\r\n");
    let mut races = Races::new(cluster, Bugs::default());
    for command in COMMANDS {
        assert_eq!(races.first_anomaly(&grouped(command), flush), None);
    }
    let bugs = Bugs { reserved_versions_ignore_floors: true, ..Bugs::default() };
    assert!(Races::new(cluster, bugs).first_anomaly(&grouped(ADD), flush).is_some());
}
