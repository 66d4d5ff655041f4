//! Runs the control plane: the controller's event loop, and the background work that serves it.

pub(crate) mod controller;
pub(crate) mod copy_pool;
pub(crate) mod dns;
pub(crate) mod slow_start;
