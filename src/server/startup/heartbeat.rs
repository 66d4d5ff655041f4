//! Sends a [`Heartbeat`] from the thread that replays the log.
//!
//! A slow replay also looks up the seed list again, on its own thread, because the other members may move meanwhile.

use crate::system::clock::Clock;
use std::net::{SocketAddr, UdpSocket};
use violet_base::config::Config;
use violet_base::time::{Duration, Instant};
use violet_core::control::heartbeat::Heartbeat;
use violet_core::node::Boot;

/// The interval between DNS lookups of the seeds, well below the default `forget-after-ms`. A shorter replay starts no
/// thread.
const LOOKUP_EVERY: Duration = Duration::from_secs(2);

/// The I/O of a process's heartbeats.
pub(crate) struct HeartbeatSender {
    pub(crate) heartbeat: Heartbeat,
    clock: Clock,
    /// When to start the lookups, and their settings; `None` once they run, or if there is no seed list.
    first_lookup: Option<(Instant, Config)>,
    /// The results of the lookup thread, which ends when this is dropped.
    seeds: Option<flume::Receiver<Vec<SocketAddr>>>,
}

impl HeartbeatSender {
    pub(crate) fn new(config: &Config, boot: &Boot, clock: Clock) -> Self {
        let first_lookup = config.servers.is_some().then(|| (clock.now() + LOOKUP_EVERY, config.clone()));
        Self { heartbeat: Heartbeat::new(config, boot, clock.now()), clock, first_lookup, seeds: None }
    }

    /// Sends the heartbeats that are due.
    pub(crate) fn on_progress(&mut self, socket: &UdpSocket) {
        let now = self.clock.now();
        if let Some((_, config)) = self.first_lookup.take_if(|(at, _)| *at <= now) {
            self.seeds = Some(start_lookups(config));
        }
        if let Some(seeds) = self.seeds.as_ref().and_then(|seeds| seeds.try_recv().ok()) {
            self.heartbeat.update_seeds(&seeds);
        }
        let mut sends = Vec::new();
        self.heartbeat.on_progress(now, &mut sends);
        for (to, bytes) in sends {
            // A failed send is the same as a lost datagram.
            let _ = socket.send_to(&bytes, to);
        }
    }
}

fn start_lookups(config: Config) -> flume::Receiver<Vec<SocketAddr>> {
    let (results, received) = flume::bounded(1);
    let look = move || {
        while !results.is_disconnected() {
            if let Ok(listed) = violet_startup::members(&config) {
                let _ = results.send(listed.members.into_iter().map(|(address, _)| address).collect());
            }
            std::thread::sleep(LOOKUP_EVERY);
        }
    };
    // Without the thread, heartbeats go to the addresses known at startup.
    let _ = std::thread::Builder::new().name("v-load-names".into()).spawn(look);
    received
}
