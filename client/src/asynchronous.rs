//! An async client that works with any executor. It needs the `async` feature.
//!
//! One background thread runs a [`Pipeline`], so concurrent calls from any number of tasks share batches.
//! Operations are queued when the method is called, and [ordered per key](crate::pipeline#ordering) in call
//! order. Those beyond the window wait in that queue, which holds at most one entry per live future.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::pipeline::{Command, Options, OptionsError, Output, Pipeline, SubmitError, Ticket};
use crate::results::{Error, Stored};
use crate::servers::ServerList;

/// An async client. Clones share one pipeline, whose thread exits when the last clone and future are dropped.
/// The thread does not survive a `fork`.
#[derive(Clone, Debug)]
pub struct AsyncClient(Arc<Handle>);

/// The future result of an operation, with the errors of the blocking [`crate::Client`]. If it is dropped, the
/// operation may or may not be executed.
#[derive(Debug)]
#[must_use = "dropping the future may cancel the operation"]
pub struct Call<T> {
    handle: Arc<Handle>,
    number: u64,
    convert: fn(Output) -> T,
}

#[derive(Debug)]
struct Handle {
    state: Arc<Mutex<State>>,
    interrupt: Arc<mio::Waker>,
}

#[derive(Debug, Default)]
struct State {
    next_number: u64,
    queue: BTreeMap<u64, OwnedCommand>,
    calls: HashMap<u64, Progress>,
    /// The thread has room for more operations and may be asleep.
    needs_interrupt: bool,
    is_closed: bool,
}

#[derive(Debug)]
enum OwnedCommand {
    Get(Vec<u8>),
    Put(Vec<u8>, Vec<u8>, i32),
    Remove(Vec<u8>),
}

#[derive(Debug, Default)]
struct Progress {
    waker: Option<Waker>,
    result: Option<Result<Output, Error>>,
}

impl AsyncClient {
    /// Creates a client and starts its thread.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidInput`] for the errors of [`Pipeline::new`], or the system's error.
    pub fn new(servers: &[SocketAddr], options: Options) -> io::Result<Self> {
        Self::start(Pipeline::new(servers, options))
    }

    /// Creates a client that follows the list's host names, like [`Pipeline::from_list`]. Loading the list blocks, but
    /// later lookups block neither the executor nor other operations.
    ///
    /// # Errors
    /// As for [`Self::new`].
    pub fn from_list(list: ServerList, options: Options) -> io::Result<Self> {
        Self::start(Pipeline::from_list(list, options))
    }

    fn start(pipeline: Result<Pipeline, OptionsError>) -> io::Result<Self> {
        let mut pipeline = pipeline.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let interrupt = Arc::new(pipeline.waker()?);
        let state = Arc::default();
        let driver = Driver {
            pipeline,
            state: Arc::clone(&state),
            _interrupt: Arc::clone(&interrupt),
            numbers: HashMap::new(),
        };
        std::thread::Builder::new().name("violet-client".into()).spawn(|| driver.run())?;
        Ok(Self(Arc::new(Handle { state, interrupt })))
    }

    /// Returns the value of a key, or `None` if the key does not exist.
    pub fn get(&self, key: &[u8]) -> Call<Option<Stored>> {
        self.call(OwnedCommand::Get(key.into()), Output::into_value)
    }

    /// Stores a value and its version under a key.
    pub fn put(&self, key: &[u8], value: &[u8], version: i32) -> Call<()> {
        self.call(OwnedCommand::Put(key.into(), value.into(), version), drop)
    }

    /// Removes a key and returns whether it existed.
    pub fn remove(&self, key: &[u8]) -> Call<bool> {
        self.call(OwnedCommand::Remove(key.into()), |output| output == Output::Done)
    }

    fn call<T>(&self, command: OwnedCommand, convert: fn(Output) -> T) -> Call<T> {
        let mut state = lock(&self.0.state);
        let number = state.next_number;
        state.next_number += 1;
        state.queue.insert(number, command);
        state.calls.insert(number, Progress::default());
        if std::mem::take(&mut state.needs_interrupt) {
            drop(state);
            self.0.interrupt();
        }
        Call { handle: Arc::clone(&self.0), number, convert }
    }
}

impl<T> Future for Call<T> {
    type Output = Result<T, Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        // Wakers are dropped and woken outside the lock, because that can drop other calls.
        let mut waker = Some(context.waker().clone());
        let mut state = lock(&self.handle.state);
        assert!(!state.is_closed, "the client's thread panicked");
        let progress = state.calls.get_mut(&self.number).expect("only `drop` removes it");
        std::mem::swap(&mut progress.waker, &mut waker);
        progress.result.take().map_or(Poll::Pending, |result| Poll::Ready(result.map(self.convert)))
    }
}

impl<T> Drop for Call<T> {
    fn drop(&mut self) {
        let mut state = lock(&self.handle.state);
        let _removed = (state.queue.remove(&self.number), state.calls.remove(&self.number));
        drop(state);
    }
}

impl Handle {
    fn interrupt(&self) {
        // It fails only after the thread has exited.
        let _ = self.interrupt.wake();
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        lock(&self.state).is_closed = true;
        self.interrupt();
    }
}

impl State {
    fn finish(&mut self, number: u64, result: Result<Output, Error>) -> Option<Waker> {
        let progress = self.calls.get_mut(&number)?;
        progress.result = Some(result);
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
    numbers: HashMap<Ticket, u64>,
}

impl Driver {
    fn run(mut self) {
        while let Some(wakers) = self.synchronize() {
            wakers.into_iter().for_each(Waker::wake);
            self.pipeline.run_once(Duration::MAX);
        }
    }

    /// Publishes results and refills the window. Returns the tasks to wake, or `None` once the client is gone.
    fn synchronize(&mut self) -> Option<Vec<Waker>> {
        let (mut wakers, engine) = (Vec::new(), &mut self.pipeline.engine);
        let mut state = lock(&self.state);
        while let Some(completion) = engine.next_completion() {
            let number = self.numbers.remove(&completion.ticket).expect("it was submitted below");
            wakers.extend(state.finish(number, completion.result));
        }
        while let Some(entry) = state.queue.first_entry() {
            let command = match entry.get() {
                OwnedCommand::Get(key) => Command::Get(key),
                OwnedCommand::Put(key, value, version) => Command::Put { key, value, version: *version },
                OwnedCommand::Remove(key) => Command::Remove(key),
            };
            match engine.submit(command) {
                Ok(ticket) => _ = self.numbers.insert(ticket, entry.remove_entry().0),
                Err(SubmitError::Invalid(error)) => {
                    let (number, _) = entry.remove_entry();
                    wakers.extend(state.finish(number, Err(error)));
                }
                Err(SubmitError::Full) => break,
            }
        }
        state.needs_interrupt = !engine.is_full();
        (!state.is_closed).then_some(wakers)
    }
}

impl Drop for Driver {
    /// Propagates a panic to the waiting tasks, which would otherwise hang.
    fn drop(&mut self) {
        let mut state = lock(&self.state);
        state.is_closed = true;
        let calls = std::mem::take(&mut state.calls);
        drop(state);
        calls.into_values().filter_map(|progress| progress.waker).for_each(Waker::wake);
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pipeline::tests::cluster::Cluster;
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
