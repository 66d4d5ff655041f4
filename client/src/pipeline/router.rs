//! Server selection for all clients: the placement, its background refresh, distances, and failure detection.
//!
//! A server that stays silent for a whole timeout, or refuses item commands as overloaded, becomes a suspect. It gets health probes instead of
//! operations until it replies, so a dead or firewalled node costs one timeout.

mod discovery;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::types::{NETWORK_DATAGRAM_BYTES, default_datagram_bytes};
use crate::distances::{Distances, about};
use crate::prepared::Kind;
use crate::routing::ZeroHop;
use crate::wire::{self, Format, MessageId, Operation, Request, batch};
use discovery::Discovery;

/// The interval between health probes to a suspect.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// The most unlisted members that get [turns](Router::turns) without holding the key.
const UNLISTED_TURNS_MAX: usize = 3;

/// A listed server or cluster member.
#[derive(Debug)]
struct Server {
    address: SocketAddr,
    is_listed: bool,
    heard_at: Option<Duration>,
    /// When to send the next probe; set while it is a suspect.
    probe_at: Option<Duration>,
    probe_id: Option<MessageId>,
    /// Whether its current silence has been logged.
    is_reported: bool,
}

/// Chooses the server for each operation. Servers are identified by indices, which never change.
#[derive(Debug)]
pub(crate) struct Router {
    format: Format,
    datagram_bytes: Option<usize>,
    servers: Vec<Server>,
    indices: BTreeMap<SocketAddr, usize>,
    /// The servers of the caller's list.
    listed: Vec<usize>,
    table: ZeroHop,
    /// The server of each member in the placement, or `None` if it is down. Empty without routing.
    members: Vec<Option<usize>>,
    discovery: Discovery,
    /// Datagrams must fit any path, whatever the address or the options say.
    pub(super) is_narrow: bool,
    /// Operations come one at a time, so reads can rotate through the replicas without splitting a batch.
    pub(super) is_single: bool,
    /// The current call follows a fixed policy exactly, as a course client does.
    pub(super) is_exact: bool,
    /// Fetch the placement from the start, trust its addresses, and use them for single calls too.
    pub(crate) is_zero_hop: bool,
    next_id: u64,
    pub(super) distances: Distances,
    /// The servers whose distance probes are due.
    to_measure: Vec<SocketAddr>,
}

impl Router {
    pub(super) fn new(list: &[SocketAddr], options: &super::Options, seed: u64) -> Self {
        let mut router = Self {
            format: options.format,
            datagram_bytes: options.datagram_bytes,
            servers: Vec::new(),
            indices: BTreeMap::new(),
            listed: Vec::new(),
            table: ZeroHop::default(),
            members: Vec::new(),
            discovery: Discovery::default(),
            is_narrow: false,
            is_single: false,
            is_exact: false,
            is_zero_hop: false,
            next_id: seed,
            distances: Distances::default(),
            to_measure: Vec::new(),
        };
        router.set_listed(Duration::ZERO, list);
        router
    }

    /// Replaces the server list, which must not be empty. Removed servers become suspects.
    pub(super) fn set_listed(&mut self, now: Duration, list: &[SocketAddr]) {
        let old = std::mem::take(&mut self.listed);
        old.iter().for_each(|&server| self.servers[server].is_listed = false);
        self.discovery.version += 1;
        // Each client starts at another place in the list.
        let (tail, head) = list.split_at(self.next_id as usize % list.len());
        for &address in head.iter().chain(tail) {
            let server = self.add(address);
            if !std::mem::replace(&mut self.servers[server].is_listed, true) {
                self.listed.push(server);
            }
            if !old.contains(&server) {
                self.servers[server].probe_at = None;
            }
        }
        for server in old {
            if !self.is_listed(server) {
                self.suspect(now, server);
                // If a listed address is gone, those in the placement may be too.
                (self.table, self.members, self.discovery.fetch) = (ZeroHop::default(), Vec::new(), None);
            }
        }
    }

    fn add(&mut self, address: SocketAddr) -> usize {
        *self.indices.entry(address).or_insert_with(|| {
            self.servers.push(Server {
                address,
                is_listed: false,
                heard_at: None,
                probe_at: None,
                probe_id: None,
                is_reported: false,
            });
            self.servers.len() - 1
        })
    }

