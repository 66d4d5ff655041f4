//! Load settings: [`PhasePlan`] for plan files, [`Plan`] for callers with their own workload, and [`EngineConfig`] for one
//! generator thread.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use serde::{Deserialize, Serialize};
use violet_client::wire::MESSAGE_BYTES_MAX;
use violet_client::wire::batch::REQUESTS_MAX;
use violet_client::{Format, RetryPolicy};

use super::schedule::Schedule;
use super::sessions::IdKind;
use crate::workload::{KeyOrder, Mix, Route};
use violet_results::result::{Arrivals, Loop};

/// The most logical clients or in-flight requests of one load. This many fit into request IDs and memory.
pub const IN_FLIGHT_MAX: usize = 1 << 20;
/// The default limit on an open loop's in-flight requests.
pub const IN_FLIGHT_DEFAULT: usize = 1 << 16;
/// A higher rate, in requests per second, is rejected as a probable typo.
const RATE_MAX: f64 = 1e7;

/// The settings of one load phase on numbered keys. Every field has a default, so a plan file may omit it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct PhasePlan {
    /// The phase's name in the result.
    pub name: String,
    /// The label shared by repetitions of one configuration. If empty, `name` is used.
    pub group: String,
    /// Open loop: requests a second. Not together with `clients`.
    pub rate: Option<f64>,
    /// The arrival process of an open loop.
    pub arrivals: Arrivals,
    /// Closed loop: logical clients.
    pub clients: Option<usize>,
    /// The length of the measurement window. A `fill` or `read-all` ends after its last key, and zero means no time
    /// limit.
    pub seconds: f64,
    /// Seconds of unmeasured load before the window.
    pub warm_up: f64,
    /// What is done with the keys.
    pub work: Work,
    /// Shares of operations, as `get:95,put:5`; for the work `mix`.
    pub mix: Mix,
    /// Which keys are asked for, as `uniform`, `sequential`, `zipf:0.99`, `hot:90:10`, `absent`.
    pub key_order: KeyOrder,
    /// Which server is asked: `first`, `random`, `zero-hop`.
    pub route: Route,
    /// The timeout of each attempt. The length is the number of attempts.
    pub waits_ms: Vec<u64>,
    /// Whether a retry goes to another server, and silent servers are avoided.
    pub failover: bool,
    /// An open loop skips scheduled requests while this many are in flight.
    pub in_flight_max: usize,
    /// How often a closed loop reissues a request after "overloaded", each time after the backoff that the server
    /// names.
    pub overload_restarts: u32,
    /// The most requests per datagram. 1 disables batching and works with every server.
    pub batch: usize,
    /// The kind of request ID.
    pub ids: IdKind,
}

impl Default for PhasePlan {
    fn default() -> Self {
        Self {
            name: "load".to_owned(),
            group: String::new(),
            rate: None,
            arrivals: Arrivals::Poisson,
            clients: None,
            seconds: 10.0,
            warm_up: 1.0,
            work: Work::Mix,
            mix: Mix::default(),
            key_order: KeyOrder::Uniform,
            route: Route::Random,
            waits_ms: vec![100, 200, 400, 800],
            failover: false,
            in_flight_max: IN_FLIGHT_DEFAULT,
            overload_restarts: 0,
            batch: 1,
            ids: IdKind::Course,
        }
    }
}

/// What is done with the keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Work {
    /// Operations are drawn from the mix, keys in the key order, until the time is up.
    #[default]
    Mix,
    /// Every key is put once, in a closed loop again until it is acknowledged.
    Fill,
    /// Every key is read once and verified.
    ReadAll,
    /// Every key is removed once.
    #[serde(skip)]
    RemoveAll,
}

impl PhasePlan {
    /// A phase in which `clients` closed-loop clients write every key.
    pub fn fill(clients: usize) -> Self {
        Self {
            name: "fill".to_owned(),
            clients: Some(clients),
            seconds: 0.0,
            warm_up: 0.0,
            work: Work::Fill,
            overload_restarts: 1_000,
            ..Self::default()
        }
    }

