//! `violet-testbed inventory`: shows, checks, imports and exports inventories.

use super::{Host, Inventory, ansible, args, import};
use anyhow::{Context, Result, anyhow, bail};
use clap::{Arg, ArgMatches, Command, value_parser};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use violet_cli_support::machine::{is_elsewhere, is_loopback};
use violet_cli_support::text;

/// The size limit of a file to import.
const IMPORT_BYTES_MAX: usize = 64 << 20;

/// The example inventory in `--help`.
const EXAMPLE: &str = r#"An inventory is a TOML file. Only name and host are required; [defaults] sets
other keys for all hosts:

  [defaults]
  user = "me"                       # also identity = "FILE", ssh_port = 22;
                                    # if unset, your ssh configuration applies
  dir = "violet"                    # on the host: relative to the home
                                    # directory, or absolute
  node_port = 4410                  # UDP and TCP
  ssh_options = ["StrictHostKeyChecking=accept-new"]

  [node]                            # settings for all nodes
  gossip = "wan"                    # or "lan"
  settings = { replicas = 3 }

  [[host]]
  name = "fra1"
  host = "fra1.example.org"         # as passed to ssh
  node_address = "203.0.113.7"      # address that other nodes connect to, if
                                    # different from 'host'
  site = "frankfurt"                # also region, provider, labels = ["x"],
                                    # cores, memory_mib"#;

/// Defines the subcommand and its arguments.
#[must_use]
pub fn command() -> Command {
    let file = |help: &'static str| {
        Arg::new("file").value_name("file").help(help).required(true).value_parser(value_parser!(PathBuf))
    };
    Command::new("inventory")
        .about("Show, check, import or export the host inventory")
        .after_help(EXAMPLE)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(Command::new("show").about("Print the hosts as a table").args(args()))
        .subcommand(
            Command::new("check")
                .about("Validate the inventory and resolve every host's address")
                .args(args()),
        )
        .subcommand(
            Command::new("import")
                .about("Convert a host list or another tool's output to an inventory, on standard output or in --output")
                .arg(
                    Arg::new("from")
                        .long("from")
                        .value_name("kind")
                        .help(import::HELP)
                        .default_value("list")
                        .value_parser(import::KINDS),
                )
                .arg(
                    Arg::new("output")
                        .long("output")
                        .short('o')
                        .value_name("file")
                        .help("Output file; an existing file is not overwritten.")
                        .value_parser(value_parser!(PathBuf)),
                )
                .arg(Arg::new("user").long("user").value_name("name").help(
                    "SSH user for hosts that have none. For CloudLab, selects one of several \
                     logins (default: $USER).",
                ))
                .arg(file("Input file; '-' is standard input.")),
        )
        .subcommand(
            Command::new("export")
                .about("Print the hosts in another tool's format")
                .arg(
                    Arg::new("ansible")
                        .long("ansible")
                        .help("Print an Ansible inventory (INI).")
                        .required(true)
                        .action(clap::ArgAction::SetTrue),
                )
                .args(args()),
        )
}

/// Runs the sub-command.
///
/// # Errors
/// One line: an unreadable or wrong file, or one that exists and would be overwritten.
pub fn run(matches: &ArgMatches) -> Result<ExitCode> {
    match matches.subcommand() {
        Some(("show", matches)) => print!("{}", table(&Inventory::from_matches(matches)?)),
        Some(("check", matches)) => return check(&Inventory::from_matches(matches)?),
        Some(("import", matches)) => return import(matches),
        Some(("export", matches)) => print!("{}", ansible::text(&Inventory::from_matches(matches)?)),
        _ => unreachable!("clap demands one of the sub-commands above"),
    }
    Ok(ExitCode::SUCCESS)
}

fn import(matches: &ArgMatches) -> Result<ExitCode> {
    let kind = matches.get_one::<String>("from").expect("the flag has a default");
    let file = matches.get_one::<PathBuf>("file").expect("the argument is required");
    let text = text::read(file, IMPORT_BYTES_MAX).map_err(anyhow::Error::msg)?;
    let named = matches.get_one::<String>("user");
    let user = named.cloned().or_else(|| std::env::var("USER").ok());
    let fail = |error: String| format!("{}: {}", file.display(), text::shown(&error));
    let imported =
        import::import(kind, &text, user.as_deref()).map_err(|error| anyhow!(fail(format!("{error:#}"))))?;
    for note in &imported.notes {
        eprintln!("{}", fail(note.clone()));
    }
    for name in &imported.unreachable {
        eprintln!("{}: skipped: no usable address", text::shown(name));
    }
    let mut hosts = imported.hosts;
    if hosts.is_empty() {
        bail!(fail(format!("no hosts found: {}", import::wanted(kind))));
    }
    // A CloudLab manifest lists the valid logins, so there `--user` only selects among them.
    for host in hosts.iter_mut().filter(|host| kind != "cloudlab" && host.user.is_none()) {
        host.user = named.cloned();
    }
    let inventory = Inventory { path: file.clone(), gossip: None, settings: Default::default(), hosts };
    let written = inventory.to_toml();
    // Imported data may be invalid as an inventory, for example with duplicate names. It is written anyway, for the
    // user to fix.
    let is_good = match super::read::parse(matches.get_one::<PathBuf>("output").unwrap_or(file), &written) {
        Ok(_) => true,
        Err(error) => {
            eprintln!("violet-testbed inventory: needs a manual fix: {error:#}");
            false
        }
    };
    match matches.get_one::<PathBuf>("output") {
        None => print!("{written}"),
        Some(path) => {
            use std::io::Write as _;
            let mut output = std::fs::File::create_new(path).with_context(|| path.display().to_string())?;
            output.write_all(written.as_bytes()).with_context(|| path.display().to_string())?;
            println!("{}: {} hosts", path.display(), inventory.hosts.len());
        }
    }
    Ok(ExitCode::from(u8::from(!(is_good && imported.unreachable.is_empty()))))
}

