//! The `sd_notify` protocol for systemd's `Type=notify`: one datagram per state change.

use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The node accepts requests.
pub const READY: &str = "READY=1";
/// The node is shutting down.
pub const STOPPING: &str = "STOPPING=1";

/// Notifies the service manager, if there is one. A failure is logged and does not stop the node.
pub fn send(message: &str) {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else { return };
    let sent = address(name.as_encoded_bytes())
        .and_then(|address| UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address));
    if let Err(error) = sent {
        eprintln!("violet: NOTIFY_SOCKET: {}: {error}", name.to_string_lossy());
    }
}

/// A socket path or, after an `@`, a name in Linux's abstract namespace.
fn address(name: &[u8]) -> io::Result<SocketAddr> {
    use std::os::unix::ffi::OsStrExt as _;
    #[cfg(target_os = "linux")]
    if let Some(name) = name.strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(name))
}
