//! Zero-hop (token-aware) routing: sends requests directly to a key's replicas. Enable it with
//! [`Client::with_zero_hop`].
//!
//! [`ZeroHop`] holds the routing state and does no I/O. Writes go to the first replica, which coordinates
//! them, unless another node is much nearer. Reads go to one of the nearest replicas.
//! Replicas that are down or recently timed out are tried last. Each retry
//! goes to the next replica with the same ID and bytes. Every member accepts every request, and the key's
//! replicas deduplicate retries, so correctness does not depend on a current [`Placement`].
//!
//! A timeout, or a reply from a member that was not contacted, marks the table as stale. It is then
//! refetched, with exponential backoff while it stays unchanged. There is no background thread: a refresh
//! adds a few round trips to the request that triggers it.

use std::net::SocketAddr;

use crate::blocking::{Client, Error, Query, Told, succeed};
use crate::exchange::{Reply, RetryPolicy};
use crate::placement::{Pages, Placement, stored_key};
pub use crate::routing::ZeroHop;
use crate::routing::page_policy;
use crate::wire::Operation;
use crate::wire::placement::Page;

/// Servers that are asked for the table, one after the other, before it is given up for now.
const TELLERS_MAX: usize = 3;
/// Pages that are asked of one server: more than twice those of the largest table.
const PAGES_MAX: usize = 768;

impl Client {
    /// Enables routing directly to each key's replicas. With servers other than Violet, the client falls back
    /// to a listed server. Fetching the placement occasionally costs a few round trips, so this suits
    /// long-lived clients.
    #[must_use]
    pub fn with_zero_hop(mut self) -> Self {
        self.zero_hop = Some(ZeroHop::default());
        self.pipeline = None;
        self
    }

    /// The cached placement, if any.
    #[must_use]
    pub fn placement(&self) -> Option<&Placement> {
        self.zero_hop.as_ref().and_then(ZeroHop::placement)
    }

    /// Fetches the placement table from a server.
    ///
    /// # Errors
    /// Any [`Error`]; [`Error::Incomplete`] if the table is invalid or keeps changing between pages.
    pub fn fetch_placement(&mut self, server: SocketAddr) -> Result<Placement, Error> {
        self.within_deadline(|client| client.fetch_pages(server, &page_policy()))
    }

    fn fetch_pages(&mut self, server: SocketAddr, policy: &RetryPolicy) -> Result<Placement, Error> {
        let mut pages = Pages::default();
        for _ in 0..PAGES_MAX {
            let operation = Operation::GetPlacement { offset: pages.wanted() };
            let reply = self.ask_patiently(server, operation, policy)?;
            succeed(server, &reply)?;
            let field = reply.value.unwrap_or_default();
            let page = Page::decode(&field).map_err(|_| Error::Incomplete(server))?;
            // When the pages do not fit together, a member came or went meanwhile: begin again.
            if let Ok(Some(placement)) = pages.take(&page) {
                return Ok(placement);
            }
        }
        Err(Error::Incomplete(server))
    }

    /// Asks the members that hold a key, the best one first, and other servers when all of them are silent.
    pub(crate) fn ask_holders(&mut self, query: Query<'_>) -> Result<(SocketAddr, Reply), Error> {
        self.refresh_placement();
        let mut targets = self.targets(&query.operation);
        let first = targets[0];
        if !self.options.failover {
            targets.truncate(1);
        }
        let list_changes = self.list_changes;
        let mut told = self.ask_in_turn(targets.clone(), None, query);
        self.asked.clear();
        self.note_asked(&told.asked);
        if matches!(told.result, Err(Error::TimedOut { .. })) && self.options.failover {
            // As every client it tries once more, with the same id, elsewhere first.
            self.note_told(&told);
            if self.list_changes != list_changes {
                targets = self.turns();
            }
            targets.sort_by_key(|server| self.asked.contains(server));
            told = self.ask_in_turn(targets, Some(told), query);
            self.note_asked(&told.asked);
        }
        self.note_told(&told);
        let server = told.answered_by.or(told.asked.last().copied()).unwrap_or(first);
        Ok((server, told.result?))
    }

