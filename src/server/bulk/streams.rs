//! The thread `v-stream`, which drives the [streams](violet_base::peer::stream) to and from the other members.
//!
//! The [links](violet_core::cluster::link) own the queues and all timeouts, and this thread only the sockets. It handles what it
//! receives itself, so a node that falls behind slows its senders through TCP and drops nothing.
//!
//! Invariant: no connection blocks the thread, and there is at most one to and one from each member.

mod inbound;
mod outbound;

use super::pipe::Pipe;
use super::{Bulk, Identity, Times, Tools, WAKER};
use crate::data_plane::job::{Runner, ThreadSignals};
use crate::data_plane::stream_sender::StreamSender;
use inbound::Inbound;
use mio::{Events, Poll, Waker};
use outbound::Outbound;
use socket2::TcpKeepalive;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use violet_base::ids::MemberId;
use violet_base::time::{Duration, Instant};
use violet_core::node::Node;

/// What a connection may send or receive before the others get their turn.
const TURN_BYTES: usize = 256 << 10;
/// The connections that may wait for this thread, and how long the bulk thread waits for room.
const ARRIVALS_MAX: usize = 4;
const ARRIVAL_WAIT_MAX: Duration = Duration::from_millis(200);
/// How often idle connections are checked for members that are gone.
const SWEEP_EVERY: Duration = Duration::from_secs(10);
/// Keepalives hold NAT mappings open, and end the connections of a host that has vanished.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new().with_time(Duration::from_secs(30));

/// The handle through which the bulk thread passes connections to the stream thread.
pub(crate) struct Streams {
    pub(crate) sender: StreamSender,
    arrivals: flume::Sender<(MemberId, Box<Pipe>)>,
}

/// The stream thread's poll and receiving channel, until the thread starts.
pub(crate) struct Inputs {
    node: Arc<Node>,
    waker: Arc<Waker>,
    sender: StreamSender,
    poll: Poll,
    arrivals: flume::Receiver<(MemberId, Box<Pipe>)>,
}

impl Streams {
    pub(crate) fn new(node: Arc<Node>) -> io::Result<(Self, Inputs)> {
        let (poll, (arrivals, arrivals_end)) = (Poll::new()?, flume::bounded(ARRIVALS_MAX));
        let waker = Arc::new(Waker::new(poll.registry(), WAKER)?);
        let sender = StreamSender::new(Arc::clone(&node), Arc::clone(&waker));
        let streams = Self { sender: sender.clone(), arrivals };
        Ok((streams, Inputs { node, waker, sender, poll, arrivals: arrivals_end }))
    }

    pub(super) fn adopt(&self, from: MemberId, pipe: Pipe) {
        // What finds no room is lost, and its sender retries.
        let _ = self.arrivals.send_timeout((from, Box::new(pipe)), ARRIVAL_WAIT_MAX);
        self.sender.wake();
    }
}

impl Inputs {
    /// Starts the thread.
    pub(crate) fn start(
        self,
        identity: Identity,
        runner: Runner,
        data_plane: Arc<ThreadSignals>,
    ) -> io::Result<Bulk> {
        let (node, waker, stop) =
            (Arc::clone(&self.node), Arc::clone(&self.waker), Arc::<AtomicBool>::default());
        let tools = Tools::new(&self.poll, identity, runner.clock, node.metrics().sheet(), Times::default())?;
        let is_stopping = Arc::clone(&stop);
        let run = move || self.run(Driver { node, runner, tools }, &data_plane, &is_stopping);
        Ok(Bulk { stop, waker, thread: crate::spawn("v-stream".into(), run)? })
    }

    fn run(mut self, mut driver: Driver, data_plane: &ThreadSignals, stop: &AtomicBool) -> io::Result<()> {
        let (mut events, mut swept_at) = (Events::with_capacity(128), Instant::ZERO);
        let (mut inbound, mut outbound) = (Inbound::default(), Outbound::default());
        while !stop.load(Ordering::Acquire) {
            let sleep = if driver.tools.ready.is_empty() { SWEEP_EVERY } else { Duration::ZERO };
            match self.poll.poll(&mut events, Some(sleep)) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                Err(_) | Ok(()) => {}
            }
            for (from, pipe) in self.arrivals.drain() {
                inbound.adopt(from, *pipe, &mut driver);
            }
            let ready: BTreeSet<_> =
                events.iter().map(|event| event.token()).chain(driver.tools.ready.drain(..)).collect();
            let mut due = BTreeSet::new();
            for token in ready {
                inbound.drive(token, &mut driver);
                due.extend(outbound.receive(token, &mut driver));
            }
            driver.runner.log_events(&*driver.node);
            driver.runner.flush();
            data_plane.wake_for(|| driver.node.next_deadline());
            self.sender.take_due(&mut due);
            if SWEEP_EVERY <= driver.tools.now().since(swept_at) {
                swept_at = driver.tools.now();
                due.extend(outbound.members());
            }
            due.into_iter().for_each(|member| outbound.send(member, &mut driver));
        }
        Ok(())
    }
}

/// The state that the inbound and outbound streams share.
struct Driver {
    node: Arc<Node>,
    runner: Runner,
    tools: Tools,
}
