//! Bulk requests of operator commands. The response is empty on success, and otherwise the reason as UTF-8 text.
//! Nodes up to release `5895255` close the connection instead.

/// Changes the replica count to the next byte. Unlike [`super::questions::REPLICAS`] it can explain a refusal.
pub const CHANGE_REPLICAS: u8 = 10;
/// Cancels the node's planned leave.
pub const CANCEL_LEAVE: u8 = 11;
