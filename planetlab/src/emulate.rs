//! The commands of the emulated world (`violet-world`): `emulate` makes one and runs a command in it, `control` changes
//! it while it runs, `clean` removes what a killed one left, and `accuracy` measures how well it does what it was told.
//!
//! During `emulate`, Ctrl-C goes to the command, and the network stays up until that exits. `--control` must name a new
//! path or a stale socket.

pub mod accuracy;
pub mod clean;
pub mod client;
pub mod control_command;
mod running;

pub use running::{LinkArguments, command, run};
