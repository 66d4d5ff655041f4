//! The `agent` command: accepts a TCP connection from an `AgentPool`, and generates the load that it requests.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use clap::Args;
use violet_cli_support::text;

use super::clock;
use super::message::{FromAgent, PROTOCOL, ToAgent, receive, receive_up_to, send};
use crate::load::host::{self, this_machine};
use crate::plan::orders::own::OwnLoader;
use crate::plan::orders::{CheckOrder, Loader};
use violet_measure::interrupt::Stop;
use violet_measure::load::PhaseProgress;
use violet_measure::machine::Ticks;
use violet_results::result::Machine;

/// The read timeout of the handshake, and the write timeout of the connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The size limit of the handshake message, which is read before authentication.
const HANDSHAKE_BYTES_MAX: u32 = 4_096;
/// The polling interval for new connections, the stop flag and the busy flag.
const LOOK: Duration = Duration::from_millis(50);
/// How long a new pool waits for the previous run to finish. It is shorter than the pool's handshake timeout.
const HANDOVER_MAX: Duration = Duration::from_secs(2);
/// The limit on concurrent connections, including unauthenticated ones.
const CONNECTIONS_MAX: usize = 16;
/// A phase whose start is further in the future than this is rejected as a mistake.
const START_MAX: Duration = Duration::from_secs(60);
/// How long an agent with `--once` waits for its run, while the other agents are started.
const FIRST_RUN_MAX: Duration = Duration::from_secs(300);
/// Longest token in bytes.
const TOKEN_BYTES_MAX: usize = 1_024;
/// The size limit of the token file, which leaves room for white space around the token.
const TOKEN_FILE_BYTES_MAX: usize = 4_096;

/// Options of `agent`.
#[derive(Clone, Debug, Args)]
pub struct AgentArguments {
    /// Address to listen on. A non-loopback address requires --token-file, because any peer that connects can
    /// direct load at any host.
    #[arg(long, default_value = "127.0.0.1:7531", value_name = "HOST:PORT", value_parser = address)]
    pub listen: SocketAddr,
    /// File with a shared secret. Pass the same secret to `run --token-file`.
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Exits after one run, or if none begins within five minutes.
    #[arg(long)]
    pub once: bool,
}

/// Parses `HOST:PORT`. Like server lists, it prefers IPv4.
fn address(text: &str) -> io::Result<SocketAddr> {
    text.to_socket_addrs()?
        .min_by_key(SocketAddr::is_ipv6)
        .ok_or_else(|| io::Error::other("the host has no address"))
}

/// Reads the token from a file, and trims the white space around it.
///
/// # Errors
/// The file is unreadable, or the token is too short or too long.
pub fn read_token(path: &Path) -> Result<String> {
    let text = text::read(path, TOKEN_FILE_BYTES_MAX).map_err(|why| anyhow!("--token-file {why}"))?;
    let token = text.trim();
    if (8..=TOKEN_BYTES_MAX).contains(&token.len()) {
        Ok(token.to_owned())
    } else {
        Err(anyhow!(
            "--token-file {}: the token must be 8 to {TOKEN_BYTES_MAX} bytes long, not {}",
            path.display(),
            token.len()
        ))
    }
}

/// Runs the command, until a signal or `--once` ends it.
///
/// # Errors
/// Wrong usage, in one sentence.
pub fn run(arguments: &AgentArguments) -> Result<bool> {
    let token = arguments.token_file.as_deref().map(read_token).transpose()?;
    let listen = arguments.listen;
    if !listen.ip().is_loopback() && token.is_none() {
        bail!(
            "--listen {listen}: a non-loopback address needs --token-file; without it, any peer could \
             direct load at any host"
        );
    }
    let listener = TcpListener::bind(listen).with_context(|| format!("--listen {listen}"))?;
    let address = listener.local_addr()?;
    let stop = Stop::on_signals().context("cannot catch signals")?;
    println!("agent ready at {address}{}", if token.is_some() { ", with a token" } else { "" });
    let once_until = arguments.once.then(|| Instant::now() + FIRST_RUN_MAX);
    serve(&listener, token.as_deref(), once_until, &stop).with_context(|| format!("--listen {listen}"))?;
    Ok(true)
}

