//! A hostile network of namespaces: MTU 1280, IP fragments dropped, and the calling thread behind NAT.
//!
//! ```text
//! this thread ── router (NAT with random ports, bridge) ── one namespace per node
//! ```
//!
//! Each namespace belongs to a process that waits on a pipe, so the kernel removes everything when this program ends.

use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::{Child, Stdio};

use anyhow::{Context, Result, anyhow};
use violet_cli_support::child;

/// The smallest MTU of IPv6, and a common one in tunnels.
pub const MTU: u16 = 1_280;
/// Runs before connection tracking, which would reassemble the fragments.
const DROP_FRAGMENTS: &str = "nft 'add table ip f; add chain ip f c { type filter hook prerouting priority -450; }; \
    add rule ip f c ip frag-off & 0x3fff != 0 drop'";
const MASQUERADE: &str = "nft 'add table ip n; add chain ip n c { type nat hook postrouting priority 100; }; \
    add rule ip n c ip saddr 198.19.0.2 masquerade random'";

/// A network namespace. It is removed on drop.
pub struct Namespace(Child);

impl Namespace {
    fn new() -> Result<Self> {
        let mut command = child::command("unshare");
        command.args(["--net", "cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = Self(command.spawn().context("cannot run unshare")?);
        // An echo proves that it has entered the namespace.
        let (input, output) =
            (holder.0.stdin.as_mut().expect("piped"), holder.0.stdout.as_mut().expect("piped"));
        let echoed = input.write_all(b"\n").and_then(|()| output.read_exact(&mut [0]));
        echoed.context("cannot create a network namespace")?;
        Ok(holder)
    }

    /// The file that `nsenter --net` takes.
    pub fn path(&self) -> PathBuf {
        format!("/proc/{}/ns/net", self.0.id()).into()
    }

    fn run(&self, script: &str) -> Result<()> {
        run(&format!("nsenter --net={} sh -e <<'END'\n{script}\nEND", self.path().display()))
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // Waiting closes the pipe. It fails only if the process has already exited.
        let _ = self.0.wait();
    }
}

/// The address of a node.
pub fn address(node: usize) -> Ipv4Addr {
    Ipv4Addr::new(198, 18, 0, node as u8 + 1)
}

/// Builds the network around the calling thread, which must be in a private namespace. Returns the nodes' namespaces, and then
/// the router's.
pub fn build(nodes: usize) -> Result<Vec<Namespace>> {
    let router = Namespace::new()?;
    run(&format!(
        "ip link add eth mtu {MTU} type veth peer name clients mtu {MTU} netns {}
         ip address add 198.19.0.2/24 dev eth; ip link set eth up; ip route add default via 198.19.0.1
         {DROP_FRAGMENTS}",
        router.0.id()
    ))?;
    router.run(&format!(
        "ip address add 198.19.0.1/24 dev clients; ip link set clients up
         ip link add nodes mtu {MTU} type bridge; ip address add 198.18.0.254/24 dev nodes; ip link set nodes up
         echo 1 >/proc/sys/net/ipv4/ip_forward
         {DROP_FRAGMENTS}
         {MASQUERADE}"
    ))?;
    let mut namespaces = Vec::new();
    for node in 0..nodes {
        let host = Namespace::new()?;
        router.run(&format!(
            "ip link add n{node} mtu {MTU} type veth peer name eth mtu {MTU} netns {}
             ip link set n{node} master nodes up",
            host.0.id()
        ))?;
        host.run(&format!(
            "ip link set lo up; ip address add {}/24 dev eth; ip link set eth up
             {DROP_FRAGMENTS}",
            address(node)
        ))?;
        namespaces.push(host);
    }
    namespaces.push(router);
    Ok(namespaces)
}

fn run(script: &str) -> Result<()> {
    let output = child::command("sh").args(["-ec", script]).output().context("sh")?;
    if output.status.success() {
        return Ok(());
    }
    let reason = String::from_utf8_lossy(&output.stderr);
    Err(anyhow!("needs iproute2, nftables and util-linux: {}", reason.trim()))
}
