//! A process supervisor for a local cluster: one `violet serve` per node, on loopback by default. Invariant: nodes
//! exit when the supervisor does, and it signals only its own children.
//!
//! [`run`] checks that all ports are free, writes the server list and a random key, starts the nodes,
//! waits until every one of them counts all members, and then runs a command (or waits for Ctrl-C, or
//! until no node is left).
//! A node that dies on the way is reported with the end of its log; one that ends by the SHUTDOWN
//! command is not. In the end exactly the processes that it started are stopped; should this process
//! itself be killed, the nodes notice and end (`serve --exit-with-parent`).
//!
//! On a non-loopback address, other machines can reach the cluster. With `--public`, `clients.txt` is their server list.
//!
//! Files, all in one directory: `servers.txt`, `cluster.key`, `pids.txt`, `admins.txt`, and `node-I.log` per node. With
//! `--data` there is also `data/`, with a directory `node-I` per node and the persistent cluster key. `cluster.lock` is
//! empty, and is locked while a cluster uses the directory, so that a second one cannot overwrite its files.

mod error;
mod readiness;
mod settings;

pub use error::{ClusterError, NodeDied, NotReady};

use rand::TryRng;
use rand::rngs::SysRng;
use readiness::{Count, Readiness};
use rustix::process::Signal;
use std::collections::VecDeque;
use std::fs::{self, File, TryLockError};
use std::io::{self, BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use violet_base::config::{Config, OpenPort, Protocol, Setting, StrictConflict};
use violet_cli_support::aslr::SharedAddresses;
use violet_cli_support::text::shown;
use violet_client::Client;
use violet_server::persistence::data::has_log;
use violet_wire::Format;
use violet_wire::bulk::key;

/// Prints a line on stderr through the queue, because this thread also watches for signals.
macro_rules! notice {
    ($($arguments:tt)*) => { violet_server::logging::stderr::write(format!($($arguments)*) + "\n") };
}

/// Most nodes of a local cluster.
pub const NODES_MAX: usize = 256;
/// The startup timeout for a cluster of this size.
fn join_time_max(nodes: usize) -> Duration {
    Duration::from_secs(30.max(nodes as u64))
}

/// How long a command may take to end after SIGTERM, and a node that keeps no data.
const STOP_TIME_MAX: Duration = Duration::from_secs(3);
/// How long a node with data may take to exit. It waits up to 10 s for its disk, and killing it earlier would lose writes.
const DATA_STOP_TIME_MAX: Duration = Duration::from_secs(12);
/// How often the child processes are polled.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);
/// Only the owner may read a key, because users of one machine often share a group.
const KEY_MODE: u32 = 0o600;
/// Tells a command that measures that it may wipe the nodes, because their data ends with it.
const ENDING_CLUSTER: &str = "VIOLET_ENDING_CLUSTER";
/// Lines shown of the log of a node that died.
const LOG_LINES_SHOWN: usize = 20;

/// What to run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The violet binary.
    pub program: PathBuf,
    /// Number of nodes, 1 to [`NODES_MAX`].
    pub nodes: usize,
    /// The local IP address on which the nodes listen.
    pub host: IpAddr,
    /// The name or address by which remote clients reach this machine, if it differs from `host`.
    pub public: Option<String>,
    /// Port of the first node; the others follow.
    pub port: u16,
    /// Where the files go.
    pub directory: PathBuf,
    /// Port of the first node's admin server, if they shall have one; the others follow.
    pub admin_port: Option<u16>,
    /// Settings for every node, `(name, value)`. The last value of a name wins.
    pub settings: Vec<(String, String)>,
    /// The nodes keep their data for the next cluster in the same directory.
    pub keeps_data: bool,
    /// The nodes keep ASLR even where they could share their addresses.
    pub keeps_aslr: bool,
    /// What to run against the cluster; empty = wait until interrupted.
    pub command: Vec<String>,
}

