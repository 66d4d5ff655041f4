//! The SIGPROF handler and its timer. Invariant: the handler never waits, allocates or dereferences a stack address.
//!
//! The handler may interrupt anything: `malloc`, the loader, the unwinder during a panic, or a thread that is starting
//! or exiting. It therefore uses only registers, memory that was allocated beforehand, and the system calls `prctl`,
//! `write` and `read`. It copies stack memory through a non-blocking pipe, so a bad frame pointer gives `EFAULT`
//! instead of SIGSEGV. A sample is dropped if another thread is recording one.

#![allow(unsafe_code, reason = "a signal handler, and the system calls that install it")]

use super::stack::{self, PAGE_BYTES, Page, Registers};
use super::tree::{ThreadName, Tree};
use parking_lot::Mutex;
use rustix::fs::{OFlags, fcntl_setfl};
use std::ffi::{c_int, c_void};
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::AsRawFd;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::time::Duration;

/// Whoever swaps a pointer out of here owns the recorder until storing it back.
static RECORDER: AtomicPtr<Recorder> = AtomicPtr::new(null_mut());
/// A process has one profiling timer. The handler does not use this lock.
static TIMER: Mutex<()> = Mutex::new(());

struct Recorder {
    tree: Tree,
    reader: PipeReader,
    writer: PipeWriter,
    page: Page,
}

/// Samples all threads, `hz` times per second of CPU time, until `wait` returns.
pub(super) fn sample(hz: u64, wait: impl FnOnce()) -> io::Result<Tree> {
    let _timer = TIMER.lock();
    let (reader, writer) = io::pipe()?;
    fcntl_setfl(&reader, OFlags::NONBLOCK)?;
    fcntl_setfl(&writer, OFlags::NONBLOCK)?;
    install_handler()?;
    let recorder = Box::new(Recorder { tree: Tree::new(), reader, writer, page: [0; PAGE_BYTES] });
    set_timer(1_000_000 / hz)?;
    RECORDER.store(Box::into_raw(recorder), Ordering::Release);
    wait();
    let stopped = set_timer(0);
    loop {
        let recorder = RECORDER.swap(null_mut(), Ordering::Acquire);
        if !recorder.is_null() {
            // SAFETY: the pointer came from `Box::into_raw` above, and the swap made this thread its only owner.
            let recorder = unsafe { Box::from_raw(recorder) };
            return stopped.map(|()| recorder.tree);
        }
        // A handler is finishing its sample.
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// The handler is never removed, because a signal that is still pending would then kill the process.
fn install_handler() -> io::Result<()> {
    // SAFETY: all zeros is a valid `sigaction`, and `on_signal` has the signature that SA_SIGINFO requires.
    check(unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = on_signal as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
        libc::sigaction(libc::SIGPROF, &action, null_mut())
    })
}

/// An interval of 0 stops the timer.
fn set_timer(interval_us: u64) -> io::Result<()> {
    let interval =
        libc::timeval { tv_sec: (interval_us / 1_000_000) as _, tv_usec: (interval_us % 1_000_000) as _ };
    let timer = libc::itimerval { it_interval: interval, it_value: interval };
    // SAFETY: the call only reads `timer`.
    check(unsafe { libc::setitimer(libc::ITIMER_PROF, &timer, null_mut()) })
}

fn check(status: c_int) -> io::Result<()> {
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

extern "C" fn on_signal(_signal: c_int, _info: *mut libc::siginfo_t, context: *mut c_void) {
    let recorder = RECORDER.swap(null_mut(), Ordering::Acquire);
    if recorder.is_null() {
        return;
    }
    // SAFETY: the swap made this call the only owner of the recorder. With SA_SIGINFO the kernel passes the context of
    // the interrupted thread. `errno` is that thread's, and must be unchanged when it resumes.
    unsafe {
        let errno = libc::__errno_location();
        let saved = *errno;
        (*recorder).record(registers(&(*context.cast::<libc::ucontext_t>()).uc_mcontext));
        *errno = saved;
    }
    RECORDER.store(recorder, Ordering::Release);
}

#[cfg(target_arch = "x86_64")]
fn registers(context: &libc::mcontext_t) -> Registers {
    let read = |register: c_int| context.gregs[register as usize].cast_unsigned();
    Registers { instruction: read(libc::REG_RIP), stack: read(libc::REG_RSP), frame: read(libc::REG_RBP) }
}

#[cfg(target_arch = "aarch64")]
fn registers(context: &libc::mcontext_t) -> Registers {
    Registers { instruction: context.pc, stack: context.sp, frame: context.regs[29] }
}

impl Recorder {
    fn record(&mut self, registers: Registers) {
        let mut name = ThreadName::default();
        // SAFETY: PR_GET_NAME writes at most 16 bytes, the size of `name`.
        unsafe { libc::prctl(libc::PR_GET_NAME, name.as_mut_ptr()) };
        let (reader, writer) = (self.reader.as_raw_fd(), self.writer.as_raw_fd());
        let copy = |address: u64, page: &mut Page| {
            // SAFETY: the kernel checks the source address, and writes at most PAGE_BYTES into `page`. The read runs
            // even after a failed write, so that the pipe is always left empty.
            unsafe {
                libc::write(writer, address as *const c_void, PAGE_BYTES);
                libc::read(reader, page.as_mut_ptr().cast(), PAGE_BYTES) == PAGE_BYTES.cast_signed()
            }
        };
        let mut addresses = [0; stack::DEPTH_MAX];
        self.tree.add(name, stack::walk(registers, &mut self.page, copy, &mut addresses));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::hint::black_box;

    fn samples_so_far() -> u64 {
        let recorder = RECORDER.swap(null_mut(), Ordering::Acquire);
        // SAFETY: the swap made this thread the only owner, as in the handler.
        let Some(owned) = (unsafe { recorder.as_ref() }) else { return 0 };
        let samples = owned.tree.nodes().iter().map(|node| u64::from(node.samples)).sum();
        RECORDER.store(recorder, Ordering::Release);
        samples
    }

    #[test]
    fn samples_may_land_in_panics_allocations_and_threads_that_start_or_exit() {
        let churn = || {
            for _ in 0..20 {
                black_box((vec![1_u8; 100_000].clone(), std::time::Instant::now()));
                assert!(std::panic::catch_unwind(|| std::panic::resume_unwind(Box::new(()))).is_err());
            }
        };
        let spawn = || std::thread::Builder::new().name("churn".into()).spawn(churn).unwrap();
        let tree = sample(1_000, || {
            while samples_so_far() < 200 {
                [spawn(), spawn()].into_iter().for_each(|thread| thread.join().unwrap());
            }
        });
        assert!(tree.unwrap().threads().iter().any(|name| name.starts_with(b"churn\0")));
    }

    #[test]
    fn an_unmapped_frame_pointer_ends_the_stack() {
        let (reader, writer) = io::pipe().unwrap();
        fcntl_setfl(&reader, OFlags::NONBLOCK).unwrap();
        let mut recorder = Recorder { tree: Tree::new(), reader, writer, page: [0; PAGE_BYTES] };
        // More failures than a pipe has buffers.
        (0..100).for_each(|_| recorder.record(Registers { instruction: 7, stack: 16, frame: 32 }));
        let frame = black_box([0_u64, 10]);
        let at = frame.as_ptr() as u64;
        recorder.record(Registers { instruction: 8, stack: at, frame: at });
        let frames: Vec<_> = recorder.tree.nodes()[1..].iter().map(|node| (node.key, node.samples)).collect();
        assert_eq!(frames, [(7, 100), (9, 0), (8, 1)]);
    }
}
