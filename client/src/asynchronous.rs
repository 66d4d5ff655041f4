//! An async client that works with any executor. It needs the `async` feature.
//!
//! One background thread runs a [`Pipeline`], so concurrent calls from any number of tasks share batches.
//! Operations are queued when the method is called, and [ordered per key](crate::pipeline#ordering) in call
//! order. Those beyond the window wait in that queue, which holds at most one entry per live future.
//! [`Options::deadline`] counts from the call, so it includes that wait.

mod operations;

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasherDefault, Hasher};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use crate::ids::scramble;
use crate::pipeline::{Command, Options, OptionsError, Output, Pipeline, Ticket};
use crate::prepared::{Owned, Prepared};
use crate::results::{Error, ItemError};
use crate::servers::ServerList;
use crate::wire::Format;
pub use operations::Pages;

/// The bytes of large or waiting values that the pipeline takes. Beyond that, later calls queue behind them.
const BACKLOG_BYTES_MAX: usize = 256 << 20;
/// The most calls moved from the queue to the pipeline at once. Their values may overshoot [`BACKLOG_BYTES_MAX`].
const TAKEN_MAX: usize = 64;

/// An async client. Clones share one pipeline, whose thread exits when the last clone and future are dropped.
/// The thread does not survive a `fork`.
#[derive(Clone, Debug)]
pub struct AsyncClient(Arc<Handle>);

/// The future result of an operation, with the errors of the blocking [`crate::Client`]. If it is dropped, a write
/// is not started, resumed or retried, but what has been sent may still execute.
#[derive(Debug)]
#[must_use = "dropping the future may cancel the operation"]
pub struct Call<T, E = Error> {
    handle: Arc<Handle>,
    number: u64,
    convert: fn(Output) -> Result<T, E>,
}

#[derive(Debug)]
struct Handle {
    state: Arc<Mutex<State>>,
    interrupt: Arc<mio::Waker>,
    format: Format,
    /// The origin of the pipeline's clock, if calls have a deadline.
    started: Option<Instant>,
}

#[derive(Debug, Default)]
struct State {
    next_number: u64,
    queue: BTreeMap<u64, Queued>,
    calls: NumberMap<u64, Progress>,
    /// The thread has room for more operations and may be asleep.
    needs_interrupt: bool,
    /// A call was dropped while the pipeline had it.
    has_abandoned: bool,
    is_closed: bool,
    has_panicked: bool,
}

#[derive(Debug)]
struct Queued {
    command: Owned,
    called_at: Duration,
}

#[derive(Debug, Default)]
struct Progress {
    waker: Option<Waker>,
    result: Option<Result<Output, Error>>,
    is_finished: bool,
}

/// A map keyed by this client's own counters, which need no DoS-resistant hash.
type NumberMap<K, V> = HashMap<K, V, BuildHasherDefault<NumberHasher>>;

#[derive(Default)]
struct NumberHasher(u64);

impl Hasher for NumberHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|&byte| self.write_u64(byte.into()));
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = scramble(self.0 ^ number);
    }
}

impl AsyncClient {
    /// Creates a client and starts its thread.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidInput`] for the errors of [`Pipeline::new`], or the system's error.
    pub fn new(servers: &[SocketAddr], options: Options) -> io::Result<Self> {
        Self::start(Pipeline::new(servers, options.clone()), &options)
    }

    /// Creates a client that follows the list's host names, like [`Pipeline::from_list`]. Loading the list blocks, but
    /// later lookups block neither the executor nor other operations.
    ///
    /// # Errors
    /// As for [`Self::new`].
    pub fn from_list(list: ServerList, options: Options) -> io::Result<Self> {
        Self::start(Pipeline::from_list(list, options.clone()), &options)
    }

    fn start(pipeline: Result<Pipeline, OptionsError>, options: &Options) -> io::Result<Self> {
        let mut pipeline = pipeline.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        pipeline.engine.extend_backlog(BACKLOG_BYTES_MAX);
        let interrupt = Arc::new(pipeline.waker()?);
        let (state, started) = (Arc::default(), options.deadline.map(|_| pipeline.started));
        let driver = Driver {
            pipeline,
            state: Arc::clone(&state),
            _interrupt: Arc::clone(&interrupt),
            numbers: NumberMap::default(),
            taken: Vec::new(),
        };
        std::thread::Builder::new().name("violet-client".into()).spawn(|| driver.run())?;
        Ok(Self(Arc::new(Handle { state, interrupt, format: options.format, started })))
    }

    /// Closes this client and its clones without blocking. Unfinished and later calls fail with [`ItemError::Closed`]; the
    /// unfinished ones may or may not be executed.
    pub fn close(&self) {
        self.0.close();
    }

