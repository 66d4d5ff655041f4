//! The scheduler's time slice for the calling thread, which Linux 6.12 and later let a thread choose.
//!
//! A yield forfeits the rest of a slice, so a thread that yields often needs short ones to compete with busy processes.

#![allow(unsafe_code, reason = "neither libc nor rustix wraps sched_getattr and sched_setattr")]

/// The kernel's default on one core. It is up to four times longer on more.
#[cfg(target_os = "linux")]
const SHORT_NANOS: u64 = 700_000;

/// Whether [`shorten`] can work.
pub fn is_adjustable() -> bool {
    #[cfg(target_os = "linux")]
    return adjustable_attributes().is_some();
    #[cfg(not(target_os = "linux"))]
    false
}

/// Asks for short slices, and keeps the thread's nice value. Returns whether the kernel granted them.
pub(crate) fn shorten() -> bool {
    #[cfg(target_os = "linux")]
    if let Some(mut attributes) = adjustable_attributes() {
        attributes.sched_runtime = SHORT_NANOS;
        // SAFETY: the kernel reads as many bytes as it has written to the structure.
        return unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) } == 0;
    }
    false
}

/// The thread's attributes, if it has the default policy and the kernel reports a slice. Older kernels report 0.
#[cfg(target_os = "linux")]
fn adjustable_attributes() -> Option<libc::sched_attr> {
    // SAFETY: the structure has only integers.
    let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
    let bytes = size_of_val(&attributes);
    // SAFETY: the kernel writes at most `bytes`.
    let status = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, bytes, 0) };
    (status == 0 && attributes.sched_policy == libc::SCHED_OTHER as u32 && attributes.sched_runtime != 0)
        .then_some(attributes)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn an_adjustable_slice_is_shortened_and_the_nice_value_stays() {
        let check = || {
            rustix::process::setpriority_process(None, 19).expect("any thread may lower its priority");
            assert_eq!(shorten(), is_adjustable());
            if let Some(attributes) = adjustable_attributes() {
                assert_eq!((attributes.sched_runtime, attributes.sched_nice), (SHORT_NANOS, 19));
            }
        };
        std::thread::spawn(check).join().expect("the check passes");
    }
}
