//! The statistics of one or more generator threads: request outcomes, latencies and unexpected datagrams.
//!
//! Counts and latencies are kept per operation and per target server, and summed when read. The waiting time of
//! timed-out requests is kept separately from reply latencies, but is included in reported percentiles ([`Spread`]).
//! Tail latencies of closed and open loops are not comparable, because in a closed loop a slow server also slows the
//! clients (coordinated omission).

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use violet_client::{Format, Status};

use violet_results::packed::Packed;
use violet_results::result::{Counts, Latency, Oddities, Operation, ServerShare};
use violet_results::spread::Spread;

/// The operation types that have separate statistics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// PUT requests.
    Put,
    /// GET requests.
    Get,
    /// REMOVE requests.
    Remove,
    /// WIPEOUT requests and liveness checks.
    Other,
}

impl Kind {
    /// All kinds, in declaration order.
    pub const ALL: [Self; 4] = [Self::Put, Self::Get, Self::Remove, Self::Other];

    /// The operation's name in result files.
    pub fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::Remove => "remove",
            Self::Other => "other",
        }
    }
}

/// The statistics of one operation type.
#[derive(Clone, Debug, Default)]
pub struct OperationStats {
    /// Request counts by outcome.
    pub counts: Counts,
    /// Answers by status.
    pub statuses: BTreeMap<Status, u64>,
    /// Latency from the scheduled send time, which corrects for coordinated omission.
    pub corrected: Latency,
    /// Latency from the first attempt.
    pub raw: Latency,
    /// Latency from the last attempt before the reply.
    pub last_try: Latency,
    /// For unanswered requests, the time from the scheduled send time to the final timeout.
    pub unanswered: Latency,
}

/// The statistics of the requests sent to one server, whichever server replied.
#[derive(Clone, Debug, Default)]
pub struct ServerStats {
    /// Request counts by outcome.
    pub counts: Counts,
    /// The time from each request's scheduled start to its reply or final timeout.
    pub latency: Latency,
}

/// Counts of one run; those of several threads add up.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// Statistics indexed by [`Kind`]; `None` for an operation that was never sent.
    pub operations: [Option<Box<OperationStats>>; 4],
    /// Statistics indexed by server.
    pub servers: Vec<ServerStats>,
    /// Counts that belong to no operation: skipped requests, and datagrams that match no in-flight request.
    pub loose: Counts,
    /// The requests that were skipped because the generator thread fell behind schedule.
    pub skipped_late: u64,
    /// Replies of any status that arrived within the measurement window.
    pub answers_in_window: u64,
    /// Correct replies that arrived within the measurement window.
    pub good_in_window: u64,
    /// "Success" replies that arrived within the measurement window.
    pub successes_in_window: u64,
    /// Extra replies to requests that were retried and already answered. They are normal.
    pub surplus: u64,
    /// Protobuf replies without an explicit error code, at which every client before 2021 fails.
    pub unreadable_by_proto2: u64,
    /// The most requests per datagram; 1 means no batching.
    pub batch: usize,
    /// The number of datagrams sent. It is counted only with batching.
    pub shared_datagrams: u64,
    /// Datagrams that the kernel refused to take.
    pub send_failures: u64,
    /// Answers with the right value, whose version was missing or wrong.
    pub without_version: u64,
    /// Replies from an address that is not on the list.
    pub elsewhere: u64,
    /// The first unlisted address from which a reply came.
    pub stranger: Option<std::net::SocketAddr>,
    /// The longest wait that an "overloaded" answer asked for, in milliseconds.
    pub overload_wait_ms_max: i32,
    /// The send delay: from a request's scheduled time to its first attempt.
    pub lateness: Latency,
    /// The actual length of the measurement window.
    pub window: Duration,
    /// The CPU time of the generator threads during the window, minus recorded busy-waiting.
    pub busy: Duration,
    /// The number of generator threads.
    pub threads: usize,
    /// Smallest receive buffer that the kernel granted, in bytes; `None` before there is a socket.
    pub receive_buffer_bytes: Option<usize>,
}

impl Tally {
    /// Creates empty statistics for `servers` servers.
    pub fn new(servers: usize) -> Self {
        Self { servers: vec![ServerStats::default(); servers], ..Self::default() }
    }

    /// The statistics of an operation type, created on first use.
    pub fn of(&mut self, kind: Kind) -> &mut OperationStats {
        self.operations[kind as usize].get_or_insert_default()
    }