    /// The key's replicas and the listed servers, in the order in which they are asked.
    pub(crate) fn targets(&mut self, operation: &Operation<'_>) -> Vec<SocketAddr> {
        let (mut listed, draw) = (self.turns(), self.random_below(usize::MAX));
        let is_by_distance = self.distances().differ();
        let (Some(known), Some(key)) = (&self.zero_hop, operation.key()) else { return listed };
        let (now, key) = (self.now(), stored_key(self.options.format, key));
        let mut targets = known.targets(now, key.as_bytes(), operation.is_write(), draw);
        let replicas = targets.len();
        listed.retain(|server| !targets.contains(server));
        targets.extend(listed);
        if is_by_distance {
            let down = known.unavailable(now, key.as_bytes());
            if operation.is_write() {
                self.sort_by_distance(&mut targets, &down);
            } else {
                self.shuffle(&mut targets[..replicas]);
                self.sort_by_distance(&mut targets[..replicas], &down);
            }
        }
        targets.sort_by_key(|&server| self.is_suspect(server));
        targets
    }

    fn note_told(&mut self, told: &Told) {
        let now = self.now();
        if let Some(known) = &mut self.zero_hop {
            known.on_end(now, &told.asked, told.answered_by);
        }
    }

    /// Asks for the table if that is due.
    pub(crate) fn refresh_placement(&mut self) {
        let now = self.now();
        if !self.zero_hop.as_ref().is_some_and(|known| known.is_due(now)) {
            return;
        }
        let (mut tellers, list_changes) = (self.tellers(), self.list_changes);
        let (mut told, mut policy) = (None, page_policy());
        // A dead server must leave time for the request itself.
        if let Some(wait) = self.pace().and_then(|pace| pace.wait_max).filter(|&wait| wait < policy.total()) {
            policy = policy.lasting(wait);
        }
        for turn in 0..TELLERS_MAX {
            let Some(&server) = tellers.get(turn) else { break };
            let result = self.fetch_pages(server, &policy);
            if matches!(result, Err(Error::TimedOut { .. })) {
                self.suspect(server);
            }
            told = result.ok();
            if told.is_some() {
                break;
            }
            if self.list_changes != list_changes {
                tellers.splice(turn + 1.., self.turns());
            }
        }
        let (now, listed) = (self.now(), self.servers().to_vec());
        match (&mut self.zero_hop, told) {
            (Some(known), Some(placement)) => {
                let live =
                    placement.members().iter().filter(|member| member.is_alive).map(|member| member.address);
                self.learned = live.filter(|member| !listed.contains(member)).collect();
                known.on_learned(now, placement);
            }
            (Some(known), None) => known.on_untold(now),
            (None, _) => {}
        }
    }

    /// The servers to ask for the table: some of the list, and a member of the old table in case that the list is out
    /// of date.
    fn tellers(&mut self) -> Vec<SocketAddr> {
        let mut tellers = self.turns();
        tellers.truncate(TELLERS_MAX - 1);
        let (now, draw) = (self.now(), self.random_below(usize::MAX));
        if let Some(known) = &self.zero_hop {
            let members = known.placement().map_or(&[][..], Placement::members);
            let in_reach: Vec<SocketAddr> = members
                .iter()
                .filter(|member| member.is_alive && !known.is_silent(now, member.address))
                .map(|member| member.address)
                .collect();
            tellers.extend(in_reach.get(draw % in_reach.len().max(1)));
            tellers.sort_by_key(|server| known.is_silent(now, *server) || self.is_suspect(*server));
        }
        tellers.dedup();
        tellers.truncate(TELLERS_MAX);
        tellers
    }
}
