//! The load of the cluster and cores benchmarks: each client has its own socket and one request in flight.

use std::time::Duration;

use violet_measure::bench::pipelined::{Shape, Workload};

pub const KEYS: u32 = 10_000;
pub const VALUE_BYTES: usize = 100;
pub const GET_PERCENT: u32 = 50;
/// The clients that store the keys.
pub const FILL_CLIENTS: usize = 32;
pub const WARM_UP: Duration = Duration::from_millis(250);

pub fn workload(seed: u64, clients: usize) -> Workload {
    Workload {
        seed,
        shape: Shape::Plain,
        keys: KEYS,
        value_bytes: VALUE_BYTES,
        get_percent: GET_PERCENT,
        clients,
        depth: 1,
    }
}