    /// Adds what another thread counted over the same window.
    pub fn add(&mut self, other: &Self) {
        for (own, other) in self.operations.iter_mut().zip(&other.operations) {
            let Some(other) = other else { continue };
            let own = own.get_or_insert_default();
            own.counts.add(&other.counts);
            add_statuses(&mut own.statuses, &other.statuses);
            own.corrected.add(&other.corrected);
            own.raw.add(&other.raw);
            own.last_try.add(&other.last_try);
            own.unanswered.add(&other.unanswered);
        }
        self.servers.resize_with(self.servers.len().max(other.servers.len()), ServerStats::default);
        for (own, other) in self.servers.iter_mut().zip(&other.servers) {
            own.counts.add(&other.counts);
            own.latency.add(&other.latency);
        }
        self.loose.add(&other.loose);
        self.skipped_late += other.skipped_late;
        self.answers_in_window += other.answers_in_window;
        self.good_in_window += other.good_in_window;
        self.successes_in_window += other.successes_in_window;
        self.surplus += other.surplus;
        self.unreadable_by_proto2 += other.unreadable_by_proto2;
        self.batch = self.batch.max(other.batch);
        self.shared_datagrams += other.shared_datagrams;
        self.send_failures += other.send_failures;
        self.without_version += other.without_version;
        self.elsewhere += other.elsewhere;
        self.stranger = self.stranger.or(other.stranger);
        self.overload_wait_ms_max = self.overload_wait_ms_max.max(other.overload_wait_ms_max);
        self.lateness.add(&other.lateness);
        self.window = self.window.max(other.window);
        self.busy += other.busy;
        self.threads += other.threads;
        let granted = [self.receive_buffer_bytes, other.receive_buffer_bytes];
        self.receive_buffer_bytes = granted.into_iter().flatten().min();
    }

    fn asked(&self) -> impl Iterator<Item = (Kind, &OperationStats)> {
        let pairs = Kind::ALL.into_iter().zip(&self.operations);
        pairs.filter_map(|(kind, operation)| operation.as_deref().map(|operation| (kind, operation)))
    }

    /// The counts summed over all operations, including those that belong to none.
    pub fn counts(&self) -> Counts {
        let mut counts = self.loose;
        self.asked().for_each(|(_, operation)| counts.add(&operation.counts));
        counts
    }

    /// Answers by status.
    pub fn statuses(&self) -> BTreeMap<Status, u64> {
        let mut statuses = BTreeMap::new();
        self.asked().for_each(|(_, operation)| add_statuses(&mut statuses, &operation.statuses));
        statuses
    }

    /// Merges the histogram that `of` selects across all operations.
    pub fn latency(&self, of: impl Fn(&OperationStats) -> &Latency) -> Latency {
        let mut sum = Latency::new();
        self.asked().for_each(|(_, operation)| sum.add(of(operation)));
        sum
    }

    /// The latency distribution of all requests: replies measured from the first attempt, plus the waits that timed
    /// out.
    pub fn patience(&self) -> Spread {
        let mut sum = Spread::default();
        self.asked().for_each(|(_, operation)| sum.add(&operation.raw, &operation.unanswered));
        sum
    }

    /// The per-operation statistics in the result file's format.
    pub fn result_operations(&self, format: Format) -> BTreeMap<String, Operation> {
        let of = |operation: &OperationStats| Operation {
            counts: operation.counts,
            codes: operation.statuses.iter().map(|(status, &count)| (status.code(format), count)).collect(),
            corrected: Packed::from(&operation.corrected),
            raw: Packed::from(&operation.raw),
            last_try: Packed::from(&operation.last_try),
            unanswered: Packed::from(&operation.unanswered),
        };
        self.asked().map(|(kind, operation)| (kind.name().to_owned(), of(operation))).collect()
    }

    /// The counts of anomalies in the result file's format.
    pub fn oddities(&self) -> Oddities {
        Oddities {
            overload_wait_ms_max: self.overload_wait_ms_max,
            without_code: self.unreadable_by_proto2,
            without_version: self.without_version,
            surplus: self.surplus,
            elsewhere: self.elsewhere,
            stranger: self.stranger.map(|stranger| stranger.to_string()),
            send_failures: self.send_failures,
        }
    }

    /// The per-server statistics in the result file's format.
    pub fn result_servers(&self, servers: &[std::net::SocketAddr]) -> Vec<ServerShare> {
        let share = |(server, of): (&std::net::SocketAddr, &ServerStats)| ServerShare {
            server: server.to_string(),
            counts: of.counts,
            latency: Packed::from(&of.latency),
        };
        servers.iter().zip(&self.servers).map(share).collect()
    }

    /// All answers per second.
    pub fn throughput(&self) -> f64 {
        per_second(self.answers_in_window, self.window)
    }

