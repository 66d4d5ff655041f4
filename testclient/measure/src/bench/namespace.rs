//! A private network namespace whose loopback has a chosen MTU.

use std::process::Command;

use nix::sched::{CloneFlags, unshare};

/// Runs `work` on a thread in a new network namespace, which its sockets and child processes inherit.
///
/// # Errors
/// Without `CAP_SYS_ADMIN` or the `ip` program.
pub fn with_loopback_mtu<T: Send>(mtu: u16, work: impl FnOnce() -> T + Send) -> Result<T, String> {
    let inside = || {
        unshare(CloneFlags::CLONE_NEWNET)
            .map_err(|error| format!("cannot create a network namespace ({error}); run as root"))?;
        let output = Command::new("ip").args(["link", "set", "lo", "up", "mtu", &mtu.to_string()]).output();
        let output = output.map_err(|error| format!("cannot run ip ({error}); install iproute2"))?;
        if !output.status.success() {
            return Err(format!("cannot set the MTU: {}", String::from_utf8_lossy(&output.stderr).trim()));
        }
        Ok(work())
    };
    std::thread::scope(|scope| {
        scope.spawn(inside).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
