//! Planned changes under a load of increments: each counts once, and none waits for the failure timeout.

use violet_base::config::{Config, Setting};
use violet_base::time::{Duration, Instant};
use violet_link::{Jitter, Settings};
use violet_sim::Bugs;
use violet_sim::checks::convergence;
use violet_sim::world::World;
use violet_sim::world::host::{Host, Plan};
use violet_sim::world::network::quiet;
use violet_store::log::Geometry;

const SUSPECT_AFTER: Duration = Duration::from_secs(3);
const COUNTERS: usize = 6;
/// The nodes that clients use. The others restart, join and leave.
const FRONT_ENDS: usize = 2;

/// Closed-loop clients, one for each counter and front end.
struct Load {
    world: World,
    sessions: [Option<(usize, Instant)>; COUNTERS * FRONT_ENDS],
    numbers: [Vec<usize>; COUNTERS],
    longest: Duration,
}

impl Load {
    fn new(settings: &[(&str, &str)], delay: Duration, bugs: Bugs) -> Self {
        let mut config = Config {
            partitions_log2: 6,
            suspect_after_ms: SUSPECT_AFTER.as_millis() as u64,
            ..Config::default()
        };
        for (name, value) in settings {
            assert!(Setting::named(name).unwrap().apply(&mut config, value));
        }
        let plans = (0..5).map(|_| Plan { config: config.clone(), skew_nanos: 0, bugs, is_mixed: false });
        let links = Settings { delay, jitter: Jitter::Uniform(Duration::from_millis(4)), ..quiet() };
        let mut world = World::new(1, plans.collect(), 4, links).with_geometry(Geometry::SMALL);
        (0..4).for_each(|node| world.start(node));
        world.run_for(Duration::from_secs(15));
        world.found_configuration();
        Self { world, sessions: [None; _], numbers: <_>::default(), longest: Duration::ZERO }
    }

    /// Runs until the condition holds.
    fn run(&mut self, is_done: impl Fn(&World) -> bool) {
        let (began, world) = (self.world.now, &mut self.world);
        while world.now.since(began) < Duration::from_millis(300) || !is_done(world) {
            assert!(world.now.since(began) < Duration::from_secs(60), "{:?}", convergence::restless(world));
            for (client, open) in self.sessions.iter_mut().enumerate() {
                let (counter, node) = (client / FRONT_ENDS, client % FRONT_ENDS);
                self.longest =
                    open.map_or(Duration::ZERO, |(_, sent_at)| world.now.since(sent_at)).max(self.longest);
                if let Some((session, _)) = open.take_if(|(session, _)| world.sessions[*session].is_closed) {
                    let reply = String::from_utf8_lossy(&world.sessions[session].received);
                    self.numbers[counter].push(reply.lines().nth(1).map_or(0, |line| line.parse().unwrap()));
                }
                open.get_or_insert_with(|| {
                    (
                        world.send_memcached(node, format!("ma counter{counter} N0 J1 v\r\n").as_bytes()),
                        world.now,
                    )
                });
            }
            world.run_for(Duration::from_millis(5));
        }
    }

    fn change_members(mut self) -> Self {
        for node in FRONT_ENDS..4 {
            self.world.hosts[node].shut_down(self.world.now);
            self.run(|world| world.hosts[node].may_exit(world.now));
            self.world.stop(node);
            let back_at = self.world.now + SUSPECT_AFTER / 3;
            self.run(|world| back_at <= world.now);
            self.world.start(node);
            self.run(convergence::is_calm);
        }
        self.world.join(4, 0);
        self.run(|world| world.hosts.iter().all(Host::is_serving) && convergence::is_calm(world));
        assert!(self.world.leave(2));
        self.run(|world| world.hosts[2].is_gone);
        let until = self.world.now + SUSPECT_AFTER / 3;
        self.run(|world| until <= world.now);
        self
    }

    /// The increments that failed, or returned the number of another.
    fn wrong(&self) -> usize {
        let distinct = |numbers: &Vec<usize>| {
            std::collections::BTreeSet::from_iter(numbers.iter().filter(|it| **it != 0)).len()
        };
        self.numbers.iter().map(|numbers| numbers.len() - distinct(numbers)).sum()
    }
}

const LAN: Duration = Duration::from_millis(1);

fn check(settings: &[(&str, &str)], delay: Duration, limit: Duration) {
    let load = Load::new(settings, delay, Bugs::default()).change_members();
    println!("{settings:?}: the longest of {} requests took {:?}", load.numbers.concat().len(), load.longest);
    assert!(load.wrong() == 0 && load.longest < limit, "{} wrong", load.wrong());
}

#[test]
fn the_default_mode_hands_over() {
    check(&[], LAN, SUSPECT_AFTER / 20);
    check(&[("data", "yes"), ("durability", "sync")], LAN, SUSPECT_AFTER / 4);
}

#[test]
fn distant_nodes_hand_over() {
    check(&[], Duration::from_millis(100), SUSPECT_AFTER / 2);
}

#[test]
fn strict_mode_hands_over() {
    check(&[("data", "yes"), ("consistency", "strict")], LAN, SUSPECT_AFTER / 4);
}

#[test]
fn masters_with_backups_hand_over() {
    check(
        &[("data", "yes"), ("consistency", "strict"), ("backups", "2"), ("replicas", "1")],
        LAN,
        SUSPECT_AFTER / 4,
    );
}

#[test]
fn each_broken_rule_shows() {
    let (none, run) = (Bugs::default(), |bugs| Load::new(&[], LAN, bugs).change_members());
    assert_ne!(run(Bugs { coordinators_do_not_hand_over: true, ..none }).wrong(), 0);
    assert_ne!(run(Bugs { handovers_do_not_drain: true, ..none }).wrong(), 0);
}

#[test]
fn a_shutdown_does_not_wait_long_for_a_stuck_write() {
    let mut load = Load::new(&[("suspect-after-ms", "10000"), ("replicas", "4")], LAN, Bugs::default());
    load.world.pause(3);
    (0..32).for_each(|key| _ = load.world.send_memcached(0, format!("set k{key} 0 0 1\r\nx\r\n").as_bytes()));
    load.world.run_for(10 * LAN);
    let began = load.world.now;
    load.world.terminate(0);
    assert_eq!(
        load.world.now.since(began).as_secs(),
        violet_core::control::shutdown::HANDOVER_TIME_MAX.as_secs()
    );
}
