//! The controlling side of the agent protocol: distributes a plan's load over agents and collects their results.

use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use super::clock::{self, CLOCK_SAMPLES, Offset, RoundTrip};
use super::merge::merge;
use super::message::{FromAgent, PROTOCOL, ToAgent, receive, send};
use super::share::share;
use crate::plan::orders::{CheckOrder, Checked, Loader, Order, Work};
use anyhow::{Context, Result, anyhow, bail};
use violet_measure::interrupt::Stop;
use violet_measure::load::PhaseProgress;
use violet_results::result::{Machine, Phase};

/// The timeout for connecting, for writes, and for replies that an agent sends at once.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay between sending a phase to the agents and its start. Twice the largest clock error is added.
const LEAD: Duration = Duration::from_millis(300);
/// How long a timed phase may overrun, including its last retries, before unfinished agents count as lost.
const OVERTIME_MAX: Duration = Duration::from_secs(30);
/// A fill or scan has no deadline. Its unfinished agents count as lost if none sends a message for this long.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The polling interval for the stop flag and for timeouts.
pub(super) const LOOK: Duration = Duration::from_millis(50);

/// One agent.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) name: String,
    pub(super) stream: TcpStream,
    offset: Offset,
    is_lost: bool,
}

/// All agents of a run, in the order of the command line.
#[derive(Debug)]
pub struct AgentPool {
    pub(super) members: Vec<Member>,
    losses: Vec<String>,
    faults: Vec<String>,
}

/// A newly connected pool, with what the handshakes revealed.
pub struct Met {
    /// The pool.
    pub pool: AgentPool,
    /// The agents' machines.
    pub machines: Vec<Machine>,
    /// Warnings, one sentence each.
    pub warnings: Vec<String>,
}

impl AgentPool {
    /// Connects to all agents and measures their clock offsets.
    ///
    /// # Errors
    /// Any agent is unusable: a run with fewer agents would not be comparable. The message names the agent.
    pub fn meet(names: &[String], token: Option<&str>) -> Result<Met> {
        let mut met = Met {
            pool: Self { members: Vec::new(), losses: Vec::new(), faults: Vec::new() },
            machines: Vec::new(),
            warnings: Vec::new(),
        };
        if let Some((_, name)) = names.iter().enumerate().find(|(at, name)| names[..*at].contains(name)) {
            bail!("--agents names {name} twice");
        }
        // A handshake takes about 20 round trips, which would add up to minutes on a WAN.
        let handshakes: Vec<_> = thread::scope(|scope| {
            let threads: Vec<_> =
                names.iter().map(|name| scope.spawn(move || handshake(name, token))).collect();
            threads.into_iter().map(|thread| thread.join().expect("a handshake does not panic")).collect()
        });
        for (name, handshake) in names.iter().zip(handshakes) {
            let (stream, machine, offset) = handshake?;
            met.machines.push(machine);
            met.warnings.extend(offset.judge(name)?);
            stream.set_read_timeout(None).with_context(|| format!("agent {name}"))?;
            met.pool.members.push(Member { name: name.clone(), stream, offset, is_lost: false });
        }
        Ok(met)
    }

    pub(super) fn lose(&mut self, place: usize, why: &str) {
        let member = &mut self.members[place];
        if !std::mem::replace(&mut member.is_lost, true) {
            self.losses.push(format!("agent {} was lost: {why}", member.name));
        }
    }

    pub(super) fn present(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|&place| !self.members[place].is_lost).collect()
    }

    /// Sends each agent its share of a phase. Returns the indexes of the agents that were sent one.
    fn give_orders(&mut self, order: &Order) -> Vec<usize> {
        let present = self.present();
        let error = self.members.iter().map(|member| member.offset.error).max().unwrap_or_default();
        let start = clock::unix_nanos() + u64::try_from((LEAD + 2 * error).as_nanos()).unwrap_or(u64::MAX);
        let mut ordered = Vec::new();
        for (turn, &place) in present.iter().enumerate() {
            let Some(share) = share(order, turn, present.len(), place, self.members.len()) else { continue };
            let at_unix_nanos = self.members[place].offset.theirs(start);
            let message = ToAgent::Run { order: Box::new(share), at_unix_nanos };
            match send(&mut &self.members[place].stream, &message) {
                Ok(()) => ordered.push(place),
                Err(error) => self.lose(place, &error.to_string()),
            }
        }
        ordered
    }

    pub(super) fn tell(&mut self, places: &[usize], message: &ToAgent) {
        for &place in places {
            if let Err(error) = send(&mut &self.members[place].stream, message) {
                self.lose(place, &error.to_string());
            }
        }
    }
}

