//! A model of wide-area network links, as a library without I/O.
//!
//! [`Network::send`] takes a packet, its endpoints and the time, and returns its arrival times or the cause of its
//! loss. Each ordered pair of endpoints is a link with its own [`Settings`] and RNG. The RNG depends only on the seed
//! and the two endpoints, so adding a node does not affect existing links. [`Control`] commands change links during a
//! run, a [`Scenario`] file describes a whole run, [`presets`] has predefined networks, and [`sites`] has the measured
//! RTTs.
//!
//! The simulator, the emulator and the loopback proxy drive this same code, each with a clock of its own.
//! Deliberately not here: clocks, sockets, threads, and what is inside a packet.

pub mod control;
mod error;
mod link;
pub mod network;
pub mod presets;
pub mod rng;
pub mod roster;
mod rules;
pub mod scenario;
pub mod settings;
pub mod sites;
mod units;

pub use control::Control;
pub use error::Error;
pub use network::{Cause, Counts, Delivery, Network, Outcome, Parcel, Way};
pub use rng::Rng;
pub use roster::{Endpoint, EndpointSet, Roster};
pub use scenario::{Scenario, Timeline};
pub use settings::{Change, Jitter, Loss, Settings};
