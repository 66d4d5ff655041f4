//! Parses the addresses in flags and settings, and looks up host names.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use violet_base::config::is_named_address;
use violet_cli_support::machine::is_elsewhere;

/// Parses `IP:PORT` or `NAME:PORT`.
pub fn parse(text: &str) -> Result<SocketAddr, String> {
    if is_named_address(text) {
        return look_up(text);
    }
    text.parse().map_err(|_| "expected IP:PORT or NAME:PORT".to_owned())
}

/// Parses an IP address or a host name.
pub fn parse_host(text: &str) -> Result<IpAddr, String> {
    let with_port = format!("{text}:0");
    if is_named_address(&with_port) {
        return Ok(look_up(&with_port)?.ip());
    }
    text.parse().map_err(|_| "expected an IP address or a host name, without a port".to_owned())
}

/// The name in `NAME:PORT`.
pub fn host_name(text: &str) -> Option<&str> {
    text.split(':').next().filter(|_| is_named_address(text))
}

/// Prefers an address of this machine, and then IPv4, as server lists do.
fn look_up(name: &str) -> Result<SocketAddr, String> {
    let addresses = name.to_socket_addrs().map_err(|error| format!("cannot look up the host: {error}"))?;
    let is_foreign =
        |address: &SocketAddr| is_elsewhere(*address) || UdpSocket::bind((address.ip(), 0)).is_err();
    let best = addresses.min_by_key(|address| (is_foreign(address), address.is_ipv6()));
    best.ok_or_else(|| "the host has no address".to_owned())
}
