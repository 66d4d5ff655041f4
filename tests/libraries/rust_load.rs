//! The application load through Violet's Rust library or the `redis` crate. `bench.py` describes the protocol.
//!
//! Usage: `rust-load violet|peer SERVERS pipeline|reads|tasks|lock`

use redis::AsyncTypedCommands;
use redis::aio::MultiplexedConnection;
use std::collections::HashMap;
use std::error::Error;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};
use violet_client::pipeline::Options;
use violet_client::{AsyncClient, Client, Command, Entry, Output, Pipeline};

const ITEMS: usize = 40_000;
const SCRIPT_OPERATIONS: usize = 1 << 18;
const IN_FLIGHT: usize = 256;
const LOCKS: usize = 100;
const TTL: Duration = Duration::from_secs(3_600);

static FILLER: [u8; 4_096] = [b'v'; 4_096];
static SCRIPT: LazyLock<Vec<Operation>> = LazyLock::new(script);
static NEXT: AtomicUsize = AtomicUsize::new(0);
static SUCCEEDED: AtomicU64 = AtomicU64::new(0);
static FAILED: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, Copy)]
enum Operation {
    /// A key and the value that it must have.
    Get(&'static [u8], Option<&'static [u8]>),
    Set(&'static [u8], &'static [u8]),
}

impl Operation {
    fn count<E>(self, result: Result<Option<Vec<u8>>, E>) {
        if let (Self::Get(_, expected), Ok(found)) = (self, &result) {
            assert!(found.as_deref() == expected, "a read returned a wrong value");
        }
        if result.is_ok() { &SUCCEEDED } else { &FAILED }.fetch_add(1, Relaxed);
    }
}

/// When a turn ends.
#[derive(Clone, Copy)]
enum Until {
    Loaded,
    Time(Instant),
    /// The same, but the turn skips the writes.
    TimeOfReads(Instant),
}

impl Iterator for Until {
    type Item = Operation;

    fn next(&mut self) -> Option<Operation> {
        let next = || NEXT.fetch_add(1, Relaxed);
        match *self {
            Self::Loaded => SCRIPT[..ITEMS].get(next()).copied(),
            Self::Time(end) => (Instant::now() < end).then(|| SCRIPT[ITEMS + next() % SCRIPT_OPERATIONS]),
            Self::TimeOfReads(end) => Self::Time(end).find(|operation| matches!(operation, Operation::Get(..))),
        }
    }
}

/// A write of each item, then 10% writes, 9% misses and 81% hits at zipf 0.99.
fn script() -> Vec<Operation> {
    let mut state = 1_u64;
    let mut uniform = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 11) as f64 / (1_u64 << 53) as f64
    };
    let keys: Vec<&[u8]> = (0..2 * ITEMS)
        .map(|number| {
            &*format!("application:{number:0digits$}", digits = 28 + number % 21).into_bytes().leak()
        })
        .collect();
    let values: Vec<_> =
        (0..ITEMS).map(|_| &FILLER[..(100.0 * 40.96_f64.powf(uniform())) as usize]).collect();
    let (mut total, mut cumulative) = (0.0, Vec::new());
    for rank in 1..=ITEMS {
        total += (rank as f64).powf(-0.99);
        cumulative.push(total);
    }
    let mixed = (0..SCRIPT_OPERATIONS).map(|_| {
        let point = uniform() * total;
        let item = cumulative.partition_point(|sum| *sum < point);
        match uniform() {
            ..0.1 => Operation::Set(keys[item], values[item]),
            ..0.19 => Operation::Get(keys[ITEMS + item], None),
            _ => Operation::Get(keys[item], Some(values[item])),
        }
    });
    (0..ITEMS).map(|item| Operation::Set(keys[item], values[item])).chain(mixed).collect()
}

fn violet_pipeline(pipeline: &mut Pipeline, mut until: Until) {
    let mut pending = HashMap::new();
    loop {
        for operation in until.by_ref().take(IN_FLIGHT - pending.len()) {
            let command = match operation {
                Operation::Get(key, _) => Command::Get(key),
                Operation::Set(key, value) => Command::Set(Entry { key, value, flags: 0, ttl: Some(TTL) }),
            };
            pending.insert(pipeline.submit(command).expect("the window has room"), operation);
        }
        let Some(completion) = pipeline.wait() else { return };
        let value = |output| if let Output::Value(stored) = output { Some(stored.bytes) } else { None };
        pending.remove(&completion.ticket).expect("it was submitted").count(completion.result.map(value));
    }
}

fn redis_pipeline(connection: &mut redis::Connection, mut until: Until) {
    loop {
        let operations: Vec<_> = until.by_ref().take(IN_FLIGHT).collect();
        if operations.is_empty() {
            return;
        }
        let mut pipeline = redis::Pipeline::with_capacity(IN_FLIGHT);
        for operation in &operations {
            match *operation {
                Operation::Get(key, _) => pipeline.get(key),
                Operation::Set(key, value) => pipeline.set_ex(key, value, TTL.as_secs()),
            };
        }
        let replies: Vec<redis::Value> = pipeline.query(connection).expect("Redis answers");
        for (operation, reply) in operations.into_iter().zip(replies) {
            operation.count::<()>(Ok(if let redis::Value::BulkString(bytes) = reply {
                Some(bytes)
            } else {
                None
            }));
        }
    }
}

