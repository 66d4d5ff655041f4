//! A server list that keeps its host names, so that a client can follow nodes to new addresses.
//!
//! A client calls [`ServerList::refresh`] when a server is silent, and [`ServerList::poll`] to take the result. Neither
//! blocks: each round of lookups runs on a short-lived thread. They share no lock, so a `fork` cannot leave one held.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use super::{Found, Host, ServersError, look_up, parse, probe, servers_of};

/// The shortest time between two rounds of lookups.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Names are also resolved this often while their servers answer, because another cluster may have taken an address.
const RESOLVED_FOR: Duration = Duration::from_secs(30);
/// A long list is refreshed less often: at most 20 names per second.
const REFRESH_INTERVAL_PER_NAME: Duration = Duration::from_millis(50);
/// How often a client that waits for a silent server checks for new addresses.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A client that has not been used for this long waits for the lookup of expired names. A busy one keeps sending.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// The longest such wait. It is also limited to a quarter of the deadline.
const AWAITED_FOR: Duration = Duration::from_millis(250);
/// How often a client checks for the result during that wait.
pub(crate) const AWAITED_POLL_INTERVAL: Duration = Duration::from_millis(1);

type Resolver = dyn Fn(&str, u16) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// A server list whose host names are resolved again after timeouts and every 30 s. Pass it to the `from_list`
/// constructor of a client.
pub struct ServerList {
    hosts: Vec<Host>,
    addresses: Vec<SocketAddr>,
    /// Keeps the clients unwind-safe. After construction, it is called only on other threads.
    resolver: AssertUnwindSafe<Arc<Resolver>>,
    loaded_at: Instant,
    refreshed_at: Option<Instant>,
    used_at: Instant,
    /// When the last lookup began that followed an idle period.
    awaited_since: Option<Instant>,
    /// Where the running round of lookups leaves its result.
    lookup: Option<Arc<OnceLock<Vec<Host>>>>,
}

impl ServerList {
    /// Loads a list like [`find`](super::find), and also returns what that does. Hosts that do not resolve now stay on
    /// the list.
    ///
    /// # Errors
    /// If the list is unreadable, invalid or empty, or no host resolves.
    pub fn find(given: &str) -> Result<(Self, Found), ServersError> {
        Self::find_with(given, look_up)
    }

    /// Like [`Self::find`], with another resolver than the system's. It gets each host and port, including IP addresses.
    ///
    /// # Errors
    /// As for [`Self::find`].
    pub fn find_with(
        given: &str,
        resolver: impl Fn(&str, u16) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Result<(Self, Found), ServersError> {
        let parsed = parse(given, &resolver)?;
        let hosts = parsed.hosts.clone();
        let found = parsed.some()?;
        let addresses = found.servers.iter().map(|server| server.address).collect();
        let resolver = AssertUnwindSafe(Arc::new(resolver) as Arc<Resolver>);
        Ok((
            Self {
                hosts,
                addresses,
                resolver,
                loaded_at: Instant::now(),
                refreshed_at: None,
                used_at: Instant::now(),
                awaited_since: None,
                lookup: None,
            },
            found,
        ))
    }

    /// The current addresses; never empty.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Whether any entry is a host name rather than an IP address.
    #[must_use]
    pub fn has_names(&self) -> bool {
        self.hosts.iter().any(|host| host.endpoint.is_name())
    }

    /// Starts a round of lookups, unless one is running or the last began too recently.
    pub(crate) fn refresh(&mut self, now: Instant) {
        let interval = REFRESH_INTERVAL.max(REFRESH_INTERVAL_PER_NAME * self.hosts.len() as u32);
        if self.lookup.is_some() || self.refreshed_at.is_some_and(|then| now < then + interval) {
            return;
        }
        self.refreshed_at = Some(now);
        let (hosts, resolver) = (self.hosts.clone(), Arc::clone(&self.resolver.0));
        let result = Arc::new(OnceLock::new());
        let slot = Arc::clone(&result);
        let run = move || _ = slot.set(resolve_again(hosts, &*resolver));
        // If no thread can start, the next round tries again.
        self.lookup =
            std::thread::Builder::new().name("violet-lookup".into()).spawn(run).ok().map(|_| result);
    }

    /// Records that the client is in use, and starts the periodic round of lookups if it is due.
    pub(crate) fn refresh_if_old(&mut self, now: Instant) {
        let was_idle = std::mem::replace(&mut self.used_at, now) + IDLE_AFTER <= now;
        if self.refreshed_at.unwrap_or(self.loaded_at) + RESOLVED_FOR <= now && self.lookup.is_none() {
            self.refresh(now);
            self.awaited_since = was_idle.then_some(now);
        }
    }

    /// Whether calls with this deadline should wait for the running lookup before they send.
    pub(crate) fn is_awaited(&self, now: Instant, deadline: Option<Duration>) -> bool {
        let wait = || deadline.map_or(AWAITED_FOR, |limit| AWAITED_FOR.min(limit / 4));
        self.lookup.is_some() && self.awaited_since.is_some_and(|since| now < since + wait())
    }

    /// Takes the result of a finished round. Returns the previous addresses if they have changed.
    pub(crate) fn poll(&mut self) -> Option<Vec<SocketAddr>> {
        // The thread drops its reference when it ends, even by a panic.
        let finished = self.lookup.take_if(|lookup| Arc::get_mut(lookup).is_some())?;
        self.hosts = Arc::into_inner(finished)?.into_inner()?;
        let addresses: Vec<_> = servers_of(&self.hosts).iter().map(|server| server.address).collect();
        (addresses != self.addresses).then(|| std::mem::replace(&mut self.addresses, addresses))
    }
}

impl Clone for ServerList {
    /// The clone refreshes independently, and does not wait for a running lookup.
    fn clone(&self) -> Self {
        Self {
            hosts: self.hosts.clone(),
            addresses: self.addresses.clone(),
            resolver: AssertUnwindSafe(Arc::clone(&self.resolver.0)),
            loaded_at: self.loaded_at,
            refreshed_at: self.refreshed_at,
            used_at: self.used_at,
            awaited_since: None,
            lookup: None,
        }
    }
}

impl fmt::Debug for ServerList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerList").field("hosts", &self.hosts).finish_non_exhaustive()
    }
}

