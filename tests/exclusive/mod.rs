//! A lock for tests that measure time or sample stacks, which other work would disturb.
//!
//! Such tests are in the programs `timing` and `profile`. `make test` and nextest run each of them alone. Cargo runs one
//! program at a time but its tests in parallel, so each takes this lock. It also excludes those of other checkouts.

use std::io::ErrorKind;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// Waits for the lock. It is an abstract socket, so dropping it or exiting releases it.
#[must_use]
pub fn lock() -> UnixDatagram {
    let name = SocketAddr::from_abstract_name("violet-test-exclusive").expect("a short name");
    loop {
        match UnixDatagram::bind_addr(&name) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                std::thread::sleep(Duration::from_millis(50))
            }
            bound => return bound.expect("a socket"),
        }
    }
}
