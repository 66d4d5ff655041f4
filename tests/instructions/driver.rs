//! Drives requests through a simulated cluster to their replies, and counts the handlers of all its nodes.
//!
//! Counted: datagram handlers, the memcached connection, and the completion of disk reads. Not counted: moving datagrams
//! between nodes, timers, and the disk threads.

use std::net::SocketAddr;

use violet_base::config::Config;
use violet_base::ids::OwnAddress;
use violet_base::metrics::Metric;
use violet_base::time::Instant;
use violet_client::Key;
use violet_core::memcached::{BufferAllowance, Connection, Context, Options};
use violet_core::outbox::{Bundling, ColdRead, Datagram};
use violet_sim::Bugs;
use violet_sim::checks::convergence;
use violet_sim::world::World;
use violet_sim::world::host::{Host, Plan, Plane, Process};
use violet_sim::world::network::{Place, quiet};

use crate::cluster::{BETWEEN, Row, SETTLE, TOLD_AFTER};

/// The node that receives all requests.
const FRONT_END: usize = 0;
/// Enough steps of a disk thread to write and fsync what is queued.
const DISK_STEPS: usize = 6;
/// No controller runs while requests are driven, which must end before that fences a node. A longer timeout would
/// delay the start of a strict cluster.
const SETTINGS: &str = "partitions-log2=6 fence-after-ms=2000 suspect-after-ms=2400 flush-ms=1";

/// A cluster at rest, with one memcached connection.
pub struct Driver {
    hosts: Vec<Host>,
    now: Instant,
    connection: Connection,
    options: Options,
    scratch: Vec<u8>,
}

/// What a handler is called with.
enum Input {
    Datagram { from: SocketAddr, to: usize, bytes: Vec<u8> },
    Commands(Vec<u8>),
    ReplyToConnection(Vec<u8>),
    DiskRead { node: usize, read: ColdRead, bytes: Option<Vec<u8>> },
}

