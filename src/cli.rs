//! Subcommands and process integration that only the `violet` binary needs.

#[macro_use]
pub mod print;

pub mod address;
pub mod check;
pub mod failure;
pub mod home;
pub mod keygen;
pub mod log_command;
pub mod log_dump;
pub mod misplaced_flag;
pub mod notify;
pub mod print_command;
pub mod profile_command;
pub mod readiness;
pub mod recorded;
pub mod resolve;
mod salvage_target;
pub mod serve_flags;
pub mod settings;