/// A name whose lookup fails keeps its addresses.
fn resolve_again(mut hosts: Vec<Host>, resolver: &Resolver) -> Vec<Host> {
    for host in hosts.iter_mut().filter(|host| host.endpoint.is_name()) {
        let found = resolver(&host.endpoint.host, host.endpoint.port).unwrap_or_default();
        if found.is_empty() {
            log::info!("lookup of {} failed; keeping its addresses", host.endpoint.host);
        } else {
            host.addresses = found;
        }
    }
    probe::choose_family(&mut hosts);
    hosts
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use std::sync::{Mutex, mpsc};

    /// A list of one name that resolves to `old` at first, and to `new` from then on.
    pub(crate) fn moving(old: SocketAddr, new: SocketAddr) -> ServerList {
        let next = Mutex::new(old);
        let resolver = move |_: &str, _| Ok(vec![std::mem::replace(&mut *next.lock().unwrap(), new)]);
        ServerList::find_with("violet:1", resolver).unwrap().0
    }

    #[test]
    fn only_an_idle_client_waits_for_an_expired_lookup_and_only_briefly() {
        let server = ([127, 0, 0, 1], 1).into();
        for (idle, waits) in [(IDLE_AFTER, true), (IDLE_AFTER / 2, false)] {
            let mut list = moving(server, server);
            let now = list.loaded_at + RESOLVED_FOR;
            list.refresh_if_old(now - idle);
            list.refresh_if_old(now);
            assert_eq!(list.is_awaited(now, None), waits);
            assert!(!list.is_awaited(now + AWAITED_FOR, None));
            assert!(!list.is_awaited(now + AWAITED_FOR / 4, Some(AWAITED_FOR)));
        }
    }

    #[test]
    fn an_idle_client_sends_nothing_to_an_expired_address() {
        use crate::{Client, RetryPolicy};

        let avoids_old = |is_verbatim: bool| {
            let sockets = [(); 2].map(|()| std::net::UdpSocket::bind("127.0.0.1:0").unwrap());
            let [old, new] = sockets.each_ref().map(|socket| socket.local_addr().unwrap());
            let mut list = moving(old, new);
            list.loaded_at -= RESOLVED_FOR;
            list.used_at = list.loaded_at;
            let mut client = Client::from_list(list).with_policy(RetryPolicy::once(Duration::from_millis(1)));
            assert!(if is_verbatim {
                client.get_siblings(b"key").is_err()
            } else {
                client.get_item(b"key").is_err()
            });
            client.asked() == [new]
        };
        for is_verbatim in [false, true] {
            // A busy host can delay the lookup beyond the wait.
            assert!((0..20).any(|_| avoids_old(is_verbatim)));
        }
    }

    #[test]
    fn lookups_do_not_block_are_rate_limited_and_keep_addresses_on_failure() {
        let (answer, answers) = mpsc::channel::<Option<u8>>();
        let answers = Mutex::new(answers);
        let address = |last| SocketAddr::from(([10, 0, 0, last], 1));
        let resolver = move |_: &str, _| {
            let last = answers.lock().unwrap().recv().unwrap();
            last.map(|last| vec![address(last)]).ok_or_else(|| io::Error::other("no answer"))
        };
        let reply = |first, second| [first, second].map(|last| answer.send(last).unwrap());
        let finish = |list: &mut ServerList| {
            while list.lookup.is_some() {
                list.poll();
                std::thread::yield_now();
            }
            list.addresses().to_vec()
        };
        reply(Some(1), None);
        let (mut list, found) = ServerList::find_with("a:1,b:1", resolver).unwrap();
        assert_eq!((list.addresses(), found.unknown.len()), (&[address(1)][..], 1));

        let now = Instant::now();
        list.refresh(now);
        assert_eq!(list.poll(), None, "the resolver has not answered");
        reply(None, Some(2));
        assert_eq!(finish(&mut list), [1, 2].map(address));

        list.refresh(now + REFRESH_INTERVAL / 2);
        assert!(list.lookup.is_none());
        list.refresh(now + REFRESH_INTERVAL);
        reply(Some(3), Some(4));
        assert_eq!(finish(&mut list), [3, 4].map(address));

        list.refresh_if_old(now + RESOLVED_FOR);
        assert!(list.lookup.is_none());
        list.refresh_if_old(now + REFRESH_INTERVAL + RESOLVED_FOR);
        reply(Some(5), Some(6));
        assert_eq!(finish(&mut list), [5, 6].map(address));
    }
}
