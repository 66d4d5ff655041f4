//! The result of a run, as stored in its JSON file and read by reports.
//!
//! A run is a sequence of phases, each one load with fixed settings. Every scheduled request is either sent or skipped,
//! and every sent request is answered or times out, so the counts add up ([`Counts::is_balanced`]). *Corrected* latency
//! is measured from the scheduled send time. Latencies are kept as whole histograms, so that any percentile can be read
//! later, results of several hosts can be merged, and two runs can be compared. Times are seconds since the start of
//! the run unless the name says otherwise.
//!
//! Deliberately not here: judgement (thresholds, comparisons) and drawing.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use hdrhistogram::Histogram;
use hdrhistogram::serialization::Deserializer;
use serde::{Deserialize, Serialize};

use crate::packed::Packed;

/// The lowest discernible latency of a histogram.
const LATENCY_NS_MIN: u64 = 1_000;
/// The highest trackable latency of a histogram.
const LATENCY_NS_MAX: u64 = 60_000_000_000;

/// The version of the result file format. Readers reject any other version.
pub const LAYOUT: u32 = 1;

/// The one check that may stay undecided: the search of `load` need not overwhelm the servers.
pub const OVERWHELMED_POINT: &str = "overwhelmed point";

/// The only operation of a phase whose file has no histograms; see [`Phase::is_summary`].
pub(crate) const SUMMARY_OPERATION: &str = "put and get";
/// The latency percentiles that such a file records.
pub(crate) const SUMMARY_PERCENTILES: [f64; 4] = [50.0, 99.0, 99.9, 100.0];

/// A whole run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RunResult {
    /// The file format version, [`LAYOUT`].
    pub layout: u32,
    /// The plan's name, or the command: `check`, `grid` or `load`.
    pub name: String,
    /// The version of the test client that made the run.
    pub version: String,
    /// The command line without the program's name.
    pub arguments: Vec<String>,
    /// Start of the run, from 1970, in seconds.
    pub started_unix_seconds: u64,
    /// The span of a plan's own clock, to which the times of its phases and events refer. Other results have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub span: Option<Span>,
    /// The random seed. It reproduces values and random choices, but not timing or key names.
    pub seed: u64,
    /// All settings, as text, by name.
    pub settings: BTreeMap<String, String>,
    /// The servers in the order of the list.
    pub servers: Vec<String>,
    /// The machines that made the load; one unless agents took part.
    pub machines: Vec<Machine>,
    /// The loads in order.
    pub phases: Vec<Phase>,
    /// Actions on the servers, such as injected faults, in chronological order.
    pub events: Vec<Event>,
    /// Statements that were checked: conformance stages, thresholds, balance of keys after faults.
    pub checks: Vec<Check>,
    /// Checks that affect neither the verdict nor the exit code.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub advice: Vec<Check>,
    /// The servers for whose silence the check [`Check::STILL_ANSWER`] has failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent_servers: Vec<String>,
    /// Why the run ended early, if it did. Such a result is never compared or called passed.
    pub incomplete: Option<String>,
}

/// When a run's clock started, and for how long it ran.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Span {
    /// The Unix time of its second 0, by the clock of the test client's host.
    pub from_unix_seconds: f64,
    /// Its length.
    pub seconds: f64,
}

/// A machine that generated load.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Machine {
    /// The host name.
    pub host: String,
    /// The CPU model.
    pub processor: String,
    /// The number of CPUs that the generator may use.
    pub processors: usize,
    /// Operating system and its version.
    pub system: String,
    /// One-minute load average before the run.
    pub load_average_before: Option<f64>,
    /// One-minute load average after the run.
    pub load_average_after: Option<f64>,
    /// Share of processor time that the hypervisor gave to others during the run, 0 to 1.
    pub steal_share: Option<f64>,
}

/// How requests are timed.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "loop")]
pub enum Loop {
    /// Requests are sent on a schedule, without waiting for replies.
    Open {
        /// The target rate in requests per second.
        rate: f64,
        /// The arrival process of an open loop.
        arrivals: Arrivals,
    },
    /// Each client waits for a reply before its next request. Tail latencies are not comparable with an open loop's.
    Closed {
        /// Logical clients.
        clients: usize,
    },
}

/// The arrival process of an open loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Arrivals {
    /// Evenly spaced requests.
    Constant,
    /// Independent arrivals, with exponentially distributed intervals.
    Poisson,
}

