//! The servers under test: nodes that this program starts and stops ([`nodes`], [`own`]), health polling ([`health`]),
//! and fault injection for external servers ([`given`]).

#[cfg(target_os = "linux")]
pub mod client_loads;
pub mod given;
pub mod health;
pub mod nodes;
pub mod own;
pub mod scratch;
