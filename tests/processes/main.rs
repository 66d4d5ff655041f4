//! Black-box tests of the `violet` binary. Some also run `violet-client`, which `cargo test --workspace` builds.

mod acceptance;
mod access;
mod alerts;
mod command_line;
mod contention;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod dense_heap;
mod design_2015;
#[cfg(target_os = "linux")]
mod dry_run;
mod dump_and_load;
mod encryption;
mod fallbacks;
#[path = "../fixture/mod.rs"]
mod fixture;
#[cfg(target_os = "linux")]
mod health;
#[cfg(target_os = "linux")]
#[path = "../../testclient/src/endure/held_back.rs"]
mod held_back;
mod kept_data;
mod local_cluster;
mod memcached;
mod packaging;
mod page;
mod purposes;
mod reports;
mod simulator;
mod suspended;
mod tls;
mod watching;
mod zero_hop;