/// The measurements of one load with fixed settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Phase {
    /// The phase's name: a grid cell (`R16`), a rate of a scan, a stage of a plan.
    pub name: String,
    /// The label shared by related phases. Those that also agree in timing, server count and format are repetitions.
    pub group: String,
    /// Start, in seconds of the run.
    pub at_seconds: f64,
    /// The length of the measurement window, which excludes the warm-up.
    pub window_seconds: f64,
    /// `raw` or `protobuf`.
    pub format: String,
    /// How requests were timed.
    #[serde(flatten)]
    pub timing: Loop,
    /// Number of servers that took part when the phase began; the x axis of a scaling study.
    pub servers: usize,
    /// The most requests per datagram; 1 means no batching.
    #[serde(default = "one")]
    pub batch: usize,
    /// Whether retries went to another server, and silent servers were avoided.
    #[serde(default)]
    pub fails_over: bool,
    /// The seconds of the phase that an injected fault has reached; see [`RunResult::mark_faults`].
    #[serde(skip)]
    pub faulty_seconds: Vec<Range<u64>>,
    /// The datagrams actually sent, whereas [`Counts::datagrams`] counts each request of a batch. `None` in older
    /// files.
    #[serde(default)]
    pub datagrams_sent: Option<u64>,
    /// Request counts for the whole phase.
    pub counts: Counts,
    /// The replies that arrived within the measurement window. `None` in older files.
    #[serde(default)]
    pub in_window: Option<InWindow>,
    /// By operation: `put`, `get`, `remove`.
    pub operations: BTreeMap<String, Operation>,
    /// Per-second statistics, with each outcome in the second in which it occurred.
    pub seconds: Vec<Second>,
    /// Per-second statistics, with each outcome in the second in which its request was scheduled. Empty in older files.
    #[serde(default)]
    pub seconds_by_start: Vec<Second>,
    /// The latencies of the reads and of the writes in each of `seconds_by_start`. Empty in older files, and for a load of over
    /// [`HISTOGRAM_SECONDS_MAX`](crate::periods::HISTOGRAM_SECONDS_MAX).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub histograms_by_start: Vec<[Packed; 2]>,
    /// Statistics by the server to which requests were sent, in the order of [`RunResult::servers`].
    pub by_server: Vec<ServerShare>,
    /// Whether the phase ran until all keys were done, so that its duration is a measurement rather than a setting.
    #[serde(default)]
    pub ends_with_keys: bool,
    /// How far the phase got if it was stopped early, such as `after 3.0 of 10 s`.
    #[serde(default)]
    pub cut_short: Option<String>,
    /// Anomalies of replies and sockets that [`Counts`] does not cover.
    #[serde(default)]
    pub odd: Oddities,
    /// The load generator's own CPU use and send delay.
    pub generator: Generator,
    /// The servers' resource usage; `None` unless they run on this machine or can be queried.
    pub cost: Option<Cost>,
}

fn one() -> usize {
    1
}

/// Request counts by outcome. [`Self::is_balanced`] states how they add up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Requests scheduled in an open loop, or started in a closed loop.
    pub offered: u64,
    /// Requests sent at least once.
    pub sent: u64,
    /// Requests not sent, because too many were in flight or the generator fell behind.
    pub skipped: u64,
    /// Requests answered in time, with any status.
    pub answered: u64,
    /// Correct replies: success, or "no such key" where that is expected.
    pub good: u64,
    /// Replies with an error status, such as overload or out of space.
    pub refused: u64,
    /// Incorrect replies, such as an impossible value or a miss of a stored key.
    pub wrong: u64,
    /// The `wrong` replies that said "no such key" for a stored key. Zero in older files.
    #[serde(default)]
    pub misses: u64,
    /// Requests that timed out on all attempts.
    pub timed_out: u64,
    /// Answers that came after their request was given up.
    pub late: u64,
    /// Second answers to a request that was sent once.
    pub duplicates: u64,
    /// Replies with an id that was never used.
    pub foreign: u64,
    /// Datagrams that could not be decoded as a reply in the wire format.
    pub undecodable: u64,
    /// Attempts sent, including retries. Each request in a batch datagram counts separately.
    pub datagrams: u64,
    /// Bytes of values written and read.
    pub value_bytes: u64,
}

/// Anomalies of replies and sockets that [`Counts`] does not cover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Oddities {
    /// The longest wait that an "overloaded" answer asked for, in milliseconds.
    pub overload_wait_ms_max: i32,
    /// Protobuf replies without an explicit error code, at which every client before 2021 fails.
    pub without_code: u64,
    /// Answers with the right value, whose version was missing or wrong.
    pub without_version: u64,
    /// Extra replies to retried requests, which are normal.
    pub surplus: u64,
    /// Replies from an address that is not on the list. The protocol allows them: any replica may answer.
    pub elsewhere: u64,
    /// The first unlisted address from which a reply came.
    pub stranger: Option<String>,
    /// Datagrams that the local kernel refused to send.
    pub send_failures: u64,
}