    /// Successful answers per second.
    pub fn goodput(&self) -> f64 {
        per_second(self.successes_in_window, self.window)
    }

    /// The fraction of attempts that were retries.
    pub fn retry_share(&self) -> f64 {
        let Counts { datagrams, sent, .. } = self.counts();
        datagrams.saturating_sub(sent) as f64 / datagrams.max(1) as f64
    }

    /// Answers other than success and "no such key", by code.
    pub fn errors(&self, format: Format) -> Vec<(u32, u64)> {
        let statuses = self.statuses();
        let wrong =
            statuses.iter().filter(|(status, _)| !matches!(status, Status::Success | Status::NoSuchKey));
        wrong.map(|(status, &count)| (status.code(format), count)).collect()
    }

    /// A percentile of [`Self::patience`] in milliseconds.
    pub fn latency_ms(&self, percentile: f64) -> f64 {
        self.patience().ms(percentile)
    }
}

fn add_statuses(to: &mut BTreeMap<Status, u64>, from: &BTreeMap<Status, u64>) {
    for (&status, count) in from {
        *to.entry(status).or_default() += count;
    }
}

fn per_second(count: u64, window: Duration) -> f64 {
    if window.is_zero() { 0.0 } else { count as f64 / window.as_secs_f64() }
}

/// The summary of a [`Tally`] in a result file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TallyRecord {
    requests: u64,
    datagrams: u64,
    throughput_per_second: f64,
    goodput_per_second: f64,
    retry_share: f64,
    window_seconds: f64,
    p50_ms: f64,
    p99_ms: f64,
    p999_ms: f64,
    max_ms: f64,
    answers_by_code: BTreeMap<u32, u64>,
    timeouts: u64,
    duplicate_replies: u64,
    late_replies: u64,
    foreign_replies: u64,
    undecodable_replies: u64,
    unreadable_by_proto2: u64,
    send_failures: u64,
    receive_buffer_bytes: usize,
}

impl TallyRecord {
    /// Summarizes a tally.
    pub fn of(tally: &Tally, format: Format) -> Self {
        let counts = tally.counts();
        let patience = tally.patience();
        Self {
            requests: counts.sent,
            datagrams: counts.datagrams,
            throughput_per_second: tally.throughput(),
            goodput_per_second: tally.goodput(),
            retry_share: tally.retry_share(),
            window_seconds: tally.window.as_secs_f64(),
            p50_ms: patience.ms(50.0),
            p99_ms: patience.ms(99.0),
            p999_ms: patience.ms(99.9),
            max_ms: patience.ms(100.0),
            answers_by_code: tally
                .statuses()
                .iter()
                .map(|(status, &count)| (status.code(format), count))
                .collect(),
            timeouts: counts.timed_out,
            duplicate_replies: counts.duplicates,
            late_replies: counts.late + tally.surplus,
            foreign_replies: counts.foreign,
            undecodable_replies: counts.undecodable,
            unreadable_by_proto2: tally.unreadable_by_proto2,
            send_failures: tally.send_failures,
            receive_buffer_bytes: tally.receive_buffer_bytes.unwrap_or(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_add_up() {
        let mut sum = Tally::default();
        for latency_ms in [1, 3] {
            let mut tally = Tally { answers_in_window: 10, threads: 1, ..Tally::new(1) };
            tally.window = Duration::from_secs(2);
            let gets = tally.of(Kind::Get);
            gets.counts =
                Counts { offered: 10, sent: 10, answered: 9, good: 7, refused: 2, ..Counts::default() };
            (gets.counts.timed_out, gets.counts.datagrams) = (1, 11);
            gets.statuses.insert(Status::Overload, 2);
            gets.raw.record(Duration::from_millis(latency_ms));
            gets.unanswered.record(Duration::from_secs(600));
            sum.add(&tally);
        }
        let counts = sum.counts();
        assert!(counts.is_balanced());
        assert_eq!((counts.sent, counts.datagrams, sum.threads, sum.servers.len()), (20, 22, 2, 1));
        assert!((sum.throughput() - 10.0).abs() < 1e-9);
        assert!((sum.retry_share() - 2.0 / 22.0).abs() < 1e-9);
        assert_eq!(sum.errors(Format::Raw), [(3, 4)]);
        assert!((sum.latency(|get| &get.raw).ms(100.0) - 3.0).abs() < 0.01);
        assert!(59_000.0 < sum.latency_ms(100.0), "what was given up counts with its patience");
        let operations = sum.result_operations(Format::Raw);
        assert_eq!(operations.keys().collect::<Vec<_>>(), ["get"]);
        assert_eq!(operations["get"].codes[&3], 4);
    }
}
