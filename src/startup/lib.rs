//! Checks a node's settings before it starts, and reads its seed list, keys and certificates. Release builds do not optimise
//! this crate, so no request may wait for it.
//!
//! This file is the fail-fast validation of addresses, the seed list and the random seed.
//!
//! Invariant: a node on a non-loopback address, or with a client credential, never starts with the development key.

pub mod credentials;
pub mod loopback;
pub mod tls;

use credentials::{Role, Secrets};
use rand::TryRng;
use rand::rngs::{SysError, SysRng};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use violet_base::config::{Config, Durability, ItemConflict, OpenPort, StrictConflict, Values};
use violet_base::ids::Site;
use violet_base::peer::greeting::ClusterConfig;
use violet_base::time::Instant;
use violet_cli_support::machine::is_elsewhere;
use violet_client::servers::{self, Family, ServersError};
use violet_core::node::Boot;
use violet_core::node::Identity;
use violet_core::node::disk::new_log;
use violet_store::log::{Geometry, Space};
use violet_wire::bulk::key;

/// The log buffer's share of memory (one part in this many), and its bounds in bytes.
const LOG_SHARE: usize = 16;
const LOG_BYTES: (usize, usize) = (1 << 20, 64 << 20);
/// The smallest `disk-mib` with `backups`. The node's own log takes half of it.
const BACKUPS_DISK_MIB_MIN: u64 = 32;
/// The most addresses in the seed list.
const MEMBERS_MAX: usize = 4_096;

