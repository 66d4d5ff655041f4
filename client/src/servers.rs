//! Parses server lists: either `HOST:PORT[,HOST:PORT...]`, or a file (`-` for standard input) with one
//! `HOST:PORT` and an optional site per line.
//!
//! If no line in a file has a port, all servers use [`DEFAULT_PORT`]. UTF-16, any line ends, trailing whitespace,
//! blank lines and `#` comments are allowed. An invalid line is an error that gives the line number. Entries keep
//! their order and spelling, and IP addresses are not deduplicated. An IPv4 address is four decimal numbers, also with leading
//! zeros. The Python and Java clients follow the same rules: `tests/languages/server_lists.txt` has the shared cases.
//!
//! A host name stands for all of its addresses of one [`Family`], in ascending order, except those that another
//! entry provides. [`find`], [`load`] and [`ServerList`] probe the servers of names that have both families, for up to
//! 0.5 s. [`find`] and [`find_in_file`] skip and report hosts that do not resolve; [`load`] and the other
//! parsers reject the whole list. They resolve names once; a [`ServerList`] keeps them for later lookups.

pub(crate) mod list;
mod probe;

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::Path;

pub use list::ServerList;
use violet_cli_support::text;

/// The port used when a server file specifies none.
pub const DEFAULT_PORT: u16 = 4410;
/// The size limit of a server file, enough for thousands of servers with long names.
const FILE_BYTES_MAX: usize = 4 << 20;

/// One address of an entry in a server list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// The name as written in the list.
    pub name: String,
    /// The resolved address.
    pub address: SocketAddr,
    /// The site from the file's second column, if any.
    pub site: Option<String>,
}

/// A server list in which some hosts may be unresolved.
#[derive(Debug)]
pub struct Found {
    /// The resolved servers. Only [`find_in_file_for`] returns none.
    pub servers: Vec<Server>,
    /// One [`ServersError::Entry`] per unresolved host.
    pub unknown: Vec<ServersError>,
}

/// The address family to use for a host name that has both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// IPv4. Clients use it unless servers answer only on IPv6.
    V4,
    /// IPv6.
    V6,
}

impl Family {
    /// Keeps the addresses of this family, or all if there is none, sorted and without duplicates.
    fn select(self, mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let is_preferred = |address: &SocketAddr| address.is_ipv4() == (self == Self::V4);
        if addresses.iter().any(is_preferred) {
            addresses.retain(is_preferred);
        }
        addresses.sort_unstable();
        addresses.dedup();
        addresses
    }
}

/// A well-formed `HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Endpoint {
    host: String,
    port: u16,
}

impl Endpoint {
    fn is_name(&self) -> bool {
        // An IPv6 address may have a zone, which `IpAddr` does not parse.
        !self.host.contains(':') && self.host.parse::<IpAddr>().is_err()
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// Why a server list could not be loaded.
#[derive(Debug)]
pub enum ServersError {
    /// The file cannot be read.
    Unreadable {
        /// The file's path.
        path: String,
        /// The underlying error.
        source: io::Error,
    },
    /// There is no such file, and it does not look like `HOST:PORT` either.
    NeitherFileNorServer(String),
    /// The list is empty.
    Empty {
        /// The file's path; `None` for a list on the command line.
        path: Option<String>,
    },
    /// An entry is invalid or does not resolve.
    Entry {
        /// The file's path and the line's number, counted from 1; `None` on the command line.
        place: Option<(String, usize)>,
        /// The entry as written.
        text: String,
        /// What is wrong with it.
        reason: String,
    },
}

impl fmt::Display for ServersError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = match self {
            Self::Unreadable { path, source } => format!("cannot read server list {path}: {source}"),
            Self::NeitherFileNorServer(text) => {
                format!("\"{text}\" is neither an existing file nor HOST:PORT")
            }
            Self::Empty { path: Some(path) } => format!("server list {path} has no servers in it"),
            Self::Empty { path: None } => "the server list is empty".to_owned(),
            Self::Entry { place: Some((path, line)), text, reason } => {
                format!("{path} line {line}: \"{text}\": {reason}")
            }
            Self::Entry { place: None, text, reason } => format!("server \"{text}\": {reason}"),
        };
        f.write_str(&text::shown(&message))
    }
}

