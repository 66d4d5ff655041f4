//! The event loop of the control plane.
//!
//! It has its own gossip lane, so heartbeats never queue behind requests. Invariant: each round drains gossip before
//! it checks deadlines, so a suspicion cannot expire while its refutation is buffered. A panic exits the process,
//! because a node must not serve without membership.

use crate::bulk::BulkLine;
use crate::data_plane::channel::JobChannel;
use crate::data_plane::gossip_inlet::{FRAMES_PASSED_ON_MAX, PassedOn};
use crate::data_plane::job::{Runner, ThreadSignals};
use crate::is_gossip;
use crate::logging::stderr;
use crate::net::batch::Batch;
use crate::net::transport::Receiver;
use crate::system::clock::wall_nanos;
use mio::{Events, Poll, Token};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use violet_base::ids::OwnAddress;
use violet_base::metrics::Metric;
use violet_base::time::{Duration, Instant};
use violet_cli_support::usage::WRONG_USAGE;
use violet_core::control::Control;
use violet_core::node::Node;
use violet_core::outbox::Datagram;

/// Longest sleep of the controller.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// The most gossip batches read per round, so that a flood cannot starve the timers.
const BATCHES_A_ROUND_MAX: usize = 512;
/// Slots of the gossip batch. Gossip is rare, and each slot can take 64 KiB.
pub(crate) const BATCH_SLOTS: usize = 4;
/// Shortest time between two ticks, so that a deadline that stays due cannot turn into a busy loop.
const TICK_INTERVAL_MIN: Duration = Duration::from_millis(1);
/// Two readings of the clocks that are further apart say nothing about their offset.
const CLOCKS_READ_WITHIN: Duration = Duration::from_millis(100);
/// The token of the gossip socket.
const GOSSIP: Token = Token(0);
/// The token of the waker.
pub(crate) const WAKER: Token = Token(1);

/// A command from another thread to the controller.
#[derive(Debug)]
pub(crate) enum Command {
    /// Shut down gracefully, and signal the channel when that is complete.
    Leave(flume::Sender<()>),
    /// The seed list resolves to these addresses; it is complete unless a name has failed.
    Seeds { addresses: Vec<SocketAddr>, is_complete: bool },
    /// End the thread.
    Stop,
}

/// The controller's state.
pub(crate) struct Controller {
    pub(crate) control: Control,
    pub(crate) node: Arc<Node>,
    pub(crate) poll: Poll,
    /// The gossip lane, when there is one.
    pub(crate) lane: Option<Receiver>,
    /// Gossip from the shared lane.
    pub(crate) passed_on: flume::Receiver<PassedOn>,
    pub(crate) commands: flume::Receiver<Command>,
    pub(crate) bulk: BulkLine,
    /// The tickets of bulk requests that could not be queued. The next round reports them as failed.
    pub(crate) bulk_refused: Vec<u64>,
    pub(crate) batch: Batch,
    /// The queue for other frames that the kernel has coalesced with gossip from the same member.
    pub(crate) inlet: Arc<JobChannel>,
    pub(crate) thread_signals: Arc<ThreadSignals>,
    pub(crate) runner: Runner,
    pub(crate) ticked_at: Instant,
    pub(crate) copy_pool: Arc<super::copy_pool::CopyPool>,
    pub(crate) slow_start: super::slow_start::SlowStartSysctl,
    pub(crate) purger: violet_base::allocator::Purger,
    /// Whether the process exits after a planned leave. Otherwise only this thread ends.
    pub(crate) exits_after_leave: bool,
}

impl Controller {
    /// Drives the control plane until told to stop.
    ///
    /// # Errors
    /// When the system cannot poll.
    pub(crate) fn run(mut self) -> io::Result<()> {
        if let Some(lane) = &self.lane {
            lane.register(self.poll.registry(), GOSSIP)?;
        }
        let mut events = Events::with_capacity(16);
        let mut leaving: Option<flume::Sender<()>> = None;
        // The poll is edge-triggered, so this stays set until the socket is drained.
        let mut lane_is_ready = true;
        loop {
            self.sleep(&mut events, lane_is_ready)?;
            lane_is_ready |= events.iter().any(|event| event.token() == GOSSIP);
            lane_is_ready = lane_is_ready && self.read_lane();
            self.read_passed_on();
            while let Ok(command) = self.commands.try_recv() {
                match command {
                    Command::Leave(done) => {
                        self.control.shut_down(self.runner.clock.now());
                        leaving = Some(done);
                    }
                    Command::Seeds { addresses, is_complete } => {
                        self.control.update_seeds(self.runner.clock.now(), &addresses, is_complete);
                    }
                    Command::Stop => return Ok(()),
                }
            }
            self.read_bulk();
            self.exit_if_refused();
            self.tick();
            if self.runner.outbox.wants_exit() {
                return Ok(());
            }
            self.hand_over_asks();
            if let Some(done) = leaving.take_if(|_| self.control.may_exit(self.runner.clock.now())) {
                // The caller may have stopped waiting.
                let _ = done.try_send(());
            }
        }
    }

