//! The integration tests of the library, the command line and the clients in other languages, as one program.

mod blocking;
#[cfg(feature = "cli")]
mod command_line;
#[cfg(all(feature = "cli", target_os = "linux"))]
mod conformance;
mod items;
#[cfg(all(feature = "cli", target_os = "linux"))]
mod languages;
mod lock;
mod logging;
mod many;
mod mutations;
mod names;
mod poll;
#[cfg(all(feature = "cli", target_os = "linux"))]
#[path = "../../tests/ports/mod.rs"]
mod ports;
mod readme;
mod scripted;
#[cfg(all(feature = "cli", target_os = "linux"))]
mod top;
mod vector_file;
mod vectors;
mod zero_hop;
