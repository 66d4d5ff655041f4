//! The emulated world: a network namespace with a TUN device for each node and one for the client.
//!
//! The calling process first moves into the client's namespace itself, before it has other threads, so that nothing
//! it or its command does can reach the machine's real network, not even by mistake. A thread then goes from one
//! new namespace to the next and leaves a device and a name in each. The devices stay open in this process, which
//! routes between them. There is no `ip` command, no bridge, no address resolution and no route to the outside.

use std::fs::{self, File};
use std::io;
use std::net::UdpSocket;
use std::path::Path;
use std::thread;

use anyhow::{Context, Result, anyhow};
use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};

use crate::packet::{self, Places};
use crate::resources::{self, NAMED, Namespace, RunResources};
use crate::system::{self, Device};

/// The device's name in every namespace.
pub const DEVICE: &str = "wan0";
/// The length of a device's transmit queue. A shorter one drops bursts; a much longer one would hide seconds of delay.
const QUEUE_PACKETS: u32 = 2_000;

/// Creates the namespaces that `resources` lists, and returns their TUN devices in the same order: nodes, then clients.
/// `resources` must already be on disk, and is rewritten with the inodes. On failure, the caller uses it to clean up.
pub fn build(resources: &mut RunResources, places: Places, mtus: Vec<u32>) -> Result<Vec<File>> {
    let alone = resources::hold_names().context("/run")?;
    prepare_named_directory(resources).context(NAMED)?;
    reserve_names(resources)?;
    drop(alone);
    resources.names_taken = true;
    let write = |resources: &RunResources| {
        resources.write().with_context(|| resources.directory.display().to_string())
    };
    write(resources)?;
    // This process enters the first client's namespace first, so that no thread is started in the real network.
    let home = places.nodes;
    let own = enter_new(&resources.namespaces[home], places.address(home), mtus[home])?;
    let others: Vec<_> =
        resources.namespaces.iter().cloned().enumerate().filter(|(place, _)| *place != home).collect();
    let built = thread::spawn(move || -> Result<Vec<File>> {
        let enter = |(place, namespace): &(usize, Namespace)| {
            enter_new(namespace, places.address(*place), mtus[*place])
        };
        others.iter().map(enter).collect()
    });
    let mut devices = built.join().map_err(|_| anyhow!("the thread that creates namespaces panicked"))??;
    devices.insert(home, own);
    for namespace in &mut resources.namespaces {
        namespace.inode = namespace.inode_now();
    }
    write(resources)?;
    Ok(devices)
}

/// Makes `/run/netns` a shared mount, as `ip netns add` does.
fn prepare_named_directory(resources: &mut RunResources) -> io::Result<()> {
    let share =
        || mount(None::<&str>, NAMED, None::<&str>, MsFlags::MS_SHARED | MsFlags::MS_REC, None::<&str>);
    resources.directory_made = !Path::new(NAMED).exists();
    resources.directory_mounted = !resources::is_mount(NAMED);
    resources.write()?;
    fs::create_dir_all(NAMED)?;
    if !resources.directory_mounted {
        match share() {
            // Another run that ended meanwhile took its mount away.
            Err(Errno::EINVAL) => resources.directory_mounted = true,
            result => return Ok(result?),
        }
        resources.write()?;
    }
    mount(Some(NAMED), NAMED, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)?;
    resources::mark_mount()?;
    Ok(share()?)
}

/// Reserves all namespace names, or none if one is taken. In that case it clears them from `resources`, so that cleanup
/// cannot remove another program's namespaces.
fn reserve_names(resources: &mut RunResources) -> Result<()> {
    for (count, namespace) in resources.namespaces.iter().enumerate() {
        if let Err(error) = File::create_new(namespace.path()) {
            let refused = anyhow!("namespace {}: {error}; --run must be another name", namespace.name);
            for ours in &resources.namespaces[..count] {
                let _gone_already = fs::remove_file(ours.path());
            }
            resources.namespaces.clear();
            return Err(refused);
        }
    }
    Ok(())
}