/// Runs a cluster until the command ends or `interrupted` is set; returns the command's status.
///
/// # Errors
/// [`ClusterError`], one line, when the cluster cannot be started. Nothing is left running then.
pub fn run(plan: &Plan, interrupted: &AtomicBool) -> Result<u8, ClusterError> {
    let config = node_config(plan)?;
    let addresses = addresses(plan)?;
    Config { listen: addresses[0], ..config.clone() }.check_exposure().map_err(OpenPort::with_set_flags)?;
    let host = settings::Host {
        cores: violet_server::cores(),
        has_short_slices: violet_server::has_adjustable_time_slices(),
        has_variable: |name| std::env::var_os(name).is_some(),
    };
    let plan = &Plan { settings: settings::for_nodes(plan, &config, host), ..plan.clone() };
    check_ports(&addresses)?;
    let ports = addresses[0].port()..=addresses[plan.nodes - 1].port();
    violet_cli_support::ports::notice(&ports).iter().for_each(|notice| notice!("violet: {notice}"));
    let files = Files::write(plan, &addresses)?;
    // From here on, whatever happens, dropping the cluster stops what was started.
    let stop_time_max = if plan.keeps_data { DATA_STOP_TIME_MAX } else { STOP_TIME_MAX };
    let mut cluster = Cluster { nodes: Vec::with_capacity(plan.nodes), stop_time_max };
    let is_without_aslr = {
        // The guard ends here, so the user's command keeps ASLR.
        let shared =
            settings::may_share_addresses(plan, &config, host).then(SharedAddresses::begin).flatten();
        for (index, address) in addresses.iter().enumerate() {
            cluster.nodes.push(files.start_node(plan, index, *address)?);
        }
        shared.is_some()
    };
    files.write_pids(&cluster)?;
    let mut client = Client::new(addresses.clone()).expect("a cluster has at least one node");
    // A node that cannot read its key reports that itself.
    if let Ok(cluster_key) = key::read(&files.key) {
        client = client.with_cluster_key(&cluster_key);
        if config.client_encryption == violet_base::config::ClientEncryption::Require {
            client = client.with_encryption();
        }
    }
    let client = client.with_format(format(&config));
    let killed = match cluster.wait_for_members(client, interrupted) {
        Ok(Joined::All) => None,
        Ok(Joined::Interrupted) => return Ok(INTERRUPTED_STATUS),
        // The nodes serve before this wait ends, so a user may already be crashing one on purpose.
        Err(ClusterError::NodeDied(died)) if plan.command.is_empty() && died.was_killed() => Some(died),
        Err(error) => return Err(error),
    };
    config.durability_warning().iter().for_each(|warning| notice!("violet: {warning}"));
    let servers = files.servers.display();
    let (first, last, note) =
        (addresses[0], addresses[plan.nodes - 1], settings::note(&plan.settings, is_without_aslr));
    let mut lines = Vec::new();
    match killed {
        None if plan.nodes == 1 => lines.push(format!("1 node is ready on {first}{note}")),
        None => lines.push(format!("{} nodes are ready on {first} to {last}{note}", plan.nodes)),
        Some(died) => notice!("violet: {died}; the other nodes go on"),
    }
    lines.push(format!("server list {servers}, logs in {}", plan.directory.display()));
    lines.extend(files.clients.iter().map(|it| format!("for clients on other machines: {}", it.display())));
    lines.extend(files.data.iter().map(|it| format!("the nodes keep their data in {}", it.display())));
    if plan.command.is_empty() {
        lines.push(format!("use it with VIOLET_SERVERS={servers}; Ctrl-C stops it"));
        announce(lines);
        return Ok(cluster.stand_by(interrupted));
    }
    // The command's output must follow these lines.
    let announcing = announce(lines);
    if cluster.watch(interrupted, |_| announcing.is_finished().then_some(())).is_none() {
        return Ok(INTERRUPTED_STATUS);
    }
    cluster.run_command(plan, &files, interrupted)
}

/// Prints lines from another thread, because this one watches for signals and stdout may be stalled.
fn announce(lines: Vec<String>) -> JoinHandle<()> {
    std::thread::spawn(move || lines.iter().for_each(|line| println!("violet: {}", shown(line))))
}

/// What a shell reports for a process that SIGINT has ended.
const INTERRUPTED_STATUS: u8 = 130;
/// Status when no node is left although the cluster was not ended.
const NO_NODE_STATUS: u8 = 1;

/// Settings that differ from node to node, or that the cluster writes itself.
pub const OWN_SETTINGS: [&str; 6] = ["listen", "advertise", "servers", "cluster-key-file", "admin", "data"];