impl std::error::Error for ServersError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Unreadable { source, .. } => Some(source),
            Self::NeitherFileNorServer(_) | Self::Empty { .. } | Self::Entry { .. } => None,
        }
    }
}

/// Loads a non-empty server list. `given` is an existing file, `-`, or `HOST:PORT[,HOST:PORT...]`.
///
/// # Errors
/// A [`ServersError`] with the cause and location.
pub fn load(given: &str) -> Result<Vec<Server>, ServersError> {
    all(find(given)?)
}

/// Like [`load`], but skips hosts that do not resolve.
///
/// # Errors
/// If the list is unreadable, invalid or empty, or no host resolves.
pub fn find(given: &str) -> Result<Found, ServersError> {
    parse(given, &look_up)?.some()
}

fn parse(given: &str, look_up: LookUp<'_>) -> Result<Parsed, ServersError> {
    let mut parsed = if Path::new(given).exists() || text::is_input(Path::new(given)) {
        parse_lines(given, &read_file(Path::new(given))?, None, look_up)?
    } else if given.is_empty() || given.contains(':') {
        parse_inline(given, None, look_up)?
    } else {
        return Err(ServersError::NeitherFileNorServer(given.to_owned()));
    };
    probe::choose_family(&mut parsed.hosts);
    Ok(parsed)
}

/// Returns the servers, or fails if any host did not resolve.
fn all(found: Found) -> Result<Vec<Server>, ServersError> {
    found.unknown.into_iter().next().map_or(Ok(found.servers), Err)
}

/// Reads a server file. Invalid UTF-8 is replaced, so it is harmless in comments.
///
/// # Errors
/// [`ServersError::Unreadable`] if the file cannot be read, exceeds 4 MiB or is invalid UTF-16.
pub fn read_file(path: &Path) -> Result<String, ServersError> {
    let unreadable = |source| ServersError::Unreadable { path: path.display().to_string(), source };
    let bytes = text::read_bytes(path, FILE_BYTES_MAX).map_err(unreadable)?;
    let bytes = match bytes[..] {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => bytes,
        _ => String::from_utf8_lossy(&bytes).into_owned().into_bytes(),
    };
    text::decode(bytes).map_err(|why| unreadable(io::Error::new(io::ErrorKind::InvalidData, why)))
}

/// Parses the text of a server file; `path` is only for messages.
///
/// # Errors
/// [`ServersError`] names the first bad line.
pub fn parse_file(path: &str, text: &str) -> Result<Vec<Server>, ServersError> {
    all(find_in_file(path, text)?)
}

/// Like [`parse_file`], but skips hosts that do not resolve.
///
/// # Errors
/// If the list is invalid or empty, or no host resolves.
pub fn find_in_file(path: &str, text: &str) -> Result<Found, ServersError> {
    parse_lines(path, text, None, &look_up)?.some()
}

/// Like [`find_in_file`], but prefers addresses of `family`, and succeeds even if no host resolves.
///
/// # Errors
/// If the list is invalid or empty.
pub fn find_in_file_for(path: &str, text: &str, family: Family) -> Result<Found, ServersError> {
    Ok(parse_lines(path, text, Some(family), &look_up)?.found())
}

/// The addresses of each entry of a file in their order, or why it does not resolve.
///
/// # Errors
/// If the list is invalid or empty.
#[doc(hidden)]
pub fn find_each(path: &str, text: &str) -> Result<Vec<Result<Vec<SocketAddr>, ServersError>>, ServersError> {
    let Parsed { hosts, mut unknown } = parse_lines(path, text, None, &look_up)?;
    let found = |host: Host| match host.addresses.is_empty() {
        true => Err(unknown.remove(0)),
        false => Ok(Family::V4.select(host.addresses)),
    };
    Ok(hosts.into_iter().map(found).collect())
}

