//! The command line: what can be said, and the help that explains it.

mod groups;
mod items;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args, CommandFactory, Parser, Subcommand, ValueEnum};

use super::dump::{DumpArguments, KeyFile, LoadArguments, RestoreArguments, SnapshotArguments};
use super::health::HealthArguments;
use super::replicas::ReplicasArguments;
use super::top::TopArguments;
use super::watch::{FollowArguments, HotArguments, SlowArguments};
pub use items::{CountArguments, ItemCommand, StoreArguments};
use violet_cli_support::manual::Print;
use violet_client::{Format, RetryPolicy};

/// Where `violet serve` listens by default.
const DEFAULT_SERVER: &str = "127.0.0.1:4410";

const AFTER_HELP: &str = "\
Commands marked (course) are those of the course protocol, and work with any
course server, for keys of up to 32 bytes and without the options for items.

Server selection:
  put, get, remove,        a nearby listed server, with failover to the others;
  *-many, siblings,        with --zero-hop, the key's replicas first (for a
  add, replace, cas,       write, starting with the coordinator); *-many with
  touch, incr, decr, ttl,  many keys switches to the coordinators by itself
  set, batch, scan, list,
  where
  alive, pid, members,     all listed servers concurrently, one output line each
  stats, wipeout
  shutdown                 the only listed server, or all of them with --all
  leave                    the only listed server
  forget                   the listed servers in turn, except the member itself
  recover                  one listed server, with a voter majority if any has
  dump, load, snapshot,    all cluster members, discovered through a listed
  restore, replicas, top,  server
  hot, slow, follow
  verify, dump --snapshot  none

Items (Violet only): TTLs, tokens, set, add, replace, cas, touch, incr, decr,
keys of 33 to 250 bytes, and values above 10,000 bytes (raw: 15,000) and up to
1 MiB. Pass a large value with --file or on standard input.

Concurrent values (Violet only): `siblings KEY` prints one line per value,
`value VERSION TEXT` or `value-hex VERSION HEX`, followed by `context HEX`.
`put KEY VALUE --context HEX` replaces only the values that the context covers
and prints the new context. An empty context covers nothing. A context is at
most 1,000 bytes; context and value together are at most 9,998 bytes.

Exit codes:
  0  success
  1  no such key, or health found a problem
  2  invalid arguments, server list or input, or a file I/O error
  3  timeout or unreachable server, including a leave, forget, dump, load,
     snapshot, restore, recovery or replication change that did not finish
  4  a server refused the request, was overloaded or sent an invalid reply; or
     recover needs --accept-loss
  5  a condition failed and nothing changed: the key exists, has another token
     or siblings, or is not a number
  6  incr or decr was applied, but its result was lost; do not retry
  141  the pipe was closed before scan, dump or get-many had finished";

/// A client for Violet and other servers of the UBC CPEN 431 protocol.
#[derive(Debug, Parser)]
#[command(name = "violet-client", after_help = AFTER_HELP, max_term_width = 80)]
#[command(version = violet_cli_support::release::VERSION, long_version = violet_cli_support::version_with_commit!())]
pub struct Arguments {
    /// A file with one HOST:PORT per line, or HOST:PORT[,HOST:PORT...]. The default is 127.0.0.1:4410, except for
    /// administrative commands
    #[arg(long, short, env = "VIOLET_SERVERS", global = true, value_name = "LIST")]
    pub servers: Option<String>,

    /// Prefer the servers that the list's second column puts in this site; by default, the site that replies first
    #[arg(long, env = crate::site::VARIABLE, global = true, value_name = "NAME")]
    pub site: Option<String>,

    /// Wire format: raw for the 2015 and 2016 protocol, protobuf for 2017 and later
    #[arg(long, short, default_value = "protobuf", global = true)]
    pub format: FormatName,

    /// Use the retry schedule of that year's course client (3.6 s, 6.45 s or 3.8 s in total). Without this and --timeout-ms,
    /// that of 2019 is fitted to the round-trip time and the deadline
    #[arg(long, global = true, value_name = "YEAR")]
    pub policy: Option<PolicyName>,

    /// Total timeout for a request and its retries, in milliseconds; failover and overload backoff add to it
    #[arg(long, global = true, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    pub timeout_ms: Option<u64>,

