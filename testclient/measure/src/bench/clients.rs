//! The clients of a cluster's measurement: each has one request under way and asks again when it is answered.
//!
//! One thread plays them all, whatever the cluster speaks ([`Speaker`]), so what it costs itself is the same for all: one call
//! to send, one to receive, and a share of `epoll_wait`. Requests are drawn in the same order for each cluster. Deliberately
//! not here: repeats. A request without an answer after [`PATIENCE`] is lost and counted.

use std::io;
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use rustix::event::{Timespec, epoll};

pub use super::codec::{Answer, Kind};
use super::harness::{Measured, Times};
pub use super::load::Mix;
use super::load::{Stream, Tally};
use crate::values::Random;

/// What a measurement of clusters, or of one node by its workers, asks for: so many keys, values of so many bytes, and this
/// many GETs of a hundred requests.
pub const KEYS: u32 = 10_000;
/// See [`KEYS`].
pub const VALUE_BYTES: usize = 100;
/// See [`KEYS`].
pub const GET_PERCENT: u32 = 50;
/// That load.
pub const MIX: Mix = Mix::Random { keys: KEYS, get_percent: GET_PERCENT };
/// How many clients put the keys there.
pub const FILL_CLIENTS: usize = 32;
/// How long they may take.
const FILL_MAX: Duration = Duration::from_secs(60);
/// Clients go on for so long before a sample.
pub const WARM_UP: Duration = Duration::from_millis(250);
/// After this long a request counts as lost.
const PATIENCE: Duration = Duration::from_secs(1);
/// How often lost requests are looked for.
const SWEEP: Duration = Duration::from_millis(20);

/// Events that are taken at once.
const EVENTS: usize = 64;

/// A request of one client.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// Counts up over all clients; 0 is none.
    pub number: u64,
    /// What is asked.
    pub kind: Kind,
    /// For which key.
    pub key: u32,
}

/// How clients speak to one kind of cluster.
pub trait Speaker: Send {
    /// The sockets of a client.
    fn sockets(&self, client: usize) -> Vec<BorrowedFd<'_>>;
    /// Sends a request.
    ///
    /// # Errors
    /// As the system says.
    fn ask(&mut self, client: usize, request: Request) -> io::Result<()>;
    /// Reads what has come for a client; whether that answers its request. What belongs to an older one is passed over.
    ///
    /// # Errors
    /// As the system says.
    fn hear(&mut self, client: usize, request: Request) -> io::Result<Option<Answer>>;
    /// A client has given its request up; what still comes for it must not be taken for an answer to the next.
    ///
    /// # Errors
    /// As the system says.
    fn give_up(&mut self, client: usize) -> io::Result<()>;
}

/// Clients that go on until they are dropped.
pub struct Clients {
    speaker: Box<dyn Speaker>,
    epoll: rustix::fd::OwnedFd,
    under_way: Vec<Option<(Request, Instant)>>,
    mix: Mix,
    random: Random,
    last_number: u64,
    swept: Instant,
    /// Since when requests count.
    begun: Instant,
    asks_no_more: bool,
    tally: Tally,
}