    pub(super) fn address(&self, server: usize) -> SocketAddr {
        self.servers[server].address
    }

    pub(super) fn index(&self, address: SocketAddr) -> Option<usize> {
        self.indices.get(&address).copied()
    }

    pub(super) fn datagram_bytes(&self, server: usize) -> usize {
        let bytes = self.datagram_bytes.unwrap_or_else(|| default_datagram_bytes(self.address(server)));
        if self.is_narrow { bytes.min(NETWORK_DATAGRAM_BYTES) } else { bytes }
    }

    /// Whether operations go to their replicas rather than to any listed server.
    pub(super) fn is_routing(&self) -> bool {
        !self.members.is_empty() && !self.prefers_listed()
    }

    /// Whether unlisted members serve only for failover.
    pub(super) fn prefers_listed(&self) -> bool {
        self.is_single && !self.is_zero_hop
    }

    /// The server of a member, if it is up.
    #[inline]
    fn member(&self, member: u16) -> Option<usize> {
        self.members[usize::from(member)]
    }

    fn is_preferred(&self, server: usize) -> bool {
        !self.prefers_listed() || self.is_listed(server)
    }

    /// The live members outside the list.
    fn unlisted(&self) -> impl Iterator<Item = usize> + Clone {
        self.members.iter().flatten().copied().filter(|&server| !self.is_listed(server))
    }

    pub(super) fn server_count(&self) -> usize {
        self.servers.len()
    }

    pub(super) fn has_several(&self) -> bool {
        1 < self.servers.len()
    }

    /// Whether [`Self::route`] can avoid suspects for every key.
    pub(super) fn has_healthy_listed(&self) -> bool {
        self.listed.iter().any(|&server| self.is_healthy(server))
    }

    /// The live members outside the list that have answered. They serve any key after the listed servers.
    fn learned(&self) -> impl Iterator<Item = usize> + Clone {
        self.unlisted().filter(|&server| self.servers[server].heard_at.is_some())
    }

    pub(super) fn is_listed(&self, server: usize) -> bool {
        self.servers[server].is_listed
    }

    /// Whether a server is listed or a live member.
    pub(super) fn is_known(&self, server: usize) -> bool {
        self.is_listed(server) || self.members.contains(&Some(server))
    }

    /// The listed servers and the live members.
    pub(super) fn known(&self) -> Vec<usize> {
        (0..self.servers.len()).filter(|&server| self.is_known(server)).collect()
    }

    pub(super) fn is_healthy(&self, server: usize) -> bool {
        self.servers[server].probe_at.is_none()
    }

    /// Picks a server for a key: its replicas in order, then the list from position `spread`. The first retry
    /// stays with a healthy first choice, and later ones rotate. If distances differ, they decide the first choice.
    #[inline]
    pub(super) fn route(&self, hash: u64, kind: Kind, spread: usize, retries: usize) -> usize {
        let replicas = self.replicas(hash);
        if (self.is_single || self.distances.differ())
            && retries < 2
            && let Some(server) = self.route_near(replicas, kind, spread)
        {
            return server;
        }
        let coordinator = replicas.first().and_then(|&member| self.member(member));
        match coordinator {
            Some(server) if retries == 0 && self.is_healthy(server) => server,
            _ => self.route_among(replicas, spread, retries),
        }
    }

    /// For a read, one of the nearest replicas. Otherwise a nearest node: the coordinator, another replica, or a listed server.
    fn route_near(&self, replicas: &[u16], kind: Kind, spread: usize) -> Option<usize> {
        let distance = |server: usize| self.distances.of(self.address(server));
        let replicas = replicas.iter().filter_map(|&member| self.member(member));
        let mut replicas = replicas.filter(|&server| self.is_healthy(server) && self.is_preferred(server));
        let listed = self.listed.iter().copied().filter(|&server| self.is_healthy(server));
        let nearest = match replicas.clone().map(distance).min() {
            Some(nearest) if nearest.is_zero() || (kind.is_read() && !kind.is_scan()) => nearest,
            nearest => listed.clone().map(distance).chain(nearest).min()?,
        };
        let is_near = |&server: &usize| distance(server) <= about(nearest);
        let replica =
            if kind.is_read() { pick(replicas.filter(is_near), spread) } else { replicas.find(is_near) };
        replica.or_else(|| pick(listed.filter(is_near), spread))
    }

