//! A private network namespace whose loopback has a chosen MTU.

use std::process::Command;

use anyhow::{Result, anyhow, ensure};
use nix::sched::{CloneFlags, unshare};

/// Runs `work` on a thread in a new network namespace, which its sockets and child processes inherit.
///
/// # Errors
/// Without `CAP_SYS_ADMIN` or the `ip` program.
pub fn with_loopback_mtu<T: Send>(mtu: u16, work: impl FnOnce() -> T + Send) -> Result<T> {
    let inside = || {
        unshare(CloneFlags::CLONE_NEWNET)
            .map_err(|error| anyhow!("cannot create a network namespace ({error}); run as root"))?;
        let output = Command::new("ip").args(["link", "set", "lo", "up", "mtu", &mtu.to_string()]).output();
        let output = output.map_err(|error| anyhow!("cannot run ip ({error}); install iproute2"))?;
        ensure!(
            output.status.success(),
            "cannot set the MTU: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(work())
    };
    std::thread::scope(|scope| {
        scope.spawn(inside).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
