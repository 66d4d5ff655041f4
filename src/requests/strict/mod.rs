//! Strict mode.

pub mod status;
