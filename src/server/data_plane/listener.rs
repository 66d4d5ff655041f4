//! The reactor thread: it waits for input, turns it into jobs, and drives the node's timers.
//!
//! Invariant: it never blocks outside its poll. While both [datagrams] and [TCP connections](tcp) have a backlog, each gets half
//! of its time.

mod datagrams;
mod load;
pub(crate) mod policy;
mod tcp;
mod yielding;

use super::alarm::{ALARM, Alarm};
use super::channel::JobChannel;
use super::ingress::Ingress;
use super::job::{DataPlane, Runner, ThreadSignals};
use super::tcp_clients::{FIRST_TOKEN, TcpClients};
use crate::net::batch::Batch;
use crate::system::time_slice;
pub(crate) use load::Load;
use mio::{Events, Poll, Token};
use policy::Policy;
use std::io;
use std::sync::Arc;
use violet_base::time::{Duration, Instant};
pub(crate) use yielding::Yielding;

/// Longest sleep; nothing depends on it, since a thread that sets an earlier deadline wakes the listener.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// Shortest time between two ticks, so that a deadline that stays due cannot turn into a busy loop.
const TICK_INTERVAL_MIN: Duration = Duration::from_millis(1);
/// The most events of one poll.
const EVENTS_MAX: usize = 256;
/// The most extra time that datagrams get after a long or stalled job of TCP connections.
const UDP_CREDIT_MAX: Duration = Duration::from_millis(50);
/// The most extra time that connections get after datagrams have overrun their turn. It is shorter than
/// [`UDP_CREDIT_MAX`], because the frames of members and the timers wait meanwhile.
const TCP_CREDIT_MAX: Duration = Duration::from_millis(2);
/// The token of the waker; lanes have their index.
pub(crate) const WAKER: Token = Token(usize::MAX);

/// The listener's state.
pub(crate) struct Listener<P> {
    pub(crate) plane: Arc<P>,
    pub(crate) policy: Policy,
    pub(crate) poll: Poll,
    pub(crate) alarm: Alarm,
    pub(crate) ingress: Ingress,
    pub(crate) tcp: Option<TcpClients>,
    pub(crate) jobs: Arc<JobChannel>,
    /// A job was queued without a wakeup, in the hope that a running worker takes it during the next receive call.
    pub(crate) owes_wakeup: bool,
    /// The batch to receive into next; always empty between two calls.
    pub(crate) batch: Batch,
    /// Holds a batch of clients while the earlier frames of members are dispatched; else empty.
    pub(crate) clients: Batch,
    pub(crate) thread_signals: Arc<ThreadSignals>,
    pub(crate) runner: Runner,
    pub(crate) ticked_at: Instant,
    /// The next tick, as of the last round. It saves one scan of the deadlines.
    pub(crate) tick_at: Instant,
    /// Its last reading of the clock.
    pub(crate) now: Instant,
    /// Measured only if workers fetch input.
    pub(crate) load: Load,
    /// Set with `yield-before-sleep=on`.
    pub(crate) yielding: Option<Yielding>,
}

impl<P: DataPlane> Listener<P> {
    /// Listens until the node stops.
    ///
    /// # Errors
    /// When the system cannot poll.
    pub(crate) fn run(mut self) -> io::Result<()> {
        self.ingress.register(self.poll.registry())?;
        self.tcp.iter_mut().try_for_each(|port| port.register(self.poll.registry()))?;
        if self.yielding.take_if(|_| !time_slice::shorten()).is_some() {
            crate::warn(
                "yield-before-sleep is ignored: it needs Linux 6.12 and the default scheduling policy",
            );
        }
        let mut events = Events::with_capacity(EVENTS_MAX);
        let mut tcp_credit = Duration::ZERO;
        while !self.thread_signals.is_stopping() {
            if !self.ingress.is_any_ready() && !self.owes_wakeup {
                self.sleep(&mut events)?;
            } else if self.has_tcp() || !self.ingress.is_any_ready() {
                self.wait(&mut events, Some(Duration::ZERO))?;
            }
            if self.has_tcp() {
                tcp_credit = self.serve_both(tcp_credit);
            } else {
                self.serve_lanes();
            }
        }
        self.jobs.close();
        Ok(())
    }

    fn has_tcp(&self) -> bool {
        self.tcp.as_ref().is_some_and(TcpClients::is_active)
    }

    /// Serves the connections and then the lanes. Each side gets at least one job, and the time by which it overruns its credit
    /// becomes the credit of the other. Returns that of the connections.
    #[inline(never)]
    fn serve_both(&mut self, tcp_credit: Duration) -> Duration {
        self.now = self.runner.clock.now();
        let tcp_until = self.now + tcp_credit;
        self.serve_connections(tcp_until);
        let udp_until = self.now + self.now.since(tcp_until).min(UDP_CREDIT_MAX);
        while self.serve_lanes() && self.now < udp_until {}
        self.now.since(udp_until).min(TCP_CREDIT_MAX)
    }

    fn sleep(&mut self, events: &mut Events) -> io::Result<()> {
        if self.yielding.as_mut().is_some_and(Yielding::take_due) {
            std::thread::yield_now();
            self.now = self.runner.clock.now();
            // Datagrams have nearly always arrived meanwhile, so the listener receives without a timer or a poll.
            if !self.has_tcp() {
                self.ingress.assume_ready();
                return Ok(());
            }
        }
        let now = self.now;
        let deadline = || self.tick_moment().min(self.port_deadline());
        let until = self
            .thread_signals
            .announce_sleep(self.tick_at.min(self.port_deadline()).min(now + SLEEP_MAX), deadline);
        let timeout = if until <= now { Some(Duration::ZERO) } else { self.alarm.set(now, until) };
        self.wait(events, timeout)?;
        if self.policy.workers_fetch() {
            self.now = self.runner.clock.now();
            self.load.on_sleep(now, self.now, self.jobs.open() == 0);
        }
        Ok(())
    }

    fn wait(&mut self, events: &mut Events, timeout: Option<Duration>) -> io::Result<()> {
        let result = self.poll.poll(events, timeout);
        self.thread_signals.listener_is_awake();
        match result {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            Err(_) | Ok(()) => {}
        }
        for event in events.iter() {
            match event.token() {
                WAKER => {}
                ALARM => self.alarm.rang(),
                Token(FIRST_TOKEN..) => self.tcp.iter_mut().for_each(|port| port.on_event(event)),
                lane => self.ingress.on_event(lane),
            }
        }
        Ok(())
    }

    /// Whether even a small job goes to a worker.
    fn is_too_busy(&self) -> bool {
        self.policy.hands_off_when_busy && self.load.is_busy(self.now)
    }

    fn tick_moment(&self) -> Instant {
        self.plane.next_deadline().max(self.ticked_at + TICK_INTERVAL_MIN)
    }

    #[inline]
    fn tick_if_due(&mut self) {
        (self.now, self.tick_at) = (self.runner.clock.now(), self.tick_moment());
        if self.tick_at <= self.now {
            self.tick();
        }
        self.ingress.release_flooders(self.now);
    }

    #[cold]
    #[inline(never)]
    fn tick(&mut self) {
        self.ticked_at = self.now;
        self.runner.tick(&*self.plane);
        self.tick_at = self.tick_moment();
        if let Some(is_saturated) = self.load.verdict(self.now) {
            self.plane.report_listener_bottleneck(
                is_saturated && self.policy.is_pool && !self.policy.workers_receive,
            );
        }
    }
}