/// The environment variables of [`OWN_SETTINGS`], which the nodes do not inherit. The container image sets `VIOLET_DATA`.
fn own_variables() -> impl Iterator<Item = String> {
    OWN_SETTINGS.iter().filter_map(|name| Setting::named(name).ok()).map(Setting::env)
}

/// Checks the nodes' settings before any of them is started.
fn node_config(plan: &Plan) -> Result<Config, ClusterError> {
    for (name, _) in &plan.settings {
        if OWN_SETTINGS.contains(&name.as_str()) {
            return Err(ClusterError::ReservedSetting { name: name.clone() });
        }
        Setting::named(name).map_err(|source| ClusterError::UnknownSetting { name: name.clone(), source })?;
    }
    let set = |name: &str| match name {
        // Defaults depend on whether there is a data directory, but not on its path.
        "data" => plan.keeps_data.then(|| "data".to_owned()),
        _ => plan.settings.iter().rev().find(|(known, _)| known == name).map(|(_, value)| value.clone()),
    };
    let environment =
        |name: &str| std::env::var(name).ok().filter(|_| own_variables().all(|own| own != name));
    let config = Config::load(None, environment, set)?;
    config.check_consistency(plan.keeps_data)?;
    config.check_items()?;
    if (1..=config.backups).contains(&plan.nodes) {
        return Err(StrictConflict::TooFewNodes(config.backups).into());
    }
    Ok(config)
}

/// The wire format that the nodes accept. A raw node would misread a protobuf envelope as an arbitrary command.
fn format(config: &Config) -> Format {
    match config.protocol {
        Protocol::Raw => Format::Raw,
        Protocol::Auto | Protocol::Protobuf => Format::Protobuf,
    }
}

fn addresses(plan: &Plan) -> Result<Vec<SocketAddr>, ClusterError> {
    if plan.nodes == 0 || NODES_MAX < plan.nodes {
        return Err(ClusterError::NodeCount(plan.nodes));
    }
    if plan.host.to_canonical().is_unspecified() || plan.host.is_multicast() {
        return Err(ClusterError::Host(plan.host));
    }
    if let Some(public) = &plan.public
        && (public.is_empty() || public.contains(|one: char| one.is_whitespace() || "#,/".contains(one)))
    {
        return Err(ClusterError::PublicName(public.clone()));
    }
    (0..plan.nodes).map(|index| nth_address(plan.host, plan.port, index)).collect()
}

fn nth_address(host: IpAddr, first_port: u16, index: usize) -> Result<SocketAddr, ClusterError> {
    let port = u16::try_from(usize::from(first_port) + index).ok().filter(|_| first_port != 0);
    let port = port.ok_or(ClusterError::PortRange { first_port, index })?;
    Ok((host, port).into())
}

fn check_ports(addresses: &[SocketAddr]) -> Result<(), ClusterError> {
    // All sockets stay open until the end, which also detects a duplicate port.
    let mut held = Vec::with_capacity(addresses.len());
    for address in addresses {
        let sockets = UdpSocket::bind(address).and_then(|udp| Ok((udp, TcpListener::bind(address)?)));
        held.push(sockets.map_err(|error| match error.kind() {
            io::ErrorKind::AddrInUse => ClusterError::PortInUse(*address),
            _ => ClusterError::Listen(*address, error),
        })?);
    }
    Ok(())
}

/// Where the cluster's files are.
struct Files {
    directory: PathBuf,
    servers: PathBuf,
    /// The list for clients that know this machine by another name.
    clients: Option<PathBuf>,
    key: PathBuf,
    /// Where the nodes' data is, if they keep any.
    data: Option<PathBuf>,
    /// Open as long as the directory is ours.
    _lock: File,
}