    fn call<T, E>(&self, command: Command<'_>, convert: fn(Output) -> Result<T, E>) -> Call<T, E> {
        let command = Prepared::new(command, self.0.format).map(Owned::new);
        let mut state = lock(&self.0.state);
        let number = state.next_number;
        state.next_number += 1;
        // The lock keeps these times in call order.
        let called_at = self.0.started.map_or(Duration::ZERO, |started| started.elapsed());
        let error = command.map(|command| state.queue.insert(number, Queued { command, called_at })).err();
        state
            .calls
            .insert(number, Progress { waker: None, is_finished: error.is_some(), result: error.map(Err) });
        if std::mem::take(&mut state.needs_interrupt) {
            drop(state);
            self.0.interrupt();
        }
        Call { handle: Arc::clone(&self.0), number, convert }
    }
}

impl<T, E: From<Error>> Future for Call<T, E> {
    type Output = Result<T, E>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        // Wakers are dropped and woken outside the lock, because that can drop other calls.
        let mut waker = Some(context.waker().clone());
        let mut state = lock(&self.handle.state);
        assert!(!state.has_panicked, "the client's thread panicked");
        let is_closed = state.is_closed;
        let progress = state.calls.get_mut(&self.number).expect("only `drop` removes it");
        std::mem::swap(&mut progress.waker, &mut waker);
        let result = progress.result.take().or_else(|| is_closed.then(|| Err(ItemError::Closed.local())));
        result.map_or(Poll::Pending, |result| Poll::Ready(result.map_err(E::from).and_then(self.convert)))
    }
}

impl<T, E> Drop for Call<T, E> {
    fn drop(&mut self) {
        let mut state = lock(&self.handle.state);
        let removed = (state.queue.remove(&self.number), state.calls.remove(&self.number));
        let is_running = matches!(removed, (None, Some(Progress { is_finished: false, .. })));
        let needs_interrupt = is_running && !std::mem::replace(&mut state.has_abandoned, true);
        drop(state);
        if needs_interrupt {
            self.handle.interrupt();
        }
    }
}

impl Handle {
    fn close(&self) {
        lock(&self.state).is_closed = true;
        self.interrupt();
    }

    fn interrupt(&self) {
        // It fails only after the thread has exited.
        let _ = self.interrupt.wake();
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.close();
    }
}

impl State {
    fn finish(&mut self, number: u64, result: Result<Output, Error>) -> Option<Waker> {
        let progress = self.calls.get_mut(&number)?;
        (progress.result, progress.is_finished) = (Some(result), true);
        progress.waker.take()
    }
}

/// The background thread.
struct Driver {
    pipeline: Pipeline,
    state: Arc<Mutex<State>>,
    /// Closing the waker would discard the last wakeup, which tells this thread to exit.
    _interrupt: Arc<mio::Waker>,
    /// The call number of each submitted operation.
    numbers: NumberMap<Ticket, u64>,
    /// The calls that have left the queue, and are submitted once the lock is released.
    taken: Vec<(u64, Queued)>,
}

impl Driver {
    fn run(mut self) {
        let mut wakers = Vec::new();
        while let Some(is_interruptible) = self.synchronize(&mut wakers) {
            wakers.drain(..).for_each(Waker::wake);
            if !self.taken.is_empty() {
                self.pipeline.renew_if_idle();
            }
            let engine = &mut self.pipeline.engine;
            for (number, queued) in self.taken.drain(..) {
                self.numbers.insert(engine.submit_prepared(queued.command.prepared()), number);
                engine.start_deadlines(|| queued.called_at);
            }
            // Skip the wait while more calls may be queued and the window has room for them.
            if is_interruptible || engine.is_full() {
                self.pipeline.run_once(Duration::MAX);
            }
        }
    }

    /// Publishes results, collects the tasks to wake, and takes calls for the window. Returns whether the next call interrupts
    /// this thread, or `None` once the client is gone.
    fn synchronize(&mut self, wakers: &mut Vec<Waker>) -> Option<bool> {
        let engine = &mut self.pipeline.engine;
        let mut state = lock(&self.state);
        if state.is_closed {
            return None;
        }
        if std::mem::take(&mut state.has_abandoned) {
            engine.abandon(|ticket| !state.calls.contains_key(&self.numbers[&ticket]));
        }
        while let Some(completion) = engine.next_completion() {
            let number = self.numbers.remove(&completion.ticket).expect("it was submitted here");
            wakers.extend(state.finish(number, completion.result));
        }
        let room = engine.room().min(TAKEN_MAX);
        self.taken.extend(std::iter::from_fn(|| state.queue.pop_first()).take(room));
        state.needs_interrupt = self.taken.len() < room;
        Some(state.needs_interrupt)
    }
}