/// Moves the calling thread into a new namespace, gives it a name and makes its device.
fn enter_new(namespace: &Namespace, address: std::net::Ipv4Addr, mtu: u32) -> Result<File> {
    let enter = || -> io::Result<File> {
        unshare(CloneFlags::CLONE_NEWNET)?;
        mount(
            Some("/proc/thread-self/ns/net"),
            &namespace.path(),
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        )?;
        for (setting, value) in SETTINGS {
            set(setting, value)?;
        }
        system::switch_loopback_on()?;
        let netmask = packet::NETMASK;
        let device = Device { name: &namespace.device, address, netmask, mtu, queue_packets: QUEUE_PACKETS };
        system::open_tun(&device)
    };
    enter().with_context(|| format!("namespace {}", namespace.name))
}

/// The sysctls of each namespace. With IPv6, every device would send router solicitations. By default, the kernel also
/// drops fragments that are interleaved with those of many other datagrams, or that arrive while incomplete datagrams
/// fill its reassembly memory. Those stay for 30 s, so 10 KB values at 1 % loss would fill 4 MiB.
const SETTINGS: [(&str, &str); 5] = [
    ("ipv6/conf/all/disable_ipv6", "1"),
    ("ipv6/conf/default/disable_ipv6", "1"),
    ("ipv4/ipfrag_max_dist", "0"),
    // The high threshold goes first, because the low one must never exceed it.
    ("ipv4/ipfrag_high_thresh", "268435456"),
    ("ipv4/ipfrag_low_thresh", "201326592"),
];

fn set(setting: &str, value: &str) -> io::Result<()> {
    match fs::write(format!("/proc/sys/net/{setting}"), value) {
        // A kernel without IPv6 has none of its settings.
        Err(error) if error.kind() == io::ErrorKind::NotFound && setting.starts_with("ipv6/") => Ok(()),
        result => result,
    }
}

/// Packets that devices dropped because the router did not fetch them in time, summed over namespaces that are there.
pub fn device_drops(namespaces: &[Namespace]) -> u64 {
    let paths: Vec<_> = namespaces.iter().map(Namespace::path).collect();
    let visit = move || -> u64 {
        paths
            .iter()
            .filter_map(|path| {
                setns(File::open(path).ok()?, CloneFlags::CLONE_NEWNET).ok()?;
                drops_in(&fs::read_to_string("/proc/thread-self/net/dev").ok()?)
            })
            .sum()
    };
    thread::spawn(visit).join().unwrap_or(0)
}

/// Extracts the TUN device's transmit drops, the twelfth column, from the text of `/proc/net/dev`.
fn drops_in(table: &str) -> Option<u64> {
    let line = table.lines().find_map(|line| line.trim_start().strip_prefix(DEVICE)?.strip_prefix(':'))?;
    line.split_ascii_whitespace().nth(11)?.parse().ok()
}

/// Opens a UDP socket in another namespace, using a temporary thread that enters it.
pub fn socket_in(namespace: &Namespace, address: std::net::SocketAddrV4) -> io::Result<UdpSocket> {
    let file = File::open(namespace.path())?;
    let opened = thread::spawn(move || -> io::Result<UdpSocket> {
        setns(&file, CloneFlags::CLONE_NEWNET)?;
        UdpSocket::bind(address)
    });
    opened.join().map_err(|_| io::Error::other("the thread that opens a socket panicked"))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_packets_are_read_from_the_right_column() {
        let table = "Inter-|   Receive    |  Transmit\n face |bytes packets errs drop\n\
                     lo: 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16\n  wan0: 21 22 23 24 25 26 27 28 29 30 31 32 33 34 35 36\n";
        assert_eq!(drops_in(table), Some(32));
        assert_eq!(drops_in("lo: 1"), None);
    }
}