impl Files {
    fn write(plan: &Plan, addresses: &[SocketAddr]) -> Result<Self, ClusterError> {
        fs::create_dir_all(&plan.directory).map_err(|error| cannot("create", &plan.directory, error))?;
        // Absolute, because the command may change its directory before it reads the list.
        let directory =
            fs::canonicalize(&plan.directory).map_err(|error| cannot("find", &plan.directory, error))?;
        let lock = lock(&directory)?;
        let (servers, key) = (directory.join("servers.txt"), directory.join("cluster.key"));
        let data = plan.keeps_data.then(|| directory.join("data"));
        data.iter().try_for_each(|data| check_node_count(data, plan.nodes))?;
        let clients = plan.public.as_ref().map(|_| directory.join("clients.txt"));
        let files = Self { servers, clients, key, data, directory, _lock: lock };
        let lines: Vec<String> = addresses.iter().map(SocketAddr::to_string).collect();
        // Some readers of such lists take a blank last line for a server.
        write_file(&files.servers, lines.join("\n").as_bytes())?;
        if let Some((clients, public)) = files.clients.as_ref().zip(plan.public.as_ref()) {
            let host = match public.parse::<Ipv6Addr>() {
                Ok(address) => format!("[{address}]"),
                Err(_) => public.clone(),
            };
            let lines: Vec<String> =
                addresses.iter().map(|address| format!("{host}:{}", address.port())).collect();
            write_file(clients, lines.join("\n").as_bytes())?;
        }
        write_key(&files.key, &files.cluster_key()?)?;
        let admins = files.directory.join("admins.txt");
        if let Some(port) = plan.admin_port {
            let line = |index| {
                nth_address(Ipv4Addr::LOCALHOST.into(), port, index).map(|address| format!("{address}\n"))
            };
            write_file(&admins, (0..plan.nodes).map(line).collect::<Result<String, _>>()?.as_bytes())?;
        } else {
            // An earlier cluster may have left one.
            let _ = fs::remove_file(admins);
        }
        Ok(files)
    }