fn parse_lines(
    path: &str,
    text: &str,
    family: Option<Family>,
    look_up: LookUp<'_>,
) -> Result<Parsed, ServersError> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    // One line without a port among others is a mistake.
    let has_ports = text.lines().any(|line| line.split('#').next().is_some_and(|entry| entry.contains(':')));
    let lines = text.lines().enumerate().filter_map(|(index, line)| {
        let entry = line.split('#').next().unwrap_or_default().trim();
        let place = || Some((path.to_owned(), index + 1));
        (!entry.is_empty()).then(|| (with_site(entry, has_ports), place(), line.trim()))
    });
    gather(lines, Some(path), family, look_up)
}

/// Parses `HOST:PORT[,HOST:PORT...]`.
///
/// # Errors
/// [`ServersError`] names the first bad entry.
pub fn parse_list(text: &str) -> Result<Vec<Server>, ServersError> {
    parse_list_for(text, Family::V4)
}

/// Like [`parse_list`], but prefers addresses of `family`.
///
/// # Errors
/// [`ServersError`] names the first bad entry.
pub fn parse_list_for(text: &str, family: Family) -> Result<Vec<Server>, ServersError> {
    all(parse_inline(text, Some(family), &look_up)?.found())
}

fn parse_inline(text: &str, family: Option<Family>, look_up: LookUp<'_>) -> Result<Parsed, ServersError> {
    let entries = text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
    gather(entries.map(|entry| (Host::parse(entry, entry), None, entry)), None, family, look_up)
}

/// A well-formed entry of a list.
#[derive(Clone, Debug)]
struct Host {
    name: String,
    endpoint: Endpoint,
    site: Option<String>,
    /// Of both families; empty until it resolves.
    addresses: Vec<SocketAddr>,
    /// The family to use if it has both. Until that is known, IPv4 is used.
    family: Option<Family>,
}

impl Host {
    fn parse(name: &str, endpoint: &str) -> Result<Self, String> {
        Ok(Self {
            name: name.to_owned(),
            endpoint: parse_endpoint(endpoint)?,
            site: None,
            addresses: Vec::new(),
            family: None,
        })
    }
}

/// A non-empty list after its first round of lookups.
struct Parsed {
    hosts: Vec<Host>,
    unknown: Vec<ServersError>,
}

impl Parsed {
    fn found(self) -> Found {
        Found { servers: servers_of(&self.hosts), unknown: self.unknown }
    }

    /// Returns the result of the lookups, or fails if no host resolved.
    fn some(self) -> Result<Found, ServersError> {
        let mut found = self.found();
        if found.servers.is_empty() { Err(found.unknown.remove(0)) } else { Ok(found) }
    }
}

/// A parsed entry or its error, its file and line number if any, and its text.
type Line<'a> = (Result<Host, String>, Option<(String, usize)>, &'a str);
type LookUp<'a> = &'a dyn Fn(&str, u16) -> io::Result<Vec<SocketAddr>>;

fn gather<'a>(
    lines: impl Iterator<Item = Line<'a>>,
    path: Option<&str>,
    family: Option<Family>,
    look_up: LookUp<'_>,
) -> Result<Parsed, ServersError> {
    let (mut hosts, mut unknown) = (Vec::new(), Vec::new());
    for (host, place, text) in lines {
        let error = |reason| ServersError::Entry { place: place.clone(), text: text.to_owned(), reason };
        let mut host = Host { family, ..host.map_err(error)? };
        match look_up(&host.endpoint.host, host.endpoint.port) {
            Ok(addresses) if addresses.is_empty() => unknown.push(error("the host has no address".into())),
            Ok(addresses) => host.addresses = addresses,
            Err(why) => unknown.push(error(format!("cannot look up the host: {why}"))),
        }
        hosts.push(host);
    }
    if hosts.is_empty() {
        return Err(ServersError::Empty { path: path.map(str::to_owned) });
    }
    Ok(Parsed { hosts, unknown })
}

