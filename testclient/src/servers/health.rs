//! Polls nodes for their member counts and repair status.
//!
//! Only the client protocol is used: GETMEMBERSHIPCOUNT, and the private commands for statistics (0x23, JSON) and
//! replica lookup (0x27). A counter that a node does not report is taken as 0, so it never blocks a wait.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use violet_client::{Client, Format, Key, Operation, Reply, Status};
use violet_stats::Stats;

/// The minimum polling intervals for member counts and for repair status.
const COUNT_POLL: Duration = Duration::from_millis(100);
const HEALED_POLL: Duration = Duration::from_millis(500);
/// The consecutive polls that must show no pending repair, because right after a fault no node has noticed it yet.
const HEALED_POLLS: u32 = 3;
/// The polling interval is at least this times the node count, so that polling does not starve a large local cluster.
const POLL_PER_NODE: Duration = Duration::from_millis(10);

/// The statistics that one node reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Account {
    /// Whether the node is still syncing and does not serve reads yet.
    pub catching_up: bool,
    /// Hints that it stores for other members.
    pub hints: u64,
    /// Partitions that are not yet known to be complete.
    pub unsettled: u64,
    /// Keys that it holds.
    pub keys: u64,
    /// Tombstones that it holds.
    pub tombstones: u64,
    /// Members that it considers alive, itself included.
    pub members_alive: u64,
    /// Partitions of which it is a replica.
    pub owned_partitions: u64,
    /// Bytes received over the bulk transport since it started.
    pub bulk_bytes_in: u64,
    /// Bytes sent over the bulk transport since it started.
    pub bulk_bytes_out: u64,
    /// Writes applied since it started.
    pub writes_applied: u64,
    /// Writes refused as "out of space" since it started.
    pub refused_space: u64,
    /// Values read from the log since it started.
    pub cold_reads: u64,
}

impl Account {
    /// Reads the JSON of the private statistics command.
    pub fn parse(text: &str) -> Option<Self> {
        let stats = Stats::parse(text)?;
        let counter = |name| stats.counter(name).unwrap_or(0);
        Some(Self {
            catching_up: stats.catching_up,
            hints: stats.memory.hints,
            unsettled: stats.repair.unsettled.unwrap_or(0),
            keys: stats.memory.keys.unwrap_or(0),
            tombstones: stats.memory.tombstones,
            members_alive: stats.members_alive,
            owned_partitions: stats.placement.as_ref().map_or(0, |placement| placement.owned),
            bulk_bytes_in: counter("bulk_bytes_in"),
            bulk_bytes_out: counter("bulk_bytes_out"),
            writes_applied: counter("writes_applied"),
            refused_space: counter("refused_space"),
            cold_reads: counter("cold_reads"),
        })
    }

    /// Whether the node has caught up, and has no hints or unsettled partitions.
    pub fn is_healed(&self) -> bool {
        !self.catching_up && self.hints == 0 && self.unsettled == 0
    }
}

/// Queries nodes for member counts, statistics and key holders.
#[derive(Debug)]
pub struct HealthPoller {
    client: Client,
}

impl HealthPoller {
    /// Creates a poller for the nodes at `addresses`.
    ///
    /// # Errors
    /// No socket can be opened.
    pub fn new(addresses: &[SocketAddr], format: Format) -> Result<Self> {
        Ok(Self { client: Client::new(addresses.to_vec())?.with_format(format) })
    }

    fn ask(&mut self, nodes: &[SocketAddr], operation: Operation<'_>) -> Vec<Option<Reply>> {
        let replies = self.client.poll(nodes, operation);
        replies
            .into_iter()
            .map(|polled| Some(polled.ok()?.reply).filter(|reply| reply.status == Status::Success))
            .collect()
    }

    /// The member count that each node reports; `None` for one that does not answer.
    pub fn counts(&mut self, nodes: &[SocketAddr]) -> Vec<Option<i32>> {
        let replies = self.ask(nodes, Operation::GetMembershipCount);
        replies.into_iter().map(|reply| reply.and_then(|reply| reply.membership_count)).collect()
    }

    /// The statistics of each node; `None` for one without a valid reply.
    pub fn accounts(&mut self, nodes: &[SocketAddr]) -> Vec<Option<Account>> {
        let replies = self.ask(nodes, Operation::GetStats);
        replies.into_iter().map(|reply| Account::parse(&reply?.text()?)).collect()
    }

    /// The holders of a key, as a node sees them; `None` when it does not answer.
    pub fn holders(&mut self, node: SocketAddr, key: Key) -> Option<Holders> {
        let reply = self.ask(&[node], Operation::Locate { key }).pop()??;
        Holders::parse(&reply.text()?)
    }