/// Replies that arrived before the measurement window closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InWindow {
    /// Replies with any status.
    pub answered: u64,
    /// Correct replies.
    pub good: u64,
}

/// The statistics of one operation type in a phase.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Operation {
    /// Request counts by outcome.
    pub counts: Counts,
    /// Reply counts by wire status code.
    pub codes: BTreeMap<u32, u64>,
    /// Latency from the scheduled send time, which corrects for coordinated omission.
    pub corrected: Packed,
    /// Latency from the first attempt, without the correction for coordinated omission.
    pub raw: Packed,
    /// Latency from the last attempt before the reply, which excludes retry timeouts.
    pub last_try: Packed,
    /// For unanswered requests, the time from the scheduled send time to the final timeout. The other histograms omit
    /// them.
    #[serde(default)]
    pub unanswered: Packed,
}

/// A histogram of latencies in nanoseconds, 1 µs to 60 s at three digits.
#[derive(Clone, Debug)]
pub struct Latency(pub Histogram<u64>);

/// One second of a phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Second {
    /// The second's index, counted from the start of the phase.
    pub at: u64,
    /// Requests scheduled in this second.
    pub offered: u64,
    /// Replies attributed to this second.
    pub answered: u64,
    /// Correct replies attributed to this second.
    pub good: u64,
    /// Timed-out requests attributed to this second.
    pub timed_out: u64,
    /// Incorrect replies attributed to this second.
    pub wrong: u64,
    /// The median time from a request's scheduled start to its reply or final timeout.
    pub p50_ms: f64,
    /// The p99 time from a request's scheduled start to its reply or final timeout.
    pub p99_ms: f64,
    /// The longest time from a request's scheduled start to its reply or final timeout.
    pub max_ms: f64,
    /// The percentiles of the GETs alone. Zero without any, and in older files.
    #[serde(default)]
    pub reads: Percentiles,
    /// The percentiles of the PUTs and REMOVEs alone.
    #[serde(default)]
    pub writes: Percentiles,
}

/// The latency of some of a second's requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Percentiles {
    /// The median.
    pub p50_ms: f64,
    /// The 99th percentile.
    pub p99_ms: f64,
}

/// The statistics of the requests sent to one server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ServerShare {
    /// Its address.
    pub server: String,
    /// The outcomes of the requests sent to this server.
    pub counts: Counts,
    /// The time from each request's scheduled start to its reply or final timeout.
    pub latency: Packed,
}

/// How well the generator kept to its schedule.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Generator {
    /// The mean number of CPUs that the generator's process used.
    pub processor_share: Option<f64>,
    /// The number of generator threads.
    pub threads: usize,
    /// The median delay between a request's scheduled and actual send time.
    pub lateness_p50_ms: f64,
    /// The p99 send delay.
    pub lateness_p99_ms: f64,
    /// The longest send delay.
    pub lateness_max_ms: f64,
    /// Scheduled requests that were skipped because the generator fell behind.
    #[serde(default)]
    pub skipped_late: u64,
    /// Smallest receive buffer that the kernel granted, in bytes.
    pub receive_buffer_bytes: usize,
    /// Why the generator rather than the servers was the bottleneck, if it was.
    pub limited: Option<String>,
}

/// Resources of all servers' processes over a phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cost {
    /// CPU time in seconds.
    pub processor_seconds: f64,
    /// Resident bytes at the end.
    pub resident_bytes: u64,
    /// Datagrams that the servers sent, if they report it.
    pub datagrams_sent: Option<u64>,
    /// Bytes that the servers sent, if they report it.
    pub bytes_sent: Option<u64>,
    /// Frames retransmitted between servers, if they report it; see Violet's `retransmissions` counter.
    pub retransmissions: Option<u64>,
}

/// An action on the servers during a run, such as an injected fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// The start, in seconds since the start of the run.
    pub at_seconds: f64,
    /// The duration; zero for an instantaneous event.
    pub for_seconds: f64,
    /// `kill`, `shutdown`, `suspend`, `resume`, `start`, `slow`, …
    pub kind: String,
    /// The affected servers.
    pub servers: Vec<String>,
    /// A sentence that describes the event's effect.
    pub outcome: String,
}