impl Loader for AgentPool {
    fn load(&mut self, order: &Order, stop: &Stop, watch: &mut dyn FnMut(&PhaseProgress)) -> Result<Phase> {
        let ordered = self.give_orders(order);
        let (sender, news) = mpsc::channel();
        for &place in &ordered {
            let stream = self.members[place].stream.try_clone();
            let stream = stream.with_context(|| format!("agent {}", self.members[place].name))?;
            let sender = sender.clone();
            thread::spawn(move || hear(place, stream, &sender));
        }
        drop(sender);
        let mut gathering = Gathering {
            by_agent: vec![PhaseProgress::default(); self.members.len()],
            parts: Vec::new(),
            left: ordered,
            heard: Instant::now(),
        };
        let planned = Duration::from_secs_f64(order.settings.seconds) + LEAD;
        let limit = match order.work {
            Work::Mixed | Work::PutGet { .. } => Some(Instant::now() + planned + OVERTIME_MAX),
            Work::Fill | Work::Scan => None,
        };
        let failure = gathering.gather(self, &news, limit, stop, watch);
        if let Some(why) = failure {
            bail!(why);
        }
        merge(gathering.parts).context("all agents were lost")
    }

    fn check(&mut self, order: &CheckOrder, stop: &Stop, tell: &mut dyn FnMut(Checked)) -> Result<()> {
        self.check_on_first_agent(order, stop, tell)
    }

    fn forget(&mut self) {
        let present = self.present();
        self.tell(&present, &ToAgent::Forget);
    }

    fn remove_written(&mut self) -> Result<usize> {
        // Each agent removes its own keys when its connection ends.
        Ok(0)
    }

    fn faults(&mut self) -> Vec<String> {
        std::mem::take(&mut self.faults)
    }

    fn losses(&self) -> Vec<String> {
        self.losses.clone()
    }
}

/// Collects the agents' progress reports and results during one phase.
struct Gathering {
    by_agent: Vec<PhaseProgress>,
    parts: Vec<(String, Phase)>,
    left: Vec<usize>,
    heard: Instant,
}

impl Gathering {
    /// Receives messages until every agent has finished or is lost. Returns the last failure that an agent reported.
    fn gather(
        &mut self,
        pool: &mut AgentPool,
        news: &Receiver<(usize, io::Result<FromAgent>)>,
        limit: Option<Instant>,
        stop: &Stop,
        watch: &mut dyn FnMut(&PhaseProgress),
    ) -> Option<String> {
        let (mut failure, mut is_stopping) = (None, false);
        while !self.left.is_empty() {
            if stop.is_set() && !std::mem::replace(&mut is_stopping, true) {
                pool.tell(&self.left, &ToAgent::Stop);
            }
            match news.recv_timeout(LOOK) {
                Ok((place, message)) => {
                    self.heard = Instant::now();
                    match message {
                        Ok(FromAgent::Progress { progress }) => {
                            self.by_agent[place] = progress;
                            watch(&sum_of(&self.by_agent));
                            continue;
                        }
                        Ok(FromAgent::Done { phase, faults }) => {
                            let name = pool.members[place].name.clone();
                            let named = |text: String| format!("agent {name}: {text}");
                            pool.faults.extend(faults.into_iter().map(named));
                            self.parts.push((name, *phase));
                        }
                        Ok(FromAgent::Failed { why }) => {
                            failure = Some(format!("agent {}: {why}", pool.members[place].name));
                        }
                        Ok(other) => {
                            pool.lose(place, &format!("unexpected message during a phase: {other:?}"))
                        }
                        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                            pool.lose(place, "connection closed")
                        }
                        Err(error) => pool.lose(place, &error.to_string()),
                    }
                    self.left.retain(|&left| left != place);
                }
                Err(RecvTimeoutError::Timeout) => {
                    let is_late = limit.is_some_and(|limit| limit < Instant::now());
                    if is_late || SILENCE_MAX < self.heard.elapsed() && limit.is_none() {
                        self.give_up(pool);
                    }
                }
                Err(RecvTimeoutError::Disconnected) => self.give_up(pool),
            }
        }
        failure
    }

    fn give_up(&mut self, pool: &mut AgentPool) {
        for place in std::mem::take(&mut self.left) {
            pool.lose(place, "timed out waiting for the phase result");
            // The shutdown ends both our reader thread and the agent's load.
            let _ = pool.members[place].stream.shutdown(std::net::Shutdown::Both);
        }
    }
}