    /// Hard time limit of each call, in milliseconds, including failover, overload backoff and all keys of a *-many command
    #[arg(long, global = true, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=86_400_000))]
    pub deadline_ms: Option<u64>,

    /// The largest datagram that the path carries without IP fragments, 512 to 59,000; off loopback 1,232 by default
    #[arg(long, global = true, value_name = "N")]
    pub datagram_bytes: Option<usize>,

    /// The key for nodes that have a client-key-file, or their read-only key
    #[arg(long, env = "VIOLET_CLIENT_KEY_FILE", global = true, value_name = "FILE")]
    pub client_key_file: Option<PathBuf>,

    #[command(flatten)]
    pub cluster_key: KeyFile,

    /// Do not fail over when the first server does not reply
    #[arg(long, global = true)]
    pub no_second_server: bool,

    /// Fetch the placement table and send requests directly to the key's replicas
    #[arg(long, global = true)]
    pub zero_hop: bool,

    /// Print results and errors as JSON, one object per line
    #[arg(long, global = true)]
    pub json: bool,

    #[command(subcommand)]
    pub command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Store a value under a key (course)
    Put {
        #[command(flatten)]
        store: StoreArguments,
        /// Replace only the values that this causal context covers ("" for none), and print the new context
        #[arg(long, value_name = "HEX", conflicts_with = "ttl")]
        context: Option<String>,
    },
    /// Print all concurrent values of a key and their context
    Siblings {
        #[command(flatten)]
        key: KeyArguments,
    },
    /// Write the value of a key to standard output (course)
    Get {
        #[command(flatten)]
        key: KeyArguments,
        /// Print the token for 'cas' instead; with --json, the value, token and TTL
        #[arg(long)]
        token: bool,
    },
    /// Remove a key (course)
    Remove {
        #[command(flatten)]
        key: KeyArguments,
        /// Remove it only if it still has this token
        #[arg(long, value_name = "N", value_parser = items::parse_token, allow_negative_numbers = true)]
        token: Option<u64>,
    },
    #[command(flatten)]
    Item(ItemCommand),
    /// Read many keys in batches and print them as JSON lines
    GetMany(KeysArguments),
    /// Store many values in batches
    ///
    /// Each input line holds a key and its value, as printed by 'get-many' and 'dump':
    /// {"key":"color","value":"red"}. If any line is invalid, nothing is stored.
    PutMany {
        /// The input file; standard input if omitted or `-`
        file: Option<PathBuf>,
    },
    /// Remove many keys in batches
    RemoveMany(KeysArguments),
    /// Store many values in batches, with an optional TTL
    ///
    /// It reads the same lines as 'put-many'.
    SetMany {
        /// The input file; standard input if omitted or `-`
        file: Option<PathBuf>,
        /// Expire all keys after this time: seconds, or a number with ms, s, m, h or d
        #[arg(long, value_parser = items::parse_ttl, allow_hyphen_values = true)]
        ttl: Option<Duration>,
    },
    /// Run any mix of operations in batches, and print a JSON line for each
    ///
    /// Each input line is an object such as {"op":"set","key":"color","value":"red","ttl_ms":5000}. "op" is get, get_item, set,
    /// add, replace, cas, touch, increment, decrement or remove. The other fields are key or key_hex, value or value_hex, ttl_ms,
    /// version, token, delta and initial. If any line is invalid, nothing is sent. The batch is not atomic.
    Batch {
        /// The input file; standard input if omitted or `-`
        file: Option<PathBuf>,
    },
    /// List the keys that start with a prefix, as JSON lines
    ///
    /// Keys come in no particular order, and one can come twice. Unless the exit code is 0, some may be missing. Unreachable
    /// members that could have further keys are named on standard error. A cluster that was founded without items needs the setting scan=on.
    Scan {
        /// Up to 250 bytes; all keys if omitted
        #[arg(allow_negative_numbers = true)]
        prefix: Option<OsString>,
        /// PREFIX is hex-encoded
        #[arg(long)]
        key_hex: bool,
    },
    /// Check which servers respond (course)
    Alive(Reach),
    /// Print each server's process ID (course)
    Pid(Reach),
    /// Print each server's count of live members (course)
    Members(Reach),
    /// List the members and their states, as one server sees them
    List,
    /// List the replicas of a key, as one server sees them
    Where {
        #[command(flatten)]
        key: KeyArguments,
    },
    /// Print each server's name and its statistics as JSON
    Stats(Reach),
    /// Show each member's load, memory and state, refreshed every second
    ///
    /// Press `q` to quit. If standard output is not a terminal, each refresh is appended as plain text.
    Top(TopArguments),
    /// Check the cluster, and name each problem with its remedy
    ///
    /// The exit code is 0 if the cluster is healthy, 1 if it has a problem, 3 if no node answers, and 4 if the nodes refuse
    /// this client.
    Health(HealthArguments),
    /// Delete all data on the listed servers (course)
    ///
    /// Nothing is deleted unless the list has every member. --one skips that check.
    Wipeout(Reach),
    /// Stop a server immediately, as if it had crashed (course)
    Shutdown {
        /// Shut down every listed server
        #[arg(long)]
        all: bool,
    },
    /// Decommission a node: it hands its data to the others and exits
    ///
    /// The node refuses if the data would not fit on the other members.
    Leave(super::leave::LeaveArguments),
    /// Remove a dead member for good
    ///
    /// The member must be down. It needs the cluster key.
    Forget(super::forget::ForgetArguments),
    /// Recover a strict cluster from a lost voter majority or lost chains
    ///
    /// Without --accept-loss it prints what may be lost and changes nothing; the exit code is 0 if nothing needs recovery,
    /// and otherwise 4. It needs the cluster key.
    Recover(super::recover::RecoverArguments),
    /// Measure which keys are requested most
    Hot(HotArguments),
    /// List the last slow requests with their causes, and then new ones until Ctrl-C
    Slow(SlowArguments),
    /// Trace the requests for a key across all members until Ctrl-C
    Follow {
        #[command(flatten)]
        key: KeyArguments,
        #[command(flatten)]
        how: FollowArguments,
    },
    /// Change the replication factor and wait for rebalancing to finish
    Replicas(ReplicasArguments),
    /// Write all keys to standard output, as lines of JSON
    ///
    /// A dump may or may not include concurrent writes. It follows layout changes and falls back to other
    /// replicas. If any key may be missing, the last line counts the unread partitions and the exit code is 3. It needs the
    /// cluster key or the backup key.
    Dump(DumpArguments),
    /// Restore the keys of a dump
    ///
    /// Keys written after the dump are left alone, and so are deleted keys that still have a tombstone; see --replace and --missing. A hand-written line such as
    /// {"key":"color","value":"red"} overwrites its key, and the last such line wins. An empty, truncated or incomplete dump is
    /// loaded as far as it goes, and the exit code is 2.
    ///
    /// To move in from Redis or memcached while an application writes to both stores, use --as-of. The exit code is 4 if
    /// the cluster lacks the tombstone of a later delete.
    Load(LoadArguments),
    /// Back up a running cluster into a directory
    ///
    /// A snapshot is a dump with a manifest. It holds every write that was acknowledged before the command started. If
    /// the command fails, it leaves nothing behind. It needs the cluster key or the backup key.
    Snapshot(SnapshotArguments),
    /// Check that a snapshot is complete and intact; needs no cluster
    Verify {
        /// The snapshot's directory
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
    /// Verify a snapshot and load it into a cluster of any size
    ///
    /// The cluster must be empty unless --merge is given. It needs the cluster key.
    Restore(RestoreArguments),
    /// Print shell completions or the manual page; without an argument, list the choices
    Print(Print),
}

impl Command {
    /// Whether it reads or writes keys through any server.
    pub fn accesses_keys(&self) -> bool {
        matches!(
            self,
            Self::Put { .. }
                | Self::Siblings { .. }
                | Self::Get { .. }
                | Self::Remove { .. }
                | Self::Item(_)
                | Self::GetMany(_)
                | Self::PutMany { .. }
                | Self::RemoveMany(_)
                | Self::SetMany { .. }
                | Self::Batch { .. }
                | Self::Scan { .. }
        )
    }

