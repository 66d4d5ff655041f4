//! Large memory pages are for values, which ask for them, and for nothing else.
//!
//! Some systems give them to all memory that can have them (`transparent_hugepage/enabled` is `always`). The
//! allocator's many small heaps then grow to megabytes each, which no budget knows of. Linux 6.18 can be told to leave
//! them alone; before, as much as they may take is set aside.

/// What the heaps take more on large pages, in a process with 64 MiB that was filled to the last.
const HEAPS_MIB: u64 = 12;

/// Keeps the allocator off large pages, for the whole process; returns how much memory is to be set aside because the
/// system cannot do that, in MiB.
#[must_use]
pub fn keep_for_values() -> u64 {
    #[cfg(target_os = "linux")]
    if !super::udp::keep_large_pages_for_who_asks() {
        let enabled = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
        return heaps_mib(&enabled.unwrap_or_default());
    }
    0
}

/// The same for what the system says of large pages.
#[cfg_attr(not(target_os = "linux"), expect(dead_code))]
fn heaps_mib(enabled: &str) -> u64 {
    if enabled.contains("[always]") { HEAPS_MIB } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_set_aside_only_where_everybody_gets_large_pages() {
        let cases = ["[always] madvise never", "always [madvise] never", "always madvise [never]", ""];
        assert_eq!(cases.map(heaps_mib), [HEAPS_MIB, 0, 0, 0]);
    }
}
