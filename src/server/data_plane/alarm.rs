//! A lazily rearmed timer for the listener. Invariant: it may be armed for earlier than the next deadline, never
//! later.
//!
//! A timeout on every poll sets and cancels a hardware timer for every sleep, and a busy node sleeps a hundred thousand
//! times a second. Its deadlines hardly ever expire, because operations finish long before them. So on Linux a timerfd is
//! polled with the sockets, and is left alone until it fires, unless an earlier deadline appears. If it fires too early,
//! the listener rearms it. Other systems use the poll's timeout.

use mio::{Registry, Token};
use std::io;
use std::time::Duration;
use violet_base::time::Instant;

/// The token of the alarm.
pub(crate) const ALARM: Token = Token(usize::MAX - 1);

/// The listener's alarm.
#[derive(Debug)]
pub(crate) struct Alarm {
    #[cfg(target_os = "linux")]
    timer: std::os::fd::OwnedFd,
    /// When the timer will fire; `None` if it is not armed.
    set_for: Option<Instant>,
}

#[cfg(target_os = "linux")]
impl Alarm {
    /// An alarm that is not set.
    ///
    /// # Errors
    /// If the timerfd cannot be created or registered.
    pub(crate) fn new(registry: &Registry) -> io::Result<Self> {
        use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};
        use std::os::fd::AsRawFd;
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        registry.register(&mut mio::unix::SourceFd(&timer.as_raw_fd()), ALARM, mio::Interest::READABLE)?;
        Ok(Self { timer, set_for: None })
    }

    /// Makes sure that a poll that begins now ends at `until` or earlier; returns its time-out.
    pub(crate) fn set(&mut self, now: Instant, until: Instant) -> Option<Duration> {
        use rustix::time::{Itimerspec, TimerfdTimerFlags, Timespec, timerfd_settime};
        if self.set_for.is_some_and(|moment| moment <= until) {
            return None;
        }
        // Zero would disarm it.
        let wait = until.since(now).max(Duration::from_nanos(1));
        let none = Timespec { tv_sec: 0, tv_nsec: 0 };
        let value = Timespec::try_from(wait).unwrap_or(Timespec { tv_sec: 1, tv_nsec: 0 });
        let timer = Itimerspec { it_interval: none, it_value: value };
        match timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &timer) {
            Ok(_) => {
                self.set_for = Some(until);
                None
            }
            Err(_) => Some(wait),
        }
    }

    /// Records that the timer has fired. The timerfd need not be read, because the poll is edge-triggered.
    pub(crate) fn rang(&mut self) {
        self.set_for = None;
    }
}

#[cfg(not(target_os = "linux"))]
impl Alarm {
    /// An alarm that is not set.
    ///
    /// # Errors
    /// None on this system.
    pub(crate) fn new(_: &Registry) -> io::Result<Self> {
        Ok(Self { set_for: None })
    }

    /// Makes sure that a poll that begins now ends at `until` or earlier; returns its time-out.
    pub(crate) fn set(&mut self, now: Instant, until: Instant) -> Option<Duration> {
        self.set_for = Some(until);
        Some(until.since(now))
    }

    /// Records that the timer has fired.
    pub(crate) fn rang(&mut self) {
        self.set_for = None;
    }
}