async fn violet_task(client: AsyncClient, until: Until) {
    for operation in until {
        match operation {
            Operation::Get(key, _) => operation.count(client.get(key).await.map(|found| Some(found?.bytes))),
            Operation::Set(key, value) => {
                operation.count(client.set(key, value, 0, Some(TTL)).await.map(|_| None))
            }
        }
    }
}

async fn redis_task(mut connection: MultiplexedConnection, until: Until) {
    for operation in until {
        operation.count(match operation {
            Operation::Get(key, _) => redis::Cmd::get(key).query_async(&mut connection).await,
            Operation::Set(key, value) => connection.set_ex(key, value, TTL.as_secs()).await.map(|()| None),
        });
    }
}

async fn in_tasks<F: Future<Output = ()> + Send + 'static>(task: impl Fn() -> F) {
    (0..IN_FLIGHT).map(|_| task()).collect::<tokio::task::JoinSet<_>>().join_all().await;
}

fn serve(until: fn(Instant) -> Until, mut run: impl FnMut(Until)) -> Result<(), Box<dyn Error>> {
    run(Until::Loaded);
    assert_eq!(SUCCEEDED.swap(0, Relaxed), ITEMS as u64, "some items were not stored");
    take_turns(|end| run(until(end)))
}

fn take_turns(mut run_until: impl FnMut(Instant)) -> Result<(), Box<dyn Error>> {
    for line in std::io::stdin().lines() {
        let started = Instant::now();
        run_until(started + Duration::try_from_secs_f64(line?.parse()?)?);
        println!(
            "{} {} {}",
            SUCCEEDED.swap(0, Relaxed),
            FAILED.swap(0, Relaxed),
            started.elapsed().as_secs_f64()
        );
    }
    Ok(())
}

/// The lock of Redis's manual: only its owner may delete it.
fn redis_lock(connection: &mut redis::Connection, key: &[u8]) -> Result<(), Box<dyn Error>> {
    const RELEASE: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1])";
    let owner = format!("{:032x}", NEXT.load(Relaxed));
    let taken = redis::cmd("SET").arg(key).arg(&owner).arg("NX").arg("EX").arg(TTL.as_secs()).query(connection)?;
    let released = redis::cmd("EVAL").arg(RELEASE).arg(1).arg(key).arg(&owner).query(connection)?;
    assert_eq!((taken, released), (true, 1), "the lock was not free");
    Ok(())
}

/// Takes and releases one free lock after the other.
fn serve_locks(mut cycle: impl FnMut(&[u8]) -> Result<(), Box<dyn Error>>) -> Result<(), Box<dyn Error>> {
    take_turns(|end| {
        while Instant::now() < end {
            let key = format!("lock:{:035}", NEXT.fetch_add(1, Relaxed) % LOCKS);
            if cycle(key.as_bytes()).is_ok() { &SUCCEEDED } else { &FAILED }.fetch_add(1, Relaxed);
        }
    })
}

fn main() -> Result<(), Box<dyn Error>> {
    const USAGE: &str = "usage: rust-load violet|peer SERVERS pipeline|reads|tasks|lock";
    let [_, side, servers, style] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err(USAGE.into());
    };
    let servers: Vec<SocketAddr> = servers.split(',').map(str::parse).collect::<Result<_, _>>()?;
    let redis = redis::Client::open(format!("redis://{}", servers[0]))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let until = if style == "reads" { Until::TimeOfReads } else { Until::Time };
    match (side.as_str(), style.as_str()) {
        ("violet", "pipeline" | "reads") => {
            let mut pipeline = Pipeline::new(&servers, Options::default())?;
            serve(until, |until| violet_pipeline(&mut pipeline, until))
        }
        ("peer", "pipeline" | "reads") => {
            let mut connection = redis.get_connection()?;
            serve(until, |until| redis_pipeline(&mut connection, until))
        }
        ("violet", "tasks") => {
            let client = AsyncClient::new(&servers, Options::default())?;
            serve(until, |until| runtime.block_on(in_tasks(|| violet_task(client.clone(), until))))
        }
        ("peer", "tasks") => {
            let connection = runtime.block_on(redis.get_multiplexed_async_connection())?;
            serve(until, |until| runtime.block_on(in_tasks(|| redis_task(connection.clone(), until))))
        }
        ("violet", "lock") => {
            let mut client = Client::new(servers)?;
            serve_locks(|key| Ok(client.lock(key, TTL, TTL)?.release()?))
        }
        ("peer", "lock") => {
            let mut connection = redis.get_connection()?;
            serve_locks(|key| redis_lock(&mut connection, key))
        }
        _ => Err(USAGE.into()),
    }
}
