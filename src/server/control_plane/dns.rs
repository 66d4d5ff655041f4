//! Periodic DNS re-resolution of the seed list, which finds members that moved.
//!
//! Lookups can take seconds, so they run on their own thread, which idles while all members are up. The list is
//! reread too. Invariant: this changes only where the node looks; a member deleted from the list is still expected.

use super::controller::Command;
use mio::Waker;
use std::io;
use std::sync::{Arc, Weak};
use violet_base::config::Config;
use violet_base::time::{Duration, Instant};
use violet_core::node::{Admission, Node};
use violet_startup::Listed;

/// The interval between lookups starts here when a member goes missing, and grows by half up to the maximum.
const INTERVAL_MIN: Duration = Duration::from_millis(500);
const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// Starts the lookup thread, if there is a seed list. The thread ends when the returned sender is dropped.
///
/// # Errors
/// The system refuses a thread.
pub(crate) fn start(
    config: &Config,
    node: &Arc<Node>,
    commands: flume::Sender<Command>,
    waker: Arc<Waker>,
) -> io::Result<flume::Sender<()>> {
    let (running, is_running) = flume::bounded::<()>(0);
    if config.servers.is_some() {
        let (config, node) = (config.clone(), Arc::downgrade(node));
        let look = move || {
            // The first lookup is at once: the list was resolved before the log was replayed.
            let (mut are_all_known, mut interval) = (false, Duration::ZERO);
            let mut has_warned = false;
            while is_running.recv_timeout(interval) == Err(flume::RecvTimeoutError::Timeout) {
                let Some(listed) = look(&config, &node, &mut are_all_known) else {
                    interval = INTERVAL_MIN;
                    continue;
                };
                // A name that did not resolve at the start has escaped the check there.
                if let Some(why) = listed.unreachable.filter(|_| !has_warned) {
                    has_warned = true;
                    crate::warn(&why.to_string());
                }
                let addresses = listed.members.into_iter().map(|(address, _)| address).collect();
                interval = (interval * 3 / 2).clamp(INTERVAL_MIN, INTERVAL_MAX);
                if commands.send(Command::Seeds { addresses, is_complete: are_all_known }).is_ok() {
                    // A failed wake-up only delays it until the controller's sleep is over.
                    let _ = waker.wake();
                }
            }
        };
        std::thread::Builder::new().name("v-names".into()).spawn(look)?;
    }
    Ok(running)
}

/// The seed list, if the node has not joined, is alone or misses a member, or a name has failed.
fn look(config: &Config, node: &Weak<Node>, are_all_known: &mut bool) -> Option<Listed> {
    // The node may end while names are looked up, so it is not held for that long.
    let are_all_there = node.upgrade().map(|node| {
        let view = node.view();
        let is_present = |index: u16| {
            let member = view.member(index);
            member.has_left()
                || (node.view.is_present(&view, index) && Instant::ZERO < member.peer.heard_at())
        };
        let mut others = (0..view.members().len() as u16).filter(|index| *index != view.me());
        node.status.admission() == Admission::Admitted && 1 < view.alive_count() && others.all(is_present)
    })?;
    if *are_all_known && are_all_there {
        return None;
    }
    // A list that cannot be read now may be in the middle of a change.
    let listed = violet_startup::members(config).ok();
    *are_all_known = listed.as_ref().is_some_and(|listed| listed.unknown.is_empty());
    Some(listed.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_sim::Bugs;
    use violet_sim::world::World;
    use violet_sim::world::host::Plan;
    use violet_sim::world::network::quiet;

    #[test]
    fn the_list_is_read_again_only_while_something_is_missing() {
        let directory = tempfile::tempdir().expect("a directory");
        let list = directory.path().join("servers.txt");
        let config = Config { servers: Some(list.clone()), ..Config::default() };
        let look_at = |world: &World, text: &str, mut are_all_known: bool| {
            std::fs::write(&list, text).expect("a file");
            let node = &world.hosts[0].process.as_ref().expect("it runs").node;
            let found = look(&config, &Arc::downgrade(node), &mut are_all_known);
            (found.map(|listed| listed.members.len()), are_all_known)
        };
        let plan =
            || Plan { config: Config::default(), skew_nanos: 0, bugs: Bugs::default(), is_mixed: false };
        let mut world = World::new(1, (0..4).map(|_| plan()).collect(), 4, quiet());
        (0..4).for_each(|node| world.start(node));
        world.run_for(Duration::from_secs(10));
        assert_eq!(look_at(&world, "127.0.0.1:3", true), (None, true), "all are there");
        assert_eq!(look_at(&world, "127.0.0.1:3\ngone.example.invalid:3", false), (Some(1), false));
        assert_eq!(look_at(&world, "127.0.0.1:3\n127.0.0.1:", false), (Some(0), false), "half of a line");
        assert!(world.leave(3));
        world.run_for(Duration::from_secs(20));
        assert_eq!(
            look_at(&world, "127.0.0.1:3", true),
            (None, true),
            "a member that has left is not missing"
        );
        world.crash(2);
        world.run_for(Duration::from_secs(10));
        assert_eq!(look_at(&world, "127.0.0.1:3", true), (Some(1), true));
    }
}
