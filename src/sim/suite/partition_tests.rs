//! Checks items through network partitions of every length around the guard's timeouts.
//!
//! One writer on the majority's side changes each key in order, and both sides read without waiting for replies. In the loaded
//! cases both sides also increment and compete for locks. Every reply must fit what was acknowledged before its request.

use std::collections::BTreeSet;
use violet_base::time::{Duration, Instant};
use violet_sim::Bugs;
use violet_sim::runs::script;
use violet_sim::world::World;

const STEP: Duration = Duration::from_millis(25);
/// Enough keys that the nodes of both sides coordinate some.
const KEYS: usize = 8;
/// The requests go on for this long after the heal.
const AFTERMATH: Duration = Duration::from_millis(1_500);

#[derive(Clone, Copy, Debug)]
enum Direction {
    Both,
    FromMinority,
    ToMinority,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    nodes: usize,
    direction: Direction,
    is_loaded: bool,
    round_trip_ms: u64,
    length_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// The write with this number. Every third one is a delete, and the others store their number.
    Write(usize),
    Read,
    Increment,
    Lock(usize),
}

#[derive(Debug)]
struct Call {
    kind: Kind,
    key: usize,
    node: usize,
    session: usize,
    /// The line of the session's output that answers it.
    line: usize,
    sent_at: Instant,
    reply: Option<(Instant, String)>,
}

impl Call {
    fn answered(&self, start: &str) -> Option<Instant> {
        self.reply.as_ref().filter(|(_, text)| text.starts_with(start)).map(|(at, _)| *at)
    }

    /// A repeated delete finds nothing.
    fn acknowledged(&self) -> Option<Instant> {
        self.answered("HD").or(self.answered("NF"))
    }

    fn number(&self) -> Option<usize> {
        self.reply.as_ref()?.1.strip_prefix("VA ")?.split_whitespace().nth(1)?.parse().ok()
    }
}

struct Run {
    world: World,
    calls: Vec<Call>,
    open: Vec<usize>,
}

impl Run {
    /// Sends the commands on one connection, where the node runs them as a batch.
    fn send(&mut self, node: usize, commands: &[(Kind, usize)]) {
        let text = |&(kind, key): &(Kind, usize)| match kind {
            Kind::Write(number) if number % 3 == 2 => format!("md k{key}\r\n"),
            Kind::Write(number) => format!("ms k{key} 4\r\n{number:04}\r\n"),
            Kind::Read => format!("mg k{key} v\r\n"),
            Kind::Increment => format!("ma c{key} N0 J1 v\r\n"),
            Kind::Lock(number) => format!("ms lock{number} 1 ME\r\nx\r\n"),
        };
        let session =
            self.world.send_memcached(node, String::from_iter(commands.iter().map(text)).as_bytes());
        for (line, &(kind, key)) in commands.iter().enumerate() {
            self.open.push(self.calls.len());
            self.calls.push(Call { kind, key, node, session, line, sent_at: self.world.now, reply: None });
        }
    }

    fn step(&mut self) {
        self.world.run_for(STEP);
        self.open.retain(|call| {
            let call = &mut self.calls[*call];
            let session = &self.world.sessions[call.session];
            let output = String::from_utf8_lossy(&session.received);
            let mut lines = output.lines();
            let mut replies = std::iter::from_fn(|| {
                let line = lines.next()?;
                Some(if line.starts_with("VA") {
                    format!("{line} {}", lines.next()?)
                } else {
                    line.to_owned()
                })
            });
            call.reply = replies.nth(call.line).map(|text| (self.world.now, text));
            call.reply.is_none() && !session.is_closed
        });
    }

    /// Starts the next write of each key whose last one has been acknowledged, and repeats those that have failed.
    fn write(&mut self, majority: &[usize]) {
        for key in 0..KEYS {
            let last = self.calls.iter().rfind(|it| it.key == key && matches!(it.kind, Kind::Write(_)));
            let next = match last {
                None => 0,
                Some(it @ Call { kind: Kind::Write(number), reply: Some(_), .. }) => {
                    number + usize::from(it.acknowledged().is_some())
                }
                Some(_) => continue,
            };
            self.send(majority[key % majority.len()], &[(Kind::Write(next), key)]);
        }
    }

