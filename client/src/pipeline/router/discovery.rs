//! Downloads the placement and the [cluster tag](crate::wire::cluster), which requests to unlisted members carry.
//!
//! Invariant: a table with unlisted members is installed only together with the same server's tag.

use std::net::SocketAddr;
use std::time::Duration;

use super::Router;
use crate::cookies::{CHALLENGES_MAX, Cookies};
use crate::exchange::{Exchange, Outcome, Reply, Step, Verdict};
use crate::pipeline::Datagrams;
use crate::placement::{Pages, Placement};
use crate::routing::page_policy;
use crate::wire::access::RefusalReply;
use crate::wire::cluster::{ClusterTag, TAG_OFFSET};
use crate::wire::placement::Page;
use crate::wire::{Operation, Status};

#[derive(Debug, Default)]
pub(super) struct Discovery {
    pub(super) fetch: Option<Fetch>,
    fetches: usize,
    tag: Option<ClusterTag>,
    /// Counts the changes of the list, the table and the tag.
    pub(super) version: u64,
}

/// A download: the pages of the table, and then the tag.
#[derive(Debug)]
pub(super) struct Fetch {
    progress: Progress,
    exchange: Exchange,
    /// Refusals of this request that were answered by asking again with a cookie.
    challenges: u32,
    asked_at: Duration,
    retry_at: Duration,
}

#[derive(Debug)]
struct Progress {
    server: usize,
    /// The time limit of each request.
    wait_max: Duration,
    pages: Pages,
    /// The complete table.
    table: Option<Placement>,
}

impl Router {
    pub(crate) fn version(&self) -> u64 {
        self.discovery.version
    }

    pub(crate) fn placement(&self) -> Option<&Placement> {
        self.table.placement()
    }

    pub(crate) fn tag(&self) -> Option<ClusterTag> {
        self.discovery.tag
    }

    /// The tag that datagrams to this server carry.
    #[inline]
    pub(crate) fn tag_for(&self, server: usize) -> Option<ClusterTag> {
        self.discovery.tag.filter(|_| !self.is_listed(server))
    }

    pub(crate) fn listed_addresses(&self) -> Vec<SocketAddr> {
        self.listed.iter().map(|&server| self.address(server)).collect()
    }

    /// Stops using an unlisted address until a new table names it.
    pub(crate) fn eject(&mut self, now: Duration, server: usize) {
        self.members.iter_mut().for_each(|member| _ = member.take_if(|member| *member == server));
        self.discovery.fetch.take_if(|fetch| fetch.progress.server == server);
        self.suspect(now, server);
        self.table.mark_stale();
    }

    #[inline]
    pub(crate) fn is_fetch_due(&self, now: Duration) -> bool {
        self.table.is_due(now)
    }

    /// When the running download needs to send again.
    pub(crate) fn fetch_retry_at(&self) -> Option<Duration> {
        self.discovery.fetch.as_ref().map(|fetch| fetch.retry_at)
    }

    /// Starts a placement download unless one is running. Listed servers are authoritative, so other members are asked
    /// only if all listed servers are suspects.
    pub(crate) fn start_fetch(&mut self, now: Duration, wait_max: Duration) {
        if self.discovery.fetch.is_some() {
            return;
        }
        let mut servers =
            if self.has_healthy_listed() { self.listed.clone() } else { self.unlisted().collect() };
        servers.retain(|&server| self.is_healthy(server));
        if servers.is_empty() {
            servers.clone_from(&self.listed);
        }
        let distance = |server: usize| self.distances.of(self.address(server));
        if self.table.placement().is_none() {
            servers.sort_by_key(|&server| distance(server));
        }
        let server = servers[self.discovery.fetches % servers.len()];
        self.discovery.fetches += 1;
        self.ask(now, Progress { server, wait_max, pages: Pages::default(), table: None }, 0);
    }

