//! The item guard of `docs/internals/guard.md`, in two models that keep the state space small.
//!
//! [`leases`] checks that one configuration is decided per epoch, and that a member's lease ends before its deactivation.
//! [`copies`] assumes both, and checks that every copy that answers an item command has the acknowledged write.

pub mod copies;
pub mod leases;
mod members;
pub mod searches;