    fn sleep(&mut self, events: &mut Events, lane_is_ready: bool) -> io::Result<()> {
        let now = self.runner.clock.now();
        let until = self.tick_moment().min(now + SLEEP_MAX);

        let time = if lane_is_ready { Duration::ZERO } else { until.since(now) };
        match self.poll.poll(events, Some(time)) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => Err(error),
            Err(_) | Ok(()) => Ok(()),
        }
    }

    fn tick_moment(&self) -> Instant {
        self.control.next_deadline().max(self.ticked_at + TICK_INTERVAL_MIN)
    }

    /// Handles the datagrams queued on the gossip socket. Returns whether more may be queued.
    fn read_lane(&mut self) -> bool {
        let Some(lane) = &mut self.lane else { return false };
        let Self { control, batch, inlet, runner, .. } = self;
        for _ in 0..BATCHES_A_ROUND_MAX {
            let (more, lost) = lane.receive(&runner.clock, batch);
            runner.outbox.count_many(Metric::KernelDrops, lost);
            batch.retain(|datagram, truncated| {
                if !is_gossip(datagram.bytes) {
                    return true;
                }
                runner.outbox.count(Metric::GossipDatagrams);
                if truncated {
                    runner.outbox.count(Metric::GossipRejected);
                } else {
                    control.handle(runner.clock.now(), datagram, &mut runner.outbox);
                }
                false
            });
            inlet.pass_on(batch, &runner.outbox);
            runner.flush();
            if !more {
                return false;
            }
        }
        true
    }

    fn read_passed_on(&mut self) {
        for _ in 0..FRAMES_PASSED_ON_MAX {
            let Ok(frame) = self.passed_on.try_recv() else { break };
            self.runner.outbox.count(Metric::GossipDatagrams);
            let PassedOn { from, received_at, ref bytes } = frame;
            let datagram = Datagram { from, to: OwnAddress::default(), received_at, bytes };
            self.control.handle(self.runner.clock.now(), &datagram, &mut self.runner.outbox);
        }
        self.runner.flush();
    }

    /// Passes the results of bulk requests to the control plane.
    fn read_bulk(&mut self) {
        let outcomes = self.bulk.outcomes();
        let refused = self.bulk_refused.drain(..).map(|ticket| (ticket, None));
        let results: Vec<_> =
            refused.chain(outcomes.iter().map(|it| (it.ticket, it.response.as_deref()))).collect();
        if !results.is_empty() {
            self.control.on_bulk(self.runner.clock.now(), &results, &mut self.runner.outbox);
            // Request the next pages now, so that their transfer overlaps with the tick.
            self.hand_over_asks();
        }
        self.runner.flush();
    }

    /// Queues this round's bulk requests. One that does not fit fails in the next round, so that an immediate retry
    /// cannot turn into a busy loop.
    fn hand_over_asks(&mut self) {
        for ask in self.runner.outbox.bulk_asks() {
            if let Err(ask) = self.bulk.ask(ask) {
                self.runner.outbox.count(Metric::BulkAsked);
                self.runner.outbox.count(Metric::BulkFailed);
                self.bulk_refused.push(ask.ticket);
            }
        }
    }

    /// Exits without gossiping a departure, which may be that of another member with the same ID.
    fn exit_if_refused(&mut self) {
        if let Some(refusal) = self.control.refusal() {
            self.runner.log_events(&*self.node);
            self.runner.flush();
            stderr::write(format!("violet: {refusal}\n"));
            stderr::finish();
            std::process::exit(i32::from(WRONG_USAGE));
        }
    }

    /// Tells the node what the system clock shows, unless this thread was paused between the readings.
    fn compare_clocks(&self, now: Instant) {
        let system = Instant::from_nanos(wall_nanos());
        if self.runner.clock.now().since(now) < CLOCKS_READ_WITHIN {
            self.node.clock().note_system_time(system, now);
        }
    }

    fn tick(&mut self) {
        let now = self.runner.clock.now();
        if self.tick_moment() <= now {
            self.ticked_at = now;
            if let Some(connections) = &self.runner.connections {
                let is_drained = self.control.is_leave_final() && connections.poll_drain();
                self.control.hold_leave(!is_drained);
            }
            self.compare_clocks(now);
            self.control.tick(now, &mut self.runner.outbox);
            self.exit_if_refused();
            self.copy_pool.tick(now);
            self.slow_start.tick(now, &self.node);
            self.purger.tick(now, self.node.capacity.is_near_memory_limit());
        }
        self.runner.log_events(&*self.node);
        if self.exits_after_leave {
            self.runner.exit_if_asked(&*self.node);
        }
        self.runner.flush();
        self.thread_signals.wake_for(|| self.node.next_deadline());
    }
}
