//! Ports for processes that tests start: free for UDP and TCP, and not among those that the system gives away.
//!
//! A port that `bind` with port 0 has found may be anybody's as soon as it is let go: other tests and the nodes' own
//! send sockets are given ports from the same range. These are drawn below that range (32768 on Linux), each only
//! once by one process. A process reserves the blocks that it draws from until it exits, so no other test program takes
//! the port of a node that is restarting.
//!
//! The system's own tables say which ports are in use. To bind one as a trial would take it from others for a moment,
//! and for longer when another thread starts a process just then, which holds the socket until it runs its program.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU16, Ordering};

/// Where they start; the Makefile's own ports are above the last one.
const FIRST: u16 = 10_000;
/// How many there are.
const COUNT: u16 = 14_000;
/// How far apart two processes start that follow each other; a prime number, so that no others start there soon.
const APART: u32 = 7_919;
/// The ports in one reservation.
const BLOCK: u16 = 50;

static DRAWN: AtomicU16 = AtomicU16::new(0);
static RESERVED: Mutex<BTreeMap<u16, UnixDatagram>> = Mutex::new(BTreeMap::new());

/// Whether this process holds the port's block. The lock is an abstract socket, which the kernel releases at exit.
fn reserve(port: u16) -> bool {
    let mut reserved = RESERVED.lock().expect("nothing panics under this lock");
    let Entry::Vacant(block) = reserved.entry(port / BLOCK) else { return true };
    SocketAddr::from_abstract_name(format!("violet-test-ports-{}", block.key()))
        .and_then(|name| UnixDatagram::bind_addr(&name))
        .map(|socket| block.insert(socket))
        .is_ok()
}

/// The local ports of all sockets of this thread's network.
pub fn in_use() -> Vec<u16> {
    let tables = ["udp", "udp6", "tcp", "tcp6"].map(|table| format!("/proc/thread-self/net/{table}"));
    // A system without IPv6 lacks two of them.
    let tables = tables.iter().filter_map(|table| fs::read_to_string(table).ok()).collect::<String>();
    let port = |line: &str| {
        let (_, port) = line.split_whitespace().nth(1)?.rsplit_once(':')?;
        u16::from_str_radix(port, 16).ok()
    };
    tables.lines().filter_map(port).collect()
}

/// `count` ports in a row that nobody uses at any address.
pub fn free(count: u16) -> u16 {
    let start = (std::process::id().wrapping_mul(APART) % u32::from(COUNT)) as u16;
    let in_use = in_use();
    for _ in 0..COUNT {
        let drawn = DRAWN.fetch_add(count, Ordering::Relaxed);
        // The modulus must not depend on `count`, or ranges of different lengths overlap after the wrap-around.
        let first = FIRST + start.wrapping_add(drawn) % COUNT;
        if first + count <= FIRST + COUNT
            && !in_use.iter().any(|port| (first..first + count).contains(port))
            && (first..first + count).all(reserve)
        {
            return first;
        }
    }
    panic!("no {count} free ports in a row between {FIRST} and {}", FIRST + COUNT);
}