    /// Waits until each node reports `nodes.len()` members, and returns the time taken.
    ///
    /// # Errors
    /// `limit` has passed. The message names nodes that are silent or report another count.
    pub fn await_counts(&mut self, nodes: &[SocketAddr], limit: Duration) -> Result<Duration> {
        let since = Instant::now();
        loop {
            let counts = self.counts(nodes);
            let is_right = |count: &Option<i32>| count.is_some_and(|count| count as usize == nodes.len());
            let wrong: Vec<String> = nodes
                .iter()
                .zip(&counts)
                .filter(|(_, count)| !is_right(count))
                .map(|(node, count)| match count {
                    Some(count) => format!("{node} reports {count}"),
                    None => format!("{node} does not answer"),
                })
                .collect();
            if wrong.is_empty() {
                return Ok(since.elapsed());
            }
            if limit < since.elapsed() {
                let (seconds, expected) = (limit.as_secs(), nodes.len());
                bail!(
                    "after {seconds} s, {} of {expected} nodes do not report {expected} members: {}",
                    wrong.len(),
                    wrong[..wrong.len().min(5)].join(", ")
                );
            }
            std::thread::sleep(COUNT_POLL.max(POLL_PER_NODE * nodes.len() as u32));
        }
    }

    /// Waits for [`HEALED_POLLS`] polls in a row in which no node has pending repair. Returns the time until the first.
    ///
    /// # Errors
    /// `limit` has passed. The message lists the pending work.
    pub fn await_healed(&mut self, nodes: &[SocketAddr], limit: Duration) -> Result<Duration> {
        let since = Instant::now();
        let (mut looks, mut healed_at) = (0, Duration::ZERO);
        loop {
            let accounts = self.accounts(nodes);
            if accounts.iter().all(|account| account.is_some_and(|account| account.is_healed())) {
                if looks == 0 {
                    healed_at = since.elapsed();
                }
                looks += 1;
                if looks == HEALED_POLLS {
                    return Ok(healed_at);
                }
            } else {
                looks = 0;
            }
            if limit < since.elapsed() {
                bail!("after {} s {}", limit.as_secs(), what_is_left(&accounts));
            }
            std::thread::sleep(HEALED_POLL.max(POLL_PER_NODE * nodes.len() as u32));
        }
    }
}

/// The holders of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holders {
    /// The key's replicas, reachable or not.
    pub replicas: Vec<SocketAddr>,
    /// Whether all replicas are reachable, and the key has no fallback or previous replica.
    pub is_settled: bool,
}

impl Holders {
    /// Reads the text of the private 0x27, one `address role` a line.
    fn parse(text: &str) -> Option<Self> {
        let mut holders = Self { replicas: Vec::new(), is_settled: true };
        for line in text.lines() {
            let (address, role) = line.split_once(' ')?;
            holders.is_settled &= role == "replica";
            if role.ends_with("replica") {
                holders.replicas.push(address.parse().ok()?);
            }
        }
        // An empty replica list would make loss predictions meaningless.
        (!holders.replicas.is_empty()).then_some(holders)
    }
}

fn what_is_left(accounts: &[Option<Account>]) -> String {
    let known = || accounts.iter().flatten();
    format!(
        "{} of {} nodes are not responding, {} are syncing; {} hints and {} unsettled partitions remain",
        accounts.len() - known().count(),
        accounts.len(),
        known().filter(|account| account.catching_up).count(),
        known().map(|account| account.hints).sum::<u64>(),
        known().map(|account| account.unsettled).sum::<u64>(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_are_read_and_what_is_not_said_is_nothing_to_do() {
        let check = |text: &str, healed: bool| {
            assert_eq!(Account::parse(text).unwrap().is_healed(), healed, "{text}");
        };
        check("{}", true);
        check(r#"{"catching_up": false, "memory": {"hints": 0, "keys": 5}}"#, true);
        check(r#"{"catching_up": true}"#, false);
        check(r#"{"memory": {"hints": 1}}"#, false);
        check(r#"{"repair": {"unsettled": 2}}"#, false);
        check(r#"{"repair": {"unsettled": 0}}"#, true);
        assert_eq!(Account::parse("no json"), None);
        let account = Account::parse(r#"{"memory": {"keys": 5, "tombstones": 2}}"#).unwrap();
        assert_eq!((account.keys, account.tombstones), (5, 2));
    }

    #[test]
    fn holders_are_settled_when_all_are_replicas_in_reach() {
        let check = |text: &str, ports: &[u16], is_settled: bool| {
            let replicas = ports.iter().map(|&port| SocketAddr::from(([127, 0, 0, 1], port))).collect();
            assert_eq!(Holders::parse(text), Some(Holders { replicas, is_settled }), "{text}");
        };
        check("127.0.0.1:1 replica\n127.0.0.1:2 replica\n", &[1, 2], true);
        check("127.0.0.1:1 replica\n127.0.0.1:2 absent-replica\n", &[1, 2], false);
        check("127.0.0.1:1 replica\n127.0.0.1:2 stand-in\n", &[1], false);
        check("127.0.0.1:1 replica\n127.0.0.1:2 former\n", &[1], false);
        assert_eq!(Holders::parse("somewhere replica"), None);
        assert_eq!(Holders::parse("127.0.0.1:1"), None);
        assert_eq!(Holders::parse("127.0.0.1:1 stand-in\n"), None);
    }
}
