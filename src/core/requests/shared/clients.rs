//! Detects clients for which direct server return fails.
//!
//! Connected sockets and NATs drop replies from any address but the one they sent to. The only symptom is a retry,
//! which may also be packet loss or an at-most-once test. So each retry is answered through the front end, and a client
//! that retries most requests is proxied for a while. Counts are per socket, and per IP address for clients that
//! open a socket for each request.
//!
//! Invariant: a retry counts only if the attempt before it was to be answered directly. The loss of a proxied reply is no
//! evidence of NAT. Memory is bounded, and a wrong guess costs only latency.

use crate::requests::op::{ReplyTo, Requester};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use violet_base::ids::RequestKey;
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};

/// How long a client is answered through the front end before a direct reply is tried again.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);
/// Limit on proxied clients. Further ones need one retry per request.
const CLIENTS_MAX: usize = 4_096;
/// Slots for recent requests, used to detect retries.
const REQUESTS: usize = 8_192;
/// Counter slots for sockets and IP addresses. Colliding clients share their counts.
const COUNTS: usize = 2_048;
/// The interval at which counts are reset.
const COUNTED_FOR: Duration = Duration::from_secs(10);
/// A duplicate that arrives sooner than this is not a retry: the shortest timeout of a course client is 100 ms.
pub(crate) const RETRY_AFTER_MIN: Duration = Duration::from_millis(80);
/// The shortest delay of a retry by Violet's client libraries, whose timeouts follow the RTT and the deadline. Their
/// request IDs start with `LIBRARY_ID_PREFIX`.
const LIBRARY_RETRY_AFTER_MIN: Duration = Duration::from_millis(2);
const LIBRARY_ID_PREFIX: [u8; 2] = [0xf5, 0x56];
/// Retries needed before proxying, so that one lost datagram or at-most-once test does not trigger it.
const RETRIES_MIN: u32 = 4;

/// The lowest bit of a time in [`Recent`]: the attempt was to be answered directly, and no retry of it has been counted.
const DIRECT: u64 = 1;

/// The position of the port in a digest.
const PORT_SHIFT: u32 = 48;

/// A direct-mapped cache of request digests and their times.
#[derive(Debug)]
struct Recent(Vec<(AtomicU64, AtomicU64)>);

impl Recent {
    fn note(&self, now: Instant, digest: u64, is_direct: bool) {
        let (noted, at) = &self.0[digest as usize % REQUESTS];
        noted.store(digest, Ordering::Relaxed);
        at.store(now.as_nanos() & !DIRECT | u64::from(is_direct), Ordering::Relaxed);
    }

    /// Clears the [`DIRECT`] bit, and returns whether it was set.
    fn take_direct(&self, digest: u64) -> bool {
        self.0[digest as usize % REQUESTS].1.fetch_and(!DIRECT, Ordering::Relaxed) & DIRECT != 0
    }

    fn age(&self, now: Instant, digest: u64) -> Option<Duration> {
        let (noted, at) = &self.0[digest as usize % REQUESTS];
        let is_it = noted.load(Ordering::Relaxed) == digest;
        is_it.then(|| now.since(Instant::from_nanos(at.load(Ordering::Relaxed) & !DIRECT)))
    }
}

impl Default for Recent {
    fn default() -> Self {
        Self((0..REQUESTS).map(|_| Default::default()).collect())
    }
}

/// A request's digest in [`Recent`]. It includes the port, because clients retry from the same socket. Its slot depends
/// only on the request.
fn digest_of(request: RequestKey, from: &ReplyTo) -> u64 {
    request.short().wrapping_add(u64::from(from.to_wire().port()) << PORT_SHIFT)
}

/// The wildcard for all sockets of an IP address. No real socket has port 0.
fn wildcard_of(client: SocketAddr) -> SocketAddr {
    SocketAddr::new(client.ip(), 0)
}

/// A client's requests that other members answer, and its retries of them.
#[derive(Debug, Default)]
struct Counts {
    since: AtomicU64,
    asked: AtomicU32,
    retried: AtomicU32,
}

impl Counts {
    /// Resets expired counts. Racing threads may lose a count.
    fn refresh(&self, now: Instant) {
        let since = Instant::from_nanos(self.since.load(Ordering::Relaxed));
        if COUNTED_FOR < now.since(since) {
            self.since.store(now.as_nanos(), Ordering::Relaxed);
            self.asked.store(0, Ordering::Relaxed);
            self.retried.store(0, Ordering::Relaxed);
        }
    }
}

