//! The server's own state machines. They are included by path, so that they can be optimised without the rest of it.

#![allow(dead_code, reason = "the models do not need all that the drivers do")]

#[path = "../../src/core/requests/strict/chain_state.rs"]
pub mod chain_state;
#[path = "../../src/core/requests/strict/chains.rs"]
pub mod chains;
#[path = "../../src/core/requests/strict/compare.rs"]
pub mod compare;
#[path = "../../src/core/requests/strict/logs.rs"]
pub mod logs;
