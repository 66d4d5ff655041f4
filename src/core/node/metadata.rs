//! The cluster state that survives a restart, and the changes to it that wait for the controller.

pub(super) mod departures;
pub mod healing;
pub mod identity;
pub mod persisted_state;