/// One server per address. A name yields only those that no IP address and no earlier name provides.
fn servers_of(hosts: &[Host]) -> Vec<Server> {
    let literals = hosts.iter().filter(|host| !host.endpoint.is_name());
    let mut listed: BTreeSet<SocketAddr> = literals.flat_map(|host| &host.addresses).copied().collect();
    let mut servers = Vec::new();
    for Host { name, endpoint, site, addresses, family } in hosts {
        let addresses = family.unwrap_or(Family::V4).select(addresses.clone());
        let kept = addresses.iter().filter(|address| !endpoint.is_name() || listed.insert(**address));
        servers.extend(kept.map(|&address| Server { name: name.clone(), address, site: site.clone() }));
    }
    servers
}

/// Asks the system's resolver.
fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    Ok((host, port).to_socket_addrs()?.collect())
}

/// Takes a line of a file apart: `HOST:PORT`, and a site if there is a second column.
fn with_site(line: &str, has_ports: bool) -> Result<Host, String> {
    let mut columns = line.split_whitespace();
    let (name, site) = (columns.next().unwrap_or_default(), columns.next());
    if columns.next().is_some() || site.is_some_and(|site| site.contains(':')) {
        return Err("write one HOST:PORT and at most one SITE (without a colon)".into());
    }
    let host = match has_ports {
        true => Host::parse(name, name)?,
        false => Host::parse(name, &format!("{name}:{DEFAULT_PORT}"))?,
    };
    Ok(Host { site: site.map(str::to_owned), ..host })
}

fn parse_endpoint(entry: &str) -> Result<Endpoint, String> {
    let (host, port) =
        entry.rsplit_once(':').filter(|_| !entry.ends_with(']')).ok_or("no port; write HOST:PORT")?;
    let port = match port.parse::<u16>() {
        Ok(number) if 0 < number && !port.starts_with('+') => number,
        _ => return Err(format!("port \"{port}\" is not a number from 1 to 65535")),
    };
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let host = match bracketed {
        Some(host) => host,
        None if host.contains(':') => return Err("an IPv6 address needs brackets: [ADDRESS]:PORT".into()),
        None => host,
    };
    if host.is_empty() || host.contains(char::is_whitespace) {
        return Err("no host; write one HOST:PORT".into());
    }
    let advice = "write a name, or an IPv4 address as four decimal numbers";
    let host = canonical_host(host).ok_or_else(|| format!("\"{host}\" is not a valid host; {advice}"))?;
    Ok(Endpoint { host: unicast_host(host)?, port })
}

/// Refuses an IP address that names no single machine, and unmaps an IPv4-mapped one, so that a node has one spelling.
fn unicast_host(host: String) -> Result<String, &'static str> {
    let address = host.split('%').next().unwrap_or_default();
    match address.parse().map(|ip: IpAddr| ip.to_canonical()) {
        Ok(ip) if ip.is_multicast() || ip == Ipv4Addr::BROADCAST => {
            Err("a multicast or broadcast address is no server; write the address of one node")
        }
        Ok(IpAddr::V6(ip)) if ip.is_unicast_link_local() && address == host => {
            Err("a link-local address needs a zone: [ADDRESS%INTERFACE]:PORT")
        }
        Ok(IpAddr::V4(ip)) if address == host => Ok(ip.to_string()),
        Ok(_) | Err(_) => Ok(host),
    }
}