fn check(inventory: &Inventory) -> Result<ExitCode> {
    let wrong: Vec<_> = inventory.hosts.iter().filter_map(|host| host.node().err()).collect();
    for error in &wrong {
        eprintln!("{error:#}");
    }
    let loopback = loopback_hosts(inventory);
    for line in &loopback {
        eprintln!("{line}");
    }
    let sites: std::collections::BTreeSet<_> =
        inventory.hosts.iter().filter_map(|host| host.site.as_ref()).collect();
    println!(
        "{}: {} hosts, {} sites, {} without an address",
        inventory.path.display(),
        inventory.hosts.len(),
        sites.len(),
        wrong.len() + loopback.len()
    );
    Ok(ExitCode::from(u8::from(!(wrong.is_empty() && loopback.is_empty()))))
}

/// One line per host whose node would have a loopback address, although another host is not this machine.
fn loopback_hosts(inventory: &Inventory) -> Vec<String> {
    let nodes: Vec<_> = inventory.hosts.iter().filter_map(|host| Some((host, host.node().ok()?))).collect();
    let Some((other, _)) = nodes.iter().find(|(_, address)| is_elsewhere(*address)) else {
        return Vec::new();
    };
    let line = |(host, address): &(&Host, SocketAddr)| {
        let cause = match host.node_address.is_none() && host.host.parse::<IpAddr>().is_err() {
            true => format!(": '{}' resolves to it, usually because of a line in /etc/hosts", host.host),
            false => String::new(),
        };
        format!(
            "host {}: {address} is loopback, so host {} on another machine cannot reach it{cause}; give the host a \
             node_address that the others reach",
            host.name, other.name
        )
    };
    nodes.iter().filter(|(_, address)| is_loopback(*address)).map(line).collect()
}

fn table(inventory: &Inventory) -> String {
    let mut rows = vec![
        ["name", "ssh", "node", "site", "region", "provider", "cores", "MiB", "labels"].map(str::to_owned),
    ];
    rows.extend(inventory.hosts.iter().map(row));
    aligned(&rows)
}

fn row(host: &Host) -> [String; 9] {
    let text = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".into());
    let user = host.user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
    let port = host.ssh_port.map(|port| format!(":{port}")).unwrap_or_default();
    let address = host.node_address.map_or_else(|| host.host.clone(), |address| address.to_string());
    [
        host.name.clone(),
        format!("{user}{}{port}", host.host),
        format!("{address}:{}", host.node_port),
        text(&host.site),
        text(&host.region),
        text(&host.provider),
        host.cores.map_or_else(|| "-".into(), |cores| cores.to_string()),
        host.memory_mib.map_or_else(|| "-".into(), |memory| memory.to_string()),
        host.labels.join(","),
    ]
}

/// Rows of cells as lines with columns of even width.
pub fn aligned<const N: usize>(rows: &[[String; N]]) -> String {
    // Cells come from users' files, so they are sanitized for the terminal.
    let rows: Vec<[String; N]> =
        rows.iter().map(|row| row.each_ref().map(|cell| text::shown(cell))).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..N).map(width).collect();
    let mut out = String::new();
    for row in rows {
        let cells: Vec<String> =
            row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        out.push_str(cells.join("  ").trim_end());
        out.push('\n');
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn the_example_in_the_help_is_an_inventory() {
        let (_, text) = EXAMPLE.split_once("\n\n").unwrap();
        let inventory = super::super::read::parse(Path::new("i.toml"), text).unwrap();
        assert_eq!(inventory.hosts[0].site.as_deref(), Some("frankfurt"));
    }

    #[test]
    fn a_loopback_host_fails_the_check_only_beside_another_machine() {
        let check = |other: &str| {
            let text = format!("[[host]]\nname='a'\nhost='localhost'\n[[host]]\nname='b'\nhost='{other}'");
            let inventory = super::super::read::parse(Path::new("i.toml"), &text).unwrap();
            (check(&inventory).unwrap(), loopback_hosts(&inventory).concat())
        };
        assert_eq!(check("127.0.0.2"), (ExitCode::SUCCESS, String::new()));
        let (status, text) = check("203.0.113.2");
        assert!(status == ExitCode::FAILURE && text.contains("'localhost' resolves to it"), "{text}");
    }
}
