//! Options of `run`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use violet_measure::wiping::WipeArguments;

use violet_results::reports::Outputs;

/// Options of `run`.
#[derive(Clone, Debug, Args)]
pub struct RunPlanArguments {
    /// Name of a built-in plan, or path to a TOML file.
    #[arg(value_name = "NAME|FILE")]
    pub plan: Option<String>,
    /// Lists the built-in plans and exits.
    #[arg(long)]
    pub list: bool,
    /// Prints the plan's TOML and exits.
    #[arg(long)]
    pub show: bool,
    /// Prints the steps with their estimated durations and exits.
    #[arg(long)]
    pub dry_run: bool,
    /// Servers of any implementation: a file with one host:port per line, or a comma-separated list.
    #[arg(long, env = "VIOLET_SERVERS", value_name = "FILE|LIST")]
    pub servers: Option<String>,
    /// Whether others' keys may go.
    #[command(flatten)]
    pub wiping: WipeArguments,
    /// The violet binary. If no servers are given, the plan starts its own nodes on loopback.
    #[arg(long, value_name = "FILE")]
    pub violet: Option<PathBuf>,
    /// Overrides the plan's node count.
    #[arg(long, value_name = "COUNT")]
    pub nodes: Option<usize>,
    /// UDP port of the first node that the plan starts; the others use consecutive ports.
    #[arg(long, default_value_t = 27_410)]
    pub port: u16,
    /// Directory for the member lists and logs of the nodes that the plan starts.
    #[arg(long, default_value = ".violet/run", value_name = "DIR")]
    pub dir: PathBuf,
    /// Overrides a plan setting. NAME=VALUE applies to the defaults and every step that sets it;
    /// STEP.NAME=VALUE applies to steps of that name or kind.
    #[arg(long = "set", value_name = "[STEP.]NAME=VALUE")]
    pub changes: Vec<String>,
    /// Leaves out the steps of these names or kinds, and the plan's thresholds for them. `advice` matches all
    /// advice steps.
    #[arg(long, value_name = "STEP,…")]
    pub skip: Vec<String>,
    /// Adds a threshold that the run must meet to exit with 0, such as 'p99 < 20 ms in R16'.
    #[arg(long = "threshold", value_name = "STATEMENT")]
    pub thresholds: Vec<String>,
    /// Random seed. Reproduces values and random choices, but not timing or key names, which are unique per
    /// run. Defaults to the plan's seed, or a random one.
    #[arg(long)]
    pub seed: Option<u64>,
    /// Generates the load on these agents instead of in this process.
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,…")]
    pub agents: Vec<String>,
    /// File with the agents' shared secret.
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Makes `failover = true` the default of the plan's loads. The plan and --set can still turn it off.
    #[arg(long)]
    pub failover: bool,
    /// Servers that something else may stop during the plan. Their silence between steps fails no check.
    #[arg(long, value_delimiter = ',', value_name = "IP:PORT,…")]
    pub may_stop: Vec<SocketAddr>,
    /// Writes the Unix time to this file when the first measured load starts, so that faults can be timed from it.
    #[arg(long, value_name = "FILE")]
    pub load_start_file: Option<PathBuf>,
    /// Writes the result to this file.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Reports for people.
    #[command(flatten)]
    pub outputs: Outputs,
}