/// Why the addresses, keys or seed list cannot be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum BootError {
    #[error("listen: {0} is not reachable by other hosts; set advertise to a specific address")]
    Unspecified(SocketAddr),
    #[error("{address} cannot be a member's address, because it {problem}; use a plain unicast address")]
    UnusableAddress { address: SocketAddr, problem: &'static str },
    #[error("advertise: {advertise} is not of the same family as listen {listen}")]
    AdvertiseFamily { advertise: SocketAddr, listen: SocketAddr },
    #[error(
        "listen: {0} is not loopback, so cluster-key-file is needed; create one with 'violet keygen FILE', and give all nodes a copy"
    )]
    KeyRequired(SocketAddr),
    #[error(
        "{0} needs cluster-key-file, because the development key is public and permits everything; create a key with \
         `violet keygen FILE`, and add --cluster-key-file=FILE on all members"
    )]
    CredentialNeedsKey(&'static str),
    #[error(
        "{0}: this is the development key, which is public and permits everything; create a key with `violet keygen FILE`"
    )]
    DevelopmentKey(&'static str),
    #[error(transparent)]
    OpenPort(#[from] OpenPort),
    #[error(
        "{setting}: {address} selects an ephemeral port, which only a standalone node can use; set a fixed port"
    )]
    EphemeralPort { setting: &'static str, address: SocketAddr },
    #[error(
        "advertise: {advertise} and the listen address {listen} are different members in servers; list this node once"
    )]
    TwoIdentities { advertise: SocketAddr, listen: SocketAddr },
    #[error(transparent)]
    Loopback(#[from] loopback::Unreachable),
    #[error("durability: sync needs a data directory; set data")]
    SyncWithoutData,
    #[error(transparent)]
    Strict(#[from] StrictConflict),
    #[error(transparent)]
    Items(#[from] ItemConflict),
    #[error("values: disk needs a data directory; set data")]
    DiskValuesWithoutData,
    #[error("disk-mib: applies only to values=disk and to backups")]
    DiskLimitWithoutDiskValues,
    #[error("disk-mib: compaction needs at least {0} MiB with this memory-mib")]
    DiskLimitTooLow(u64),
    #[error("servers: {0}")]
    Servers(#[from] ServersError),
    #[error("servers: {path}: {source}")]
    ServersUnreadable { path: String, source: io::Error },
    #[error("servers: cannot resolve any other member: {0}")]
    Unresolved(#[source] ServersError),
    #[error("servers: {path} lists {count} members; allowed: 1 to {MEMBERS_MAX}")]
    TooManyMembers { path: String, count: usize },
    #[error("servers: {path}: \"{server}\" is not of the same address family as listen")]
    MemberFamily { path: String, server: String },
    #[error("servers: {path}: \"{server}\" is listed twice")]
    DuplicateMember { path: String, server: String },
    #[error("servers: {path}: site of \"{server}\": allowed: up to 32 bytes")]
    InvalidSite { path: String, server: String },
    #[error("--index needs servers: a list that names this node")]
    IndexWithoutServers,
    #[error("--index: {0}")]
    IndexUnresolved(#[source] ServersError),
    #[error("--index: {index} is not allowed; allowed: 0 to {last}, for {list}")]
    IndexOutOfRange { index: usize, last: usize, list: String },
    #[error("cannot read the system's random number generator: {0}")]
    Random(#[source] SysError),
}

impl BootError {
    /// Whether a later lookup of host names may succeed.
    #[must_use]
    pub fn is_unresolved(&self) -> bool {
        matches!(self, Self::Unresolved(_) | Self::IndexUnresolved(_))
    }
}

/// The seed list.
#[derive(Debug, Default)]
pub struct Listed {
    /// The resolved address and the site of each seed.
    pub members: Vec<(SocketAddr, Site)>,
    /// One error per host name that does not resolve now.
    pub unknown: Vec<ServersError>,
    /// One warning per loopback seed that was left out.
    pub skipped: Vec<String>,
    /// Why some seed cannot reach this node.
    pub unreachable: Option<loopback::Unreachable>,
    /// Whether the list has a host name, which may stand for more addresses later.
    pub has_names: bool,
}

/// The entries of the seed list that a starting node does not use.
#[derive(Debug)]
pub struct Unused {
    /// See [`Listed::unknown`].
    pub unknown: Vec<ServersError>,
    /// Warnings about loopback addresses; see [`Listed::skipped`].
    pub skipped: Vec<String>,
    /// See [`Listed::has_names`].
    pub has_names: bool,
}

/// The node's startup state, and the seeds that are not part of it. `has_data` says whether its directory has data.
///
/// # Errors
/// [`BootError`] when a file cannot be used, or the settings do not fit together.
pub fn boot(
    config: &Config,
    secrets: &Secrets,
    now: Instant,
    has_data: &dyn Fn() -> bool,
) -> Result<(Boot, Unused), BootError> {
    check_addresses(config)?;
    check_access(config, secrets)?;
    check_storage(config)?;
    let cluster_config = cluster_config(config, secrets)?;
    let [client_keys, read_only_keys] = [Role::Client, Role::ReadOnly].map(|role| secrets.keys(role));
    let Listed { members: list, mut unknown, mut skipped, unreachable, has_names } = members(config)?;
    unreachable.map_or(Ok(()), Err)?;
    skipped.extend(loopback::check_listen_address(config.listen, config.address()));
    let members: Vec<SocketAddr> = list.iter().map(|(address, _)| *address).collect();
    let sites = list.into_iter().filter(|(_, site)| !site.is_none()).collect();
    check_port(config, &members)?;
    if !unknown.is_empty()
        && members.iter().all(|member| *member == config.address())
        && !may_start_alone(config, has_data)
    {
        return Err(BootError::Unresolved(unknown.remove(0)));
    }
    check_advertised(config, &members)?;
    let (pid, seed) = (std::process::id(), random_seed()?);
    let log = config.data.as_ref().map(|_| Arc::new(new_log(config, Geometry::STANDARD, log_bytes(config))));
    let identity = Identity::default();
    Ok((
        Boot {
            now,
            pid,
            seed,
            identity,
            cluster_config,
            client_keys,
            read_only_keys,
            members,
            is_supervised: false,
            sites,
            log,
            huge_pages: true,
        },
        Unused { unknown, skipped, has_names },
    ))
}

fn cluster_config(config: &Config, secrets: &Secrets) -> Result<ClusterConfig, BootError> {
    let ((own, accepted), mut random) = (secrets.cluster_keys(), [0; size_of::<u128>()]);
    SysRng.try_fill_bytes(&mut random).map_err(BootError::Random)?;
    let cluster_config = ClusterConfig::new(own, config.shared(), u128::from_le_bytes(random));
    Ok(accepted
        .into_iter()
        .fold(cluster_config, ClusterConfig::accepting)
        .with_backup_keys(secrets.keys(Role::Backup)))
}

/// Whether the node may start although no other seed resolves: it has data, or `bootstrap-expect=1`.
fn may_start_alone(config: &Config, has_data: &dyn Fn() -> bool) -> bool {
    config.bootstrap_expect == 1 || has_data()
}

/// Refuses storage settings that do not fit together.
fn check_storage(config: &Config) -> Result<(), BootError> {
    config.check_consistency(config.data.is_some())?;
    config.check_items()?;
    let disk_mib_min = Space::bytes_min(log_bytes(config)).div_ceil(1 << 20);
    match (config.values, config.disk_mib) {
        _ if config.durability == Durability::Sync && config.data.is_none() => {
            Err(BootError::SyncWithoutData)
        }
        (Values::Disk, _) if config.data.is_none() => Err(BootError::DiskValuesWithoutData),
        (Values::Memory, 1..) if config.backups == 0 => Err(BootError::DiskLimitWithoutDiskValues),
        (Values::Memory, 1..BACKUPS_DISK_MIB_MIN) => Err(BootError::DiskLimitTooLow(BACKUPS_DISK_MIB_MIN)),
        (Values::Disk, mib @ 1..) if mib < disk_mib_min => Err(BootError::DiskLimitTooLow(disk_mib_min)),
        _ => Ok(()),
    }
}

/// Size of the log buffer.
fn log_bytes(config: &Config) -> usize {
    (config.memory_mib as usize * 1024 * 1024 / LOG_SHARE).clamp(LOG_BYTES.0, LOG_BYTES.1)
}

/// A warning if the seed list lacks this node, which then joins the listed members.
#[must_use]
pub fn unlisted(config: &Config, members: &[SocketAddr]) -> Option<String> {
    let own = config.address();
    let list = config.servers.as_ref().filter(|_| !members.is_empty() && !members.contains(&own))?;
    let (count, plural) = (members.len(), if members.len() == 1 { "" } else { "s" });
    Some(format!("{own} is not in {}; it joins the {count} member{plural} listed there", list.display()))
}

/// Whether the advertised address is local to this machine.
#[must_use]
pub fn advertises_local_address(config: &Config) -> bool {
    let address = config.address();
    address == config.listen || (address.port() == config.listen.port() && !is_elsewhere(address))
}

/// Whether the cluster runs on the development key.
#[must_use]
pub fn has_development_key(config: &Config) -> bool {
    config.cluster_key_file.is_none()
}

fn random_seed() -> Result<u64, BootError> {
    SysRng.try_next_u64().map_err(BootError::Random)
}

fn check_addresses(config: &Config) -> Result<(), BootError> {
    let address = config.address();
    if address.ip().to_canonical().is_unspecified() {
        return Err(BootError::Unspecified(address));
    }
    if address.is_ipv4() != config.listen.is_ipv4() {
        return Err(BootError::AdvertiseFamily { advertise: address, listen: config.listen });
    }
    check_member_address(address)
}

/// Refuses an address that does not mean the same node to every member and client.
fn check_member_address(address: SocketAddr) -> Result<(), BootError> {
    let problem = match address {
        _ if address.ip().is_unspecified() => "is a wildcard",
        _ if address.ip().is_multicast() => "is multicast",
        SocketAddr::V4(v4) if v4.ip().is_broadcast() => "is a broadcast address",
        SocketAddr::V6(v6) if v6.ip().to_ipv4_mapped().is_some() => "is IPv4-mapped",
        SocketAddr::V6(v6) if v6.ip().is_unicast_link_local() => "is link-local",
        SocketAddr::V6(v6) if v6.scope_id() != 0 => "has a zone",
        SocketAddr::V4(_) | SocketAddr::V6(_) => return Ok(()),
    };
    Err(BootError::UnusableAddress { address, problem })
}

/// Refuses a node that strangers could use, through an open port or through the development key.
///
/// # Errors
/// [`BootError`], which names the setting to add.
pub fn check_access(config: &Config, secrets: &Secrets) -> Result<(), BootError> {
    let missing_key = match (config.exposed_address(), config.client_credential()) {
        (Some(address), _) => Some(BootError::KeyRequired(address)),
        (None, credential) => credential.map(BootError::CredentialNeedsKey),
    };
    let (own, accepted) = secrets.cluster_keys();
    match missing_key {
        Some(error) if has_development_key(config) => Err(error),
        Some(_) if own == key::development() => Err(BootError::DevelopmentKey("cluster-key-file")),
        Some(_) if accepted == Some(key::development()) => {
            Err(BootError::DevelopmentKey("accepted-key-file"))
        }
        Some(_) | None => Ok(config.check_exposure()?),
    }
}

/// Refuses port 0 if there are other seeds, because peers must know a member's address before it starts.
fn check_port(config: &Config, members: &[SocketAddr]) -> Result<(), BootError> {
    let own = config.address();
    let unset = [("listen", config.listen), ("advertise", own)].into_iter().find(|(_, it)| it.port() == 0);
    let has_others = members.iter().any(|member| *member != own);
    let Some((name, unset)) = unset.filter(|_| has_others) else { return Ok(()) };
    Err(BootError::EphemeralPort { setting: name, address: unset })
}

/// Only peers can validate `advertise`, because of NAT. But one node cannot be two entries of the seed list.
fn check_advertised(config: &Config, members: &[SocketAddr]) -> Result<(), BootError> {
    let own = config.address();
    if own == config.listen || !(members.contains(&own) && members.contains(&config.listen)) {
        return Ok(());
    }
    Err(BootError::TwoIdentities { advertise: own, listen: config.listen })
}

/// A warning if the port is ephemeral: another program could bind it while the node is down and get its traffic.
#[must_use]
pub fn ephemeral_port_warning(config: &Config) -> Option<String> {
    let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    ephemeral_port_warning_for(config.listen.port(), &range)
}

fn ephemeral_port_warning_for(port: u16, range: &str) -> Option<String> {
    let mut ends = range.split_whitespace().map(str::parse::<u16>);
    let (first, last) = (ends.next()?.ok()?, ends.next()?.ok()?);
    let is_ephemeral = port != 0 && (first..=last).contains(&port);
    is_ephemeral.then(|| {
        format!(
            "port {port} is in the ephemeral range ({first} to {last}, ip_local_port_range): another \
             program may bind it while this node is down"
        )
    })
}

/// Reads and resolves the seed list. Without one, the result is this node alone.
///
/// # Errors
/// The list cannot be read, or names something that is no member.
pub fn members(config: &Config) -> Result<Listed, BootError> {
    let own = config.address();
    let Some(path) = &config.servers else {
        return Ok(Listed { members: vec![(own, Site::default())], ..Listed::default() });
    };
    parse_members(path, &list_text(path)?, own)
}

/// The address of the entry at this zero-based position. Of a name's addresses, one of this machine is preferred.
///
/// # Errors
/// There is no list, or it is shorter.
pub fn listed_at(config: &Config, index: usize) -> Result<SocketAddr, BootError> {
    let Some(path) = &config.servers else {
        return Err(BootError::IndexWithoutServers);
    };
    let given = path.to_string_lossy();
    let entries = servers::find_each(&given, &list_text(path)?)?;
    let out_of_range =
        BootError::IndexOutOfRange { index, last: entries.len() - 1, list: given.into_owned() };
    let addresses = entries.into_iter().nth(index).transpose().map_err(BootError::IndexUnresolved)?;
    addresses.into_iter().flatten().min_by_key(|address| is_elsewhere(*address)).ok_or(out_of_range)
}

/// The seed list, one entry per line. As for the clients, the setting is a file or comma-separated addresses.
fn list_text(path: &Path) -> Result<String, BootError> {
    let given = path.to_string_lossy();
    if given.contains(':') && !path.exists() {
        return Ok(given.replace(',', "\n"));
    }
    servers::read_file(path).map_err(|error| match error {
        ServersError::Unreadable { path, source } => BootError::ServersUnreadable { path, source },
        error => BootError::Servers(error),
    })
}

/// Parses and resolves a seed list. It refuses duplicates, and addresses of another family than the node's socket.
fn parse_members(path: &Path, text: &str, own: SocketAddr) -> Result<Listed, BootError> {
    let (path, is_ipv4) = (path.display().to_string(), own.is_ipv4());
    let family = if is_ipv4 { Family::V4 } else { Family::V6 };
    let mut found = servers::find_in_file_for(&path, text, family)?;
    if MEMBERS_MAX < found.servers.len() {
        return Err(BootError::TooManyMembers { path, count: found.servers.len() });
    }
    let skipped = loopback::skip_seeds(own, &mut found);
    let servers::Found { servers, unknown } = found;
    let mut members: Vec<(SocketAddr, Site)> = Vec::with_capacity(servers.len());
    for server in &servers {
        if server.address.is_ipv4() != is_ipv4 {
            return Err(BootError::MemberFamily { path, server: server.to_string() });
        }
        check_member_address(server.address)?;
        if members.iter().any(|(address, _)| *address == server.address) {
            return Err(BootError::DuplicateMember { path, server: server.to_string() });
        }
        let site = server.site.as_deref().map_or(Some(Site::default()), Site::parse);
        let Some(site) = site else {
            return Err(BootError::InvalidSite { path, server: server.to_string() });
        };
        members.push((server.address, site));
    }
    let has_names =
        !unknown.is_empty() || servers.iter().any(|server| server.name.parse::<SocketAddr>().is_err());
    let unreachable = loopback::check_own_address(own, &servers);
    Ok(Listed { members, unknown, skipped, unreachable, has_names })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    fn check(text: &str) -> Result<String, BootError> {
        let members = parse_members(Path::new("s.txt"), text, Config::default().listen)?.members;
        let text = |(address, site): &(SocketAddr, Site)| match site.is_none() {
            true => address.to_string(),
            false => format!("{address}={site}"),
        };
        Ok(members.iter().map(text).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn seed_lists_are_parsed_or_rejected_with_the_cause() {
        assert_eq!(
            check("127.0.0.1:1\n\n# x\n 127.0.0.2:2 # y\r\n").expect("a list"),
            "127.0.0.1:1 127.0.0.2:2"
        );
        let error = |text| check(text).expect_err("not a list").to_string();
        assert_eq!(
            check("127.0.0.1:1 eu\n127.0.0.1:2\t us # far\n127.0.0.1:3").expect("a list"),
            "127.0.0.1:1=eu 127.0.0.1:2=us 127.0.0.1:3"
        );
        let long = "x".repeat(33);
        let too_long = format!("127.0.0.1:1 {long}");
        assert!(
            check(&too_long)
                .unwrap_err()
                .to_string()
                .ends_with("site of \"127.0.0.1:1\": allowed: up to 32 bytes")
        );
        assert!(error("127.0.0.1:1\n127.0.0.1\n").starts_with("servers: s.txt line 2: "));
        let many = check(&"127.0.0.1:1\n".repeat(5_000)).expect_err("too many").to_string();
        assert!(many.ends_with("lists 5000 members; allowed: 1 to 4096"), "{many}");
        assert!(error("# none\n").starts_with("servers: server list s.txt has no"));
        assert_eq!(error("127.0.0.1:1\n127.0.0.1:1"), "servers: s.txt: \"127.0.0.1:1\" is listed twice");
        assert_eq!(
            error("[::1]:1"),
            "servers: s.txt: \"[::1]:1\" is not of the same address family as listen"
        );
    }

    #[test]
    fn public_addresses_need_a_key_and_a_specific_host() {
        let check = |listen: &str, advertise: Option<&str>| {
            let parse = |text: &str| text.parse().expect("an address");
            let config =
                Config { listen: parse(listen), advertise: advertise.map(parse), ..Config::default() };
            boot(&config, &Secrets::default(), Instant::ZERO, &|| false)
                .map(|(boot, _)| boot.members)
                .map_err(|error| error.to_string())
        };
        assert_eq!(check("127.0.0.1:9", None), Ok(vec!["127.0.0.1:9".parse().expect("an address")]));
        assert!(check("[::1]:9", None).is_ok());
        let error = |listen, advertise| check(listen, advertise).expect_err("not safe");
        assert!(error("10.0.0.1:9", None).contains("is not loopback, so cluster-key-file is needed"));
        assert!(error("127.0.0.1:9", Some("10.0.0.1:9")).contains("cluster-key-file is needed"));
        assert!(error("0.0.0.0:9", None).ends_with("set advertise to a specific address"));
        assert!(error("127.0.0.1:9", Some("[::1]:9")).contains("same family"));
    }

    #[test]
    fn only_a_standalone_node_may_use_port_zero() {
        let directory = tempfile::tempdir().expect("a directory");
        let list = directory.path().join("servers.txt");
        std::fs::write(&list, "127.0.0.1:8\n").expect("a file");
        let check = |listen: &str, advertise: Option<&str>, servers: Option<&PathBuf>| {
            let parse = |text: &str| text.parse().expect("an address");
            let (listen, advertise, servers) = (parse(listen), advertise.map(parse), servers.cloned());
            let config = Config { listen, advertise, servers, ..Config::default() };
            boot(&config, &Secrets::default(), Instant::ZERO, &|| false)
                .map(|_| ())
                .map_err(|error| error.to_string())
        };
        assert_eq!(check("127.0.0.1:0", None, None), Ok(()));
        assert_eq!(check("127.0.0.1:9", None, Some(&list)), Ok(()));
        assert_eq!(check("127.0.0.1:0", Some("127.0.0.1:8"), Some(&list)), Ok(()));
        let error = |listen, advertise| check(listen, advertise, Some(&list)).expect_err("nobody finds it");
        assert!(error("127.0.0.1:0", None).starts_with("listen: 127.0.0.1:0 selects an ephemeral port"));
        assert!(error("127.0.0.1:0", Some("127.0.0.1:9")).starts_with("listen: 127.0.0.1:0 selects"));
        assert!(error("127.0.0.1:9", Some("127.0.0.1:0")).starts_with("advertise: 127.0.0.1:0 selects"));
    }

    #[test]
    fn addresses_that_peers_cannot_use_are_refused() {
        for address in
            ["224.0.0.1:1", "255.255.255.255:1", "[::ffff:127.0.0.1]:1", "[fe80::1%1]:1", "[::1%1]:1"]
        {
            let config = Config { listen: address.parse().expect("an address"), ..Config::default() };
            assert!(matches!(check_addresses(&config), Err(BootError::UnusableAddress { .. })), "{address}");
        }
        assert!(matches!(check("0.0.0.0:1"), Err(BootError::UnusableAddress { .. })));
    }

    #[test]
    fn advertising_another_seed_is_rejected() {
        let parse = |text: &str| text.parse::<SocketAddr>().expect("an address");
        let members = [parse("127.0.0.1:1"), parse("127.0.0.1:2")];
        let check = |listen: &str, advertise: &str| {
            let (listen, advertise) = (parse(listen), Some(parse(advertise)));
            check_advertised(&Config { listen, advertise, ..Config::default() }, &members)
        };
        assert!(check("127.0.0.1:1", "127.0.0.1:1").is_ok() && check("0.0.0.0:1", "127.0.0.1:1").is_ok());
        assert!(check("127.0.0.3:1", "127.0.0.1:1").is_ok(), "something may be between");
        let error = check("127.0.0.1:1", "127.0.0.1:2").expect_err("it is somebody else's").to_string();
        assert!(
            error.starts_with(
                "advertise: 127.0.0.1:2 and the listen address 127.0.0.1:1 are different members"
            ),
            "{error}"
        );
    }

    #[test]
    fn another_host_or_port_is_not_local() {
        let advertises_local_address = |listen: &str, advertise: &str| {
            let [listen, advertise] = [listen, advertise].map(|text| text.parse().expect("an address"));
            advertises_local_address(&Config { listen, advertise: Some(advertise), ..Config::default() })
        };
        assert!(
            advertises_local_address("0.0.0.0:4410", "127.0.0.1:4410")
                && advertises_local_address("127.0.0.1:4410", "127.0.0.1:4410")
        );
        // The second is kept for documents.
        assert!(
            !advertises_local_address("0.0.0.0:4410", "127.0.0.1:4411")
                && !advertises_local_address("0.0.0.0:4410", "192.0.2.1:4410")
        );
    }

    #[test]
    fn an_ephemeral_port_causes_a_warning() {
        let is_named = |port: u16| ephemeral_port_warning_for(port, "32768\t60999\n").is_some();
        assert!(is_named(32_768) && is_named(60_999) && !is_named(32_767) && !is_named(61_000));
        assert!(!is_named(0) && ephemeral_port_warning_for(40_000, "strange").is_none());
    }
}
