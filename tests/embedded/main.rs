//! Tests that run nodes inside the test process, through the `violet` library.

mod network;
mod operations;
#[path = "../ports/mod.rs"]
mod ports;
mod send_sockets;

/// A child that is forked while a server probes its port holds the probe socket until its exec, and the server's bind fails.
static FORK_OR_BIND: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