    fn has_progressed(&self) -> bool {
        self.calls.iter().any(|it| matches!(it.kind, Kind::Write(1..)) && it.acknowledged().is_some())
    }

    /// The first reply that no order of the commands explains.
    fn wrong_reply(&self) -> Option<&Call> {
        let (mut numbers, mut locks) = (BTreeSet::new(), BTreeSet::new());
        self.calls.iter().find(|call| match call.kind {
            Kind::Write(_) => {
                call.answered("NF").is_some()
                    && self.calls.iter().filter(|it| (it.kind, it.key) == (call.kind, call.key)).count() == 1
            }
            Kind::Read => {
                call.answered("VA").or(call.answered("EN")).is_some_and(|at| !self.explains(call, at))
            }
            Kind::Increment => call.number().is_some_and(|number| !numbers.insert((call.key, number))),
            Kind::Lock(number) => call.answered("HD").is_some() && !locks.insert(number),
        })
    }

    /// Whether a read has found the last acknowledged write, or one that was sent before its reply.
    fn explains(&self, read: &Call, answered_at: Instant) -> bool {
        let writes = self.calls.iter().filter(|it| it.key == read.key && matches!(it.kind, Kind::Write(_)));
        let number_of = |call: Option<&Call>| match call {
            Some(Call { kind: Kind::Write(number), .. }) => *number,
            _ => unreachable!("the first write precedes all reads"),
        };
        let acknowledged = writes.clone().rfind(|it| it.acknowledged().is_some_and(|at| at <= read.sent_at));
        let sent = writes.clone().rfind(|it| it.sent_at < answered_at);
        (number_of(acknowledged)..=number_of(sent))
            .any(|number| read.number() == (number % 3 != 2).then_some(number))
    }
}

/// Runs a case, and describes what was wrong.
fn fault_of(case: Case, bugs: Bugs) -> Option<String> {
    let Case { nodes, direction, is_loaded, round_trip_ms, length_ms } = case;
    let delay = if round_trip_ms == 0 { String::new() } else { format!("delay={}ms", round_trip_ms / 2) };
    let load = if is_loaded { "steady-writes 200/s for 6s" } else { "" };
    let start = format!("nodes {nodes} seed={length_ms} {delay}\nrun 1s\nmc n0 mg first\nrun 2s\n{load}");
    let world =
        script::run(&start, bugs, false).expect("the script is valid").world.expect("it starts a cluster");
    let (mut run, all) = (Run { world, calls: Vec::new(), open: Vec::new() }, Vec::from_iter(0..nodes));
    // The other side has the lowest ID, which decides an even split.
    let lowest = all.iter().min_by_key(|node| run.world.hosts[**node].id).copied();
    let minority = Vec::from_iter(all.iter().copied().filter(|it| Some(*it) != lowest).take(nodes / 2));
    let majority = Vec::from_iter(all.iter().copied().filter(|it| !minority.contains(it)));
    run.write(&majority);
    // Each length also cuts at another phase of the idle pings.
    (0..60 + length_ms / 100).for_each(|_| run.step());
    match direction {
        Direction::Both => run.world.partition(&minority, &majority, true),
        Direction::FromMinority => run.world.partition(&minority, &majority, false),
        Direction::ToMinority => run.world.partition(&majority, &minority, false),
    }
    let healed_at = run.world.now + Duration::from_millis(length_ms);
    for step in 0.. {
        if run.world.now == healed_at {
            run.world.heal();
        } else if healed_at + AFTERMATH < run.world.now {
            break;
        }
        run.write(&majority);
        let sides = [minority[step % minority.len()], majority[step % majority.len()]];
        // An idle minority gets only the reads that it can answer without sending anything.
        for (node, key) in minority.iter().flat_map(|node| (0..KEYS).map(move |key| (*node, key))) {
            let name =
                violet_client::wire::item::key_of(format!("k{key}").as_bytes()).expect("the name is valid");
            if run.world.hosts[node].serves(&name) && (step + key) % 2 == 0 {
                run.send(node, &[(Kind::Read, key)]);
            }
        }
        for node in sides.into_iter().filter(|_| is_loaded) {
            let (key, lock) = (step % KEYS, (Kind::Lock(step), 0));
            run.send(node, &[(Kind::Read, key), (Kind::Increment, key), lock]);
        }
        run.step();
    }
    while !run.open.is_empty() {
        run.step();
    }
    // Writes that have timed out in the partition succeed after it.
    for _ in 0..200 {
        if run.has_progressed() {
            break;
        }
        run.write(&majority);
        run.step();
    }
    let wrong = run.wrong_reply().map(|call| {
        let time = call.sent_at.since(healed_at - Duration::from_millis(length_ms));
        format!("{:?} of key {} via n{} after {time:?}: {:?}", call.kind, call.key, call.node, call.reply)
    });
    let stalled = (!run.has_progressed()).then(|| "no write was acknowledged".to_owned());
    wrong
        .or(stalled)
        .or(run.world.violations.first().map(|it| it.claim.to_owned()))
        .map(|it| format!("{case:?}: {it}"))
}

