//! Starts Redis and Valkey with replicas, shards and a proxy.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use violet_cli_support::child;
use violet_measure::bench::{Children, Peer, is_installed, slots_of};

use super::{REPLICAS, Running, await_ready, ports, running, start};

/// The program of twemproxy. Debian installs it in a directory that only root has on `PATH`.
const TWEMPROXY: [&str; 2] = ["nutcracker", "/usr/sbin/nutcracker"];
/// The options with which a server fsyncs each write before it replies.
pub const FSYNC_ALWAYS: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];

/// Who assigns keys to masters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharding {
    /// Redis Cluster, whose bus uses as many further ports as there are nodes.
    Cluster,
    /// The client. The masters are standalone, so they accept `MGET`.
    Client,
    /// One twemproxy in front of standalone masters, on the port after theirs.
    Proxy,
}

/// The path of twemproxy, if it is installed.
pub fn twemproxy() -> Option<&'static str> {
    TWEMPROXY.into_iter().find(|program| is_installed(program) || Path::new(program).is_file())
}

/// Starts Redis or Valkey: one node, or masters with [`REPLICAS`] replicas each. Only several masters need cluster mode.
/// The servers of the result are the masters.
///
/// # Errors
/// If a port is taken or the nodes do not become ready.
pub fn peer(peer: Peer, directory: &Path, port: u16, count: usize, options: &[&str]) -> Result<Running> {
    sharded_peer(peer, Sharding::Cluster, directory, port, count, options)
}

/// Like [`peer`], with any sharding. Behind a proxy, the only server of the result is the proxy.
///
/// # Errors
/// If a port is taken or the nodes do not become ready.
pub fn sharded_peer(
    peer: Peer,
    sharding: Sharding,
    directory: &Path,
    port: u16,
    count: usize,
    options: &[&str],
) -> Result<Running> {
    let (name, addresses) = (peer.name(), ports(port, 2 * count));
    for address in &addresses {
        TcpListener::bind(address).map_err(|error| anyhow!("{address} for {name}: {error}; see --port"))?;
    }
    let (nodes, buses) = addresses.split_at(count);
    let masters = &nodes[..count.div_ceil(1 + REPLICAS)];
    let is_cluster = sharding == Sharding::Cluster && 1 < masters.len();
    let mut commands = Vec::new();
    for ((node, bus), master) in nodes.iter().zip(buses).zip(masters.iter().cycle()) {
        let home = directory.join(format!("{name}-{}", node.port()));
        // An earlier run may have left one.
        let _ = fs::remove_dir_all(&home);
        fs::create_dir_all(&home).with_context(|| home.display().to_string())?;
        let mut command = peer.command(node.port(), &home)?;
        command.args(["--repl-diskless-sync-delay", "0"]).args(options);
        if is_cluster {
            command.args(["--cluster-enabled", "yes", "--cluster-port", &bus.port().to_string()]);
        } else if node != master {
            command.args(["--replicaof", "127.0.0.1", &master.port().to_string()]);
        }
        commands.push(command);
    }
    if sharding == Sharding::Proxy {
        commands.push(proxy_command(directory, buses[0], buses[1], masters)?);
    }
    let mut children = start(commands, directory, name)?;
    await_ready(&mut children, name, || nodes.iter().all(|&node| tell(node, "PING").is_ok()))?;
    if is_cluster {
        form_cluster(&mut children, name, nodes, masters.len())?;
    }
    let has_replicas = |&node: &SocketAddr| online_replicas(node) == REPLICAS.min(count - 1);
    await_ready(&mut children, name, || masters.iter().all(has_replicas))?;
    // A suspension must not look like a failure. Set earlier, these timeouts would slow the cluster's formation.
    for (&node, timeout) in
        nodes.iter().flat_map(|it| [(it, "cluster-node-timeout 600000"), (it, "repl-timeout 600")])
    {
        tell(node, &format!("CONFIG SET {timeout}"))?;
    }
    if sharding == Sharding::Proxy {
        await_ready(&mut children, "twemproxy", || TcpStream::connect(buses[0]).is_ok())?;
        return Ok(running(vec![buses[0]], children, |_| true));
    }
    Ok(running(masters.to_vec(), children, |master| online_replicas(*master) == REPLICAS))
}

/// Writes the configuration of a twemproxy, and returns its command.
fn proxy_command(
    directory: &Path,
    listen: SocketAddr,
    statistics: SocketAddr,
    masters: &[SocketAddr],
) -> Result<Command> {
    let path = directory.join(format!("twemproxy-{}.yml", listen.port()));
    let servers: String = masters.iter().map(|master| format!("    - {master}:1\n")).collect();
    let pool = format!("pool:\n  listen: {listen}\n  redis: true\n  hash: murmur\n  distribution: modula\n");
    fs::write(&path, format!("{pool}  servers:\n{servers}")).with_context(|| path.display().to_string())?;
    let mut command = child::command(twemproxy().context("twemproxy is not installed")?);
    command.arg("--conf-file").arg(path);
    command.args(["--stats-addr", "127.0.0.1", "--stats-port", &statistics.port().to_string()]);
    Ok(command)
}

fn online_replicas(master: SocketAddr) -> usize {
    tell(master, "INFO replication").unwrap_or_default().matches("state=online").count()
}

fn form_cluster(children: &mut Children, name: &str, nodes: &[SocketAddr], masters: usize) -> Result<()> {
    for (master, &node) in nodes[..masters].iter().enumerate() {
        let (from, to) = slots_of(master, masters);
        tell(node, &format!("CLUSTER ADDSLOTSRANGE {from} {}", to - 1))?;
    }
    // Gossip alone takes over ten seconds to introduce all pairs.
    for (index, &node) in nodes.iter().enumerate() {
        for port in nodes[index + 1..].iter().map(SocketAddr::port) {
            tell(node, &format!("CLUSTER MEET 127.0.0.1 {port} {}", port + nodes.len() as u16))?;
        }
    }
    for (replica, &node) in nodes[masters..].iter().enumerate() {
        let master = tell(nodes[replica % masters], "CLUSTER MYID")?;
        // This fails until the handshake with the master completes.
        await_ready(children, name, || tell(node, &format!("CLUSTER REPLICATE {}", master.trim())).is_ok())?;
    }
    let all_known = format!("cluster_known_nodes:{}\r", nodes.len());
    let is_ready = |info: String| info.contains("cluster_state:ok") && info.contains(&all_known);
    await_ready(children, name, || nodes.iter().all(|&node| tell(node, "CLUSTER INFO").is_ok_and(is_ready)))
}

/// Sends Redis an inline command, and returns the reply without a bulk string's length prefix.
pub fn tell(node: SocketAddr, command: &str) -> Result<String> {
    let exchange = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(node)?;
        stream.set_read_timeout(Some(Duration::from_secs(2)))?;
        stream.write_all(format!("{command}\r\nQUIT\r\n").as_bytes())?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    };
    let answer = exchange().with_context(|| format!("redis, {command}"))?;
    let answer = answer.strip_suffix("+OK\r\n").unwrap_or(&answer);
    match answer.as_bytes().first() {
        Some(b'-') => Err(anyhow!("redis, {command}: {}", answer.trim())),
        Some(b'$') => Ok(answer.split_once('\n').map_or("", |(_, rest)| rest).to_owned()),
        _ => Ok(answer.to_owned()),
    }
}
