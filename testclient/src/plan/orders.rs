//! The interface between a plan and its load generator, which is this process or a pool of agents.
//!
//! A plan passes an [`Order`] to a [`Loader`] and gets the phase's measurements. The loader remembers its writes across
//! phases in order to verify later reads, and must forget them after a wipe.

pub mod own;
pub mod settings;
mod stages;

use std::net::SocketAddr;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use self::settings::{FormatName, Settings};
use crate::session::cluster::Overrides;
use violet_measure::interrupt::Stop;
use violet_measure::load::PhaseProgress;
use violet_measure::names::Mark;
use violet_results::result::{Check, Loop, Phase};

/// What the requests of a phase do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub enum Work {
    /// Operations in the proportions of the `mix` setting.
    Mixed,
    /// Every key is written once, in order; the phase ends when that is done.
    Fill,
    /// Every key is read once, in order; the phase ends when that is done.
    Scan,
    /// The graders' loop: a new key, read back and compared, and so on. Only in a closed loop.
    PutGet {
        /// Each client keeps to one key.
        same_key: bool,
    },
}

/// The specification of one load phase.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Order {
    /// See [`Phase::name`].
    pub name: String,
    /// See [`Phase::group`].
    pub group: String,
    /// Open loop with a rate, or closed loop with a client count.
    pub timing: Loop,
    /// The workload.
    pub work: Work,
    /// The remaining load settings, such as keys, value sizes and duration.
    pub settings: Settings,
    /// The servers to ask.
    pub servers: Vec<SocketAddr>,
    /// Servers that get no requests, but may send replies.
    pub others: Vec<SocketAddr>,
    /// The seed for keys and values. Phases that share keys have the same one.
    pub keys_seed: u64,
    /// Makes the run's keys distinct from those of any other run, even with equal seeds.
    pub mark: Mark,
    /// The seed for this phase's random choices.
    pub seed: u64,
    /// Whether its keys are removed when the run is over, because the servers are not wiped.
    #[serde(default)]
    pub removes_keys: bool,
}

/// A request to run stages of `check`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct CheckOrder {
    /// The stages by name, in their order.
    pub stages: Vec<String>,
    /// The servers to ask.
    pub servers: Vec<SocketAddr>,
    /// The wire format.
    pub format: FormatName,
    /// The seed for the stages' random choices.
    pub seed: u64,
    /// How much the stage `capacity` stores at most.
    pub capacity_mib: u64,
    /// How the stages differ from those of `check`.
    #[serde(default)]
    pub overrides: Overrides,
    /// Whether to remove the stages' keys afterwards, because the servers are not wiped.
    #[serde(default)]
    pub removes_keys: bool,
}

/// A progress event from running `check` stages.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub enum Checked {
    /// Names the agent that runs the stages, if this process does not.
    By {
        /// A label for messages: `agent HOST:PORT`.
        who: String,
    },
    /// A stage has begun.
    Begun {
        /// Its name.
        stage: String,
    },
    /// A stage has ended a server on purpose.
    Killed {
        /// Its address.
        server: SocketAddr,
        /// How long ago that was.
        seconds_ago: f64,
    },
    /// A stage has ended.
    Ended {
        /// The stage's verdict; `None` if it was skipped.
        check: Option<Check>,
        /// The stage's report, for printing.
        lines: Vec<String>,
    },
}

/// A load generator.
pub trait Loader {
    /// Runs a phase, and calls `watch` periodically with its progress. A stopped phase returns its partial result.
    ///
    /// # Errors
    /// The phase could not be run.
    fn load(&mut self, order: &Order, stop: &Stop, watch: &mut dyn FnMut(&PhaseProgress)) -> Result<Phase>;

    /// Runs stages of `check` in sequence and from one host, because they test a single client's view.
    ///
    /// # Errors
    /// The stages could not be run to the end.
    fn check(&mut self, order: &CheckOrder, stop: &Stop, tell: &mut dyn FnMut(Checked)) -> Result<()>;

    /// Discards the expected values of all keys, for example after a wipe.
    fn forget(&mut self);

    /// At the end of the run, removes the keys of all orders with `removes_keys`. Returns how many may remain.
    ///
    /// # Errors
    /// No server could be asked.
    fn remove_written(&mut self) -> Result<usize>;

    /// What was wrong with answers of the last phase, one sentence each.
    fn faults(&mut self) -> Vec<String> {
        Vec::new()
    }

    /// Reasons why the measurements are incomplete, such as a lost agent.
    fn losses(&self) -> Vec<String> {
        Vec::new()
    }
}
