//! Blocking calls of unsorted keys, as applications make them. Each client has a thread.
//!
//! Violet gets them through the Rust client. For Redis, a call is split into one pipeline per master.

use std::io;
use std::net::SocketAddr;
use std::thread::scope;
use std::time::{Duration, Instant};

use violet_client::{Client, Command, Output};

use super::resp::Resp;
use super::source::{Owners, Source};
use super::{Answer, Contents, Kind, Operation, Protocol, Random, Stream, Tally, Transport, Workload};

const RECEIVE_BUFFER_BYTES: usize = 64 << 10;

/// A running load of plain keys.
pub struct Calls {
    callers: Vec<Caller>,
    tally: Tally,
}

struct Caller {
    library: Library,
    source: Source,
    contents: Contents,
    random: Random,
    depth: usize,
}

enum Library {
    Violet(Box<Client>),
    /// A connection to each master, and a receive buffer.
    Redis(Vec<Resp>, Vec<u8>),
}

impl Calls {
    /// Connects to all Violet nodes, or to all masters. `run` varies the random draws.
    ///
    /// # Errors
    /// If a socket cannot be opened.
    pub fn new(protocol: Protocol, servers: &[SocketAddr], workload: Workload, run: u32) -> io::Result<Self> {
        let mut seeds = Random::new(workload.seed.wrapping_add(run.into()));
        let open = |_| {
            let contents = workload.contents();
            let (library, owners) = if let Protocol::Resp(replicas) = protocol {
                let connect = |&master| Resp::connect(&[master], &contents, replicas);
                let masters = servers.iter().map(connect).collect::<io::Result<_>>()?;
                (Library::Redis(masters, vec![0; RECEIVE_BUFFER_BYTES]), Owners::Masters(servers.len()))
            } else {
                (
                    Library::Violet(Client::new(servers.to_vec()).map_err(io::Error::other)?.into()),
                    Owners::Any,
                )
            };
            let (source, random) = (Source::new(workload, owners, servers.len()), Random::new(seeds.next()));
            Ok(Caller { library, source, contents, random, depth: workload.depth })
        };
        Ok(Self { callers: (0..workload.clients).map(open).collect::<io::Result<_>>()?, tally: Tally::new() })
    }
}

impl Caller {
    /// Returns the answers of each call, and its duration.
    fn call_until(&mut self, end: Instant) -> io::Result<Vec<(Vec<Option<Answer>>, Duration)>> {
        let mut calls = Vec::new();
        while let started = Instant::now()
            && started < end
        {
            let operations = Vec::from_iter((0..self.depth).map(|_| self.source.draw(&mut self.random)));
            let answers = match &mut self.library {
                Library::Violet(client) => call_violet(client, &self.contents, &operations)?,
                Library::Redis(masters, buffer) => call_redis(masters, buffer, &self.source, &operations)?,
            };
            calls.push((answers, started.elapsed()));
        }
        Ok(calls)
    }
}

fn call_violet(
    client: &mut Client,
    contents: &Contents,
    operations: &[Operation],
) -> io::Result<Vec<Option<Answer>>> {
    let (mut values, bytes) = (Vec::new(), contents.value_bytes());
    let keys = Vec::from_iter(operations.iter().map(|operation| contents.key(operation.key)));
    for operation in operations.iter().filter(|operation| operation.kind == Kind::Put) {
        contents.write_value(operation.key, 0, &mut values);
    }
    let mut values = values.chunks(bytes);
    let commands = operations.iter().zip(&keys).map(|(operation, key)| match operation.kind {
        Kind::Put => Command::Put { key, value: values.next().expect("each write has one"), version: 0 },
        _ => Command::Get(key),
    });
    let results = client.batch(&Vec::from_iter(commands)).map_err(io::Error::other)?;
    let answer = |(operation, result): (&Operation, _)| match result {
        Ok(Output::Done) if operation.kind == Kind::Put => Some(Answer::Right),
        Ok(Output::Value(stored)) if contents.is_value(operation.key, &stored.bytes) => Some(Answer::Right),
        Ok(_) => Some(Answer::Wrong),
        Err(_) => None,
    };
    Ok(operations.iter().zip(results).map(answer).collect())
}

/// Sends all pipelines before it waits for the first.
fn call_redis(
    masters: &mut [Resp],
    buffer: &mut [u8],
    source: &Source,
    operations: &[Operation],
) -> io::Result<Vec<Option<Answer>>> {
    let (mut parts, mut request) = (vec![Vec::new(); masters.len()], Vec::new());
    operations.iter().for_each(|&operation| parts[source.owner(operation.key)].push(operation));
    for (master, part) in masters.iter_mut().zip(&parts).filter(|(_, part)| !part.is_empty()) {
        request.clear();
        master.send(0, part, &mut request)?;
    }
    for (master, part) in masters.iter_mut().zip(&mut parts).filter(|(_, part)| !part.is_empty()) {
        while !master.receive(0, part, buffer)? {}
    }
    Ok(parts.iter().flatten().map(|operation| operation.answer).collect())
}

impl Stream for Calls {
    fn run(&mut self, duration: Duration) -> io::Result<()> {
        let end = Instant::now() + duration;
        let results = scope(|scope| {
            let spawned = self.callers.iter_mut().map(|caller| scope.spawn(move || caller.call_until(end)));
            let threads = Vec::from_iter(spawned);
            Vec::from_iter(threads.into_iter().map(|thread| thread.join().expect("a caller does not panic")))
        });
        for calls in results {
            for (answers, took) in calls? {
                self.tally.sent += answers.len() as u64;
                self.tally.count_pipeline(answers, took);
            }
        }
        Ok(())
    }

    fn drain(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn tally(&mut self) -> &mut Tally {
        &mut self.tally
    }
}
