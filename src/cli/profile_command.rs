//! `violet profile`: takes a CPU profile of a node or a cluster, and resolves its symbols here if the same build is at hand.

mod costs;
mod fetch;
mod links;
mod sampling;
mod sidecar;
mod waits;

pub use fetch::FetchError;

use super::failure::Failure;
use super::{address, home};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use costs::Costs;
use fetch::{Endpoint, TlsFiles};
use sidecar::Sidecar;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use violet_cli_support::text;
use violet_server::admin::profile::{self, CHILD_FLAG, Format, HZ, Profile, Query, Raw, SECONDS};
use violet_startup::credentials::read_token;

/// The most nodes to profile with `--nodes`. Each takes a thread and a connection.
const NODES_MAX: usize = 512;
const LIST_BYTES_MAX: usize = 1 << 20;
/// The flags that need a running node.
const NODE_FLAGS: [&str; 7] = ["node", "nodes", "seconds", "hz", "system", "admin-token-file", "tls-ca-file"];

/// An admin address, and the host name that it was given by.
type Node = (SocketAddr, Option<String>);

pub fn command() -> Command {
    let flag = |name: &'static str, unit: &'static str, help: &str| {
        Arg::new(name).long(name).value_name(unit).help(help.to_owned())
    };
    let file = |name, help| flag(name, "file", help).value_parser(home::path());
    let seconds = format!("How long to sample, {} to {}.", SECONDS.start(), SECONDS.end());
    let hz = format!("Samples per second of CPU time, {} to {}.", HZ.start(), HZ.end());
    Command::new("profile").about("Fetch a CPU flame graph (SVG) from a running node or cluster").args([
        flag("node", "address", "Admin address of the node (its setting 'admin'). The profiles of several, separated by commas, are merged.")
            .required_unless_present_any(["input", "nodes"])
            .value_delimiter(',')
            .action(ArgAction::Append)
            .value_parser(parse_node),
        file("nodes", "File with one admin address per line, such as the admins.txt of 'violet cluster --admin-port'."),
        flag("seconds", "s", &seconds).default_value("10").value_parser(value_parser!(u64).range(SECONDS)),
        flag("hz", "rate", &hz).default_value("99").value_parser(value_parser!(u64).range(HZ)),
        Arg::new("system")
            .long("system")
            .help("Has no effect: time in system calls and shared libraries is always included.")
            .action(ArgAction::SetTrue),
        flag("format", "format", "A flame graph, folded stacks, addresses for a later --input, or a file for 'go tool pprof'. [default: by the extension of --output, or svg]")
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
        flag("tls-server-name", "name", "Name in the node's certificate. [default: the host of --node]")
            .requires("tls-ca-file"),
        flag(CHILD_FLAG, "bytes", "Answer the parent node, with this much memory for debug information.")
            .value_parser(value_parser!(u64))
            .requires("input")
            .hide(true),
        flag("subject", "text", "What was profiled, for the title of the flame graph. [default: the name of the file]")
            .requires("input"),
    ])
}

pub fn run(matches: &ArgMatches) -> Result<ExitCode, Failure> {
    let path = |name| matches.get_one::<PathBuf>(name).map(PathBuf::as_path);
    let format = matches.get_one::<String>("format").and_then(|name| Format::named(name));
    let format = format.or_else(|| format_of(path("output")?)).unwrap_or(Format::Svg);
    let output =
        path("output").map_or_else(|| Path::new("flamegraph").with_extension(format.name()), Path::to_owned);
    // A missing directory must not cost a profile that cannot be taken again.
    std::fs::metadata(output.with_file_name(".")).map_err(|error| Failure::File(output.clone(), error))?;
    let (mut costs, mut left_out) = (None, None);
    let read = |input: &Path| -> Result<Raw, Failure> {
        let mut raw = read(input)?;
        let file =
            input.file_name().filter(|name| *name != "-").map(|name| name.to_string_lossy().into_owned());
        raw.subject = matches.get_one("subject").cloned().or(file);
        Ok(raw)
    };
    let profile = match (path("input"), matches.get_one::<u64>(CHILD_FLAG)) {
        (Some(input), Some(debug_bytes)) => {
            let (answer, mut stdout) =
                (profile::answer_node(&read(input)?, format, *debug_bytes)?, io::stdout());
            stdout.write_all(&answer).and_then(|()| stdout.flush())?;
            return Ok(ExitCode::SUCCESS);
        }
        (Some(input), None) => render(&read(input)?, format, path("binary"))?,
        (None, _) => {
            let endpoints = addresses(matches)?.into_iter().map(|node| endpoint(matches, node));
            let endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
            let taken = sampling::take(&endpoints, &query(matches, format), path("binary"))?;
            costs = taken.costs;
            taken.left_out.iter().for_each(|why| eprintln!("violet: not in the profile: {why}"));
            let failure = Failure::NodesLeftOut { left_out: taken.left_out.len(), all: endpoints.len() };
            let Some(profile) = taken.profile else {
                print_tables(costs.as_ref());
                return Err(failure);
            };
            left_out = (!taken.left_out.is_empty()).then_some(failure);
            profile
        }
    };
    std::fs::write(&output, profile.body).map_err(|error| Failure::File(output.clone(), error))?;
    if let Some(warning) = profile.warning {
        eprintln!("violet: warning: {warning}");
    }
    // The costs of a partial profile are those of other nodes too.
    let sidecar = costs
        .as_ref()
        .filter(|_| left_out.is_none())
        .map(Costs::sidecar)
        .or_else(|| Sidecar::read(path("input")?));
    if let Some(Err(error)) = sidecar.map(|sidecar| sidecar.write(&output)) {
        eprintln!("violet: warning: {}: {error}", Sidecar::path(&output).display());
    }
    print_tables(costs.as_ref());
    println!("{}", output.display());
    left_out.map_or(Ok(ExitCode::SUCCESS), Err)
}