fn faults_of(sizes: &[usize], round_trips_ms: &[u64], lengths_ms: &[u64], bugs: Bugs) -> Vec<String> {
    let mut faults = Vec::new();
    for direction in [Direction::Both, Direction::FromMinority, Direction::ToMinority] {
        for (&nodes, is_loaded) in sizes.iter().flat_map(|it| [(it, false), (it, true)]) {
            for (&round_trip_ms, &length_ms) in
                round_trips_ms.iter().flat_map(|rtt| lengths_ms.iter().map(move |it| (rtt, it)))
            {
                faults.extend(fault_of(Case { nodes, direction, is_loaded, round_trip_ms, length_ms }, bugs));
            }
        }
    }
    faults
}

#[test]
fn items_are_right_through_partitions() {
    assert_eq!(faults_of(&[3, 4], &[0], &[600, 1_300, 2_000], Bugs::default()), [""; 0]);
}

#[test]
fn a_write_that_has_waited_through_the_heal_asks_the_member_that_it_skipped() {
    for (direction, length_ms) in [(Direction::Both, 1_300), (Direction::ToMinority, 1_400)] {
        let case = Case { nodes: 20, direction, is_loaded: true, round_trip_ms: 300, length_ms };
        assert_eq!(fault_of(case, Bugs::default()), None);
    }
}

#[test]
fn a_write_that_does_not_wait_for_the_minority_is_caught() {
    assert_ne!(
        faults_of(&[3], &[0], &[900], Bugs { items_wait_for_nobody: true, ..Bugs::default() }),
        [""; 0]
    );
}

#[test]
fn a_minority_that_does_not_catch_up_is_caught() {
    let bugs = Bugs { copies_are_not_compared: true, ..Bugs::default() };
    assert_ne!(faults_of(&[3, 4], &[0], &[1_300, 2_000], bugs), [""; 0]);
}

#[test]
fn a_copy_that_answers_while_the_last_current_one_is_away_is_caught() {
    let scenario = include_str!("../scenarios/guard_absent.txt");
    let played = script::play_with(scenario, Bugs { absent_members_are_ignored: true, ..Bugs::default() });
    assert!(played.expect("the script is valid").contains("mc b mg @k v\n  VA 1; 0"));
}

#[test]
fn a_voter_that_does_not_wait_for_a_lease_is_caught() {
    let bugs = Bugs { voters_ignore_leases: true, ..Bugs::default() };
    assert_ne!(faults_of(&[3], &[0], &[900, 1_300], bugs), [""; 0]);
}

fn check_every_length(round_trip_ms: u64) {
    let lengths_ms = Vec::from_iter((200..=3_000).step_by(100));
    let faults = faults_of(&[3, 4, 5, 20], &[round_trip_ms], &lengths_ms, Bugs::default());
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
#[ignore = "it runs 696 cases"]
fn items_are_right_through_partitions_of_every_length_nearby_long_run() {
    check_every_length(0);
}

#[test]
#[ignore = "it runs 696 cases"]
fn items_are_right_through_partitions_of_every_length_across_sites_long_run() {
    check_every_length(300);
}
