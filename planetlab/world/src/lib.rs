//! An emulated network within one Linux machine, for programs that start nodes in it.
//!
//! A world is a network namespace with a TUN device for each node and each client, and one router thread that carries
//! every packet between them as the link model says (`violet-link`). It is real IP: fragments, TCP and ssh go the same
//! way. Nothing leaves the machine. Delay is made in user space, because the kernels this runs on need not have netem.
//!
//! [`Session`] is a world that is up; [`made`] removes what a killed program left. Deliberately not here: what runs in
//! the world, and commands for users.

#[macro_use]
extern crate violet_cli_support;

mod account;
pub mod control;
mod link;
mod machines;
pub mod made;
pub mod namespaces;
mod oversize;
pub mod packet;
mod pcap;
pub mod process;
mod router;
pub mod session;
mod system;
#[cfg(test)]
mod tests;

pub use account::{Account, Report, Spread};
pub use link::Links;
pub use router::{TICK, processor_time};
pub use session::{DESCRIPTION, Place, Session, needs_root};
pub use system::{force_receive_buffer, take_highest_niceness};
