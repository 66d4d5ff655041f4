//! The command line: what can be said, and the help that explains it.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};

use super::dump::{DumpArguments, LoadArguments};
use super::replicas::ReplicasArguments;
use super::top::TopArguments;
use super::watch::{FollowArguments, HotArguments, SlowArguments};
use violet_client::{Format, RetryPolicy};
use violet_manners::manual::Print;

const AFTER_HELP: &str = "\
Which servers are asked:
  put, get, remove,        one server of the list, chosen at random, and the
  …-many, siblings, list   others in turn if that does not reply; for a key,
                           with --zero-hop, the members that hold it, the one
                           that coordinates it first
  alive, pid, members,     every server of the list at the same time, one line
  stats                    each
  wipeout                  every server of the list: each forgets what it holds
  shutdown                 the one server of the list, or all with --all
  leave                    the one server of the list
  dump, load, replicas,    all members of the cluster; one server of the list
  top                      says who they are

Concurrent values (Violet only): `siblings KEY` prints a line for each value,
`value VERSION TEXT` or `value-hex VERSION HEX`, and then `context HEX`. `put
KEY VALUE --context HEX` replaces the values that this context has seen and no
others, and prints the new context; an empty context has seen nothing. A context
has at most 1,000 bytes; it, its value and two bytes more have at most 10,000.

Exit codes:
  0  success
  1  there is no such key
  2  a mistake in the arguments or the server list, or a file that cannot be
     read or written
  3  a server did not reply in time or cannot be reached, or one that leaves did
     not go in time
  4  a server refused or answered nonsense";

/// A client for Violet and every other server of the course protocol.
#[derive(Debug, Parser)]
#[command(name = "violet-client", version, after_help = AFTER_HELP, max_term_width = 80)]
pub struct Arguments {
    /// A file with one host:port a line, or HOST:PORT[,HOST:PORT...]
    #[arg(long, short, env = "VIOLET_SERVERS", global = true, value_name = "LIST")]
    pub servers: Option<String>,

    /// The generation of the protocol: raw for 2015 and 2016, protobuf for 2017 and later
    #[arg(long, short, default_value = "protobuf", global = true)]
    pub format: FormatName,

    /// Wait and retry as the clients of that year do: 3.6 s, 6.45 s or 3.8 s in all
    #[arg(long, default_value = "2019", global = true, value_name = "YEAR")]
    pub policy: PolicyName,

    /// Give up on a server after this many milliseconds in all; pauses for overload come on top
    #[arg(long, global = true, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    pub timeout_ms: Option<u64>,

    /// Ask no other server when the first one does not reply
    #[arg(long, global = true)]
    pub no_second_server: bool,

    /// For a key, learn which members hold it and ask them first (Violet only)
    #[arg(long, global = true)]
    pub zero_hop: bool,

    /// Print one JSON object a line, errors too
    #[arg(long, global = true)]
    pub json: bool,

