//! Memcached clients that offer values at a fixed rate, whatever the cluster answers.

use crate::world::World;
use violet_base::time::{Duration, Instant};

/// The values go to so many keys in turn.
const KEYS: usize = 48;
/// Each command has its reply or has timed out by then.
const ANSWERED_WITHIN: Duration = Duration::from_millis(3_100);

/// An open-loop load.
#[derive(Clone, Copy, Debug)]
pub struct Flood {
    /// The length of each value.
    pub value_bytes: usize,
    /// The rate of the values.
    pub bytes_per_second: usize,
}

impl Flood {
    /// Sends sets through these nodes in turn. Returns how many were stored, and how many were sent.
    pub fn run(self, world: &mut World, nodes: &[usize], until: Instant) -> (usize, usize) {
        let (value, mut sessions) = ("f".repeat(self.value_bytes), Vec::new());
        while world.now < until {
            let number = sessions.len();
            sessions.push(set(world, nodes[(number + number / KEYS) % nodes.len()], number % KEYS, &value));
            world.run_for(Duration::from_micros(
                (1_000_000 * self.value_bytes / self.bytes_per_second).max(1) as u64,
            ));
        }
        (sessions.iter().filter(|session| reply(world, **session) == "STORED").count(), sessions.len())
    }
}

/// Writes a short value to each key of a flood. Returns the first key that has not taken it, with the reply.
pub fn find_stuck_key(world: &mut World) -> Option<String> {
    let nodes = world.living();
    (0..KEYS).find_map(|key| {
        let session = set(world, nodes[key % nodes.len()], key, "short");
        Some(reply(world, session))
            .filter(|reply| reply != "STORED")
            .map(|reply| format!("flood{key}: {reply}"))
    })
}

fn set(world: &mut World, node: usize, key: usize, value: &str) -> usize {
    world.send_memcached(node, format!("set flood{key} 0 0 {}\r\n{value}\r\n", value.len()).as_bytes())
}

fn reply(world: &mut World, session: usize) -> String {
    let deadline = world.now + ANSWERED_WITHIN;
    while !world.sessions[session].is_closed && world.now < deadline {
        world.run_for(Duration::from_millis(5));
    }
    String::from_utf8_lossy(&world.sessions[session].received).trim_end().to_owned()
}
