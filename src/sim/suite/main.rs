//! The tests that simulate whole clusters: `cargo test --test sim`. They link the same libraries as the `violet` binary.

mod access_tests;
mod apart_tests;
mod backup_tests;
mod bad_node_tests;
mod clock_tests;
mod cold_tests;
mod damage_tests;
mod deleted_key_tests;
mod disk_tests;
mod doubt_tests;
mod encryption_tests;
mod feature_tests;
mod finality_tests;
mod flow_tests;
mod generator_tests;
mod handover_tests;
mod interleaving_tests;
mod item_tests;
mod limit_tests;
mod member_list_tests;
mod memcached_tests;
mod outdated_tests;
mod overview_tests;
mod partition_tests;
mod receipt_tests;
mod relay_tests;
mod retention_tests;
mod scan_tests;
mod script_tests;
mod shutdown_tests;
mod siblings_tests;
mod slow_start_tests;
mod snapshot_tests;
mod stall_tests;
mod state_tests;
mod strict_tests;
mod sweep_tests;
mod tests;
mod wide_area_tests;

/// The node's allocator, which is also faster for the simulator.
#[global_allocator]
static ALLOCATOR: violet_base::allocator::Allocator = violet_base::allocator::Allocator;