    #[command(subcommand)]
    pub command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Store a value under a key
    Put {
        #[command(flatten)]
        key: KeyArguments,
        /// The value; `-` or nothing means standard input
        #[arg(conflicts_with = "file", allow_negative_numbers = true)]
        value: Option<OsString>,
        /// Take the value from a file
        #[arg(long, value_name = "PATH")]
        file: Option<PathBuf>,
        /// The version stored with the value (protobuf only)
        #[arg(long, default_value_t = 0, value_name = "N", allow_negative_numbers = true)]
        version: i32,
        /// Replace only what this context has seen, and print the new one (Violet only); "" for nothing
        #[arg(long, value_name = "HEX")]
        context: Option<String>,
    },
    /// Print all concurrent values of a key and their context (Violet only)
    Siblings {
        #[command(flatten)]
        key: KeyArguments,
    },
    /// Write the value of a key to standard output
    Get {
        #[command(flatten)]
        key: KeyArguments,
    },
    /// Remove a key
    Remove {
        #[command(flatten)]
        key: KeyArguments,
    },
    /// Print what stands under many keys, as lines of JSON; asks in few datagrams
    GetMany(KeysArguments),
    /// Store many values in few datagrams
    ///
    /// Each line of the file has a key and its value, as 'get-many' and 'dump' print them: {"key":"color","value":"red"}.
    /// Nothing is stored when a line is wrong.
    PutMany {
        /// The file; `-` or nothing means standard input
        file: Option<PathBuf>,
    },
    /// Remove many keys in few datagrams
    RemoveMany(KeysArguments),
    /// Which servers answer
    Alive(Reach),
    /// The process ids of the servers
    Pid(Reach),
    /// How many members each server takes for alive
    Members(Reach),
    /// The members and their states, as one server sees them
    List,
    /// Who answers for a key, as one server sees it (Violet only)
    Where {
        #[command(flatten)]
        key: KeyArguments,
    },
    /// The counters of each server, as JSON behind its name; --json leaves out the name
    Stats(Reach),
    /// All members with their load, memory and state, as a table that is refreshed every second (Violet only)
    ///
    /// `q` ends it. Where its output is no terminal it is plain text, one table after the other.
    Top(TopArguments),
    /// Make the servers forget everything
    Wipeout(Reach),
    /// Make a server crash at once
    Shutdown {
        /// Shut down every server of the list
        #[arg(long)]
        all: bool,
    },
    /// Decommission a node: it hands its data to the others and exits (Violet only)
    ///
    /// The node refuses if the data would not fit on the other members.
    Leave(super::leave::LeaveArguments),
    /// The keys that clients ask for most, over some seconds (Violet only)
    Hot(HotArguments),
    /// Requests that take long, as they come: until Ctrl-C (Violet only)
    Slow(SlowArguments),
    /// What becomes of the requests for a key, through all members, as they come: until Ctrl-C (Violet only)
    Follow {
        #[command(flatten)]
        key: KeyArguments,
        #[command(flatten)]
        how: FollowArguments,
    },
    /// Change how many members hold each key, and wait until all data is where it belongs (Violet only)
    Replicas(ReplicasArguments),
    /// Write all keys to standard output, as lines of JSON (Violet only)
    ///
    /// A dump is not a snapshot: it may or may not include concurrent writes. It follows layout changes and falls back to other
    /// replicas. If any key may be missing, the last line counts the unread partitions and the exit code is 3. It needs the
    /// cluster key.
    Dump(DumpArguments),
    /// Restore the keys of a dump (Violet only)
    ///
    /// Keys that were written or deleted after the dump are left alone; see --replace and --missing. A hand-written line such as
    /// {"key":"color","value":"red"} overwrites its key, and the last such line wins. An empty, truncated or incomplete dump is
    /// loaded as far as it goes, and the exit code is 2.
    Load(LoadArguments),
    /// Print completions for a shell, or the manual page; alone it lists them
    Print(Print),
}

impl Command {
    /// Whether it asks every server of the list.
    pub fn asks_each(&self) -> bool {
        match self {
            Self::Alive(reach)
            | Self::Pid(reach)
            | Self::Members(reach)
            | Self::Stats(reach)
            | Self::Wipeout(reach) => !reach.one,
            Self::Shutdown { .. } => true,
            _ => false,
        }
    }
}

/// A key.
#[derive(Debug, Args)]
pub struct KeyArguments {
    /// The key, 1 to 32 bytes
    #[arg(allow_negative_numbers = true)]
    pub key: OsString,
    /// KEY is written in hex
    #[arg(long)]
    pub key_hex: bool,
}

/// Some keys.
#[derive(Debug, Args)]
pub struct KeysArguments {
    /// The keys, each 1 to 32 bytes
    #[arg(required = true, allow_negative_numbers = true, value_name = "KEY")]
    pub keys: Vec<OsString>,
    /// The keys are written in hex
    #[arg(long)]
    pub key_hex: bool,
}

/// How many servers to ask.
#[derive(Debug, Args)]
pub struct Reach {
    /// Ask only one server of the list, chosen at random
    #[arg(long)]
    pub one: bool,
}

/// A [`Format`] on the command line.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum FormatName {
    Raw,
    Protobuf,
}

impl From<FormatName> for Format {
    fn from(name: FormatName) -> Self {
        match name {
            FormatName::Raw => Self::Raw,
            FormatName::Protobuf => Self::Protobuf,
        }
    }
}

/// A [`RetryPolicy`] on the command line.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum PolicyName {
    #[value(name = "2016")]
    Course2016,
    #[value(name = "2019")]
    Course2019,
    #[value(name = "2021")]
    Course2021,
}

impl Arguments {
    /// The retries that were asked for.
    pub fn retry_policy(&self) -> RetryPolicy {
        let policy = match self.policy {
            PolicyName::Course2016 => RetryPolicy::course_2016(),
            PolicyName::Course2019 => RetryPolicy::course_2019(),
            PolicyName::Course2021 => RetryPolicy::course_2021(),
        };
        match self.timeout_ms {
            Some(millis) => policy.lasting(Duration::from_millis(millis)),
            None => policy,
        }
    }
}
