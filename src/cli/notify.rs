//! Tells the service manager that started this node how it stands: systemd's `Type=notify`, one datagram a message.

use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The node takes requests.
pub const READY: &str = "READY=1";
/// The node ends.
pub const STOPPING: &str = "STOPPING=1";

/// Sends a message to the manager, if there is one. A node serves clients whether or not its manager hears it.
pub fn tell(message: &str) {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else { return };
    let sent = address(name.as_encoded_bytes())
        .and_then(|address| UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address));
    if let Err(error) = sent {
        eprintln!("violet: NOTIFY_SOCKET: {}: {error}", name.to_string_lossy());
    }
}

/// A path, or behind an `@` a name that is in no file system, which only Linux has.
fn address(name: &[u8]) -> io::Result<SocketAddr> {
    use std::os::unix::ffi::OsStrExt as _;
    #[cfg(target_os = "linux")]
    if let Some(name) = name.strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(name))
}