/// Proxied clients, and the recent requests used to detect more of them.
#[derive(Debug)]
pub struct Clients {
    known: AtomicUsize,
    /// Until this time, in nanoseconds, retries are attributed to this node's load and not counted.
    excused_until: AtomicU64,
    /// The proxied clients, each with the time at which its entry expires. A leaf lock.
    needing_proxy: Mutex<BTreeMap<SocketAddr, Instant>>,
    hasher: ahash::RandomState,
    counts: Vec<Counts>,
    /// Reads that another member answered.
    direct_reads: Recent,
    /// Mutations that were forwarded or chained.
    forwarded: Recent,
}

impl Clients {
    /// Creates an empty table.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            known: AtomicUsize::new(0),
            excused_until: AtomicU64::new(0),
            needing_proxy: Mutex::default(),
            hasher: ahash::RandomState::with_seeds(seed, 10, 11, 12),
            counts: (0..COUNTS).map(|_| Counts::default()).collect(),
            direct_reads: Recent::default(),
            forwarded: Recent::default(),
        }
    }

    /// The counts of a socket and of its IP address.
    fn counts(&self, now: Instant, client: SocketAddr) -> [&Counts; 2] {
        let everyone = self.hasher.hash_one(client.ip()) as usize;
        let counts = [everyone ^ usize::from(client.port()), everyone].map(|at| &self.counts[at % COUNTS]);
        counts.iter().for_each(|counts| counts.refresh(now));
        counts
    }

    /// Notes a request that another member is going to answer directly. Proxied ones would dilute the share of retries.
    pub fn note_asked(&self, now: Instant, from: &ReplyTo) {
        let ReplyTo::Datagram(client) = *from else { return };
        for counts in self.counts(now, client) {
            counts.asked.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts a retry, and proxies the client if it retries half of its requests. Even behind NAT it need not retry all,
    /// because a chain sometimes ends at the front end.
    fn note_retry(&self, now: Instant, from: &ReplyTo) {
        let ReplyTo::Datagram(client) = *from else { return };
        for (counts, client) in self.counts(now, client).into_iter().zip([client, wildcard_of(client)]) {
            let retried = counts.retried.fetch_add(1, Ordering::Relaxed) + 1;
            let asked = counts.asked.load(Ordering::Relaxed);
            if RETRIES_MIN <= retried && asked / 2 <= retried {
                self.remember(now, client);
            }
        }
    }

    fn remember(&self, now: Instant, client: SocketAddr) {
        let mut clients = self.needing_proxy.lock();
        if clients.len() == CLIENTS_MAX {
            clients.retain(|_, until| now < *until);
        }
        if clients.len() < CLIENTS_MAX {
            clients.insert(client, now + REMEMBERED_FOR);
        }
        self.known.store(clients.len(), Ordering::Relaxed);
    }

    /// Stops counting retries for one second, because this node's lag explains them.
    pub fn excuse_retries(&self, now: Instant) {
        self.excused_until.store((now + Duration::from_secs(1)).as_nanos(), Ordering::Relaxed);
    }

    /// Whether a client is to be answered through its front end.
    #[must_use]
    #[inline]
    pub fn needs_proxy(&self, now: Instant, client: SocketAddr) -> bool {
        self.known.load(Ordering::Relaxed) != 0 && self.is_known_to_need_proxy(now, client)
    }

    #[inline(never)]
    fn is_known_to_need_proxy(&self, now: Instant, client: SocketAddr) -> bool {
        let needing = self.needing_proxy.lock();
        let is_known = |client: SocketAddr| needing.get(&client).is_some_and(|until| now < *until);
        is_known(client) || is_known(wildcard_of(client))
    }

    /// Notes that another member answers this read.
    pub fn note_direct_read(&self, now: Instant, request: RequestKey, from: &ReplyTo) {
        self.direct_reads.note(now, digest_of(request, from), true);
    }

    /// Whether this is a retry of a read that another member answered. Counts the first one.
    #[must_use]
    pub fn is_retried_read(&self, now: Instant, request: RequestKey, from: &ReplyTo) -> bool {
        self.is_retry(&self.direct_reads, now, request, from, RETRY_AFTER_MIN)
    }

    /// Records a forwarded mutation, and counts it unless its reply is proxied.
    #[inline]
    pub fn note_forwarded(&self, now: Instant, request: RequestKey, from: &ReplyTo, needs_proxy: bool) {
        if !needs_proxy {
            self.note_asked(now, from);
        }
        self.forwarded.note(now, digest_of(request, from), !needs_proxy);
    }

    /// Whether this node has forwarded a request within `window`, from any socket; `None` if a later one has taken its slot.
    pub fn has_forwarded(&self, now: Instant, request: RequestKey, window: Duration) -> Option<bool> {
        let (noted, at) = &self.forwarded.0[request.short() as usize % REQUESTS];
        let is_recent = now.since(Instant::from_nanos(at.load(Ordering::Relaxed))) < window;
        let is_it = (noted.load(Ordering::Relaxed) ^ request.short()) << (u64::BITS - PORT_SHIFT) == 0;
        (is_it || !is_recent).then_some(is_recent)
    }

    /// Whether this is a retry of a forwarded mutation. Counts it if the last attempt was not proxied.
    #[must_use]
    pub fn is_forwarded(&self, now: Instant, request: RequestKey, from: &ReplyTo) -> bool {
        self.is_retry(&self.forwarded, now, request, from, RETRY_AFTER_MIN)
    }

    /// Whether a library retries a request that another member was to answer, possibly too early for the checks above. Such a retry
    /// counts like any other, but is no reason to suspect that member.
    #[inline]
    pub fn is_retry_by_library(&self, now: Instant, request: RequestKey, client: &Requester) -> bool {
        let is_in = |recent| self.is_retry(recent, now, request, &client.reply_to, LIBRARY_RETRY_AFTER_MIN);
        client.id.0.starts_with(&LIBRARY_ID_PREFIX)
            && !client.needs_proxy
            && (is_in(&self.forwarded) || (!client.mutates && is_in(&self.direct_reads)))
    }

    fn is_retry(
        &self,
        recent: &Recent,
        now: Instant,
        request: RequestKey,
        from: &ReplyTo,
        after: Duration,
    ) -> bool {
        let digest = digest_of(request, from);
        let is_retry = recent.age(now, digest).is_some_and(|age| after <= age);
        if is_retry
            && recent.take_direct(digest)
            && self.excused_until.load(Ordering::Relaxed) <= now.as_nanos()
        {
            self.note_retry(now, from);
        }
        is_retry
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    /// Records requests and retries. Returns whether the client is then proxied.
    fn check_of(clients: &Clients, now: Instant, client: SocketAddr, asked: u32, retried: u32) -> bool {
        for number in 0..asked {
            clients.note_asked(now, &ReplyTo::Datagram(client));
            if number < retried {
                clients.note_retry(now, &ReplyTo::Datagram(client));
            }
        }
        clients.needs_proxy(now, client)
    }

    fn check(clients: &Clients, now: Instant, asked: u32, retried: u32) -> bool {
        check_of(clients, now, client(1), asked, retried)
    }

    #[test]
    fn only_the_retrying_socket_of_an_address_is_proxied() {
        let now = Instant::from_nanos(1 << 60);
        let clients = Clients::new(1);
        (2..60).for_each(|port| assert!(!check_of(&clients, now, client(port), 20, 0)));
        assert!(check(&clients, now, 4, 4));
        (2..60).for_each(|port| assert!(!clients.needs_proxy(now, client(port))));
    }

    #[test]
    fn a_client_with_a_socket_per_request_is_detected_by_address() {
        let now = Instant::from_nanos(1 << 60);
        let clients = Clients::new(1);
        (1..5).for_each(|port| _ = check_of(&clients, now, client(port), 1, 1));
        assert!(clients.needs_proxy(now, client(99)));
    }

    #[test]
    fn constant_retries_enable_proxying_until_expiry() {
        let now = Instant::from_nanos(1 << 60);
        let clients = Clients::new(1);
        assert!(!check(&clients, now, 3, 3));
        assert!(check(&clients, now, 1, 1));
        assert!(!clients.needs_proxy(now, SocketAddr::from(([127, 0, 0, 2], 1))));
        assert!(!clients.needs_proxy(now + REMEMBERED_FOR, client(1)));
    }

    #[test]
    fn a_client_behind_nat_is_proxied_although_a_third_of_its_chains_end_here() {
        let (clients, now) = (Clients::new(1), Instant::from_nanos(1 << 60));
        assert!(!check(&clients, now, 10, 0) && check(&clients, now, 20, 20));
    }

    #[test]
    fn occasional_retries_do_not_enable_proxying() {
        let now = Instant::from_nanos(1 << 60);
        let clients = Clients::new(1);
        assert!(!check(&clients, now, 100, 0));
        assert!(!check(&clients, now, 50, 50));
        assert!(check(&clients, now + COUNTED_FOR * 2, 4, 4), "the old counts are forgotten");
    }

    #[test]
    fn many_retries_of_one_request_count_once() {
        let (clients, start, from) =
            (Clients::new(1), Instant::from_nanos(1 << 60), &ReplyTo::Datagram(client(1)));
        clients.note_direct_read(start, RequestKey(1), from);
        clients.note_forwarded(start, RequestKey(2), from, false);
        for retry in 1..=2 * RETRIES_MIN {
            let now = start + RETRY_AFTER_MIN * retry;
            assert!(clients.is_retried_read(now, RequestKey(1), from));
            assert!(clients.is_forwarded(now, RequestKey(2), from));
            clients.note_forwarded(now, RequestKey(2), from, true);
            assert!(!clients.needs_proxy(now, client(1)), "after {retry} retries");
        }
    }

    #[test]
    fn retries_of_proxied_requests_do_not_extend_proxying() {
        let (clients, start, from) =
            (Clients::new(1), Instant::from_nanos(1 << 60), &ReplyTo::Datagram(client(1)));
        let send_and_retry = |now: Instant| {
            for request in (1..=RETRIES_MIN).map(|number| RequestKey(number.into())) {
                clients.note_forwarded(
                    now - RETRY_AFTER_MIN,
                    request,
                    from,
                    clients.needs_proxy(now, client(1)),
                );
                assert!(clients.is_forwarded(now, request, from));
            }
        };
        send_and_retry(start);
        assert!(clients.needs_proxy(start, client(1)));
        send_and_retry(start + REMEMBERED_FOR / 2);
        assert!(!clients.needs_proxy(start + REMEMBERED_FOR, client(1)));
    }

    #[test]
    fn a_retry_needs_the_same_socket_and_a_minimum_delay() {
        let now = Instant::from_nanos(1 << 60);
        let (request, from) = (RequestKey(5), &ReplyTo::Datagram(client(1)));
        let clients = Clients::new(1);
        clients.note_direct_read(now, request, from);
        clients.note_forwarded(now, RequestKey(6), from, false);
        assert!(!clients.is_retried_read(now, request, from), "too soon");
        let later = now + RETRY_AFTER_MIN;
        assert!(clients.is_retried_read(later, request, from));
        assert!(!clients.is_retried_read(later, request, &ReplyTo::Datagram(client(2))));
        assert!(!clients.is_retried_read(later, RequestKey(6), from));
        assert!(clients.is_forwarded(later, RequestKey(6), from));
    }

    #[test]
    fn early_retries_count_only_for_libraries() {
        use crate::requests::op::ReplyRoute;
        use violet_wire::{Format, MessageId, session::SessionId};
        let session = SessionId { session: 1, sequence: 1, lag: 0 }.encode();
        for (id, is_library) in [(session, true), (MessageId([1; 16]), false)] {
            let (clients, now, from) =
                (Clients::new(1), Instant::from_nanos(1 << 60), ReplyTo::Datagram(client(1)));
            let sender = Requester::new(
                ReplyRoute { needs_proxy: false, ..ReplyRoute::proxied(from) },
                Format::Raw,
                id,
            );
            for request in (1..=RETRIES_MIN).map(|number| RequestKey(number.into())) {
                clients.note_forwarded(now, request, &from, false);
                assert!(!clients.is_retry_by_library(now, request, &sender), "a duplicate of the network");
                assert_eq!(
                    clients.is_retry_by_library(now + RETRY_AFTER_MIN / 8, request, &sender),
                    is_library
                );
            }
            assert_eq!(clients.needs_proxy(now, client(1)), is_library);
        }
    }

    #[test]
    fn excess_clients_are_not_remembered_until_others_expire() {
        let (clients, now, extra) = (Clients::new(1), Instant::from_nanos(1 << 60), CLIENTS_MAX as u16 + 1);
        (1..=extra).for_each(|port| clients.remember(now, client(port)));
        assert!((1..=extra).all(|port| clients.needs_proxy(now, client(port)) == (port < extra)));
        assert!(check_of(&clients, now + REMEMBERED_FOR, client(extra), 4, 4));
    }

    #[test]
    fn excess_tracked_requests_replace_older_ones() {
        let (recent, now) = (Recent::default(), Instant::ZERO);
        (1..=REQUESTS as u64 + 1).for_each(|digest| recent.note(now, digest, true));
        assert!((1..=REQUESTS as u64 + 1).all(|digest| recent.age(now, digest).is_some() == (1 < digest)));
    }

    #[test]
    fn retries_at_a_lagging_node_are_no_evidence() {
        for lags in [false, true] {
            let (clients, from, now) =
                (Clients::new(1), &ReplyTo::Datagram(client(1)), Instant::from_nanos(1 << 40));
            if lags {
                clients.excuse_retries(now);
            }
            for request in (1..=8).map(RequestKey) {
                clients.note_forwarded(now, request, from, false);
                assert!(clients.is_forwarded(now + 2 * RETRY_AFTER_MIN, request, from));
            }
            assert_eq!(clients.needs_proxy(now, client(1)), !lags);
        }
    }
}
