//! Tells this machine's addresses from those of others.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};

/// Whether only this machine can reach an address.
#[must_use]
pub fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

/// Whether an address belongs to another machine, because it cannot be bound here. Nothing is sent.
#[must_use]
pub fn is_elsewhere(mut address: SocketAddr) -> bool {
    address.set_port(0);
    !is_loopback(address)
        && UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}