/// Forwards an agent's messages to `sender` until its phase or check ends.
pub(super) fn hear(place: usize, mut stream: TcpStream, sender: &Sender<(usize, io::Result<FromAgent>)>) {
    loop {
        let message = receive::<FromAgent>(&mut stream);
        let is_last = !matches!(message, Ok(FromAgent::Progress { .. } | FromAgent::Stage { .. }));
        if sender.send((place, message)).is_err() || is_last {
            return;
        }
    }
}

/// All agents' progress as one.
fn sum_of(by_agent: &[PhaseProgress]) -> PhaseProgress {
    let mut sum = PhaseProgress::default();
    for progress in by_agent {
        sum.at_seconds = sum.at_seconds.max(progress.at_seconds);
        sum.left_seconds = sum.left_seconds.into_iter().chain(progress.left_seconds).reduce(f64::max);
        sum.offered += progress.offered;
        sum.answered += progress.answered;
        sum.good += progress.good;
        sum.wrong += progress.wrong;
        sum.timed_out += progress.timed_out;
        sum.in_flight += progress.in_flight;
        sum.answered_per_second += progress.answered_per_second;
        // Percentiles cannot be summed, so show the worst agent's.
        sum.p50_ms = sum.p50_ms.max(progress.p50_ms);
        sum.p99_ms = sum.p99_ms.max(progress.p99_ms);
    }
    sum
}

fn handshake(name: &str, token: Option<&str>) -> Result<(TcpStream, Machine, Offset)> {
    let mut stream = connect(name)?;
    let machine = greet(name, &mut stream, token)?;
    let offset =
        read_clock(&mut stream).with_context(|| format!("agent {name}: cannot measure the clock offset"))?;
    Ok((stream, machine, offset))
}

fn connect(name: &str) -> Result<TcpStream> {
    let wrong = |error: &dyn std::fmt::Display| {
        anyhow!("agent {name}: {error}; is `violet-testclient agent --listen {name}` running there?")
    };
    let addresses =
        name.to_socket_addrs().map_err(|error| anyhow!("--agents {name}: {error}; expected HOST:PORT"))?;
    let mut connected = Err(anyhow!("--agents {name}: cannot resolve the host"));
    for address in addresses {
        connected = connected.or_else(|_| {
            TcpStream::connect_timeout(&address, HANDSHAKE_TIMEOUT).map_err(|error| wrong(&error))
        });
    }
    let stream = connected?;
    let prepare = || {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
        stream.set_write_timeout(Some(HANDSHAKE_TIMEOUT))
    };
    prepare().map_err(|error| wrong(&error))?;
    Ok(stream)
}

fn greet(name: &str, stream: &mut TcpStream, token: Option<&str>) -> Result<Machine> {
    let hello = ToAgent::Hello {
        protocol: PROTOCOL,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        token: token.map(str::to_owned),
    };
    let answer = send(stream, &hello).and_then(|()| receive::<FromAgent>(stream));
    match answer {
        Ok(FromAgent::Welcome { protocol: PROTOCOL, machine, .. }) => Ok(machine),
        Ok(FromAgent::Welcome { protocol, version, .. }) => Err(anyhow!(
            "agent {name} uses protocol version {protocol} (release {version}), not {PROTOCOL}; run \
             the same release on every machine"
        )),
        Ok(FromAgent::Refused { why }) => Err(anyhow!("agent {name} refused the connection: {why}")),
        Ok(other) => Err(anyhow!("agent {name}: unexpected handshake reply {other:?}")),
        Err(error) => {
            Err(anyhow!("agent {name}: handshake failed: {error}; check that this is an agent's address"))
        }
    }
}

