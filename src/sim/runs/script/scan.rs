//! Script commands for scans, and for the many named items that they list.

use super::{Output, PATIENCE, RETRY_WAIT, Script};
use crate::world::client::ClientProfile;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use violet_base::time::Duration;
use violet_client::RetryPolicy;
use violet_client::wire::{self, item};
use violet_wire::scan::{COMMAND, DISABLED, INCOMPLETE, PAGE_BYTES_MIN, Page, Query};
use violet_wire::{Format, MessageId, Status};

/// No reply may exceed its page size by more.
const OVERHEAD_BYTES_MAX: usize = 320;
/// A scan pauses after this many pages, so that one that never ends shows in the transcript.
const PAGES_MAX: usize = 2_000;

/// The names that a script has written, and its unfinished scan.
#[derive(Debug, Default)]
pub(super) struct Scans {
    written: BTreeSet<Vec<u8>>,
    open: Option<OpenScan>,
    /// The latest `scan` command asks for the unreachable members.
    wants_report: bool,
}

#[derive(Debug, Default)]
struct OpenScan {
    prefix: Vec<u8>,
    cursor: Vec<u8>,
    /// What was written before it began.
    expected: BTreeSet<Vec<u8>>,
    found: Vec<Vec<u8>>,
    unreachable: BTreeSet<SocketAddr>,
}

impl OpenScan {
    fn summary(self) -> String {
        let count = self.found.len();
        let found = BTreeSet::from_iter(self.found);
        let (listed, others) =
            (found.intersection(&self.expected).count(), found.difference(&self.expected).count());
        let mut parts = vec![format!("{listed} of {}", self.expected.len())];
        parts.extend((listed < self.expected.len()).then(|| "NAMES ARE MISSING".into()));
        parts.extend((0 < others).then(|| format!("{others} others")));
        parts.extend((found.len() < count).then(|| "some twice".into()));
        parts.join(", ")
    }
}

impl Script {
    /// `COUNT [prefix=P] [length=N] [size=N] [partitions=N] via NODE`.
    pub(super) fn set_names(&mut self, rest: &str) -> Output {
        let (options, node) = rest.split_once(" via ").ok_or("expected 'COUNT via NODE'")?;
        let count = options.split(' ').next().and_then(|it| it.parse().ok()).ok_or("expected a count")?;
        let (prefix, length) = (option(options, "prefix").unwrap_or("name"), number(options, "length", 0)?);
        let (size, partitions) = (number(options, "size", 1)?, number(options, "partitions", usize::MAX)?);
        let host = self.node(node)?;
        let view = self.world()?.hosts[host].process.as_ref().ok_or("it is down")?.node.view();
        let is_elsewhere = |name: &String| {
            item::key_of(name.as_bytes())
                .is_ok_and(|key| partitions.max(1) <= usize::from(view.partition_of(key.as_bytes())))
        };
        let candidates = (0_usize..).map(|number| format!("{:.<length$}", format!("{prefix}{number}")));
        let names: Vec<String> = candidates.filter(|name| !is_elsewhere(name)).take(count).collect();
        let commands: Vec<String> =
            names.iter().map(|name| format!("set {name} 0 0 {size}; x*{size}")).collect();
        let replies = self.memcached(&format!("{node} {}", commands.join("; ")), true)?.concat();
        // The text of an error can contain the separator.
        let replies = replies.split("; ").filter(|reply| !reply.starts_with(char::is_lowercase));
        let stored: Vec<_> = names.into_iter().zip(replies).filter(|(_, reply)| *reply == "STORED").collect();
        let failed = count - stored.len();
        self.scans.written.extend(stored.into_iter().map(|(name, _)| name.into_bytes()));
        Ok(if failed == 0 { Vec::new() } else { vec![format!("{failed} failed")] })
    }