/// A statement that was checked.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Check {
    /// What was checked, for example `p99 < 20 ms in R16`.
    pub name: String,
    /// Whether the check passed; `None` if it could not be decided.
    pub passed: Option<bool>,
    /// The observed value or behaviour, as text.
    pub seen: String,
}

/// How a conformance stage ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum StageVerdict {
    /// The servers behaved correctly.
    Pass,
    /// A server did what it must not.
    Fail,
    /// Inconclusive, for example because of timeouts or a failed precondition.
    Undecided,
    /// Not run.
    Skipped,
}

impl RunResult {
    /// Whether it is complete and no check counts against it. This decides both the exit code and the headline.
    pub fn has_passed(&self) -> bool {
        self.incomplete.is_none() && self.failed_checks().next().is_none()
    }

    /// The checks that count against the run: failed or undecided.
    pub fn failed_checks(&self) -> impl Iterator<Item = &Check> {
        self.checks.iter().filter(|check| !check.is_acceptable())
    }

    /// The checks by the headings under which reports list them: failures, the other checks, and unmet advice.
    pub(crate) fn check_sections(&self) -> [(&'static str, Vec<&Check>); 3] {
        [
            ("Failed checks", self.failed_checks().collect()),
            ("Checks", self.checks.iter().filter(|check| check.is_acceptable()).collect()),
            ("Advice", self.advice.iter().filter(|check| check.passed != Some(true)).collect()),
        ]
    }

    /// The phases without preloads, which only store the keys for the timed load that follows.
    pub fn measured_phases(&self) -> impl Iterator<Item = &Phase> {
        self.phases.iter().enumerate().filter_map(|(index, phase)| {
            let is_fill = phase.ends_with_keys && !phase.operations.contains_key("get");
            let precedes_load = self.phases.get(index + 1).is_some_and(|next| !next.ends_with_keys);
            (!(is_fill && precedes_load)).then_some(phase)
        })
    }
}

impl Check {
    /// The check for a conformance stage, unless it was skipped. `details` are its reason and its notes.
    pub fn of_stage<'a>(
        stage: &str,
        format: &str,
        verdict: StageVerdict,
        details: impl Iterator<Item = &'a String>,
    ) -> Option<Self> {
        let passed = match verdict {
            StageVerdict::Pass => Some(true),
            StageVerdict::Fail => Some(false),
            StageVerdict::Undecided => None,
            StageVerdict::Skipped => return None,
        };
        let details: Vec<String> = details.cloned().collect();
        Some(Self::with_details(format!("{stage} ({format})"), passed, &details))
    }

    /// The check for a grid cell with these [faults](Counts::cell_faults).
    pub fn of_cell(cell: &str, faults: &[String]) -> Self {
        Self::with_details(format!("{cell}: every answer is right"), Some(faults.is_empty()), faults)
    }

    /// The words that follow a server's address at the start of a check's text, if the check has killed it.
    pub const IS_DEAD: &str = " is dead";

    /// The name of the check that fails if a server falls silent between two steps of a plan.
    pub const STILL_ANSWER: &str = "all servers still answer";

    /// The server that died during this check.
    pub fn dead_server(&self) -> Option<&str> {
        let (server, _) = self.seen.split_once(Self::IS_DEAD)?;
        (self.passed == Some(false) && server.parse::<std::net::SocketAddr>().is_ok()).then_some(server)
    }

    fn with_details(name: String, passed: Option<bool>, details: &[String]) -> Self {
        let seen = if details.is_empty() { "as expected".to_owned() } else { details.join("; ") };
        Self { name, passed, seen }
    }

    fn is_acceptable(&self) -> bool {
        self.passed.unwrap_or(self.name == OVERWHELMED_POINT)
    }
}

impl Latency {
    /// Creates an empty histogram.
    pub fn new() -> Self {
        Self(Histogram::new_with_bounds(LATENCY_NS_MIN, LATENCY_NS_MAX, 3).expect("the bounds are in order"))
    }

    /// Records a latency, clamped to the histogram's range.
    #[inline]
    pub fn record(&mut self, latency: Duration) {
        self.0.saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
    }

    /// Merges another histogram into this one.
    pub fn add(&mut self, other: &Self) {
        self.0.add(&other.0).expect("all have the same bounds");
    }

    /// A percentile in milliseconds; zero if there are no samples.
    pub fn ms(&self, percentile: f64) -> f64 {
        self.0.value_at_percentile(percentile) as f64 / 1e6
    }