/// Drops the leading zeros of an IPv4 address, which the resolver reads as octal. Returns `None` for other numeric
/// forms, such as `127.1` and `0x7f000001`, and for control characters.
fn canonical_host(host: &str) -> Option<String> {
    if text::shown(host) != host {
        return None;
    }
    let is_number = |part: &str| match part.strip_prefix("0x").or_else(|| part.strip_prefix("0X")) {
        Some(digits) => digits.bytes().all(|digit| digit.is_ascii_hexdigit()),
        None => part.bytes().all(|digit| digit.is_ascii_digit()),
    };
    // An IPv6 address may end in an IPv4 one.
    let (prefix, tail) = host.split_at(host.rfind(':').map_or(0, |colon| colon + 1));
    if !tail.split('.').all(is_number) || (!prefix.is_empty() && !tail.contains('.')) {
        return Some(host.to_owned());
    }
    let octets = tail.split('.').map(|part| part.parse().ok().filter(|_| part.len() <= 3));
    let octets: [u8; 4] = octets.collect::<Option<Vec<u8>>>()?.try_into().ok()?;
    let ip = Ipv4Addr::from(octets);
    (octets[0] != 0 || ip.is_unspecified()).then(|| format!("{prefix}{ip}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::{Expect, expect};

    fn check(parsed: Result<Vec<Server>, ServersError>, expected: Expect) {
        let text = match parsed {
            Ok(servers) => servers.iter().map(|s| format!("{s} = {}\n", s.address)).collect(),
            Err(error) => format!("{error}\n"),
        };
        expected.assert_eq(&text);
    }

    #[test]
    fn a_file_of_names_alone_has_the_usual_port_and_one_without_among_others_is_a_mistake() {
        check(
            parse_file("s.txt", "127.0.0.1\t\n# x: y\n127.0.0.2 eu\r\n"),
            expect![[r#"
                127.0.0.1 = 127.0.0.1:4410
                127.0.0.2 = 127.0.0.2:4410
            "#]],
        );
        check(
            parse_file("s.txt", "127.0.0.1:1\n127.0.0.2\n"),
            expect![[r#"
                s.txt line 2: "127.0.0.2": no port; write HOST:PORT
            "#]],
        );
    }

    #[test]
    fn files_of_all_kinds() {
        let text = "\u{feff}# the first one is never killed\r\n127.0.0.1:4001\r\n\r\n  127.0.0.2:4002  \n\
                    [::1]:4003\t# spare\n127.0.0.1:4001";
        check(
            parse_file("list.txt", text),
            expect![[r#"
                127.0.0.1:4001 = 127.0.0.1:4001
                127.0.0.2:4002 = 127.0.0.2:4002
                [::1]:4003 = [::1]:4003
                127.0.0.1:4001 = 127.0.0.1:4001
            "#]],
        );
    }

    #[test]
    fn a_name_is_looked_up() {
        check(
            parse_list("localhost:4001"),
            expect![[r#"
                localhost:4001 = 127.0.0.1:4001
            "#]],
        );
    }

    fn resolved(list: &str, family: Family) -> Result<Vec<Server>, ServersError> {
        let lines = list.split(',').map(|text| (with_site(text, true), None, text));
        let look_up = |host: &str, port| {
            let ips = match host {
                "all" => vec!["10.0.0.3", "fd00::1", "10.0.0.1", "10.0.0.2", "10.0.0.1"],
                "one" => vec!["10.0.0.1"],
                ip => vec![ip],
            };
            Ok(ips.iter().map(|ip| SocketAddr::new(ip.parse().unwrap(), port)).collect())
        };
        all(gather(lines, None, Some(family), &look_up)?.found())
    }

    #[test]
    fn a_name_stands_for_all_its_addresses_that_no_other_entry_provides() {
        check(
            resolved("one:1,all:1,all:1,10.0.0.2:1,10.0.0.2:1,one:2", Family::V4),
            expect![[r#"
                one:1 = 10.0.0.1:1
                all:1 = 10.0.0.3:1
                10.0.0.2:1 = 10.0.0.2:1
                10.0.0.2:1 = 10.0.0.2:1
                one:2 = 10.0.0.1:2
            "#]],
        );
    }

    #[test]
    fn a_name_yields_one_family_in_ascending_order() {
        check(
            resolved("all:1", Family::V4),
            expect![[r#"
                all:1 = 10.0.0.1:1
                all:1 = 10.0.0.2:1
                all:1 = 10.0.0.3:1
            "#]],
        );
        check(
            resolved("all:1,one:1", Family::V6),
            expect![[r#"
                all:1 = [fd00::1]:1
                one:1 = 10.0.0.1:1
            "#]],
        );
    }

    #[test]
    fn a_node_may_start_while_no_name_resolves() {
        let found = find_in_file_for("list.txt", "gone.example.invalid:1", Family::V4).unwrap();
        assert_eq!((found.servers.len(), found.unknown.len()), (0, 1));
        assert!(find_in_file_for("list.txt", "# comment", Family::V4).is_err());
    }

    #[test]
    fn one_name_that_is_gone_does_not_take_the_others_with_it() {
        let text = "127.0.0.1:33001\ngone.example.invalid:33002\n";
        let found = find_in_file("list.txt", text).expect("one is there");
        let [unknown] = &found.unknown[..] else { panic!("{found:?}") };
        let unknown = unknown.to_string();
        assert!(
            unknown.starts_with("list.txt line 2: \"gone.example.invalid:33002\": cannot look up the host"),
            "{unknown}"
        );
        assert_eq!(found.servers.len(), 1);
        assert_eq!(parse_file("list.txt", text).expect_err("not all are there").to_string(), unknown);
        assert!(find("gone.example.invalid:1").is_err(), "none is there");
        assert!(find("127.0.0.1:1,127.0.0.1").is_err(), "badly written");
    }

    #[test]
    fn lists_on_a_command_line() {
        check(
            parse_list("127.0.0.1:4001, 127.0.0.1:4002,"),
            expect![[r#"
                127.0.0.1:4001 = 127.0.0.1:4001
                127.0.0.1:4002 = 127.0.0.1:4002
            "#]],
        );
    }

    #[test]
    fn bad_lines_are_named() {
        let bad = [
            "127.0.0.1",
            "127.0.0.1:",
            "127.0.0.1:0",
            "127.0.0.1:70000",
            "127.0.0.1:+1 x",
            ":4001",
            "::1:4001",
            "a b:4001",
            "1:4001",
            "127.0.0.1:4001 127.0.0.1:4002",
        ];
        let mut all = String::new();
        for line in bad {
            let error = parse_file("list.txt", &format!("127.0.0.1:4001\n\n{line}\n")).unwrap_err();
            all += &format!("{error}\n");
        }
        expect![[r#"
            list.txt line 3: "127.0.0.1": no port; write HOST:PORT
            list.txt line 3: "127.0.0.1:": port "" is not a number from 1 to 65535
            list.txt line 3: "127.0.0.1:0": port "0" is not a number from 1 to 65535
            list.txt line 3: "127.0.0.1:70000": port "70000" is not a number from 1 to 65535
            list.txt line 3: "127.0.0.1:+1 x": port "+1" is not a number from 1 to 65535
            list.txt line 3: ":4001": no host; write one HOST:PORT
            list.txt line 3: "::1:4001": an IPv6 address needs brackets: [ADDRESS]:PORT
            list.txt line 3: "a b:4001": write one HOST:PORT and at most one SITE (without a colon)
            list.txt line 3: "1:4001": "1" is not a valid host; write a name, or an IPv4 address as four decimal numbers
            list.txt line 3: "127.0.0.1:4001 127.0.0.1:4002": write one HOST:PORT and at most one SITE (without a colon)
        "#]]
        .assert_eq(&all);
    }

    #[test]
    fn nothing_is_an_error() {
        check(
            parse_file("list.txt", "\r\n# nobody\n"),
            expect![[r#"
                server list list.txt has no servers in it
            "#]],
        );
        check(
            load(""),
            expect![[r#"
                the server list is empty
            "#]],
        );
        check(
            load("no-such-file"),
            expect![[r#"
                "no-such-file" is neither an existing file nor HOST:PORT
            "#]],
        );
    }
}
