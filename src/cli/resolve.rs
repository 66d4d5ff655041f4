//! Waits for the host names without which a node cannot start. Invariant: every other startup error is immediate.

use super::failure::Failure;
use super::notify::{Phase, Startup};
use super::settings;
use clap::ArgMatches;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use violet_base::config::Config;
use violet_cli_support::text;
use violet_core::control::id_negotiation::Refusal;
use violet_core::node::Boot;
use violet_server::credentials::Credentials;
use violet_server::startup;
use violet_server::{Clock, StartError};
use violet_startup::{BootError, Unused};

/// The initial and the longest delay between lookups. The delay doubles with each retry.
const DELAY: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(2));

/// The startup state and the seeds that are not part of it, or the lookup that must succeed first.
pub type Booted = Result<(Boot, Unused), String>;

/// Resolves the node's own address into `config`, and the seed list.
pub fn try_boot(
    matches: &ArgMatches,
    config: &mut Config,
    credentials: &Credentials,
    clock: Clock,
) -> Result<Booted, Failure> {
    let (Config { listen, advertise, .. }, unresolved) = settings::load(matches)?;
    let booted = match unresolved {
        // A refusal must not wait for DNS.
        Some(why) => violet_startup::check_access(config, &credentials.secrets).map(|()| Err(why)),
        None => {
            (config.listen, config.advertise) = (listen, advertise);
            startup::boot(config, credentials, clock.now()).map(Ok)
        }
    };
    match (booted, matches.get_one::<PathBuf>("config")) {
        (Err(error), _) if error.is_unresolved() => Ok(Err(error.to_string())),
        (Err(BootError::OpenPort(port)), Some(file)) => Err(Failure::OpenPortInFile(port, file.clone())),
        (booted, _) => Ok(booted?),
    }
}

/// Exponential backoff that logs each new reason once.
#[derive(Default)]
pub struct Backoff {
    delay: Duration,
    logged: String,
    /// When the seeds first failed to show that the data directory has moved.
    unlisted_since: Option<Instant>,
    /// The seeds of the last such start, and its refusal.
    unlisted: Option<(Vec<SocketAddr>, Refusal)>,
}

impl Backoff {
    /// The last refusal, unless there is a new seed. Another attempt would admit a copy whenever its old peers are briefly silent.
    pub fn standing_refusal(&self, seeds: &[SocketAddr]) -> Option<StartError> {
        let (tried, refusal) = self.unlisted.as_ref()?;
        seeds.iter().all(|seed| tried.contains(seed)).then(|| refusal.clone().into())
    }

    /// Whether to wait after a refused start, because the seeds' names may not have all their addresses yet. After a restart of all
    /// pods, for example, a name can stand for this node alone.
    pub fn awaits_seeds(&mut self, error: &StartError, seeds: &[SocketAddr], config: &Config) -> bool {
        let StartError::Refused(refusal @ Refusal::Unlisted { .. }) = error else { return false };
        self.unlisted = Some((seeds.to_vec(), refusal.clone()));
        self.unlisted_since.get_or_insert_with(Instant::now).elapsed().as_secs() < config.await_members_s
    }

    /// Sleeps until the next attempt.
    pub fn wait(&mut self, why: &str, progress: &Startup) {
        if self.logged != why {
            eprintln!("violet: {}; not ready, retrying", text::shown(why));
            why.clone_into(&mut self.logged);
        }
        progress.enter(Phase::Resolving(why.to_owned()));
        self.delay = (self.delay * 2).clamp(DELAY.0, DELAY.1);
        std::thread::sleep(self.delay);
    }
}
