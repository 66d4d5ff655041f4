//! `run`, `schedule` and `fetch`: plans of the test client, run on hosts against the nodes of the inventory.
//!
//! A run is started detached, so that it outlives the SSH connection ([`on_host`]). Its results are then downloaded and
//! stored under its id ([`record`]). `schedule` does that at given times of day ([`timetable`]); `fetch` downloads the
//! results that a broken connection left on the hosts.

mod agents;
mod command;
pub mod faults;
mod fetch;
mod on_host;
mod planned_ends;
pub mod record;
pub mod run_memory;
mod schedule;
pub mod timeline;
mod timetable;
pub mod zone;

pub use command::{Campaign, args, command, run, tell};
pub use fetch::{command as fetch_command, run as run_fetch};
pub use on_host::{LOAD_START_FILE, runs_script};
pub use schedule::{command as schedule_command, run as run_schedule};