impl Drop for Driver {
    /// Wakes the waiting tasks, which then see that the client is closed or its thread has panicked.
    fn drop(&mut self) {
        let mut state = lock(&self.state);
        state.has_panicked = std::thread::panicking();
        let wakers = Vec::from_iter(state.calls.values_mut().filter_map(|progress| progress.waker.take()));
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pipeline::tests::cluster::Cluster;
    use crate::results::Stored;
    use crate::servers::list::tests::moving;
    use std::net::UdpSocket;
    use std::sync::mpsc;
    use std::task::Wake;

    struct Signal(mpsc::Sender<()>);

    impl Wake for Signal {
        fn wake(self: Arc<Self>) {
            let _ = self.0.send(());
        }
    }

    fn block_on<T>(future: impl Future<Output = T> + Send) -> T {
        let (sender, woken) = mpsc::channel();
        let (waker, mut future) = (Waker::from(Arc::new(Signal(sender))), std::pin::pin!(future));
        loop {
            match future.as_mut().poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(output) => return output,
                Poll::Pending => woken.recv_timeout(Duration::from_secs(30)).unwrap(),
            }
        }
    }

    /// A client, and a function that starts its server.
    fn connect(window: usize) -> (AsyncClient, impl FnOnce()) {
        let (address, serve) = server();
        (AsyncClient::new(&[address], Options { window, ..Options::default() }).unwrap(), serve)
    }

    fn server() -> (SocketAddr, impl FnOnce()) {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let address = socket.local_addr().unwrap();
        let serve = move || {
            let (mut cluster, mut buffer) = (Cluster::new(vec![address]), vec![0; 1 << 16]);
            while let Ok((length, from)) = socket.recv_from(&mut buffer) {
                for reply in cluster.handle(address, &buffer[..length]) {
                    socket.send_to(&reply, from).unwrap();
                }
            }
        };
        (address, || drop(std::thread::spawn(serve)))
    }

    #[test]
    fn a_call_follows_its_server_to_a_new_address() {
        let ((old, _silent), (new, serve)) = (server(), server());
        serve();
        let client = AsyncClient::from_list(moving(old, new), Options::default()).unwrap();
        block_on(client.put(b"key", b"value", 0)).unwrap();
    }

    #[test]
    fn tasks_share_a_small_window_and_keep_call_order() {
        let (client, serve) = connect(8);
        serve();
        let task = async |key: [u8; 1]| {
            let calls: Vec<_> = (0..50).map(|n| (n, client.put(&key, &[n], 7), client.get(&key))).collect();
            for (n, put, get) in calls.into_iter().rev() {
                assert_eq!(get.await.unwrap(), Some(Stored { bytes: vec![n], version: 7 }));
                put.await.unwrap();
            }
            assert!(client.remove(&key).await.unwrap() && !client.remove(&key).await.unwrap());
            assert!(matches!(client.get(b"").await, Err(Error::KeyLength(0))));
        };
        std::thread::scope(|scope| (0..4).for_each(|key| drop(scope.spawn(move || block_on(task([key]))))));
    }

    #[test]
    fn a_dropped_call_leaves_the_queue_and_futures_outlive_the_client() {
        let (client, serve) = connect(1);
        let first = client.put(b"key", b"kept", 0);
        drop(client.put(b"key", b"cancelled", 0));
        let (read, state) = (client.get(b"key"), Arc::clone(&client.0.state));
        drop(client);
        serve();
        block_on(first).unwrap();
        assert_eq!(block_on(read).unwrap().unwrap().bytes, b"kept");
        assert!(lock(&state).is_closed);
    }

    #[test]
    fn closing_or_a_deadline_ends_sent_and_queued_calls() {
        let (address, _silent) = server();
        let policy = crate::RetryPolicy::once(Duration::from_secs(3_600));
        for (deadline, expected) in [(None, "closed"), (Some(Duration::from_millis(5)), "no reply")] {
            let options = Options { window: 2, deadline, policy: policy.clone(), ..Options::default() };
            let client = AsyncClient::new(&[address], options).unwrap();
            let calls = client.set_many(&[(&b"key"[..], &b"value"[..]); 5], None);
            if deadline.is_none() {
                client.close();
            }
            let later = block_on(client.scan(b"").next_page()).unwrap_err();
            for error in block_on(calls).unwrap().into_iter().map(Result::unwrap_err).chain([later]) {
                assert!(error.to_string().contains(expected), "{error}");
            }
        }
    }

    #[test]
    fn an_idle_thread_exits_with_its_client() {
        let (client, serve) = connect(1);
        serve();
        block_on(client.get(b"key")).unwrap();
        let state = Arc::downgrade(&client.0.state);
        drop(client);
        let has_exited = |_| {
            std::thread::sleep(Duration::from_millis(1));
            state.strong_count() == 0
        };
        assert!((0..30_000).any(has_exited));
    }
}