    /// The healthy replicas of a key that are about as near as the nearest.
    #[inline]
    pub(super) fn nearest_replicas(&self, hash: u64) -> impl Iterator<Item = usize> {
        let distance = |server: usize| self.distances.of(self.address(server));
        let replicas = self.replicas(hash).iter().filter_map(|&member| self.member(member));
        let healthy = replicas.filter(|&server| self.is_healthy(server));
        let nearest = self.distances.differ().then(|| healthy.clone().map(distance).min()).flatten();
        healthy.filter(move |&server| nearest.is_none_or(|nearest| distance(server) <= about(nearest)))
    }

    #[inline]
    fn replicas(&self, hash: u64) -> &[u16] {
        match self.table.placement() {
            Some(table) if !self.members.is_empty() => table.replicas_of(table.partition_of_hash(hash)),
            _ => &[],
        }
    }

    /// Up to `count` distinct servers for a key: its first choice, the list and the learned members by distance, the members that
    /// have not been contacted, and suspects last.
    pub(super) fn candidates(&self, first: usize, count: usize) -> Vec<SocketAddr> {
        let first = self.address(first);
        let is_suspect = |address| !self.is_healthy(self.indices[&address]);
        let others = self.listed.iter().copied().chain(self.learned());
        let mut others = Vec::from_iter(others.map(|server| self.address(server)));
        self.distances.sort(&mut others, is_suspect);
        // A pipeline that only runs streams never receives a datagram from a member, and never suspects its first choice.
        let uncontacted = self
            .unlisted()
            .filter(|&server| self.servers[server].heard_at.is_none() && self.is_healthy(server));
        others.extend(uncontacted.take(count).map(|server| self.address(server)));
        others.sort_by_key(|&address| is_suspect(address));
        std::iter::once(first)
            .chain(others.into_iter().filter(|&address| address != first))
            .take(count)
            .collect()
    }

    /// The distinct servers in the order in which a request tries them: the replicas of the key with this hash, if any, the list
    /// from position `spread`, and some other members. Near ones come first, and suspects last.
    pub(super) fn turns(&self, hash: Option<u64>, kind: Kind, spread: usize) -> Vec<usize> {
        let replicas = hash.map_or(&[][..], |hash| self.replicas(hash));
        let mut servers = Vec::from_iter(replicas.iter().filter_map(|&member| self.member(member)));
        let replica_count = servers.len();
        let reads_replicas = kind.is_read() && 0 < replica_count;
        if reads_replicas {
            servers.rotate_left(spread % replica_count);
        }
        let (tail, head) = self.listed.split_at(spread % self.listed.len());
        servers.extend(head.iter().chain(tail));
        let mut addresses = Vec::from_iter(servers.iter().map(|&server| self.address(server)));
        let is_suspect = |server: usize| self.avoids_suspects() && !self.is_healthy(server);
        let by_distance = if reads_replicas { &mut addresses[..replica_count] } else { &mut addresses };
        self.distances.sort(by_distance, |address| is_suspect(self.indices[&address]));
        let unlisted = self.unlisted().filter(|&server| !is_suspect(server)).take(UNLISTED_TURNS_MAX);
        servers.clear();
        for server in addresses.iter().map(|address| self.indices[address]).chain(unlisted) {
            if !servers.contains(&server) {
                servers.push(server);
            }
        }
        servers.sort_by_key(|&server| is_suspect(server));
        servers
    }

    /// A course client remembers no silence. But a dead server must not attract all calls by being the nearest or a replica.
    fn avoids_suspects(&self) -> bool {
        !self.is_exact || self.is_zero_hop || self.distances.differ()
    }

