//! `violet serve --check`, and the warnings that it shares with a real start.
//!
//! Invariant: it runs the validation of a real start, but contacts no member and changes no file, so it works beside a running node.

use super::failure::Failure;
use super::{resolve, settings};
use crate::notice;
use clap::ArgMatches;
use std::net::SocketAddr;
use std::process::ExitCode;
use violet_base::config::Config;
use violet_server::Clock;
use violet_server::admin::Options;
use violet_server::credentials::Credentials;
use violet_server::startup::preflight;

/// Fails as a start would. A host name that does not resolve is an error here, because the node would wait for it.
pub fn run(matches: &ArgMatches) -> Result<ExitCode, Failure> {
    let (mut config, _) = settings::load(matches)?;
    let credentials = Credentials::load(&config)?;
    let (boot, unused) = resolve::try_boot(matches, &mut config, &credentials, Clock::start())?
        .map_err(Failure::Unresolved)?;
    Options::new(&config, &credentials).check(config.admin)?;
    preflight::check(&config, &boot)?;
    warn(&config, &credentials, &boot.members);
    unused.skipped.iter().for_each(|why| notice(&format!("warning: {why}")));
    unused.unknown.iter().for_each(|why| notice(&format!("warning: servers: {why}")));
    settings::unknown_variables().for_each(|line| notice(&line));
    println!("violet: the settings are valid");
    Ok(ExitCode::SUCCESS)
}

/// Prints the warnings about the settings and credentials.
pub fn warn(config: &Config, credentials: &Credentials, members: &[SocketAddr]) {
    if violet_startup::has_development_key(config) {
        eprintln!("violet: no cluster-key-file: using the development key, on loopback only");
    }
    config.durability_warning().iter().for_each(|line| notice(line));
    credentials.warnings().iter().for_each(|line| notice(&format!("warning: {line}")));
    if let Some(line) = violet_startup::unlisted(config, members) {
        notice(&line);
    }
    if let Some(line) = violet_startup::ephemeral_port_warning(config) {
        notice(&line);
    }
}