    /// Whether it is an operator's command, which presents the cluster key to nodes that ask for a key.
    pub fn is_administrative(&self) -> bool {
        matches!(
            self,
            Self::Wipeout(_)
                | Self::Shutdown { .. }
                | Self::Leave(_)
                | Self::Forget(_)
                | Self::Recover(_)
                | Self::Hot(_)
                | Self::Slow(_)
                | Self::Follow { .. }
                | Self::Replicas(_)
                | Self::Dump(_)
                | Self::Load(_)
                | Self::Snapshot(_)
                | Self::Restore(_)
        )
    }

    /// What it stores, if that is one value.
    pub fn store(&self) -> Option<&StoreArguments> {
        match self {
            Self::Put { store, .. }
            | Self::Item(
                ItemCommand::Set(store)
                | ItemCommand::Add(store)
                | ItemCommand::Replace(store)
                | ItemCommand::Cas { store, .. },
            ) => Some(store),
            _ => None,
        }
    }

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
    /// The key, 1 to 250 bytes
    #[arg(allow_negative_numbers = true)]
    pub key: OsString,
    /// KEY is hex-encoded
    #[arg(long)]
    pub key_hex: bool,
}

/// Some keys.
#[derive(Debug, Args)]
pub struct KeysArguments {
    /// The keys, each 1 to 250 bytes
    #[arg(required_unless_present = "file", allow_negative_numbers = true, value_name = "KEY")]
    pub keys: Vec<OsString>,
    /// Read the keys from the output of 'dump --keys' or 'dump'; `-` is standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["keys", "key_hex"])]
    pub file: Option<PathBuf>,
    /// The keys are hex-encoded
    #[arg(long)]
    pub key_hex: bool,
}

/// How many servers to ask.
#[derive(Debug, Args)]
pub struct Reach {
    /// Contact only one listed server, chosen at random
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
    /// Parses the command line. For a command of Redis or memcached, the error suggests the equivalent here.
    pub fn read() -> Result<Self, clap::Error> {
        Self::try_parse().map_err(|mut error| {
            // Grouping renders help, so other command lines skip it.
            if matches!(
                error.kind(),
                ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
            ) {
                return groups::with_groups(Self::command()).try_get_matches().err().unwrap_or(error);
            }
            let typed = error.get(ContextKind::InvalidSubcommand).map(|name| name.to_string().to_lowercase());
            let meant = match typed.as_deref() {
                Some("set" | "setex") => "set",
                Some("keys") => "scan",
                Some("del" | "delete" | "rm") => "remove",
                Some("setnx") => "add",
                Some("expire" | "persist") => "touch",
                Some("mget") => "get-many",
                Some("mset") => "put-many",
                Some("activate") => {
                    let why =
                        "'activate' is no longer needed, because every cluster takes items; remove the call";
                    return clap::Error::raw(ErrorKind::InvalidSubcommand, why);
                }
                _ => return error,
            };
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::String(meant.into()));
            error
        })
    }