fn read_clock(stream: &mut TcpStream) -> io::Result<Offset> {
    let mut trips = Vec::with_capacity(CLOCK_SAMPLES);
    for _ in 0..CLOCK_SAMPLES {
        let asked = clock::unix_nanos();
        send(stream, &ToAgent::Clock)?;
        let FromAgent::Clock { unix_nanos: theirs } = receive(stream)? else {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "unexpected reply"));
        };
        trips.push(RoundTrip { asked, theirs, answered: clock::unix_nanos() });
    }
    Ok(clock::best(&trips).expect("there was a question at least"))
}

#[cfg(test)]
mod tests {
    use super::super::share::tests::order;
    use super::*;
    use std::net::TcpListener;
    use violet_results::fake;

    /// An agent that greets, tells the time, and then does this with the first order.
    fn agent(then: impl Fn(&mut TcpStream) + Send + 'static) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let name = listener.local_addr().unwrap().to_string();
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let hello: ToAgent = receive(&mut stream).unwrap();
            assert!(matches!(hello, ToAgent::Hello { protocol: PROTOCOL, .. }));
            let machine = Machine { host: "there".to_owned(), ..Machine::default() };
            let welcome = FromAgent::Welcome {
                protocol: PROTOCOL,
                version: String::new(),
                machine,
                applies_overrides: true,
            };
            send(&mut stream, &welcome).unwrap();
            while let Ok(message) = receive::<ToAgent>(&mut stream) {
                match message {
                    // An hour ahead.
                    ToAgent::Clock => {
                        let unix_nanos = clock::unix_nanos() + 3_600_000_000_000;
                        send(&mut stream, &FromAgent::Clock { unix_nanos }).unwrap();
                    }
                    ToAgent::Run { at_unix_nanos, .. } => {
                        let wait = at_unix_nanos - clock::unix_nanos();
                        assert!((3_600..3_610).contains(&(wait / 1_000_000_000)), "{wait}");
                        then(&mut stream);
                    }
                    other => panic!("{other:?}"),
                }
            }
        });
        name
    }

    #[test]
    fn phases_are_merged_and_a_lost_agent_is_named() {
        let good = agent(|stream| {
            send(
                stream,
                &FromAgent::Progress { progress: PhaseProgress { offered: 7, ..PhaseProgress::default() } },
            )
            .unwrap();
            send(stream, &FromAgent::Done { phase: Box::new(fake::phase(30.0, 30, 0)), faults: Vec::new() })
                .unwrap();
        });
        let bad = agent(|stream| stream.shutdown(std::net::Shutdown::Both).unwrap());
        let Met { mut pool, machines, warnings } = AgentPool::meet(&[good, bad.clone()], None).unwrap();
        assert_eq!(machines.len(), 2);
        assert!(warnings.len() == 2 && warnings[0].contains("clock offset is +3"), "{warnings:?}");
        let mut offered = 0;
        let stop = Stop::default();
        let phase = pool.load(&order(None, 100), &stop, &mut |progress| offered = progress.offered).unwrap();
        assert_eq!((phase.counts.good, offered), (30, 7));
        let losses = pool.losses();
        assert!(losses.len() == 1 && losses[0].starts_with(&format!("agent {bad} was lost")), "{losses:?}");
        // The other goes on alone.
        assert_eq!(pool.load(&order(None, 100), &stop, &mut |_| {}).unwrap().counts.good, 30);
    }

    #[test]
    fn what_is_no_agent_is_named_with_what_would_be_right() {
        let check = |name: &str, expected: &str| {
            let message = AgentPool::meet(&[name.to_owned()], None).err().unwrap().to_string();
            assert!(message.contains(expected), "{message}");
        };
        check("nowhere", "expected HOST:PORT");
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        drop(listener);
        check(&address, "is `violet-testclient agent --listen");
    }
}