    /// The open or closed loop that `rate` or `clients` selects.
    ///
    /// # Errors
    /// If neither or both of rate and clients are given, or one is out of its range.
    pub fn timing(&self) -> Result<Loop> {
        let place = &self.name;
        match (self.rate, self.clients) {
            (Some(rate), None) if 0.0 < rate && rate <= RATE_MAX => {
                Ok(Loop::Open { rate, arrivals: self.arrivals })
            }
            (Some(rate), None) => {
                Err(anyhow!("{place}: rate {rate} must be above 0 and at most {RATE_MAX} per second"))
            }
            (None, Some(clients)) if 0 < clients && clients <= IN_FLIGHT_MAX => Ok(Loop::Closed { clients }),
            (None, Some(clients)) => Err(anyhow!("{place}: clients {clients} must be 1 to {IN_FLIGHT_MAX}")),
            (None, None) => Err(anyhow!("{place}: set either rate (open loop) or clients (closed loop)")),
            (Some(_), Some(_)) => Err(anyhow!("{place}: rate and clients are mutually exclusive")),
        }
    }

    /// Validates the settings.
    ///
    /// # Errors
    /// If a setting is invalid. The message names the field and its valid values.
    pub fn check(&self) -> Result<()> {
        self.timing()?;
        let place = &self.name;
        let day = 0.0..=86_400.0;
        if !day.contains(&self.seconds) || (self.work == Work::Mix && self.seconds == 0.0) {
            bail!("{place}: seconds {} must be above 0 and at most 86400", self.seconds);
        }
        if !day.contains(&self.warm_up) {
            bail!("{place}: warm-up {} must be 0 to 86400 seconds", self.warm_up);
        }
        waits(&self.waits_ms).map_err(|right| anyhow!("{place}: waits-ms {right}"))?;
        if self.in_flight_max == 0 || IN_FLIGHT_MAX < self.in_flight_max {
            bail!("{place}: in-flight-max {} must be 1 to {IN_FLIGHT_MAX}", self.in_flight_max);
        }
        if self.batch == 0 || REQUESTS_MAX < self.batch {
            bail!("{place}: batch {} must be 1 to {REQUESTS_MAX} requests per datagram", self.batch);
        }
        if self.key_order == KeyOrder::Absent && self.work == Work::Mix && !self.mix.is_get_only() {
            bail!("{place}: absent keys can only be read: use mix get:100 with key-order absent");
        }
        Ok(())
    }

    /// The label shared by repetitions of this phase: `group`, or `name` if that is empty.
    pub fn group(&self) -> &str {
        if self.group.is_empty() { &self.name } else { &self.group }
    }
}

/// Validates per-attempt timeouts in milliseconds and converts them to durations.
///
/// # Errors
/// Unless there are 1 to 16 timeouts, all above zero. The message states this rule.
pub fn waits(waits_ms: &[u64]) -> Result<Vec<Duration>, &'static str> {
    if waits_ms.is_empty() || 16 < waits_ms.len() || waits_ms.contains(&0) {
        return Err("must be 1 to 16 numbers above 0, one per attempt");
    }
    Ok(waits_ms.iter().map(|&ms| Duration::from_millis(ms)).collect())
}

/// The retry policy of the course's clients for a wire format.
pub fn course_policy(format: Format) -> RetryPolicy {
    match format {
        Format::Raw => RetryPolicy::course_2016(),
        Format::Protobuf => RetryPolicy::course_2019(),
    }
}

/// The settings of a closed loop whose workload the caller supplies.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The servers, indexed by `Call::server`.
    pub servers: Vec<SocketAddr>,
    /// The wire format.
    pub format: Format,
    /// The timeout of each attempt. The length is the number of attempts.
    pub waits: Vec<Duration>,
    /// Logical clients in this thread.
    pub clients: usize,
    /// A client's think time between a reply and its next request.
    pub rest: Duration,
    /// When clients stop starting requests; without it they go on until the workload ends them.
    pub window: Option<Duration>,
    /// After "overloaded", how often a client waits and asks again before that counts as the answer.
    pub overload_restarts_max: u32,
    /// Whether a request that is reissued after "overloaded" goes to a random server, as with the 2019 clients.
    pub redraw_server: bool,
    /// The seed for the random choices of `redraw_server`.
    pub seed: u64,
}

/// When requests are made.
#[derive(Clone, Debug)]
pub enum Pace {
    /// Closed loop: each client sends its next request when the previous one has ended.
    Closed {
        /// The number of logical clients.
        clients: usize,
        /// A client's think time between a reply and its next request.
        rest: Duration,
    },
    /// Open loop: requests are sent on a schedule, without waiting for replies.
    Open {
        /// The send times.
        schedule: Schedule,
        /// An open loop skips scheduled requests while this many are in flight.
        in_flight_max: usize,
    },
}

