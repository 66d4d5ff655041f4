//! Startup warnings about system limits that are too low for the settings. Each names its remedy.

use crate::net::sockets::Granted;
use crate::system::cgroup::MemoryLimit;
use violet_base::config::{Config, MEMORY_MIB_MIN};

const MIB: u64 = 1024 * 1024;
/// How far the resident set may exceed `memory-mib`.
const RSS_MARGIN_MIB: u64 = 8;

/// One warning for each limit that is too low.
pub(crate) fn warnings(config: &Config, granted: &Granted, limit: Option<&MemoryLimit>) -> Vec<String> {
    let receive_bytes = granted.receive_bytes.iter().copied().min().unwrap_or(0);
    let warnings = [
        buffer_warning("receive", "rmem_max", config.receive_buffer_kib * 1024, receive_bytes),
        buffer_warning("send", "wmem_max", config.send_buffer_kib * 1024, granted.send_bytes),
        limit.and_then(|limit| memory_warning(config, granted, limit)),
    ];
    warnings.into_iter().flatten().collect()
}

fn buffer_warning(kind: &str, sysctl: &str, wanted_bytes: usize, granted_bytes: usize) -> Option<String> {
    // Linux doubles the size and keeps the result in an `int`.
    let wanted_bytes = wanted_bytes.min(i32::MAX as usize / 2);
    (granted_bytes < wanted_bytes).then(|| {
        let remedy = if cfg!(target_os = "linux") {
            format!(
                "run `sysctl -w net.core.{sysctl}={wanted_bytes}` as root on the host, add the setting to /etc/sysctl.d \
                 and restart the node"
            )
        } else {
            "raise the system's socket buffer limit".to_owned()
        };
        format!(
            "{kind} buffers are limited to {granted_bytes} of {wanted_bytes} bytes ({kind}-buffer-kib), so bursts may be \
             dropped; {remedy}"
        )
    })
}

fn memory_warning(config: &Config, granted: &Granted, limit: &MemoryLimit) -> Option<String> {
    let flooders_bytes = if 1 < granted.receive_bytes.len() { granted.receive_bytes[0] } else { 0 };
    // The kernel allows twice the granted size. Send buffers drain at once unless the link is saturated, so one counts.
    let socket_bytes =
        2 * (granted.receive_bytes.iter().sum::<usize>() + flooders_bytes + granted.send_bytes);
    let socket_mib = (socket_bytes as u64).div_ceil(MIB);
    let (needed_mib, limit_mib) = (config.memory_mib + RSS_MARGIN_MIB + socket_mib, limit.bytes / MIB);
    (limit_mib < needed_mib).then(|| {
        let missing_mib = needed_mib - limit_mib;
        let alternative = match config.memory_mib.checked_sub(missing_mib) {
            Some(memory_mib) if MEMORY_MIB_MIN <= memory_mib => format!(" or set memory-mib={memory_mib}"),
            _ => String::new(),
        };
        format!(
            "the cgroup memory limit is {limit_mib} MiB ({}), but this node may need {needed_mib} MiB (memory-mib, \
             {RSS_MARGIN_MIB} of overhead and {socket_mib} of socket buffers), so the kernel may kill or throttle it; \
             raise the limit to {needed_mib} MiB{alternative}",
            limit.file.display()
        )
    })
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use expect_test::expect;

    fn check(receive_bytes: usize, send_bytes: usize, limit_mib: u64) -> String {
        let granted = Granted { receive_bytes: vec![receive_bytes; 3], send_bytes };
        let limit = MemoryLimit { bytes: limit_mib * MIB, file: "/cg/memory.max".into() };
        warnings(&Config::default(), &granted, Some(&limit)).join("\n")
    }

    #[test]
    fn small_socket_buffers_are_reported_with_the_sysctl() {
        assert_eq!(check(4 << 20, 1 << 20, 1_024), "");
        expect![[r#"
            receive buffers are limited to 212992 of 4194304 bytes (receive-buffer-kib), so bursts may be dropped; run `sysctl -w net.core.rmem_max=4194304` as root on the host, add the setting to /etc/sysctl.d and restart the node
            send buffers are limited to 212992 of 1048576 bytes (send-buffer-kib), so bursts may be dropped; run `sysctl -w net.core.wmem_max=1048576` as root on the host, add the setting to /etc/sysctl.d and restart the node"#]]
        .assert_eq(&check(212_992, 212_992, 1_024));
    }

    #[test]
    fn a_cgroup_limit_must_cover_the_process_and_its_socket_buffers() {
        let check = |limit_mib| check(4 << 20, 1 << 20, limit_mib);
        assert_eq!(check(202), "");
        assert!(check(201).ends_with("raise the limit to 202 MiB or set memory-mib=159"), "{}", check(201));
        assert!(check(64).starts_with("the cgroup memory limit is 64 MiB (/cg/memory.max)"));
        assert!(check(64).ends_with("raise the limit to 202 MiB"), "memory-mib cannot be that low");
    }
}
