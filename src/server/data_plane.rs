//! Serves requests: the [`listener`] turns datagrams and TCP input into jobs, the [`channel`] queues them, and each
//! [`worker`] runs them. This file assembles and starts the three.

mod alarm;
pub(crate) mod channel;
mod client_socket;
pub(crate) mod connections;
pub(crate) mod drain;
pub(crate) mod gossip_inlet;
pub(crate) mod ingress;
pub(crate) mod job;
mod job_size;
mod kept_buffers;
pub(crate) mod listener;
pub(crate) mod stream_sender;
pub(crate) mod tcp_clients;
mod worker;

use crate::net::batch::{Batch, BatchPool};
use crate::net::own_addresses::OwnAddresses;
use crate::net::sockets::SendSockets;
use crate::net::transport::{Means, Receiver, Sender};
use crate::{Clock, cores, join, spawn};
use alarm::Alarm;
use channel::JobChannel;
use connections::Connections;
use crossbeam_utils::sync::Unparker;
use gossip_inlet::GossipInlet;
use ingress::Ingress;
use job::{DataPlane, ReadQueue, Runner, ThreadSignals};
use kept_buffers::{Allowance, Lease};
use listener::policy::Policy;
use listener::{Listener, Load, Yielding};
use mio::net::UdpSocket;
use mio::{Poll, Waker};
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use stream_sender::StreamSender;
use tcp_clients::TcpClients;
use violet_base::config::{Config, Lanes, Switch};
use violet_base::metrics::Metrics;
use violet_base::time::Instant;
use violet_core::node::memory;
use violet_core::outbox::Outbox;
use worker::{Splitter, UdpInput, Worker};

/// How a thread that runs the core reaches those that do its disk I/O, the TCP sockets, and the allowance for buffers.
#[derive(Clone)]
pub(super) struct Storage {
    pub(super) disk: Unparker,
    pub(super) backups: Unparker,
    pub(super) readers: Option<ReadQueue>,
    pub(super) streams: Option<StreamSender>,
    pub(super) connections: Option<Arc<Connections>>,
    pub(super) kept_buffers: Allowance,
}

/// The resources that [`start`] gives to the listener and the workers.
pub(super) struct Parts<'a> {
    pub(super) ingress: Ingress,
    pub(super) tcp: Option<TcpClients>,
    pub(super) storage: Storage,
    /// One set for each worker, and one for the listener.
    pub(super) senders: Vec<SendSockets>,
    pub(super) clock: Clock,
    pub(super) metrics: &'a Metrics,
    pub(super) slot_bytes: usize,
}

/// Listener and workers.
#[derive(Debug)]
pub(super) struct DataThreads {
    pub(super) thread_signals: Arc<ThreadSignals>,
    threads: Vec<JoinHandle<()>>,
}

impl DataThreads {
    /// The listener ends first and closes the channel, which ends the workers once it is empty.
    pub(super) fn stop(self) {
        self.thread_signals.stop();
        self.threads.into_iter().for_each(join);
    }
}

/// Starts the threads, and returns them with their channel.
pub(super) fn start<P: DataPlane>(
    plane: &Arc<P>,
    config: &Config,
    parts: Parts<'_>,
) -> io::Result<(DataThreads, Arc<JobChannel>)> {
    let Parts { ingress, tcp, storage, mut senders, clock, metrics, slot_bytes } = parts;
    let (policy, poll) = (Policy::new(config, cores()), Poll::new()?);
    let thread_signals = Arc::new(ThreadSignals::new(Waker::new(poll.registry(), listener::WAKER)?));
    storage.connections.iter().for_each(|it| _ = it.thread_signals.set(Arc::clone(&thread_signals)));
    let pool = BatchPool::new(memory::job_buffers(config), 1, slot_bytes)?;
    let jobs = Arc::new(JobChannel::new(memory::job_channel_capacity(config), pool, config.workers));
    let listener = Listener {
        plane: Arc::clone(plane),
        policy,
        alarm: Alarm::new(poll.registry())?,
        poll,
        ingress,
        tcp,
        owes_wakeup: false,
        jobs: Arc::clone(&jobs),
        batch: Batch::for_listener(config.batch_datagrams, slot_bytes)?,
        clients: Batch::for_listener(config.batch_datagrams, slot_bytes)?,
        thread_signals: Arc::clone(&thread_signals),
        runner: runner(
            config,
            clock,
            metrics,
            (senders.pop().expect("the plan counts the listener"), &storage),
        ),
        ticked_at: Instant::ZERO,
        tick_at: Instant::ZERO,
        now: clock.now(),
        load: Load::default(),
        yielding: (config.yield_before_sleep == Switch::On).then_some(Yielding::IDLE),
    };
    let outbox_bytes_max =
        if config.workers == 1 { job::OUTBOX_BYTES_MAX } else { job::WORKER_OUTBOX_BYTES_MAX };
    let new_input = || UdpInput::new(&listener.ingress, config.batch_datagrams, slot_bytes);
    let mut threads = Vec::new();
    for (index, senders) in senders.into_iter().enumerate() {
        let runner = runner(config, clock, metrics, (senders, &storage));
        let worker = Worker {
            plane: Arc::clone(plane),
            thread_signals: Arc::clone(&thread_signals),
            runner: Runner { outbox_bytes_max, outbox: runner.outbox.of_worker(index), ..runner },
            splitter: Splitter { jobs: Arc::clone(&jobs), is_enabled: policy.is_pool },
            input: policy.workers_receive.then(new_input).transpose()?,
            polled: Vec::new(),
        };
        let jobs = Arc::clone(&jobs);
        let run = move || {
            worker.run(&jobs);
            Ok(())
        };
        threads.push(spawn(format!("v-worker-{}", index + 1), run)?);
    }
    threads.push(spawn("v-listener".into(), move || listener.run())?);
    Ok((DataThreads { thread_signals, threads }, jobs))
}

/// The state of a thread that runs the core and sends by these sockets.
pub(super) fn runner(
    config: &Config,
    clock: Clock,
    metrics: &Metrics,
    (senders, storage): (SendSockets, &Storage),
) -> Runner {
    Runner {
        disk: storage.disk.clone(),
        backups: storage.backups.clone(),
        readers: storage.readers.clone(),
        streams: storage.streams.clone(),
        connections: storage.connections.clone(),
        scratch: Default::default(),
        lease: Lease::new(storage.kept_buffers.clone()),
        clock,
        outbox: Outbox::new(metrics.sheet()),
        sender: Sender::new(senders, means(config, config.send_segments)),
        outbox_bytes_max: job::OUTBOX_BYTES_MAX,
    }
}

/// The listener's access to the sockets of members, flooders and clients, in that order.
pub(super) fn ingress(
    sockets: [Option<UdpSocket>; 3],
    gossip: GossipInlet,
    own_addresses: &Arc<OwnAddresses>,
    config: &Config,
) -> Ingress {
    let means = means(config, config.receive_segments);
    let receivers =
        sockets.map(|socket| Some(Receiver::new(socket?, config.batch_datagrams, means, own_addresses)));
    Ingress::new(receivers, gossip, config.receive_buffer_kib * 1024)
}

/// Selects the system calls for datagrams. A shared lane uses plain ones: it exists for systems without batched calls,
/// and for comparison with them.
fn means(config: &Config, segments: Switch) -> Means {
    match (config.lanes, segments) {
        (Lanes::Shared, _) => Means::Plain,
        (Lanes::Steered, Switch::Off) => Means::Batched,
        (Lanes::Steered, Switch::On) => Means::Segmented,
    }
}
