//! The default protocol.

pub mod coordinator;
pub mod front_end;
pub mod holder;
