//! The servers under test: nodes that this program starts and ends ([`nodes`], [`own`]), what servers tell of themselves
//! ([`health`]), and what can be done to those that somebody else has started ([`given`]).

#[cfg(target_os = "linux")]
pub mod client_loads;
pub mod given;
pub mod health;
pub mod nodes;
pub mod own;
pub mod scratch;
