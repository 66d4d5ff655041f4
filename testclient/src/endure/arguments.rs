//! What can be asked of `endure`.

use std::path::PathBuf;

use clap::Args;

use crate::settings::RunArguments;

/// Options of `endure`.
#[derive(Clone, Debug, Args)]
pub struct EndureArguments {
    /// The scenarios, one after the other; or all, which omits many-keys.
    #[arg(value_name = "SCENARIO")]
    pub scenarios: Vec<String>,
    /// Prints the scenarios and ends.
    #[arg(long)]
    pub list: bool,
    /// The violet binary to run.
    #[arg(long, value_name = "FILE")]
    pub violet: Option<PathBuf>,
    /// A violet binary of another release, for the scenario upgrade.
    #[arg(long, value_name = "FILE")]
    pub other: Option<PathBuf>,
    /// Number of nodes; each scenario has its own when not given.
    #[arg(long, value_name = "COUNT")]
    pub nodes: Option<usize>,
    /// Number of keys; each scenario has its own default. many-keys first runs a tenth of them as its baseline.
    #[arg(long, value_name = "COUNT")]
    pub keys: Option<u64>,
    /// Where member lists and logs go, a directory for each scenario in it.
    #[arg(long, default_value = ".violet/endure", value_name = "DIR")]
    pub dir: PathBuf,
    /// Port of the first node; the others follow.
    #[arg(long, default_value_t = 25_410)]
    pub port: u16,
    /// How long the fault of a scenario lasts, or the load between two faults; each has its own when not given.
    #[arg(long, value_name = "SECONDS")]
    pub seconds: Option<u64>,
    /// How often a scenario with rounds repeats its fault.
    #[arg(long, value_name = "COUNT")]
    pub rounds: Option<usize>,
    /// A setting for every node, NAME=VALUE; see `violet serve --help`.
    #[arg(long = "set", value_name = "NAME=VALUE")]
    pub settings: Vec<String>,
    /// How the run is made.
    #[command(flatten)]
    pub run: RunArguments,
    /// A scenario that cannot be run here does not count as failed.
    #[arg(long)]
    pub allow_skip: bool,
}
