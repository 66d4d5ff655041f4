//! Subcommands and process integration that only the `violet` binary needs.

pub mod failure;
pub mod log_command;
pub mod notify;
pub mod print_command;
pub mod recorded;