    /// Reads HdrHistogram's V2 layout.
    ///
    /// # Errors
    /// If the bytes are not a histogram, or it has a value beyond this type's range.
    pub fn of_bytes(mut bytes: &[u8]) -> Result<Self, String> {
        let read: Histogram<u64> = Deserializer::new()
            .deserialize(&mut bytes)
            .map_err(|error| format!("invalid histogram: {error:?}"))?;
        // Other programs may use other bounds. Converting to ours ensures that any two histograms can be merged.
        let mut latency = Self::new();
        if (read.low(), read.high(), read.sigfig()) == (latency.0.low(), latency.0.high(), latency.0.sigfig())
        {
            return Ok(Self(read));
        }
        latency.0.add(&read).map_err(|error| format!("histogram value out of range: {error}"))?;
        Ok(latency)
    }
}

impl Default for Latency {
    fn default() -> Self {
        Self::new()
    }
}

impl Phase {
    /// Whether reports merge the two phases into one load.
    pub fn is_repetition_of(&self, other: &Self) -> bool {
        self.group == other.group
            && self.timing == other.timing
            && self.servers == other.servers
            && self.format == other.format
    }

    /// Whether it is from an older `grid` file, which records four latency percentiles instead of histograms.
    pub fn is_summary(&self) -> bool {
        self.operations.contains_key(SUMMARY_OPERATION)
    }

    /// Whether this latency percentile was recorded.
    pub fn has_percentile(&self, percentile: f64) -> bool {
        !self.is_summary() || SUMMARY_PERCENTILES.contains(&percentile)
    }

    /// A clause that says how far the phase got, if it was stopped early.
    pub fn cut_text(&self) -> Option<String> {
        self.cut_short.as_ref().map(|how| format!("{} was cut short {how}", self.name))
    }
}

impl Oddities {
    /// Merges the counts of `other` into these.
    pub fn add(&mut self, other: &Self) {
        self.overload_wait_ms_max = self.overload_wait_ms_max.max(other.overload_wait_ms_max);
        self.without_code += other.without_code;
        self.without_version += other.without_version;
        self.surplus += other.surplus;
        self.elsewhere += other.elsewhere;
        self.stranger = self.stranger.take().or_else(|| other.stranger.clone());
        self.send_failures += other.send_failures;
    }
}

impl Counts {
    /// Merges the counts of `other` into these.
    pub fn add(&mut self, other: &Self) {
        let Self {
            offered,
            sent,
            skipped,
            answered,
            good,
            refused,
            wrong,
            misses,
            timed_out,
            late,
            duplicates,
            foreign,
            undecodable,
            datagrams,
            value_bytes,
        } = other;
        self.offered += offered;
        self.sent += sent;
        self.skipped += skipped;
        self.answered += answered;
        self.good += good;
        self.refused += refused;
        self.wrong += wrong;
        self.misses += misses;
        self.timed_out += timed_out;
        self.late += late;
        self.duplicates += duplicates;
        self.foreign += foreign;
        self.undecodable += undecodable;
        self.datagrams += datagrams;
        self.value_bytes += value_bytes;
    }

    /// Why a grid cell with these counts has failed, one clause each. `first` describes its first wrong reply.
    pub fn cell_faults(&self, first: Option<&str>, has_goodput: bool) -> Vec<String> {
        let mut faults = Vec::new();
        if 0 < self.wrong {
            let (wrong, first) = (self.wrong.saturating_sub(self.misses), first.unwrap_or_default());
            faults.push(format!("{wrong} wrong and {} missing values; first: {first}", self.misses));
        }
        if !has_goodput {
            faults.push("no request succeeded".to_owned());
        }
        faults
    }

    /// The fraction of sent requests that were refused, answered incorrectly or timed out.
    pub fn failure_share(&self) -> f64 {
        (self.refused + self.wrong + self.timed_out) as f64 / self.sent.max(1) as f64
    }

    /// Whether the counts add up: offered requests are sent or skipped, sent ones are answered or time out, and replies
    /// are good, refused or wrong.
    pub fn is_balanced(&self) -> bool {
        self.offered == self.sent + self.skipped
            && self.sent == self.answered + self.timed_out
            && self.answered == self.good + self.refused + self.wrong
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_vanished_is_noticed() {
        let counts = Counts {
            offered: 3,
            sent: 2,
            skipped: 1,
            answered: 1,
            good: 1,
            timed_out: 1,
            ..Counts::default()
        };
        assert!(counts.is_balanced());
        assert!(!Counts { timed_out: 0, ..counts }.is_balanced());
        assert!(!Counts { skipped: 0, ..counts }.is_balanced());
        assert!(!Counts { good: 0, ..counts }.is_balanced());
    }
}