    fn route_among(&self, replicas: &[u16], spread: usize, retries: usize) -> usize {
        let replicas = replicas.iter().filter_map(|&member| self.member(member));
        let (tail, head) = self.listed.split_at(spread % self.listed.len());
        let preferred = replicas.clone().filter(|&server| self.is_preferred(server));
        let others = replicas.filter(|&server| !self.is_preferred(server)).chain(self.learned());
        let all = preferred.chain(head.iter().chain(tail).copied()).chain(others);
        let mut healthy = all.clone().filter(|&server| self.is_healthy(server));
        let choice = if retries < 2 { healthy.next() } else { healthy.cycle().nth(retries - 1) };
        choice.or_else(|| all.cycle().nth(retries)).expect("the list is not empty")
    }

    pub(super) fn on_heard(&mut self, now: Duration, server: usize) {
        let server = &mut self.servers[server];
        (server.heard_at, server.probe_at, server.is_reported) = (Some(now), None, false);
    }

    /// Records a timeout. Returns whether the server became a suspect.
    pub(super) fn on_timeout(&mut self, now: Duration, server: usize, sent_at: Duration) -> bool {
        self.servers[server].heard_at <= Some(sent_at) && self.suspect(now, server)
    }

    /// Marks a server as suspect, unless it is the only one. Returns whether that changed its state.
    pub(super) fn suspect(&mut self, now: Duration, server: usize) -> bool {
        if !std::mem::replace(&mut self.servers[server].is_reported, true) {
            log::info!("server {} is suspected", self.address(server));
        }
        let is_new = self.has_several() && self.is_healthy(server);
        if is_new {
            self.servers[server].probe_at = Some(now + PROBE_INTERVAL);
            self.table.mark_stale();
        }
        is_new
    }

    pub(crate) fn mark_stale(&mut self) {
        self.table.mark_stale();
    }

    /// Starts a round of distance probes if one is due.
    #[inline]
    pub(super) fn plan_probes(&mut self, now: Duration) {
        if self.distances.is_round_due(now) {
            let all = self.listed.iter().chain(self.members.iter().flatten());
            let addresses = all
                .filter(|&&server| self.is_preferred(server) || !self.has_healthy_listed())
                .map(|&server| self.address(server))
                .collect();
            self.to_measure = self.distances.start_round(now, addresses);
        }
    }

    fn request(&mut self, server: usize, operation: Operation<'static>) -> Request<'static> {
        self.next_id = self.next_id.wrapping_add(1);
        let id = batch::split_reply_id(self.datagram_bytes(server) as u16, self.next_id);
        Request { format: self.format, id, operation }
    }

    /// Writes a page request or probe that is due. These have no timer: they only matter while there is traffic.
    pub(super) fn transmit(&mut self, now: Duration, out: &mut super::Datagrams) -> Option<usize> {
        if let Some(server) = self.transmit_fetch(now, out) {
            return Some(server);
        }
        if let Some(address) = self.to_measure.pop() {
            let server = self.indices[&address];
            let request = self.request(server, Operation::IsAlive);
            self.distances.on_probe_sent(now, address, request.id);
            out.push(|out| wire::encode_request(&request, out));
            return Some(server);
        }
        let server = (0..self.servers.len()).find(|&server| {
            self.servers[server].probe_at.is_some_and(|time| time <= now)
                && self.is_known(server)
                && self.avoids_suspects()
        })?;
        self.servers[server].probe_at = Some(now + PROBE_INTERVAL);
        self.probe(server, out);
        Some(server)
    }

    /// Writes a health probe.
    pub(super) fn probe(&mut self, server: usize, out: &mut super::Datagrams) {
        let request = self.request(server, Operation::IsAlive);
        self.servers[server].probe_id = Some(request.id);
        out.push(|out| wire::encode_request(&request, out));
    }

    /// Handles a reply to a page request or probe. Returns whether it was a page or a health probe.
    pub(super) fn on_reply(&mut self, now: Duration, id: MessageId, datagram: &[u8]) -> bool {
        if self.on_fetch_reply(now, datagram) {
            return true;
        }
        self.distances.on_reply(now, id);
        let probed = self.servers.iter().position(|server| server.probe_id == Some(id));
        probed.inspect(|&server| self.on_heard(now, server)).is_some()
    }
}

/// Picks the server at position `spread`, modulo their number.
fn pick(mut servers: impl Iterator<Item = usize> + Clone, spread: usize) -> Option<usize> {
    let position = spread.checked_rem(servers.clone().count())?;
    servers.nth(position)
}
