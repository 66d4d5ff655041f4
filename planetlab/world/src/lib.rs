//! An emulated network within one Linux machine, for programs that start nodes in it.
//!
//! A world is a network namespace with a TUN device for each node and each client, and one router thread that carries
//! every packet between them as the link model says (`violet-link`). It is real IP: fragments, TCP and ssh go the same
//! way. Nothing leaves the machine. Delay is made in user space, because the kernels this runs on need not have netem.
//!
//! [`Session`] is a world that is up; [`resources`] removes what a killed program left. Deliberately not here: what runs in
//! the world, and commands for users.
//!
//! A packet above a link's `mtu` is fragmented, or dropped with an ICMP error if its DF bit is set. After a link
//! change, queued packets leave at the new rate. Packets in flight keep their arrival time and can be overtaken.
//! Pausing or crashing a host signals all processes of its namespace, except `sshd` and the testbed's own.

#[cfg(target_os = "linux")]
#[macro_use]
extern crate violet_cli_support;

#[cfg(target_os = "linux")]
mod account;
#[cfg(target_os = "linux")]
pub mod control;
#[cfg_attr(not(target_os = "linux"), allow(dead_code))]
mod history;
#[cfg(target_os = "linux")]
mod link;
#[cfg(target_os = "linux")]
mod machines;
#[cfg(target_os = "linux")]
pub mod namespaces;
#[cfg(target_os = "linux")]
mod oversize;
pub mod packet;
#[cfg(target_os = "linux")]
mod pcap;
#[cfg(target_os = "linux")]
pub mod process;
#[cfg(target_os = "linux")]
pub mod resources;
#[cfg(target_os = "linux")]
mod router;
#[cfg(target_os = "linux")]
pub mod session;
#[cfg(target_os = "linux")]
mod system;
#[cfg(all(test, target_os = "linux"))]
mod tests;
#[cfg(not(target_os = "linux"))]
mod unsupported;

pub use history::Applied;
#[cfg(not(target_os = "linux"))]
pub use unsupported::*;
#[cfg(target_os = "linux")]
pub use {
    account::{Account, Report, Spread},
    link::Links,
    router::{TICK, processor_time},
    session::{DESCRIPTION, Place, Session, needs_root},
    system::{force_receive_buffer, take_highest_niceness},
    violet_link::scenario::Wishes,
};