/// The settings of one generator thread.
#[derive(Clone, Debug)]
pub struct EngineConfig {
    /// The servers, indexed by `Call::server`.
    pub servers: Vec<SocketAddr>,
    /// Other servers that may answer as well.
    pub others: Vec<SocketAddr>,
    /// The wire format.
    pub format: Format,
    /// The timeout of each attempt. The length is the number of attempts.
    pub waits: Vec<Duration>,
    /// When requests are made.
    pub pace: Pace,
    /// Requests that start or are due during this initial period are not counted.
    pub warm_up: Duration,
    /// The length of the measurement window after the warm-up. With `None`, the workload ends the run.
    pub window: Option<Duration>,
    /// See [`Plan::overload_restarts_max`].
    pub overload_restarts_max: u32,
    /// See [`Plan::redraw_server`].
    pub redraw_server: bool,
    /// See [`PhasePlan::failover`].
    pub fails_over: bool,
    /// See [`PhasePlan::batch`].
    pub batch: usize,
    /// An open loop sends each datagram from the next of this many sockets, without GSO. By default the engine sends
    /// as efficiently as it can.
    pub plain_sockets: Option<usize>,
    /// The kind of request ID.
    pub ids: IdKind,
    /// The seed for the random choices of `redraw_server`.
    pub seed: u64,
    /// The longest reply that must be received without truncation.
    pub reply_bytes_max: usize,
    /// With memcached's text protocol, the connections to each server. The workload must send only item commands.
    pub memcached_connections: Option<usize>,
}

impl From<&Plan> for EngineConfig {
    fn from(plan: &Plan) -> Self {
        Self {
            servers: plan.servers.clone(),
            others: Vec::new(),
            format: plan.format,
            waits: plan.waits.clone(),
            pace: Pace::Closed { clients: plan.clients, rest: plan.rest },
            warm_up: Duration::ZERO,
            window: plan.window,
            overload_restarts_max: plan.overload_restarts_max,
            redraw_server: plan.redraw_server,
            fails_over: false,
            batch: 1,
            plain_sockets: None,
            memcached_connections: None,
            ids: IdKind::Course,
            seed: plan.seed,
            reply_bytes_max: MESSAGE_BYTES_MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_that_cannot_be_run_say_why() {
        let rated = PhasePlan { rate: Some(10.0), ..PhasePlan::default() };
        rated.check().unwrap();
        PhasePlan::fill(4).check().unwrap();
        for (plan, expected) in [
            (PhasePlan::default(), "set either rate"),
            (PhasePlan { clients: Some(1), ..rated.clone() }, "are mutually exclusive"),
            (PhasePlan { rate: Some(0.0), ..rated.clone() }, "rate 0"),
            (PhasePlan { rate: Some(f64::NAN), ..rated.clone() }, "rate NaN"),
            (PhasePlan { rate: None, clients: Some(0), ..rated.clone() }, "clients 0"),
            (PhasePlan { seconds: 0.0, ..rated.clone() }, "seconds 0"),
            (PhasePlan { warm_up: -1.0, ..rated.clone() }, "warm-up -1"),
            (PhasePlan { waits_ms: vec![], ..rated.clone() }, "waits-ms"),
            (PhasePlan { in_flight_max: 0, ..rated.clone() }, "in-flight-max 0"),
            (PhasePlan { batch: 0, ..rated.clone() }, "batch 0 must be 1 to 64"),
            (PhasePlan { batch: 65, ..rated.clone() }, "batch 65 must be 1 to 64"),
            (PhasePlan { key_order: KeyOrder::Absent, ..rated.clone() }, "get:100"),
        ] {
            let error = format!("{:#}", plan.check().unwrap_err());
            assert!(error.contains(expected) && error.starts_with("load: "), "{error}");
        }
    }

    #[test]
    fn a_plan_says_only_what_differs() {
        let plan: PhasePlan =
            serde_json::from_str(r#"{"rate": 100.0, "mix": "put:1,get:3", "key-order": "zipf:0.9"}"#)
                .unwrap();
        assert_eq!(plan.key_order, KeyOrder::Zipf { theta: 0.9 });
        let again: PhasePlan = serde_json::from_str(&serde_json::to_string(&plan).unwrap()).unwrap();
        assert_eq!(again, plan);
        assert!(serde_json::from_str::<PhasePlan>(r#"{"ratte": 1}"#).is_err());
    }
}