    /// A cluster that keeps its data keeps its key, too.
    fn cluster_key(&self) -> Result<Vec<u8>, ClusterError> {
        let new = random_bytes::<32>()?.to_vec();
        let Some(data) = &self.data else { return Ok(new) };
        fs::create_dir_all(data).map_err(|error| cannot("create", data, error))?;
        let path = data.join("cluster.key");
        match fs::read(&path) {
            Ok(key) => {
                // Some file systems have no modes. The nodes then warn.
                let _ = fs::set_permissions(&path, fs::Permissions::from_mode(KEY_MODE));
                Ok(key)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => write_key(&path, &new).map(|()| new),
            Err(error) => Err(cannot("read", &path, error)),
        }
    }

    fn log(&self, index: usize) -> PathBuf {
        self.directory.join(format!("node-{index}.log"))
    }

    fn start_node(
        &self,
        plan: &Plan,
        index: usize,
        address: SocketAddr,
    ) -> Result<NodeProcess, ClusterError> {
        let log = self.log(index);
        let output = File::create(&log).map_err(|error| cannot("write", &log, error))?;
        let errors = output.try_clone().map_err(|error| cannot("write", &log, error))?;
        let mut command = Command::new(&plan.program);
        for variable in own_variables() {
            command.env_remove(variable);
        }
        command.arg("serve").args(["--listen", &address.to_string()]);
        command.args([Path::new("--servers"), &self.servers, Path::new("--cluster-key-file"), &self.key]);
        command.args(["--exit-with-parent", &std::process::id().to_string()]);
        if let Some(port) = plan.admin_port {
            command.args(["--admin", &nth_address(Ipv4Addr::LOCALHOST.into(), port, index)?.to_string()]);
        }
        if let Some(data) = &self.data {
            command.arg("--data").arg(node_directory(data, index));
        }
        for (name, value) in &plan.settings {
            let value = match value.parse::<SocketAddr>() {
                Ok(first) if name == "memcached" => nth_address(first.ip(), first.port(), index)?.to_string(),
                _ => value.clone(),
            };
            command.arg(format!("--{name}={value}"));
        }
        // Ctrl-C reaches the whole process group of a terminal. The nodes must outlive the command and
        // be stopped by us, so each gets a group of its own.
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let child = command
            .stdin(Stdio::null())
            .stdout(output)
            .stderr(errors)
            .spawn()
            .map_err(|error| cannot("start", &plan.program, error))?;
        Ok(NodeProcess { index, address, log, child, ended: None })
    }

    fn write_pids(&self, cluster: &Cluster) -> Result<(), ClusterError> {
        let lines: Vec<String> = cluster.nodes.iter().map(|node| node.child.id().to_string()).collect();
        write_file(&self.directory.join("pids.txt"), lines.join("\n").as_bytes())
    }
}

/// Locks the cluster's directory until the file is closed or the process ends in any way. The nodes do not inherit the
/// lock.
fn lock(directory: &Path) -> Result<File, ClusterError> {
    let path = directory.join("cluster.lock");
    let file = File::create(&path).map_err(|error| cannot("write", &path, error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(ClusterError::DirectoryInUse(directory.to_owned())),
        Err(TryLockError::Error(error)) => Err(cannot("lock", &path, error)),
    }
}

/// Refuses to leave out nodes that have data, because their keys would be reported as missing.
fn check_node_count(data: &Path, nodes: usize) -> Result<(), ClusterError> {
    match (nodes..NODES_MAX).rfind(|index| has_log(&node_directory(data, *index))) {
        Some(last) => Err(ClusterError::TooFewForData { data: data.to_owned(), nodes, stored: last + 1 }),
        None => Ok(()),
    }
}

fn node_directory(data: &Path, index: usize) -> PathBuf {
    data.join(format!("node-{index}"))
}

fn random_bytes<const N: usize>() -> Result<[u8; N], ClusterError> {
    let mut bytes = [0; N];
    SysRng.try_fill_bytes(&mut bytes).map_err(ClusterError::Random)?;
    Ok(bytes)
}

fn write_file(path: &Path, bytes: &[u8]) -> Result<(), ClusterError> {
    fs::write(path, bytes).map_err(|error| cannot("write", path, error))
}

/// Writes a key that no other user can read at any time. The file is new, because they may have an earlier one open.
fn write_key(path: &Path, bytes: &[u8]) -> Result<(), ClusterError> {
    // If the file stays, creating it reports that.
    let _ = fs::remove_file(path);
    let file = File::options().write(true).create_new(true).mode(KEY_MODE).open(path);
    let written = file.and_then(|mut file| file.write_all(bytes).and_then(|()| file.sync_all()));
    written.map_err(|error| cannot("write", path, error))
}

fn cannot(action: &'static str, path: &Path, source: io::Error) -> ClusterError {
    ClusterError::File { action, path: path.to_owned(), source }
}

/// One node's process.
struct NodeProcess {
    index: usize,
    address: SocketAddr,
    log: PathBuf,
    child: Child,
    /// How it ended, once that has been noticed.
    ended: Option<ExitStatus>,
}

impl NodeProcess {
    /// Notices the end of the process; returns the status the first time.
    fn check(&mut self) -> Option<ExitStatus> {
        if self.ended.is_some() {
            return None;
        }
        // An error is unexpected while the child is unreaped. The next check retries.
        self.ended = self.child.try_wait().ok().flatten();
        self.ended
    }

    fn died(&self, status: ExitStatus) -> NodeDied {
        NodeDied { index: self.index, address: self.address, status }
    }

    /// Shows the end of its log.
    fn show_log(&self) {
        let path = shown(&self.log.to_string_lossy());
        notice!("violet: last lines of {path}:\n{}", last_lines(&self.log, LOG_LINES_SHOWN));
    }
}

fn last_lines(path: &Path, count: usize) -> String {
    let Ok(file) = File::open(path) else { return String::new() };
    let mut lines = VecDeque::with_capacity(count + 1);
    for line in BufReader::new(file).lines().map_while(Result::ok) {
        lines.push_back(format!("  {}\n", shown(&line)));
        if count < lines.len() {
            lines.pop_front();
        }
    }
    lines.into_iter().collect()
}

enum Joined {
    All,
    Interrupted,
}

/// The processes that were started; dropping it stops them.
struct Cluster {
    nodes: Vec<NodeProcess>,
    /// How long the nodes may take to exit after SIGTERM.
    stop_time_max: Duration,
}

impl Cluster {
    /// Waits until all nodes in a row count all members, have finished syncing and have measured their links.
    fn wait_for_members(
        &mut self,
        mut client: Client,
        interrupted: &AtomicBool,
    ) -> Result<Joined, ClusterError> {
        let deadline = Instant::now() + join_time_max(self.nodes.len());
        let mut readiness = Readiness::new(self.nodes.len());
        while let Some(index) = readiness.waiting.front().copied() {
            if interrupted.load(Ordering::Acquire) {
                return Ok(Joined::Interrupted);
            }
            for node in &mut self.nodes {
                if let Some(status) = node.check() {
                    node.show_log();
                    return Err(node.died(status).into());
                }
            }
            let counted = Count::poll(&mut client, &[self.nodes[index].address])[0];
            if readiness.on_poll(index, counted) {
                continue;
            }
            if deadline <= Instant::now() {
                let others: Vec<_> =
                    readiness.waiting.iter().skip(1).map(|other| self.nodes[*other].address).collect();
                let unready =
                    Count::poll(&mut client, &others).into_iter().filter(|count| !readiness.is_ready(*count));
                return Err(self.late(index, counted, unready.count()));
            }
            std::thread::sleep(WATCH_INTERVAL);
        }
        Ok(Joined::All)
    }

    fn late(&self, index: usize, counted: Option<Count>, others: usize) -> ClusterError {
        let node = &self.nodes[index];
        let source = match counted {
            None => NotReady::NoResponse,
            Some(Count { members, settled: true }) => NotReady::MemberCount(members),
            Some(Count { members, .. }) => NotReady::Unsettled(members),
        };
        node.show_log();
        ClusterError::Timeout { index: node.index, source, nodes: self.nodes.len(), others }
    }

    fn run_command(
        &mut self,
        plan: &Plan,
        files: &Files,
        interrupted: &AtomicBool,
    ) -> Result<u8, ClusterError> {
        let mut command = Command::new(&plan.command[0])
            .args(&plan.command[1..])
            .env("VIOLET_SERVERS", &files.servers)
            .env_remove(ENDING_CLUSTER)
            .envs((!plan.keeps_data).then_some((ENDING_CLUSTER, &files.servers)))
            .spawn()
            .map_err(|error| cannot("start", Path::new(&plan.command[0]), error))?;
        let status = self.watch(interrupted, |_| command.try_wait().ok().flatten());
        let Some(status) = status else {
            // Interrupted: a command on our terminal was interrupted as well, any other must be told.
            terminate(&command);
            end_within(&mut command, STOP_TIME_MAX);
            return Ok(INTERRUPTED_STATUS);
        };
        Ok(shell_status(status))
    }

    /// Waits until the user interrupts, or no node is left; returns the status to end with.
    fn stand_by(&mut self, interrupted: &AtomicBool) -> u8 {
        let is_deserted = |nodes: &[NodeProcess]| nodes.iter().all(|node| node.ended.is_some());
        match self.watch(interrupted, |nodes| is_deserted(nodes).then_some(NO_NODE_STATUS)) {
            Some(status) => {
                notice!("violet: all nodes have exited; stopping");
                status
            }
            None => 0,
        }
    }

    /// Reports nodes that die, until `ended` returns something or the user interrupts.
    fn watch<T>(
        &mut self,
        interrupted: &AtomicBool,
        mut ended: impl FnMut(&[NodeProcess]) -> Option<T>,
    ) -> Option<T> {
        loop {
            for node in &mut self.nodes {
                match node.check() {
                    Some(status) if status.success() => {
                        notice!("violet: node {} ({}) was shut down", node.index, node.address);
                    }
                    Some(status) => {
                        notice!("violet: {}", node.died(status));
                        node.show_log();
                    }
                    None => {}
                }
            }
            if let Some(end) = ended(&self.nodes) {
                return Some(end);
            }
            if interrupted.load(Ordering::Acquire) {
                return None;
            }
            std::thread::sleep(WATCH_INTERVAL);
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            node.check();
        }
        let running = || self.nodes.iter().filter(|node| node.ended.is_none());
        running().for_each(|node| terminate(&node.child));
        let deadline = Instant::now() + self.stop_time_max;
        for node in &mut self.nodes {
            end_within(&mut node.child, deadline.saturating_duration_since(Instant::now()));
        }
    }
}

/// Sends SIGTERM to a child that has not been waited for, so that its id still means that child.
fn terminate(child: &Child) {
    // It fails only when the child has ended, which is what we want of it.
    let _ = rustix::process::kill_process(rustix::process::Pid::from_child(child), Signal::TERM);
}

/// Waits for a child to end, and kills it when it takes too long.
fn end_within(child: &mut Child, time: Duration) {
    let deadline = Instant::now() + time;
    while Instant::now() < deadline {
        if !matches!(child.try_wait(), Ok(None)) {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    // Both fail only when it has ended meanwhile.
    let _ = child.kill();
    let _ = child.wait();
}

/// What a shell would report: the status, or 128 and the signal.
fn shell_status(status: ExitStatus) -> u8 {
    use std::os::unix::process::ExitStatusExt;
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}
