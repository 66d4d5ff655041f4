//! The command-line options of `endure`.

use std::path::PathBuf;

use clap::Args;

use crate::settings::RunArguments;

/// Options of `endure`.
#[derive(Clone, Debug, Args)]
pub struct EndureArguments {
    /// Scenarios to run in order, or `all` for every scenario except many-keys.
    #[arg(value_name = "SCENARIO")]
    pub scenarios: Vec<String>,
    /// Lists the scenarios and exits.
    #[arg(long)]
    pub list: bool,
    /// The violet binary to run.
    #[arg(long, value_name = "FILE")]
    pub violet: Option<PathBuf>,
    /// The violet binary of another release, for the upgrade scenario.
    #[arg(long, value_name = "FILE")]
    pub other: Option<PathBuf>,
    /// Number of nodes. The default depends on the scenario.
    #[arg(long, value_name = "COUNT")]
    pub nodes: Option<usize>,
    /// Number of keys; each scenario has its own default. many-keys first runs a tenth of them as its baseline.
    #[arg(long, value_name = "COUNT")]
    pub keys: Option<u64>,
    /// Directory for member lists and logs, with one subdirectory per scenario.
    #[arg(long, default_value = ".violet/endure", value_name = "DIR")]
    pub dir: PathBuf,
    /// Port of the first node; the others use consecutive ports.
    #[arg(long, default_value_t = 25_410)]
    pub port: u16,
    /// Duration of each fault, or of the load between faults. The default depends on the scenario.
    #[arg(long, value_name = "SECONDS")]
    pub seconds: Option<u64>,
    /// Number of times to inject the fault, in scenarios with rounds.
    #[arg(long, value_name = "COUNT")]
    pub rounds: Option<usize>,
    /// A setting for every node, NAME=VALUE; see `violet serve --help`.
    #[arg(long = "set", value_name = "NAME=VALUE")]
    pub settings: Vec<String>,
    /// How the run is made.
    #[command(flatten)]
    pub run: RunArguments,
    /// Does not fail when a scenario cannot run on this machine.
    #[arg(long)]
    pub allow_skip: bool,
}
