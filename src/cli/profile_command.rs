//! `violet profile`: takes a CPU profile of a node, and resolves its symbols here if the same build is at hand.

use super::failure::Failure;
use super::home;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use violet::admin::access;
use violet::admin::profile::{
    self, CHILD_FLAG, Endpoint, FetchError, Format, HZ, Profile, Query, Raw, SECONDS, TlsFiles,
};
use violet_cli_support::text;

/// The flags that need a running node.
const NODE_FLAGS: [&str; 6] = ["node", "seconds", "hz", "system", "admin-token-file", "tls-ca-file"];

pub fn command() -> Command {
    let flag = |name: &'static str, unit: &'static str, help: &str| {
        Arg::new(name).long(name).value_name(unit).help(help.to_owned())
    };
    let file = |name, help| flag(name, "file", help).value_parser(home::path());
    let seconds = format!("How long to sample, {} to {}.", SECONDS.start(), SECONDS.end());
    let hz = format!("Samples per second of CPU time, {} to {}.", HZ.start(), HZ.end());
    Command::new("profile").about("Fetch a CPU flame graph (SVG) from a running node").args([
        flag("node", "address", "Admin address of the node (its setting 'admin').")
            .required_unless_present("input")
            .value_parser(value_parser!(SocketAddr)),
        flag("seconds", "s", &seconds).default_value("10").value_parser(value_parser!(u64).range(SECONDS)),
        flag("hz", "rate", &hz).default_value("99").value_parser(value_parser!(u64).range(HZ)),
        Arg::new("system")
            .long("system")
            .help("Include time in shared libraries, and so in system calls. A static binary always includes libc.")
            .action(ArgAction::SetTrue),
        flag("format", "format", "A flame graph, folded stacks, or addresses for a later --input.")
            .default_value("svg")
            .value_parser(Format::ALL.map(Format::name)),
        file("output", "Output file. [default: flamegraph.svg, or with the extension of --format]"),
        file("input", "Render this raw profile instead of sampling a node; - is standard input.")
            .conflicts_with_all(NODE_FLAGS),
        file("binary", "The node's build of violet, for symbols; best with debug information. [default: this program]"),
        file("admin-token-file", "File with the admin token, if the node requires one."),
        file("tls-ca-file", "Use TLS, and trust the CAs in this PEM file."),
        file("tls-cert-file", "PEM file with a client certificate, if the node requires one.")
            .requires_all(["tls-ca-file", "tls-key-file"]),
        file("tls-key-file", "PEM file with the key of --tls-cert-file.").requires("tls-cert-file"),
        flag("tls-server-name", "name", "Name in the node's certificate. [default: the IP address of --node]")
            .requires("tls-ca-file"),
        flag(CHILD_FLAG, "bytes", "Answer the parent node, with this much memory for debug information.")
            .value_parser(value_parser!(u64))
            .requires("input")
            .hide(true),
    ])
}

pub fn run(matches: &ArgMatches) -> Result<ExitCode, Failure> {
    let path = |name| matches.get_one::<PathBuf>(name).map(PathBuf::as_path);
    let format = matches.get_one::<String>("format").and_then(|name| Format::named(name));
    let format = format.expect("clap allows only the names of formats");
    let profile = match (path("input"), matches.get_one::<u64>(CHILD_FLAG)) {
        (Some(input), Some(debug_bytes)) => {
            let (answer, mut stdout) =
                (profile::answer_node(&read(input)?, format, *debug_bytes)?, io::stdout());
            stdout.write_all(&answer).and_then(|()| stdout.flush())?;
            return Ok(ExitCode::SUCCESS);
        }
        (Some(input), None) => render(&read(input)?, format, path("binary"))?,
        (None, _) => take(&endpoint(matches)?, &query(matches, format), path("binary"))?,
    };
    let output =
        path("output").map_or_else(|| Path::new("flamegraph").with_extension(format.name()), Path::to_owned);
    std::fs::write(&output, profile.body).map_err(|error| Failure::File(output.clone(), error))?;
    if let Some(warning) = profile.warning {
        eprintln!("violet: warning: {warning}");
    }
    println!("{}", output.display());
    Ok(ExitCode::SUCCESS)
}

fn query(matches: &ArgMatches, format: Format) -> Query {
    let number = |name| *matches.get_one::<u64>(name).expect("the flag has a default");
    let with_system = matches.get_flag("system");
    Query { seconds: number("seconds"), hz: number("hz"), format, with_system, build: None }
}

fn endpoint(matches: &ArgMatches) -> Result<Endpoint, Failure> {
    let path = |name| matches.get_one::<PathBuf>(name).cloned();
    let token = path("admin-token-file").map(|file| access::word("admin-token-file", &file)).transpose()?;
    let endpoint = Endpoint::new(*matches.get_one("node").expect("it is required without --input"), token);
    let Some(cas) = path("tls-ca-file") else { return Ok(endpoint) };
    let identity = path("tls-cert-file").zip(path("tls-key-file"));
    Ok(endpoint.with_tls(&TlsFiles {
        cas,
        identity,
        server_name: matches.get_one("tls-server-name").cloned(),
    })?)
}

/// Asks for addresses first. A node of another build or an earlier release refuses that at once, and is then asked to
/// resolve the symbols itself.
fn take(endpoint: &Endpoint, query: &Query, binary: Option<&Path>) -> Result<Profile, Failure> {
    let build = match binary {
        Some(binary) => Some(profile::build_id(binary).ok_or_else(|| Failure::NoBuildId(binary.into()))?),
        None => profile::build_id(&profile::own_program()),
    };
    if query.format == Format::Raw || build.is_none() {
        return Ok(endpoint.fetch(query)?);
    }
    match endpoint.fetch(&Query { format: Format::Raw, build, ..query.clone() }) {
        Ok(raw) => render(&Raw::parse(&String::from_utf8_lossy(&raw.body))?, query.format, binary),
        Err(FetchError::BadQuery { .. }) if binary.is_none() => Ok(endpoint.fetch(query)?),
        Err(error) => Err(error.into()),
    }
}

fn read(input: &Path) -> Result<Raw, Failure> {
    let bytes =
        text::read_bytes(input, Raw::BYTES_MAX).map_err(|error| Failure::File(input.into(), error))?;
    Ok(Raw::parse(&String::from_utf8_lossy(&bytes))?)
}

fn render(raw: &Raw, format: Format, binary: Option<&Path>) -> Result<Profile, Failure> {
    if let Some(binary) = binary {
        std::fs::metadata(binary).map_err(|error| Failure::File(binary.into(), error))?;
    }
    Ok(profile::render(raw, format, Some(binary.unwrap_or(&profile::own_program())), u64::MAX)?)
}