    /// The value of `--servers`, or a default node's address. An administrative command must not hit a node by accident.
    pub fn server_list(&self) -> Result<String, &'static str> {
        match &self.servers {
            Some(list) => Ok(list.clone()),
            None if self.command.is_administrative() => Err(
                "no servers; administrative commands have no default, so give --servers FILE or HOST:PORT[,...], or set VIOLET_SERVERS",
            ),
            None => Ok(DEFAULT_SERVER.into()),
        }
    }

    /// The retries that were asked for, if any.
    pub fn retry_policy(&self) -> Option<RetryPolicy> {
        let policy = self.policy.map(|name| match name {
            PolicyName::Course2016 => RetryPolicy::course_2016(),
            PolicyName::Course2019 => RetryPolicy::course_2019(),
            PolicyName::Course2021 => RetryPolicy::course_2021(),
        });
        match self.timeout_ms {
            Some(millis) => Some(policy.unwrap_or_default().lasting(Duration::from_millis(millis))),
            None => policy,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_administrative_commands_need_a_server_list() {
        let list = |line: &str| {
            let arguments = Arguments::parse_from(format!("violet-client {line}").split(' '));
            Arguments { servers: None, ..arguments }.server_list().ok()
        };
        for line in ["get k", "set k v", "scan", "health", "top"] {
            assert_eq!(list(line).as_deref(), Some("127.0.0.1:4410"), "{line}");
        }
        for line in ["wipeout", "shutdown", "leave", "load", "dump", "restore backup", "recover"] {
            assert_eq!(list(line), None, "{line}");
        }
    }
}
