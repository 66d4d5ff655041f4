//! Restricts transparent huge pages (THP) to value memory and the dense heap, which opt in with `madvise`.
//!
//! With `transparent_hugepage/enabled` set to `always`, each of the allocator's many small heaps grows to megabytes,
//! outside any budget. Invariant: this overhead is either disabled (Linux 6.18 and later) or deducted from the memory
//! limit.

use violet_base::config::Config;

/// THP overhead of the heaps, measured in a full node with 64 MiB.
const HEAPS_MIB: u64 = 12;

/// Disables THP for the allocator, process-wide. Returns the MiB to reserve if the kernel cannot do that.
#[must_use]
pub fn keep_for_values() -> u64 {
    #[cfg(target_os = "linux")]
    if !crate::net::udp::restrict_thp_to_madvise() {
        let enabled = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
        return heaps_mib(&enabled.unwrap_or_default());
    }
    0
}

/// Gives a node with one worker the dense heap, process-wide. Several workers would contend for its lock.
pub fn use_for_heap(config: &Config) {
    if matches!(crate::worker_count(config), Ok(1)) {
        violet_base::allocator::use_dense_heap();
    }
}

/// The MiB to reserve under the given THP mode.
#[cfg_attr(not(target_os = "linux"), expect(dead_code))]
fn heaps_mib(enabled: &str) -> u64 {
    if enabled.contains("[always]") { HEAPS_MIB } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_reserved_only_when_thp_is_always_on() {
        let cases = ["[always] madvise never", "always [madvise] never", "always madvise [never]", ""];
        assert_eq!(cases.map(heaps_mib), [HEAPS_MIB, 0, 0, 0]);
    }
}
