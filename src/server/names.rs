//! Periodic DNS re-resolution of the seed list, which finds members that moved.
//!
//! Lookups can take seconds, so they run on their own thread, which idles while all members are up. The list is
//! reread too, to find added lines. Invariant: this only adds addresses; a member deleted from the list is still
//! expected.

use super::controller::Command;
use super::startup;
use crate::config::Config;
use crate::node::Node;
use crate::time::{Duration, Instant};
use mio::Waker;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

/// How often names are looked up while a member is missing.
const LOOK_EVERY: Duration = Duration::from_secs(30);

/// Starts the thread, if there is a list. It ends by itself when the sender that is returned is gone.
///
/// # Errors
/// The system refuses a thread.
pub(super) fn start(
    config: &Config,
    node: &Arc<Node>,
    commands: flume::Sender<Command>,
    waker: Arc<Waker>,
) -> io::Result<flume::Sender<()>> {
    let (running, is_running) = flume::bounded::<()>(0);
    if config.servers.is_some() {
        let (config, node) = (config.clone(), Arc::downgrade(node));
        let look = move || {
            let mut are_all_known = false;
            while is_running.recv_timeout(LOOK_EVERY) == Err(flume::RecvTimeoutError::Timeout) {
                let news = look(&config, &node, &mut are_all_known);
                if !news.is_empty() && commands.send(Command::LookFor(news)).is_ok() {
                    // A failed wake-up only delays it until the controller's sleep is over.
                    let _ = waker.wake();
                }
            }
        };
        std::thread::Builder::new().name("v-names".into()).spawn(look)?;
    }
    Ok(running)
}

/// Listed addresses that this node does not know, if it misses any member or a name had no address so far.
fn look(config: &Config, node: &Weak<Node>, are_all_known: &mut bool) -> Vec<SocketAddr> {
    // The node may end while names are looked up, so it is not held for that long.
    let Some((view, are_all_there)) = node.upgrade().map(|node| {
        let view = node.view();
        let is_heard = |index: u16| index == view.me() || Instant::ZERO < view.member(index).peer.heard_at();
        let is_there = |index: u16| node.is_there(&view, index) && is_heard(index);
        let are_all_there = (0..view.members().len() as u16).all(is_there);
        (view, are_all_there)
    }) else {
        return Vec::new();
    };
    if *are_all_known && are_all_there {
        return Vec::new();
    }
    // A list that cannot be read now may be in the middle of a change.
    let Ok(listed) = startup::members(config) else { return Vec::new() };
    *are_all_known = listed.unknown.is_empty();
    let listed = listed.members.into_iter().map(|(address, _)| address);
    listed.filter(|address| !view.is_address_of_member(*address)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::Control;
    use crate::metrics::Metrics;
    use crate::node::Boot;
    use crate::peer::greeting::Accord;
    use crate::sim::Bugs;
    use crate::sim::host::Plan;
    use crate::sim::network::quiet;
    use crate::sim::world::World;

    #[test]
    fn what_a_list_has_come_to_mean_is_found_while_somebody_is_missing() {
        let directory = tempfile::tempdir().expect("a directory");
        let list = directory.path().join("servers.txt");
        let listen = "127.0.0.1:1".parse().expect("an address");
        let config = Config { listen, servers: Some(list.clone()), ..Config::default() };
        let start = |members: &[u16]| {
            let boot = Boot {
                client_keys: Vec::new(),
                now: Instant::from_nanos(1),
                pid: 1,
                seed: 1,
                accord: Accord::new([1; 32], Vec::new()),
                members: members.iter().map(|port| ([127, 0, 0, 1], *port).into()).collect(),
                log: None,
                huge_pages: false,
                sites: std::collections::BTreeMap::new(),
            };
            Control::start(&config, &boot, Arc::new(Metrics::default())).node
        };
        std::fs::write(&list, "127.0.0.1:1\n127.0.0.1:3\n").expect("a file");
        let (missing, whole) = (start(&[1, 2]), start(&[1]));
        assert_eq!(
            look(&config, &Arc::downgrade(&missing), &mut true),
            ["127.0.0.1:3".parse().expect("an address")]
        );
        assert_eq!(look(&config, &Arc::downgrade(&whole), &mut true), [], "nobody is missing");
        std::fs::write(&list, "127.0.0.1:3\ngone.example.invalid:3\n").expect("a file");
        let mut are_all_known = false;
        assert_eq!(
            look(&config, &Arc::downgrade(&whole), &mut are_all_known).len(),
            1,
            "a name had no address"
        );
        assert!(!are_all_known, "and still has none");
        std::fs::write(&list, "127.0.0.1:1\n127.0.0.1:\n").expect("a file");
        assert_eq!(look(&config, &Arc::downgrade(&missing), &mut true), [], "half of a line");
    }

    #[test]
    fn a_member_that_ended_in_order_is_missing_too() {
        let directory = tempfile::tempdir().expect("a directory");
        let list = directory.path().join("servers.txt");
        std::fs::write(&list, "127.0.0.1:3\n").expect("a file");
        let listen = "127.0.0.1:1".parse().expect("an address");
        let config = Config { listen, servers: Some(list), ..Config::default() };
        let found = |world: &World| {
            let node = &world.hosts[0].process.as_ref().expect("it runs").node;
            look(&config, &Arc::downgrade(node), &mut true).len()
        };
        let plan =
            || Plan { config: Config::default(), skew_nanos: 0, bugs: Bugs::default(), is_upgraded: false };
        let mut world = World::new(1, (0..4).map(|_| plan()).collect(), 4, quiet());
        (0..4).for_each(|node| world.start(node));
        world.run_for(Duration::from_secs(10));
        assert_eq!(found(&world), 0, "all are there");
        assert!(world.leave(3));
        world.run_for(Duration::from_secs(20));
        assert_eq!(found(&world), 1);
    }
}