fn print_tables(costs: Option<&Costs>) {
    costs.iter().for_each(|costs| eprint!("{}By node:\n{}", costs.table(), costs.by_node()));
}

/// The format that a file's extension names.
fn format_of(file: &Path) -> Option<Format> {
    let name = file.file_name()?.to_str()?.to_lowercase();
    let is_pprof = [".pb.gz", ".pprof.gz", ".prof"].iter().any(|end| name.ends_with(end));
    if is_pprof { Some(Format::Pprof) } else { Format::named(name.rsplit_once('.')?.1) }
}

fn query(matches: &ArgMatches, format: Format) -> Query {
    let number = |name| *matches.get_one::<u64>(name).expect("the flag has a default");
    Query {
        seconds: number("seconds"),
        hz: number("hz"),
        format,
        with_system: true,
        with_time: true,
        build: None,
    }
}

fn parse_node(text: &str) -> Result<Node, String> {
    Ok((address::parse(text)?, address::host_name(text).map(str::to_owned)))
}

fn addresses(matches: &ArgMatches) -> Result<BTreeMap<SocketAddr, Option<String>>, Failure> {
    let mut all = BTreeMap::from_iter(matches.get_many::<Node>("node").into_iter().flatten().cloned());
    let Some(path) = matches.get_one::<PathBuf>("nodes") else { return Ok(all) };
    let list = text::read(path, LIST_BYTES_MAX).map_err(|reason| Failure::NodeList { reason })?;
    let invalid = |why: String| Failure::NodeList { reason: format!("{}: {why}", path.display()) };
    for (number, line) in (1..).zip(list.lines()) {
        let line = line.split('#').next().unwrap_or_default().trim();
        if !line.is_empty() {
            let (admin, name) = parse_node(line).map_err(|why| invalid(format!("line {number}: {why}")))?;
            all.insert(admin, name);
        }
    }
    (1..=NODES_MAX)
        .contains(&all.len())
        .then_some(all)
        .ok_or_else(|| invalid(format!("list 1 to {NODES_MAX} addresses")))
}

fn endpoint(matches: &ArgMatches, (admin, host_name): Node) -> Result<Endpoint, Failure> {
    let path = |name| matches.get_one::<PathBuf>(name).cloned();
    let mut warnings = Vec::new();
    let token = path("admin-token-file").map(|file| read_token(&file, &mut warnings)).transpose()?;
    warnings.iter().for_each(|line| crate::notice(line));
    let endpoint = Endpoint::new(admin, token);
    let Some(cas) = path("tls-ca-file") else { return Ok(endpoint) };
    let identity = path("tls-cert-file").zip(path("tls-key-file"));
    Ok(endpoint.with_tls(&TlsFiles {
        cas,
        identity,
        server_name: matches.get_one("tls-server-name").cloned().or(host_name),
    })?)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extension_names_the_format() {
        let formats =
            ["a.pprof", "b/a.pb.gz", "a.FOLDED", "a.txt", "raw"].map(|name| format_of(Path::new(name)));
        assert_eq!(formats, [Some(Format::Pprof), Some(Format::Pprof), Some(Format::Folded), None, None]);
    }
}