impl Driver {
    /// Starts a cluster. `settings` are `name=value` words.
    pub fn start(nodes: usize, settings: &str) -> Self {
        let flag = |name: &str| {
            let mut words = settings.split(' ').chain(SETTINGS.split(' '));
            words.find_map(|word| Some(word.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
        };
        let config = Config::load(None, |_| None, flag).expect("the settings are allowed");
        let options = Options::new(&config, Instant::ZERO, 0);
        let plan = Plan { config, skew_nanos: 0, bugs: Bugs::default(), is_mixed: false };
        let mut world = World::new(1, vec![plan; nodes], nodes, quiet());
        (0..nodes).for_each(|node| world.start(node));
        world.run_for(SETTLE * 2);
        // The first item command founds the item guard's configuration, which needs the controllers.
        world.send_memcached(FRONT_END, b"get absent\r\n");
        world.run_for(SETTLE);
        assert_eq!(convergence::restless(&world), [""; 0], "the cluster is at rest");
        let connection = Connection::new(1, world.now);
        Self { hosts: world.hosts, now: world.now, connection, options, scratch: Vec::new() }
    }

    /// Whether the node that receives the requests coordinates this key.
    pub fn coordinates(&self, key: &Key) -> bool {
        let host = &self.hosts[FRONT_END];
        host.preference_list(key).0[0] == host.address
    }

    /// Leaves values only on the disks.
    pub fn empty_caches(&self) {
        self.hosts.iter().for_each(Host::empty_cache);
    }

    /// The sum of a metric over all nodes.
    pub fn total(&self, metric: Metric) -> u64 {
        self.hosts.iter().flat_map(|host| &host.process).map(|process| process.metrics.total(metric)).sum()
    }

    /// Sends datagrams, and returns the replies in any order.
    pub fn send_datagrams(&mut self, datagrams: Vec<Vec<u8>>, row: &Row<'_>) -> Vec<Vec<u8>> {
        let from = SocketAddr::new(Place::Client(0).address().ip(), 5_000);
        let inputs = datagrams.into_iter().map(|bytes| Input::Datagram { from, to: FRONT_END, bytes });
        self.complete(inputs.collect(), row)
    }

    /// Sends pipelined memcached commands, and returns the replies.
    pub fn send_commands(&mut self, commands: String, row: &Row<'_>) -> String {
        let datagrams = self.complete(vec![Input::Commands(commands.into())], row);
        assert!(datagrams.is_empty(), "all replies go to the connection");
        let replies = String::from_utf8_lossy(self.connection.output()).into_owned();
        self.connection.on_sent(self.now, replies.len());
        replies
    }

    /// Handles the inputs and all that follows from them, including the confirmations that wait for a timer.
    fn complete(&mut self, mut inputs: Vec<Input>, row: &Row<'_>) -> Vec<Vec<u8>> {
        let mut replies = Vec::new();
        let mut have_timers_run = false;
        while !inputs.is_empty() {
            match row {
                Some((wanted, name)) => wanted.collect(name, || self.handle(&inputs)),
                None => self.handle(&inputs),
            }
            inputs = self.take_output(&mut replies);
            if inputs.is_empty() {
                self.run_disks();
                inputs = self.take_output(&mut replies);
            }
            if inputs.is_empty() && !have_timers_run {
                have_timers_run = true;
                self.run_timers();
                inputs = self.take_output(&mut replies);
            }
        }
        replies
    }

    fn handle(&mut self, inputs: &[Input]) {
        self.now = self.now + BETWEEN;
        let now = self.now;
        let mut has_connection_input = false;
        for input in inputs {
            match input {
                Input::Datagram { from, to, bytes } => {
                    let Process { node, outbox, .. } = process_of(&mut self.hosts[*to]);
                    // Each datagram is a pass of its own.
                    outbox.set_bundling(Bundling::Off);
                    node.handle(
                        now,
                        &Datagram { from: *from, to: OwnAddress::default(), received_at: now, bytes },
                        outbox,
                    );
                    node.seal(outbox);
                }
                Input::Commands(bytes) => {
                    self.connection.receive(now, bytes);
                    has_connection_input = true;
                }
                Input::ReplyToConnection(bytes) => {
                    self.connection.on_reply(
                        &process_of(&mut self.hosts[FRONT_END]).node,
                        now,
                        bytes,
                        BufferAllowance::Ample,
                    );
                    has_connection_input = true;
                }
                Input::DiskRead { node, read, bytes } => {
                    self.hosts[*node].on_cold_read(now, read, bytes.as_deref())
                }
            }
        }
        if has_connection_input {
            let Process { node, outbox, .. } = process_of(&mut self.hosts[FRONT_END]);
            let context =
                Context { node, options: &self.options, connections: 1, allowance: BufferAllowance::Ample };
            outbox.set_bundling(Bundling::Bursts);
            self.connection.advance(&context, now, outbox, &mut self.scratch);
            node.seal(outbox);
        }
    }

    fn run_disks(&mut self) {
        for host in &mut self.hosts {
            for _ in 0..DISK_STEPS {
                host.step(Plane::Disk, self.now);
                host.step(Plane::Backups, self.now);
            }
        }
    }

    fn run_timers(&mut self) {
        self.now = self.now + TOLD_AFTER;
        for Process { node, outbox, .. } in self.hosts.iter_mut().map(process_of) {
            node.tick(self.now, outbox);
        }
    }

    /// Empties all outboxes. Datagrams for the client go to `replies`, and the rest are the next inputs.
    fn take_output(&mut self, replies: &mut Vec<Vec<u8>>) -> Vec<Input> {
        let mut inputs = Vec::new();
        for (node, host) in self.hosts.iter_mut().enumerate() {
            for (read, _) in host.take_cold_reads() {
                inputs.push(Input::DiskRead { node, bytes: host.read_cold(&read), read });
            }
            let from = host.address;
            process_of(host).seal();
            let outbox = &mut process_of(host).outbox;
            for send in outbox.sends() {
                let bytes = outbox.bytes(send).to_vec();
                if send.address().is_none() {
                    inputs.push(Input::ReplyToConnection(bytes));
                } else if let Some(Place::Node(to)) = send.address().and_then(Place::of) {
                    inputs.push(Input::Datagram { from, to, bytes });
                } else {
                    replies.push(bytes);
                }
            }
            outbox.clear();
            outbox.end_requests(self.now);
        }
        inputs
    }
}

fn process_of(host: &mut Host) -> &mut Process {
    host.process.as_mut().expect("it runs")
}
