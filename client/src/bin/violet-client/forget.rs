//! `violet-client forget`: removes a dead member for good.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use super::dump::KeyFile;
use super::replicas::ask_operator;
use super::report::{Failure, Report};
use violet_client::members::line::Credential;
use violet_client::members::operations::{FORGET, forget};
use violet_client::servers::Family;
use violet_client::{Client, Error, overview, servers};

const RETRY_EVERY: Duration = Duration::from_millis(500);

/// The options of `forget`.
#[derive(Debug, clap::Args)]
pub struct ForgetArguments {
    /// The member's IP:PORT, HOST:PORT, node name or 16-digit hex ID
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    member: String,
    /// Wait this many seconds for the member to be declared down
    #[arg(long, default_value_t = 15, value_name = "N", value_parser = clap::value_parser!(u64).range(0..=86_400))]
    wait_seconds: u64,
    #[command(flatten)]
    key: KeyFile,
}

/// What came of asking a node, or all of them.
enum Outcome {
    Done { node: SocketAddr, sentence: String },
    NotYet(String),
    Refused { code: u8, sentence: String },
    Failed(Failure),
    Silent,
}

/// Runs the command.
pub fn run(
    client: &mut Client,
    report: &Report,
    list: &str,
    arguments: &ForgetArguments,
) -> Result<(), Failure> {
    let credential = arguments.key.read(list)?;
    let family = if client.servers().iter().all(SocketAddr::is_ipv6) { Family::V6 } else { Family::V4 };
    let address = address_of(&arguments.member, family)?;
    let member = address.map_or_else(|| arguments.member.clone(), |address| address.to_string());
    let request = [&[FORGET], member.as_bytes()].concat();
    let (begun, mut has_announced) = (Instant::now(), false);
    loop {
        let mut others = client.servers().to_vec();
        others.retain(|server| Some(*server) != address);
        if others.is_empty() {
            return Err(Failure::Usage(format!(
                "the list has only {member}; name a live member with --servers"
            )));
        }
        let failure = match ask_all(client, &others, &credential, &request) {
            Outcome::Done { node, sentence } => return report.forgotten(&member, node, &sentence),
            // A node name may look like an IP address, so only the nodes can rule it out.
            Outcome::Refused { code: forget::UNKNOWN, .. } if member.parse::<Ipv4Addr>().is_ok() => {
                return Err(Failure::Usage(format!(
                    "{member} has no port; name the member as {member}:PORT"
                )));
            }
            Outcome::Refused { sentence, .. } => return Err(Failure::Refused(sentence)),
            Outcome::Failed(failure) => return Err(failure),
            Outcome::NotYet(sentence) => Failure::NotReached(sentence),
            Outcome::Silent => Failure::NoReply(others.iter().map(SocketAddr::to_string).collect()),
        };
        if Duration::from_secs(arguments.wait_seconds) <= begun.elapsed() {
            return Err(failure);
        }
        if !std::mem::replace(&mut has_announced, true) {
            report.hint(&format!("{}; retrying for up to {} s", failure.message(), arguments.wait_seconds));
        }
        std::thread::sleep(RETRY_EVERY);
    }
}

/// The address that `IP:PORT` or `HOST:PORT` stands for; `None` for a node name or an ID.
fn address_of(member: &str, family: Family) -> Result<Option<SocketAddr>, Failure> {
    if !member.contains(':') {
        return Ok(None);
    }
    let usage =
        |problem| Failure::Usage(format!("{problem}; name one member by its IP:PORT, node name or ID"));
    match &servers::parse_list_for(member, family).map_err(|error| usage(error.to_string()))?[..] {
        [server] => Ok(Some(server.address)),
        several => Err(usage(format!("{member} has {} addresses", several.len()))),
    }
}

/// Asks the reachable servers until one forgets the member. Otherwise returns the most informative outcome.
fn ask_all(client: &mut Client, servers: &[SocketAddr], credential: &Credential, request: &[u8]) -> Outcome {
    let mut best = Outcome::Silent;
    for (server, answer) in servers.iter().zip(overview::ask(client, servers)) {
        let Some(answer) = answer else { continue };
        // A node accepts bulk connections only under its advertised address.
        let node = answer.parse().and_then(|stats| stats.address).unwrap_or(*server);
        best = match (ask(node, credential, request), best) {
            (done @ Outcome::Done { .. }, _) => return done,
            (outcome, best) if best.rank() < outcome.rank() => outcome,
            (_, best) => best,
        };
    }
    best
}

fn ask(node: SocketAddr, credential: &Credential, request: &[u8]) -> Outcome {
    let response = match ask_operator(node, credential, request) {
        Ok(response) => response,
        Err(failure) => return Outcome::Failed(failure),
    };
    let Some((code, sentence)) = response.split_first() else {
        return Outcome::Failed(Error::Incomplete(node).into());
    };
    let sentence = String::from_utf8_lossy(sentence).into_owned();
    match *code {
        forget::DONE => Outcome::Done { node, sentence },
        forget::NOT_YET => Outcome::NotYet(sentence),
        // `forget::UNKNOWN`, or a code of a later release.
        code => Outcome::Refused { code, sentence },
    }
}

impl Outcome {
    fn rank(&self) -> u8 {
        match self {
            Self::Silent => 0,
            Self::Failed(_) => 1,
            Self::Refused { .. } => 2,
            Self::NotYet(_) => 3,
            Self::Done { .. } => 4,
        }
    }
}
