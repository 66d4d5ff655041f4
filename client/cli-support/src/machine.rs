//! Tells this machine's addresses from those of others, and keeps its NSS modules out of static programs.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};

/// A port for route lookups, because some systems refuse to connect to port 0.
const ANY_PORT: u16 = 9;

/// Whether only this machine can reach an address.
#[must_use]
pub fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

/// Whether an address belongs to another machine. Nothing is sent.
#[must_use]
pub fn is_elsewhere(mut address: SocketAddr) -> bool {
    address.set_port(0);
    if is_loopback(address) || address.ip().is_unspecified() {
        return false;
    }
    if UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable) {
        return true;
    }
    // With `ip_nonlocal_bind`, any address can be bound.
    match address.ip().to_canonical() {
        IpAddr::V4(ip) => UdpSocket::bind((ip, 0)).is_ok_and(|socket| {
            let connected = socket.connect((ip, ANY_PORT));
            connected.is_err_and(|error| error.kind() == ErrorKind::NetworkUnreachable)
        }),
        // IPv6 does not check a bound source, but picks the destination as the source only if it is local.
        IpAddr::V6(ip) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok_and(|socket| {
            address.set_port(ANY_PORT);
            match socket.connect(address).and_then(|()| socket.local_addr()) {
                Ok(source) => source.ip() != ip,
                Err(error) => error.kind() != ErrorKind::InvalidInput,
            }
        }),
    }
}

/// Restricts the host name lookups of a statically linked glibc to `/etc/hosts` and DNS, which it has built in. Any other
/// service in `nsswitch.conf` would load a module and the host's own libc, which crashes the program.
///
/// Call it first in `main`. It does nothing in other builds.
#[allow(unsafe_code, reason = "the standard library does not wrap __nss_configure_lookup")]
pub fn use_builtin_name_services() {
    #[cfg(all(target_os = "linux", target_env = "gnu", target_feature = "crt-static"))]
    {
        use std::ffi::{c_char, c_int};
        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
        }
        // SAFETY: both arguments are static strings that end with NUL.
        let result = unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
        assert_eq!(result, 0, "glibc accepts its built-in name services");
    }
}