/// Serves pools, one run at a time, until told to stop. With `once_until`, it serves only one run, which must begin by
/// then, and does not return before that run has removed its keys.
fn serve(
    listener: &TcpListener,
    token: Option<&str>,
    once_until: Option<Instant>,
    stop: &Stop,
) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let is_busy = Arc::new(AtomicBool::new(false));
    let connections = Arc::new(AtomicUsize::new(0));
    let is_over = || match once_until {
        Some(until) => (stop.is_set() || until <= Instant::now()) && !is_busy.load(Ordering::Acquire),
        None => stop.is_set(),
    };
    while !is_over() {
        match listener.accept() {
            Ok((stream, peer)) => {
                if CONNECTIONS_MAX <= connections.load(Ordering::Relaxed) {
                    continue;
                }
                connections.fetch_add(1, Ordering::Relaxed);
                let (is_busy, connections) = (Arc::clone(&is_busy), Arc::clone(&connections));
                let (token, stop) = (token.map(str::to_owned), stop.clone());
                thread::spawn(move || {
                    match greet(&stream, token.as_deref(), &is_busy) {
                        Ok(Some(_turn)) => {
                            println!("run for {peer} started");
                            let ended = work(&stream, &stop);
                            let how = ended.map_or_else(|error| format!(": {error}"), |()| String::new());
                            println!("run for {peer} ended{how}");
                            if once_until.is_some() {
                                stop.set();
                            }
                        }
                        Ok(None) => println!("refused the connection from {peer}"),
                        // An unauthenticated peer may send anything, so this is not fatal.
                        Err(error) => println!("handshake with {peer} failed: {error}"),
                    }
                    connections.fetch_sub(1, Ordering::Relaxed);
                });
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(LOOK),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// The exclusive right to generate load. Dropping it clears the agent's busy flag.
struct Turn<'a>(&'a AtomicBool);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// Tries for [`HANDOVER_MAX`] to acquire the busy flag, and returns whether it did. The agent may still be cleaning up
/// after a run whose pool has already finished.
fn acquire_busy_flag(is_busy: &AtomicBool) -> bool {
    let until = Instant::now() + HANDOVER_MAX;
    while is_busy.swap(true, Ordering::Acquire) {
        if until <= Instant::now() {
            return false;
        }
        thread::sleep(LOOK);
    }
    true
}

/// Performs the handshake. Returns `None` if the pool was refused.
fn greet<'a>(
    mut stream: &TcpStream,
    token: Option<&str>,
    is_busy: &'a AtomicBool,
) -> io::Result<Option<Turn<'a>>> {
    stream.set_nonblocking(false)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
    stream.set_write_timeout(Some(HANDSHAKE_TIMEOUT))?;
    let ToAgent::Hello { protocol, version, token: theirs } =
        receive_up_to(&mut stream, HANDSHAKE_BYTES_MAX)?
    else {
        return Err(io::Error::new(ErrorKind::InvalidData, "the first message is not a handshake"));
    };
    let own_version = env!("CARGO_PKG_VERSION");
    let mut refusal = match token {
        Some(token) if !is_equal(token, theirs.as_deref().unwrap_or_default()) => {
            Some("wrong token: --token-file must name the same secret on both sides".to_owned())
        }
        _ if protocol != PROTOCOL => Some(format!(
            "this agent uses protocol version {PROTOCOL} (release {own_version}), not {protocol} \
             (release {version}); run the same release on every machine"
        )),
        _ => None,
    };
    let turn = match refusal {
        Some(_) => None,
        None if !acquire_busy_flag(is_busy) => {
            refusal = Some("this agent is busy with another run".to_owned());
            None
        }
        None => Some(Turn(is_busy)),
    };
    match refusal {
        Some(why) => send(&mut stream, &FromAgent::Refused { why })?,
        None => {
            let welcome = FromAgent::Welcome {
                protocol: PROTOCOL,
                version: own_version.to_owned(),
                applies_overrides: true,
                machine: this_machine(),
            };
            send(&mut stream, &welcome)?;
        }
    }
    stream.set_read_timeout(None)?;
    Ok(turn)
}