    /// `[prefix=P] [pages=N] [page-bytes=N] [report=yes] [timed=yes] via NODES`. Begins a scan, or continues the one that `pages` has paused.
    pub(super) fn scan(&mut self, rest: &str) -> Output {
        let (options, nodes) = rest.split_once("via ").ok_or("expected 'via NODES'")?;
        let (nodes, prefix) = (self.nodes(nodes)?, option(options, "prefix").unwrap_or_default().as_bytes());
        self.scans.wants_report = option(options, "report") == Some("yes");
        let mut scan = self.scans.open.take().unwrap_or_else(|| OpenScan {
            prefix: prefix.to_vec(),
            expected: self.scans.written.iter().filter(|name| name.starts_with(prefix)).cloned().collect(),
            ..OpenScan::default()
        });
        let (began, page_bytes) = (self.world()?.now, number(options, "page-bytes", 0)? as u16);
        for node in nodes.into_iter().cycle().take(number(options, "pages", PAGES_MAX)?) {
            let Some(reply) =
                self.request_page(node, Query { cursor: &scan.cursor, prefix: &scan.prefix, page_bytes })?
            else {
                return Ok(vec!["no answer".into()]);
            };
            if usize::from(page_bytes.max(PAGE_BYTES_MIN)) + OVERHEAD_BYTES_MAX < reply.len() {
                return Err(format!("a reply has {} bytes", reply.len()));
            }
            let response =
                wire::decode_response(Format::Raw, COMMAND, &reply).map_err(|_| "a malformed reply")?;
            let (page, report) = match response.status {
                Status::Success => response
                    .value
                    .and_then(|it| Page::decode_with_report(it.bytes))
                    .ok_or("a malformed page")?,
                DISABLED => return Ok(vec!["not allowed".into()]),
                INCOMPLETE => return Ok(vec!["cannot be completed".into()]),
                status => return Ok(vec![status.to_string()]),
            };
            let report = report.unwrap_or_default();
            scan.unreachable.extend(report.unreachable);
            scan.found.extend(page.names.iter().map(|name| name.to_vec()));
            if page.cursor.is_empty() {
                let missed: String = scan.unreachable.iter().map(|it| format!(", without {it}")).collect();
                let result = if report.is_incomplete { "cannot be completed".into() } else { scan.summary() };
                let took = format!("{:.1} s", self.world()?.now.since(began).as_secs_f64());
                let took = (option(options, "timed") == Some("yes")).then_some(took);
                return Ok([result + &missed].into_iter().chain(took).collect());
            }
            scan.cursor = page.cursor.to_vec();
        }
        self.scans.open = Some(scan);
        Ok(vec!["paused".into()])
    }

    /// `COUNT via NODE`: requests that many first pages at once.
    pub(super) fn send_scans(&mut self, rest: &str) -> Output {
        let (count, node) = rest.split_once(" via ").ok_or("expected 'COUNT via NODE'")?;
        let node = self.node(node)?;
        for _ in 0..count.parse::<usize>().map_err(|_| "expected a count")? {
            let client = self.add_scan_client()?;
            self.send_query(client, node, Query::default())?;
        }
        Ok(Vec::new())
    }

    /// Retries until there is a reply. In the raw format a request that is shed gets none.
    fn request_page(&mut self, node: usize, query: Query<'_>) -> Result<Option<Vec<u8>>, String> {
        let client = self.add_scan_client()?;
        for _ in 0..PATIENCE.as_millis() / RETRY_WAIT.as_millis() {
            self.send_query(client, node, query)?;
            let world = self.world()?;
            for _ in 0..RETRY_WAIT.as_millis() {
                world.run_for(Duration::from_millis(1));
                if let Some(reply) = world.clients[client].last_heard.take() {
                    return Ok(Some(reply));
                }
            }
        }
        Ok(None)
    }

    fn add_scan_client(&mut self) -> Result<usize, String> {
        self.add_client(ClientProfile {
            format: Format::Raw,
            needs_front_end: true,
            policy: RetryPolicy::default(),
        })
    }

    fn send_query(&mut self, client: usize, node: usize, query: Query<'_>) -> Result<(), String> {
        let mut datagram = Vec::new();
        let encode = if self.scans.wants_report { Query::encode_for_report } else { Query::encode };
        encode(&query, Format::Raw, MessageId((client as u128).to_be_bytes()), &mut datagram);
        self.world()?.send_by_hand(client, 7_000, node, datagram);
        Ok(())
    }
}

fn option<'a>(options: &'a str, name: &str) -> Option<&'a str> {
    options.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
}

fn number(options: &str, name: &str, default: usize) -> Result<usize, String> {
    option(options, name).map_or(Ok(default), str::parse).map_err(|_| format!("expected {name}=NUMBER"))
}
