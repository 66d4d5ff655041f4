//! Stateless cookies: the time of issue, and a keyed hash of that time and the client's IP address.
//!
//! Invariant: only this process can issue a valid cookie, and no two have the same time.

use constant_time_eq::constant_time_eq;
use siphasher::sip::SipHasher24;
use std::hash::Hasher;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use violet_base::time::{Duration, Instant};
use violet_wire::access::Cookie;

/// How long a cookie is accepted: twice the time for which clients use one.
const COOKIE_VALID_FOR: Duration = Duration::from_secs(120);

pub(super) struct Cookies {
    hasher: SipHasher24,
    /// The time of the latest cookie, in nanoseconds.
    latest: AtomicU64,
}

impl std::fmt::Debug for Cookies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cookies").finish_non_exhaustive()
    }
}

impl Cookies {
    pub(super) fn new(secret: &[u8; 16]) -> Self {
        Self { hasher: SipHasher24::new_with_key(secret), latest: AtomicU64::new(0) }
    }

    pub(super) fn issue(&self, now: Instant, client: IpAddr) -> Cookie {
        self.latest.fetch_max(now.as_nanos(), Ordering::Relaxed);
        self.cookie(self.latest.fetch_add(1, Ordering::Relaxed), client)
    }

    /// When a cookie was issued; `None` if it is forged, expired or for another address.
    pub(super) fn issued_at(&self, now: Instant, client: IpAddr, cookie: &Cookie) -> Option<Instant> {
        let nanos = u64::from_be_bytes(*cookie.first_chunk()?);
        let issued_at = Instant::from_nanos(nanos);
        (constant_time_eq(&self.cookie(nanos, client), cookie) && now.since(issued_at) <= COOKIE_VALID_FOR)
            .then_some(issued_at)
    }

    fn cookie(&self, nanos: u64, client: IpAddr) -> Cookie {
        let mut hasher = self.hasher;
        hasher.write_u64(nanos);
        match client {
            IpAddr::V4(ip) => hasher.write(&ip.octets()),
            IpAddr::V6(ip) => hasher.write(&ip.octets()),
        }
        (u128::from(nanos) << 64 | u128::from(hasher.finish())).to_be_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cookie_is_unique_and_bound_to_process_address_and_time() {
        let (now, client) = (Instant::from_nanos(1 << 60), IpAddr::from([10, 0, 0, 1]));
        let cookies = Cookies::new(&[1; 16]);
        let cookie = cookies.issue(now, client);
        assert_ne!(cookies.issue(now, client), cookie);
        assert_eq!(cookies.issued_at(now + COOKIE_VALID_FOR, client, &cookie), Some(now));
        assert_eq!(
            cookies.issued_at(now + COOKIE_VALID_FOR + Duration::from_nanos(1), client, &cookie),
            None
        );
        assert_eq!(cookies.issued_at(now, IpAddr::from([10, 0, 0, 2]), &cookie), None);
        assert_eq!(Cookies::new(&[2; 16]).issued_at(now, client, &cookie), None);
    }
}