/// Compares tokens in a time that does not reveal how many bytes match.
fn is_equal(left: &str, right: &str) -> bool {
    let differences = left.bytes().zip(right.bytes()).fold(0, |sum, (left, right)| sum | (left ^ right));
    left.len() == right.len() && differences == 0
}

/// A request queued for the load thread. `Run` carries its start time in Unix nanoseconds.
enum Task {
    Run(Box<crate::plan::orders::Order>, u64),
    Check(Box<CheckOrder>),
    Forget,
}

type Writer = Arc<Mutex<TcpStream>>;

fn say(writer: &Writer, message: &FromAgent) -> io::Result<()> {
    send(&mut *writer.lock().unwrap_or_else(PoisonError::into_inner), message)
}

/// Executes a pool's requests until the connection ends, and then removes the test keys that are marked for removal.
fn work(stream: &TcpStream, agent_stop: &Stop) -> io::Result<()> {
    let writer: Writer = Arc::new(Mutex::new(stream.try_clone()?));
    // Each connection has its own stop flag, so that a disconnect stops any running load.
    let stop = Stop::default();
    let (tasks, queue) = mpsc::channel();
    let (reader, answers, phase_stop) = (stream.try_clone()?, Arc::clone(&writer), stop.clone());
    let listener = thread::spawn(move || listen(reader, &answers, &phase_stop, &tasks));
    let ended = Stop::default();
    let watch = {
        let (from, to, stream) = (agent_stop.clone(), ended.clone(), stream.try_clone()?);
        thread::spawn(move || disconnect_on_stop(&from, &to, &stream))
    };
    let mut loader = OwnLoader::default();
    let done = carry_out(&mut loader, &queue, &writer, &stop);
    // Wakes the listening thread, should it still wait.
    let _ = stream.shutdown(std::net::Shutdown::Both);
    let _ = listener.join();
    ended.set();
    let _ = watch.join();
    match loader.remove_written() {
        Ok(0) => {}
        Ok(left) => println!("{left} test keys may remain on the servers: their REMOVEs got no reply"),
        Err(why) => println!("cannot remove the test keys: {why:#}"),
    }
    done
}

/// Closes the connection when the agent is stopped, which ends its load and tells the pool that it is lost.
fn disconnect_on_stop(agent_stop: &Stop, work_ended: &Stop, stream: &TcpStream) {
    while !work_ended.is_set() {
        if agent_stop.is_set() {
            let _ = stream.shutdown(std::net::Shutdown::Both);
        }
        thread::sleep(LOOK);
    }
}

/// Reads the pool's messages. Handles `Clock`, `Machine` and `Stop` at once, and queues tasks for the load thread.
fn listen(mut stream: TcpStream, writer: &Writer, stop: &Stop, tasks: &Sender<Task>) {
    let ticks = Ticks::now();
    while let Ok(message) = receive::<ToAgent>(&mut stream) {
        let is_well = match message {
            ToAgent::Clock => say(writer, &FromAgent::Clock { unix_nanos: clock::unix_nanos() }).is_ok(),
            ToAgent::Run { order, at_unix_nanos } => tasks.send(Task::Run(order, at_unix_nanos)).is_ok(),
            ToAgent::Check { order } => tasks.send(Task::Check(order)).is_ok(),
            ToAgent::Forget => tasks.send(Task::Forget).is_ok(),
            ToAgent::Machine => {
                let mut machine = Machine::default();
                host::after(&mut machine, ticks);
                let (load_average, steal_share) = (machine.load_average_after, machine.steal_share);
                say(writer, &FromAgent::Machine { load_average, steal_share }).is_ok()
            }
            ToAgent::Stop => {
                stop.set();
                true
            }
            ToAgent::Hello { .. } => false,
        };
        if !is_well {
            break;
        }
    }
    stop.set();
}

