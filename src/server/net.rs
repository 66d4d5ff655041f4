//! The node's sockets: opens them, moves datagrams in batches, and accepts TCP connections.

pub(crate) mod acceptor;
pub(crate) mod arrival;
pub(crate) mod batch;
pub(crate) mod floods;
mod moved;
pub(crate) mod own_addresses;
mod portable;
pub(crate) mod sockets;
pub(crate) mod transport;
#[cfg(target_os = "linux")]
pub(crate) mod udp;