impl Clients {
    /// So many clients, which draw from this mix.
    ///
    /// # Errors
    /// As the system says.
    pub fn new(speaker: Box<dyn Speaker>, clients: usize, mix: Mix, seed: u64) -> io::Result<Self> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        for client in 0..clients {
            for socket in speaker.sockets(client) {
                epoll::add(&epoll, socket, epoll::EventData::new_u64(client as u64), epoll::EventFlags::IN)?;
            }
        }
        Ok(Self {
            speaker,
            epoll,
            under_way: vec![None; clients],
            mix,
            random: Random::new(seed),
            last_number: 0,
            swept: Instant::now(),
            begun: Instant::now(),
            asks_no_more: false,
            tally: Tally::new(),
        })
    }

    /// Takes one sample after [`WARM_UP`]. `read` is called at both ends of the measured time.
    ///
    /// # Errors
    /// If a socket fails.
    pub fn sample<T>(mut self, measured: Duration, read: impl Fn() -> T) -> io::Result<Measured<T>> {
        let mut measured = Times { warm_up: WARM_UP, measured }.measure(&mut self, read)?;
        measured.tally.refused = self.tally.refused;
        Ok(measured)
    }

    /// Goes on until the mix has nothing more and all is answered: a filling.
    ///
    /// # Errors
    /// One sentence, when that does not succeed in [`FILL_MAX`].
    pub fn fill(&mut self) -> Result<()> {
        let since = Instant::now();
        loop {
            self.turn().context("preload failed")?;
            if 0 < self.tally.wrong {
                bail!("preload failed: a PUT did not succeed");
            }
            if self.under_way.iter().all(Option::is_none) && !self.mix.has_unsent() {
                return Ok(());
            }
            if FILL_MAX < since.elapsed() {
                bail!("preload timed out after {} s", FILL_MAX.as_secs());
            }
        }
    }

    fn turn(&mut self) -> io::Result<()> {
        for client in 0..self.under_way.len() {
            if self.under_way[client].is_none() {
                self.ask(client)?;
            }
        }
        let mut events =
            [epoll::Event { flags: epoll::EventFlags::empty(), data: epoll::EventData::new_u64(0) }; EVENTS];
        let sleep = Timespec::try_from(SWEEP).expect("a few milliseconds");
        let count = match epoll::wait(&self.epoll, &mut events, Some(&sleep)) {
            Ok(count) => count,
            Err(rustix::io::Errno::INTR) => 0,
            Err(error) => return Err(error.into()),
        };
        for event in &events[..count] {
            self.hear(event.data.u64() as usize)?;
        }
        if SWEEP < self.swept.elapsed() {
            self.sweep()?;
        }
        Ok(())
    }

    fn ask(&mut self, client: usize) -> io::Result<()> {
        if self.asks_no_more {
            return Ok(());
        }
        let Some((kind, key)) = self.mix.draw(&mut self.random) else { return Ok(()) };
        self.last_number += 1;
        let request = Request { number: self.last_number, kind, key };
        self.under_way[client] = Some((request, Instant::now()));
        self.speaker.ask(client, request)
    }

    fn hear(&mut self, client: usize) -> io::Result<()> {
        let none = (Request { number: 0, kind: Kind::Get, key: 0 }, Instant::now());
        let (request, since) = self.under_way[client].unwrap_or(none);
        let Some(answer) = self.speaker.hear(client, request)? else { return Ok(()) };
        match answer {
            Answer::Right => self.tally.answer(since.elapsed().as_nanos() as u64),
            Answer::Wrong => self.tally.wrong += 1,
            Answer::Refused => {
                self.tally.refused += 1;
                self.mix.on_lost(request.key);
            }
            Answer::Partial => return Ok(()),
        }
        self.under_way[client] = None;
        self.ask(client)
    }

    fn sweep(&mut self) -> io::Result<()> {
        self.swept = Instant::now();
        for client in 0..self.under_way.len() {
            if let Some((request, since)) = self.under_way[client]
                && PATIENCE < since.elapsed()
            {
                self.tally.lost += u64::from(self.begun <= since);
                self.mix.on_lost(request.key);
                self.under_way[client] = None;
                self.speaker.give_up(client)?;
            }
        }
        Ok(())
    }
}

impl Stream for Clients {
    fn run(&mut self, duration: Duration) -> io::Result<()> {
        self.begun = Instant::now();
        while self.begun.elapsed() < duration {
            self.turn()?;
        }
        Ok(())
    }

    fn drain(&mut self) -> io::Result<()> {
        self.asks_no_more = true;
        while self.under_way.iter().any(Option::is_some) {
            self.turn()?;
        }
        Ok(())
    }

    fn tally(&mut self) -> &mut Tally {
        &mut self.tally
    }

    fn local_ports(&self) -> Vec<u16> {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::super::speakers::{Data, Datagrams, Entry, Language};
    use super::*;

    #[test]
    fn what_is_not_answered_is_lost_though_the_run_was_short() {
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let data = Data { seed: 1, value_bytes: VALUE_BYTES, run: 1 };
        let servers = [silent.local_addr().unwrap()];
        let speaker = Datagrams::new(Language::Raw, data, &servers, Entry::First, 3).unwrap();
        let mut clients = Clients::new(Box::new(speaker), 3, MIX, 1).unwrap();
        let times = Times { warm_up: Duration::ZERO, measured: Duration::from_millis(10) };
        let tally = times.measure(&mut clients, || ()).unwrap().tally;
        assert_eq!((tally.answered, tally.lost), (0, 3));
    }
}
