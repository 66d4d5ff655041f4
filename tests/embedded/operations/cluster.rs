//! A simulated cluster without faults, which exchanges bytes with its clients.

use super::entry::{PROTOCOLS, ROLES, Role};
use super::operation::Subject;
use super::table::Mode;
use violet::config::Config;
use violet::ids::Version;
use violet::metrics::Metric;
use violet::sim::Bugs;
use violet::sim::checks::convergence;
use violet::sim::world::World;
use violet::sim::world::client::{Client, ClientProfile};
use violet::sim::world::host::{Host, Plan};
use violet::sim::world::network::quiet;
use violet::time::Duration;
use violet_client::{Format, Key, RetryPolicy};

const SETTINGS: &str = "partitions-log2=6 flush-ms=1";
const STARTUP: Duration = Duration::from_secs(3);
/// A healthy cluster replies within this time, even with an fsync on each replica in turn.
const REPLY_WITHIN: Duration = Duration::from_millis(150);
/// Time for delayed confirmations, replies to duplicates, and log writes.
const SETTLE: Duration = Duration::from_millis(30);
const CLIENT_PORT: u16 = 7_000;

pub struct Cluster {
    world: World,
    keys: usize,
}

/// Bytes for a node.
#[derive(Clone)]
pub struct Transmission {
    pub node: usize,
    pub bytes: Vec<u8>,
    pub transport: Transport,
}

#[derive(Clone, Copy)]
pub enum Transport {
    Udp { copies: usize },
    Tcp,
}

/// Where a reply will appear.
enum Inbox {
    Client(usize),
    Session(usize),
}

impl Cluster {
    pub fn start(mode: &Mode) -> Self {
        let flag = |name: &str| {
            let mut words = mode.settings.split(' ').chain(SETTINGS.split(' '));
            words.find_map(|word| Some(word.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
        };
        let config = Config::load(None, |_| None, flag).unwrap();
        let plan = Plan { config, skew_nanos: 0, bugs: Bugs::default(), is_mixed: false };
        let mut world = World::new(1, vec![plan; mode.nodes], mode.nodes, quiet());
        (0..mode.nodes).for_each(|node| world.start(node));
        world.run_for(STARTUP);
        assert_eq!(convergence::restless(&world), [""; 0]);
        let profile =
            ClientProfile { format: Format::Raw, needs_front_end: false, policy: RetryPolicy::default() };
        for number in 0..PROTOCOLS.len() * ROLES.len() {
            world.add_client(Client::new(number, mode.nodes, profile.clone(), None, world.seed));
        }
        Self { world, keys: 0 }
    }

    /// A key of this length that has not been used.
    pub fn new_subject(&mut self, bytes: usize) -> Subject {
        self.keys += 1;
        Subject { name: format!("{:k>bytes$}", self.keys), ..Subject::default() }
    }

    fn replicas(&self, key: &Key) -> Vec<usize> {
        let (addresses, replicas) = self.world.hosts[0].preference_list(key);
        addresses[..replicas].iter().map(|address| Host::at(&self.world.hosts, *address).unwrap()).collect()
    }

    /// The node with this role for a key, if there is one.
    pub fn node(&self, role: Role, key: &Key) -> Option<usize> {
        let replicas = self.replicas(key);
        match role {
            Role::Coordinator => Some(replicas[0]),
            Role::LastReplica => replicas[1..].last().copied(),
            Role::NonReplica => (0..self.world.hosts.len()).find(|node| !replicas.contains(node)),
        }
    }

    /// The version of a key on each of its replicas.
    pub fn versions(&self, key: &Key) -> Vec<Option<Version>> {
        self.replicas(key).into_iter().map(|node| self.world.hosts[node].version_of(key)).collect()
    }

    pub fn total(&self, metric: Metric) -> u64 {
        self.world
            .hosts
            .iter()
            .flat_map(|host| &host.process)
            .map(|process| process.metrics.total(metric))
            .sum()
    }

    pub fn wait(&mut self, seconds: u64) {
        self.world.run_for(Duration::from_secs(seconds));
    }

    /// Sends everything at once and returns the replies, of which a missing one is empty. With `values=disk`, no value is
    /// cached at the start.
    pub fn exchange(&mut self, transmissions: Vec<Transmission>) -> Vec<Vec<u8>> {
        if transmissions.is_empty() {
            return Vec::new();
        }
        self.world.hosts.iter().for_each(Host::empty_cache);
        let inboxes: Vec<Inbox> =
            (0..).zip(transmissions).map(|(client, it)| self.send(client, &it)).collect();
        let deadline = self.world.now + REPLY_WITHIN;
        while self.world.now < deadline && inboxes.iter().any(|inbox| self.reply(inbox).is_none()) {
            self.world.run_for(Duration::from_millis(1));
        }
        self.world.run_for(SETTLE);
        inboxes.iter().map(|inbox| self.reply(inbox).cloned().unwrap_or_default()).collect()
    }

    fn send(&mut self, client: usize, transmission: &Transmission) -> Inbox {
        let Transmission { node, bytes, transport } = transmission;
        match *transport {
            Transport::Tcp => Inbox::Session(self.world.send_memcached(*node, bytes)),
            Transport::Udp { copies } => {
                self.world.clients[client].last_heard = None;
                (0..copies).for_each(|_| self.world.send_by_hand(client, CLIENT_PORT, *node, bytes.clone()));
                Inbox::Client(client)
            }
        }
    }

    fn reply(&self, inbox: &Inbox) -> Option<&Vec<u8>> {
        match *inbox {
            Inbox::Client(client) => self.world.clients[client].last_heard.as_ref(),
            Inbox::Session(index) => {
                let session = &self.world.sessions[index];
                session.is_closed.then_some(&session.received)
            }
        }
    }
}
