//! Writes a batch of records to a cluster with `consistency=strict`: sends each to the head of its chain, and polls until
//! the head has confirmed it.
//!
//! Invariant: a record gets an outcome only when that is committed. If its epoch ends first, it is sent again.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use super::cluster::Cluster;
use super::connection::Connection;
use violet_client::Placement;
use violet_client::members::import::Outcome;
use violet_client::members::questions::Copied;
use violet_client::members::strict::{Chains, Receipt};

/// The most unconfirmed records and bytes that one thread has at a head. The head sends them in one burst, and sends them
/// again if the chain takes longer than some tens of milliseconds.
const WINDOW_RECORDS_MAX: usize = 96;
const WINDOW_BYTES_MAX: usize = 128 * 1024;

/// Writes records, which must be sorted by partition. Returns the outcomes, of which some are missing after an error.
pub fn write(
    cluster: &Cluster<'_>,
    records: &[Copied<'_>],
    keeps_values: bool,
) -> (Vec<Option<Outcome>>, io::Result<()>) {
    let mut batch = Batch { records, keeps_values, states: vec![State::default(); records.len()] };
    let result = cluster.retry(|placement, has_progressed| batch.attempt(cluster, placement, has_progressed));
    (batch.states.into_iter().map(|state| state.outcome).collect(), result)
}

struct Batch<'a> {
    records: &'a [Copied<'a>],
    keeps_values: bool,
    states: Vec<State>,
}

/// The progress of one record.
#[derive(Clone, Copy, Default)]
struct State {
    /// The last answer of a head.
    receipt: Option<Receipt>,
    /// Whether a head has stored the record, possibly in an epoch that has since ended.
    was_stored: bool,
    outcome: Option<Outcome>,
}

/// The unconfirmed records at one head, and those of them that are yet to be sent.
#[derive(Default)]
struct Window {
    records: usize,
    bytes: usize,
    unsent: Vec<usize>,
}

impl Batch<'_> {
    /// Settles the records that are confirmed, and sends those that are in no chain. It fails while any is left.
    fn attempt(
        &mut self,
        cluster: &Cluster<'_>,
        placement: &Placement,
        has_progressed: &mut bool,
    ) -> io::Result<()> {
        let open: Vec<usize> =
            (0..self.records.len()).filter(|at| self.states[*at].outcome.is_none()).collect();
        let mut partitions: Vec<u16> = open.iter().map(|at| self.records[*at].partition).collect();
        partitions.dedup();
        let chains = cluster.chains(placement, &partitions);
        let mut by_head = BTreeMap::<SocketAddr, Window>::new();
        for &at in &open {
            let (Ok(chain), state) = (chains.of(self.records[at].partition), &mut self.states[at]) else {
                continue;
            };
            let window = by_head.entry(chain.head).or_default();
            match state.receipt {
                Some(Receipt { outcome, position: Some((epoch, sequence)) }) if epoch == chain.epoch => {
                    // If this load's write survived an epoch change, the new head reports it as unchanged.
                    let is_own = state.was_stored && outcome == Outcome::Unchanged;
                    let outcome = if is_own { Outcome::Stored } else { outcome };
                    // Only the ends of the chain are known here.
                    cluster.holders().note_copies(if chain.head == chain.tail { 1 } else { 2 });
                    state.outcome = (sequence <= chain.confirmed).then_some(outcome);
                }
                _ if WINDOW_RECORDS_MAX <= window.records || WINDOW_BYTES_MAX <= window.bytes => continue,
                _ => window.unsent.push(at),
            }
            if state.outcome.is_none() {
                window.records += 1;
                window.bytes += self.records[at].value.map_or(0, |value| value.bytes.len());
            }
        }
        let mut sent = Ok(());
        for (head, window) in by_head {
            sent = sent.and(cluster.with(head, |connection| self.send(connection, &window.unsent)));
        }
        *has_progressed = open.iter().any(|at| self.states[*at].outcome.is_some());
        sent?;
        open.into_iter()
            .find(|at| self.states[*at].outcome.is_none())
            .map_or(Ok(()), |at| self.delay(&chains, at))
    }

    fn send(&mut self, connection: &mut Connection, mut indices: &[usize]) -> io::Result<()> {
        while !indices.is_empty() {
            let records = indices.iter().map(|at| &self.records[*at]);
            let receipts = connection.import_at_head(self.keeps_values, records)?;
            for (&at, &receipt) in indices.iter().zip(&receipts) {
                let state = &mut self.states[at];
                state.receipt = Some(receipt);
                state.was_stored |= receipt.outcome == Outcome::Stored;
                state.outcome =
                    Some(receipt.outcome).filter(|it| matches!(it, Outcome::Invalid | Outcome::Wiped));
            }
            indices = &indices[receipts.len()..];
        }
        Ok(())
    }

    /// Fails with the reason why a record has no outcome yet.
    fn delay(&self, chains: &Chains, at: usize) -> io::Result<()> {
        let partition = self.records[at].partition;
        let head = chains.of(partition)?.head;
        let reason = match self.states[at].receipt.map(|receipt| receipt.outcome) {
            Some(Outcome::NotReplica) => "is changing or has too few members to take writes",
            Some(Outcome::Busy) => "is not keeping up",
            Some(Outcome::Future) => "has a head whose clock is behind the other nodes",
            _ => "has not confirmed the records",
        };
        Err(io::Error::other(format!("{head}: the chain of partition {partition} {reason}")))
    }
}