    fn ask(&mut self, now: Duration, progress: Progress, challenges: u32) {
        let offset = if progress.table.is_some() { TAG_OFFSET } else { progress.pages.wanted() };
        let request = self.request(progress.server, Operation::GetPlacement { offset });
        let exchange =
            Exchange::new(&request, &page_policy().lasting(progress.wait_max.min(page_policy().total())));
        self.discovery.fetch = Some(Fetch { progress, exchange, challenges, asked_at: now, retry_at: now });
    }

    pub(super) fn transmit_fetch(&mut self, now: Duration, out: &mut Datagrams) -> Option<usize> {
        let fetch = self.discovery.fetch.as_mut()?;
        match fetch.exchange.poll(now) {
            Step::Send => {
                out.push(|out| out.extend_from_slice(fetch.exchange.datagram()));
                return Some(fetch.progress.server);
            }
            Step::WaitUntil(time) => fetch.retry_at = time,
            Step::Done => self.end_request(now),
        }
        None
    }

    /// Repeats a refused request if the cookie can help. Returns whether it did.
    pub(crate) fn on_challenge(
        &mut self,
        now: Duration,
        reply: &RefusalReply,
        cookies: &mut Cookies,
    ) -> bool {
        let fetch = self.discovery.fetch.take_if(|fetch| {
            fetch.exchange.id() == reply.id
                && fetch.challenges < CHALLENGES_MAX
                && cookies.accept(now, self.servers[fetch.progress.server].address, reply)
        });
        fetch.map(|fetch| self.ask(now, fetch.progress, fetch.challenges + 1)).is_some()
    }

    /// Returns whether the datagram belongs to the download.
    pub(super) fn on_fetch_reply(&mut self, now: Duration, datagram: &[u8]) -> bool {
        let verdict = self.discovery.fetch.as_mut().map(|fetch| fetch.exchange.on_datagram(now, datagram));
        let is_accepted = verdict == Some(Verdict::Accepted);
        if is_accepted {
            self.end_request(now);
        }
        is_accepted
    }

    fn end_request(&mut self, now: Duration) {
        let Some(Fetch { mut progress, exchange, asked_at, .. }) = self.discovery.fetch.take() else {
            return;
        };
        let Some(Outcome::Answered(reply)) = exchange.outcome() else {
            self.on_timeout(now, progress.server, asked_at);
            return self.table.on_untold(now);
        };
        if let Some(table) = progress.table {
            return self.on_tag(now, table, &reply);
        }
        let offset = progress.pages.wanted();
        match Page::decode(&reply.value.unwrap_or_default()).and_then(|page| progress.pages.take(&page)) {
            Ok(Some(placement)) if self.adds_addresses(&placement) => {
                self.ask(now, Progress { table: Some(placement), ..progress }, 0);
            }
            Ok(Some(placement)) => self.install(now, placement),
            Ok(None) if offset < progress.pages.wanted() => self.ask(now, progress, 0),
            Ok(None) | Err(_) => self.table.on_untold(now),
        }
    }

    fn on_tag(&mut self, now: Duration, placement: Placement, reply: &Reply) {
        let (Status::Success, Ok(bytes)) =
            (reply.status, reply.value.as_deref().unwrap_or_default().try_into())
        else {
            return self.table.on_untold(now);
        };
        self.discovery.tag = Some(ClusterTag(bytes));
        self.install(now, placement);
    }

    /// Whether the placement's addresses may be contacted directly. Behind a proxy or NAT none of them is known to the
    /// client, and they could belong to another cluster.
    fn is_direct(&self, placement: &Placement) -> bool {
        self.is_zero_hop
            || placement.members().iter().any(|member| self.indices.contains_key(&member.address))
    }

    fn adds_addresses(&self, placement: &Placement) -> bool {
        let is_listed = |address| self.index(address).is_some_and(|server| self.is_listed(server));
        self.is_direct(placement) && !placement.members().iter().all(|member| is_listed(member.address))
    }

    pub(in crate::pipeline) fn install(&mut self, now: Duration, placement: Placement) {
        let members = if self.is_direct(&placement) { placement.members() } else { &[] };
        self.members =
            members.iter().map(|member| member.is_alive.then(|| self.add(member.address))).collect();
        self.table.on_learned(now, placement);
        self.discovery.version += 1;
    }
}
