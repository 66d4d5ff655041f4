//! Counts and logs the connections that the TCP ports turn away.
//!
//! Invariant: each event has its own rate limit, so a port scanner cannot hide a client's expired certificate.

use crate::logging::log_format;
use crate::net::acceptor::DISPLACED;
use crate::tls::Failure;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use violet_base::events::{Event, Level};
use violet_base::metrics::{Metric, Sheet};

/// The rate limit per event: a burst of this many lines, then one per [`LINE_INTERVAL`], as for access control events.
const BURST_LINES: u32 = 10;
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// What has happened to a client.
#[derive(Debug)]
pub(crate) enum Incident {
    TlsFailed(Failure),
    Plaintext,
    /// An admin request other than a health check came without a certificate.
    NoCertificate,
    /// The address is outside `allow-clients`. The caller updates the metric for this, `Full` and `Unproven`.
    NotAllowed,
    Full,
    Unproven,
    /// The TLS handshake was not completed. As in the login incidents, the text is the cause.
    TlsUnfinished(&'static str),
    LoginUnfinished(&'static str),
    LoginFailed(&'static str),
}

/// The counters and rate limits. Any thread may use them.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    /// The lock makes its holder the sheet's only writer. Nothing is counted before the node exists.
    sheet: Mutex<Option<Arc<Sheet>>>,
    limits: Mutex<BTreeMap<&'static str, RateLimit>>,
}

impl Audit {
    pub(crate) fn count_in(&self, sheet: Arc<Sheet>) {
        *self.sheet.lock() = Some(sheet);
    }

    pub(crate) fn count(&self, metric: Metric) {
        self.sheet.lock().iter().for_each(|sheet| sheet.add(metric, 1));
    }

    /// `port` is the name of the port's setting, or `native`.
    pub(crate) fn report(&self, port: &str, from: SocketAddr, incident: &Incident) {
        let (metric, name, text) = match incident {
            Incident::TlsFailed(failure) => {
                let name = if failure.concerns_certificate() { "tls-certificate" } else { "tls-failed" };
                (Some(Metric::TlsFailed), name, format!("TLS failed: {failure}"))
            }
            Incident::Plaintext => (
                Some(Metric::TlsPlaintext),
                "tls-plaintext",
                format!("plaintext refused by {port}-tls=require"),
            ),
            Incident::NoCertificate => (
                Some(Metric::RefusedPrivilege),
                "tls-certificate",
                "it sent no certificate, but tls-client-ca-file requires one".to_owned(),
            ),
            Incident::TlsUnfinished(why) => (
                Some(Metric::TlsUnfinished),
                "tls-unfinished",
                format!("closed during its TLS handshake: {why}"),
            ),
            Incident::LoginUnfinished(why) => (
                Some(Metric::MemcachedAuthUnfinished),
                "login-unfinished",
                format!("closed before its login: {why}"),
            ),
            Incident::NotAllowed => {
                (None, "access-refused", "refused: its address is not in allow-clients".to_owned())
            }
            Incident::Full => (None, "connection-limit", "refused: all connections are in use".to_owned()),
            Incident::Unproven => {
                (None, "stream-unproven", format!("closed before it proved a key: {DISPLACED}"))
            }
            // The connection counts each refused command.
            Incident::LoginFailed(why) => (None, "login-failed", format!("refused: {why}")),
        };
        metric.into_iter().for_each(|metric| self.count(metric));
        let now = Instant::now();
        let suppressed =
            match self.limits.lock().entry(name).or_insert_with(|| RateLimit::new(now)).admit(now) {
                None => return,
                Some(0) => String::new(),
                Some(lines) => format!(" ({lines} similar lines suppressed)"),
            };
        let text = format!("{port} client {from}: {text}{suppressed}");
        log_format::tell(&Event { level: Level::Warn, name, text });
    }
}

/// A token bucket.
#[derive(Debug)]
struct RateLimit {
    full_at: Instant,
    suppressed: u64,
}

impl RateLimit {
    fn new(now: Instant) -> Self {
        Self { full_at: now, suppressed: 0 }
    }

    /// If a line may be logged, the number of those that were suppressed before it.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        let full_at = self.full_at.max(now) + LINE_INTERVAL;
        if now + LINE_INTERVAL * BURST_LINES < full_at {
            self.suppressed += 1;
            return None;
        }
        self.full_at = full_at;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_lines_is_followed_by_one_per_interval() {
        let now = Instant::now();
        let mut limit = RateLimit::new(now);
        assert_eq!((0..25).filter_map(|_| limit.admit(now)).count(), BURST_LINES as usize);
        assert_eq!([(); 2].map(|()| limit.admit(now + LINE_INTERVAL)), [Some(15), None]);
    }
}
