//! Diagnostics on standard error: events and the optional request log.

pub mod log_format;
pub mod request_log;
pub mod stderr;