fn carry_out(loader: &mut OwnLoader, queue: &Receiver<Task>, writer: &Writer, stop: &Stop) -> io::Result<()> {
    while let Ok(task) = queue.recv() {
        match task {
            Task::Forget => loader.forget(),
            Task::Check(order) => {
                let outcome = loader.check(&order, stop, &mut |checked| {
                    // A connection that is gone is noticed by the thread that reads it.
                    let _ = say(writer, &FromAgent::Stage { checked });
                });
                say(writer, &FromAgent::StagesDone { why: outcome.err().map(|error| format!("{error:#}")) })?;
            }
            Task::Run(order, at_unix_nanos) => {
                let wait = Duration::from_nanos(at_unix_nanos.saturating_sub(clock::unix_nanos()));
                if START_MAX < wait {
                    let why = format!(
                        "the start time is {} s away; check the clocks of both machines",
                        wait.as_secs()
                    );
                    say(writer, &FromAgent::Failed { why })?;
                    continue;
                }
                sleep_exactly(stop, at_unix_nanos);
                let mut watch = |progress: &PhaseProgress| {
                    // A connection that is gone is noticed by the thread that reads it.
                    let _ = say(writer, &FromAgent::Progress { progress: *progress });
                };
                let outcome = loader.load(&order, stop, &mut watch);
                let message = match outcome {
                    Ok(phase) => FromAgent::Done { phase: Box::new(phase), faults: loader.faults() },
                    Err(error) => FromAgent::Failed { why: format!("{error:#}") },
                };
                say(writer, &message)?;
            }
        }
    }
    Ok(())
}

/// Sleeps until a local wall-clock time. `stop` can interrupt all but the last [`LOOK`], which is one precise sleep.
fn sleep_exactly(stop: &Stop, at_unix_nanos: u64) {
    let left = || Duration::from_nanos(at_unix_nanos.saturating_sub(clock::unix_nanos()));
    stop.sleep(left().saturating_sub(LOOK));
    if !stop.is_set() {
        thread::sleep(left());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beyond_loopback_there_must_be_a_token() {
        assert!(address("localhost:1").unwrap().ip().is_loopback());
        let listen = "0.0.0.0:0".parse().unwrap();
        let refused = run(&AgentArguments { listen, token_file: None, once: false }).unwrap_err().to_string();
        assert!(refused.contains("needs --token-file"), "{refused}");
        assert!(
            read_token(Path::new("/no/token"))
                .unwrap_err()
                .to_string()
                .starts_with("--token-file /no/token: ")
        );
    }

    #[test]
    fn tokens_are_compared_as_a_whole() {
        assert!(is_equal("secret-1", "secret-1"));
        for other in ["", "secret-", "secret-2", "secret-11"] {
            assert!(!is_equal("secret-1", other), "{other}");
        }
    }

    #[test]
    fn with_once_it_ends_at_its_deadline_or_after_one_authenticated_run() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let names = [listener.local_addr().unwrap().to_string()];
        let serve =
            move |wait| serve(&listener, Some("secret-1"), Some(Instant::now() + wait), &Stop::default());
        serve(Duration::ZERO).unwrap();
        let agent = thread::spawn(move || serve(FIRST_RUN_MAX));
        let meet = |token| super::super::AgentPool::meet(&names, Some(token)).is_ok();
        assert_eq!([meet("secret-2"), meet("secret-1")], [false, true]);
        agent.join().unwrap().unwrap();
    }
}
