//! How the listener and several workers share datagrams.

use super::*;
use crossbeam_channel::{bounded, unbounded};

/// A bench whose threads report each datagram, and stop at those that begin with "hold" until the test drops their guard.
struct Gated {
    bench: Bench,
    client: UdpSocket,
    handled: crossbeam_channel::Receiver<(String, Guard)>,
}

type Guard = crossbeam_channel::Sender<()>;

impl Gated {
    fn start(config: &Config) -> Self {
        let (report, handled) = unbounded();
        let handle = move |_, datagram: &Datagram<'_>, _: &mut Outbox| {
            let (guard, gate) = bounded(0);
            report.send((String::from_utf8_lossy(datagram.bytes).into_owned(), guard)).unwrap();
            if datagram.bytes.starts_with(b"hold") || datagram.bytes.starts_with(b"VltP hold") {
                let _ = gate.recv_timeout(PATIENCE);
            }
        };
        let bench = Bench::start(config, Box::new(handle));
        Self { client: client(bench.address), bench, handled }
    }

    fn send(&self, texts: &[&str]) {
        texts.iter().for_each(|text| _ = self.client.send(text.as_bytes()).unwrap());
    }

    fn next(&self) -> (String, Guard) {
        self.handled.recv_timeout(PATIENCE).expect("a datagram is handled")
    }

    /// Makes one receive batch of these datagrams, by holding the listener while they arrive.
    fn send_together(&self, texts: &[&str]) {
        self.send(&["hold the listener"]);
        let _listener = self.next();
        self.send(texts);
    }
}

fn pool(workers: usize) -> Config {
    Config { workers, inline_batch: OrAuto::Number(1), ..Config::default() }
}

#[test]
fn a_full_batch_costs_the_listener_one_job_and_runs_on_several_workers() {
    let gated = Gated::start(&pool(4));
    gated.send_together(&["hold"; 32]);
    drop([(); 3].map(|()| gated.next()));
    (3..32).for_each(|_| drop(gated.next()));
    gated.bench.threads.stop();
    assert!(gated.handled.is_empty());
    assert_eq!(gated.bench.metrics.total(Metric::BatchesQueued), 1);
}

#[test]
fn jobs_stay_whole_with_two_workers_or_with_peer_frames() {
    for (workers, text) in [(2, "request"), (4, "VltP frame")] {
        let gated = Gated::start(&pool(workers));
        gated.send_together(&[text; 32]);
        (0..32).for_each(|_| drop(gated.next()));
        gated.bench.threads.stop();
        assert_eq!(gated.bench.metrics.total(Metric::JobsSplit), 0);
    }
}

/// Holds the only worker and the listener, while a read and then ten writes of a member wait in their sockets.
fn stall_both(worker_receive: Switch) -> (Gated, Guard, Guard) {
    let gated = Gated::start(&Config { worker_receive, job_batches: OrAuto::Number(2), ..pool(1) });
    gated.send_together(&["first", "hold the worker"]);
    let [_, (_, worker)] = [gated.next(), gated.next()];
    gated.send(&["queued"]);
    gated.bench.wait_for(Metric::BatchesQueued, 2);
    // The channel is half full, so the listener runs this itself.
    gated.send(&["VltP hold the listener"]);
    let (_, listener) = gated.next();
    gated.send(&["read"]);
    gated.send(&["VltP write"; 10]);
    gated.bench.threads.thread_signals.allow_fetching(Clock::start().now() + PATIENCE);
    (gated, worker, listener)
}

#[cfg(target_os = "linux")]
#[test]
fn a_worker_that_receives_runs_all_waiting_peer_frames_before_a_read() {
    let (gated, worker, listener) = stall_both(Switch::On);
    drop(worker);
    let order: Vec<_> = (0..12).map(|_| gated.next().0).collect();
    assert_eq!(order, [&["queued"][..], &["VltP write"; 10], &["read"]].concat());
    assert_eq!(gated.bench.totals([Metric::ClientDatagrams, Metric::PeerDatagrams]), [5, 11]);
    drop(listener);
    gated.bench.threads.stop();
}

#[test]
fn by_default_only_the_listener_receives() {
    let (gated, worker, listener) = stall_both(Config::default().worker_receive);
    drop(worker);
    assert_eq!(gated.next().0, "queued");
    drop(listener);
    (0..11).for_each(|_| drop(gated.next()));
    gated.bench.threads.stop();
    assert_eq!(gated.bench.metrics.total(Metric::BatchesFetched), 0);
}

#[test]
fn workers_stop_fetching_when_the_listener_stalls() {
    let poll = Poll::new().unwrap();
    let thread_signals = ThreadSignals::new(Waker::new(poll.registry(), listener::WAKER).unwrap());
    let at = |millis| Instant::ZERO + Duration::from_millis(millis);
    assert!(!thread_signals.may_fetch(at(100)));
    thread_signals.allow_fetching(at(100));
    assert!(thread_signals.may_fetch(at(119)) && !thread_signals.may_fetch(at(120)));
}
