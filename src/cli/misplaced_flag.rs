//! Advice for a flag of `serve` that was given to `cluster`, or the reverse, and for that of a removed setting.
//! Clap only suggests similar spellings.

use crate::local_cluster::OWN_SETTINGS;
use clap::error::{ContextKind, ErrorKind};
use violet_base::config::{RemovedSetting, Setting};

/// The error line, if the subcommand expresses the unknown flag in another way.
pub fn explain(subcommand: &str, error: &clap::Error) -> Option<String> {
    let flag = error.get(ContextKind::InvalidArg).filter(|_| error.kind() == ErrorKind::UnknownArgument)?;
    let flag = flag.to_string();
    let advice = match (subcommand, flag.strip_prefix("--")?) {
        ("serve", "host" | "port") => "use '--listen HOST:PORT'",
        ("serve", "admin-port") => "use '--admin HOST:PORT'",
        ("serve", "memcached-port") => "use '--memcached HOST:PORT'",
        ("serve", "public") => "use '--advertise HOST:PORT'",
        ("serve", "dir") => "use '--data DIRECTORY'",
        ("serve", "set") => "each setting is a flag: '--NAME VALUE'",
        ("serve", "nodes") => "'violet cluster' runs several nodes",
        ("cluster", "listen") => "use '--host' and '--port'",
        ("cluster", "admin") => "use '--admin-port'",
        ("cluster", "advertise") => "use '--public'",
        ("cluster", name) if OWN_SETTINGS.contains(&name) => "the cluster sets it for each node",
        ("cluster", name) if Setting::named(name).is_ok() => &format!("use '--set {name}=VALUE'"),
        ("serve" | "cluster", name) => &RemovedSetting::named(name)?.to_string(),
        _ => return None,
    };
    Some(format!("unexpected argument '{flag}' found; {advice} (see --help)"))
}
