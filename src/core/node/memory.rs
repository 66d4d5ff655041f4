//! The division of `memory-mib` between the process, its threads and its data.
//!
//! One worker with the default batch settings is covered by the fixed overhead. What grows beyond that with `workers`,
//! `job-batches` and `batch-datagrams` is taken from the data's budget. See "Memory budget" in
//! docs/internals/storage.md.

use violet_base::config::{Config, OrAuto, Switch, TlsMode, Values};

const MIB: usize = 1024 * 1024;
/// The stack, outbox and allocator heap of a worker under load.
const WORKER_BYTES: usize = 256 * 1024;
/// The buffers that any thread may keep between jobs. Their untouched pages take no memory.
pub const KEPT_BYTES_PER_THREAD: usize = 208 * 1024;
/// The buffer bytes that all threads together may keep beyond [`KEPT_BYTES_PER_THREAD`]. The fixed overhead covers them.
pub const KEPT_BYTES_SHARED: usize = 4 * MIB;
/// The most client datagrams in one receive call of a worker, with `worker-receive=on`.
pub const WORKER_CLIENT_SLOTS: usize = 8;
/// The most peer datagrams in one receive call of a worker, with `worker-receive=on`.
pub const WORKER_PEER_SLOTS: usize = 4;
/// The highest default worker count. More workers have shown no gain, and a container may see all cores of its host.
pub const DEFAULT_WORKERS_MAX: usize = 15;
/// A job buffer: 64 KiB of datagrams, and their addresses.
const JOB_BUFFER_BYTES: usize = 80 * 1024;
/// Job buffers that the fixed overhead covers.
const JOB_BUFFERS_MIN: usize = 24;
/// The most buffers that one job takes, so that a batch of large datagrams is spread over several workers.
pub const BUFFERS_PER_JOB_MAX: usize = 8;
/// Job buffers beyond one per worker may take this fraction (1/n) of the memory.
const JOB_BUFFERS_SHARE: usize = 64;
/// One slot of a receive batch. The listener has two batches.
const SLOT_BYTES: usize = 66 * 1024;
/// The values of `batch-datagrams` and `job-batches` that the fixed overhead covers.
const BATCH_DATAGRAMS_COVERED: usize = 32;
const JOB_BATCHES_COVERED: usize = 8;
/// The default capacity of the job channel. Half of it, two jobs per worker, keeps the workers busy while the listener receives.
const JOBS_PER_WORKER: usize = 4;
/// The default capacity of the job channel with `inline-batch=0`, where a job may be a single datagram and a half-full channel
/// sheds. Its further buffers take at most this fraction (1/n) of the memory.
const LONG_QUEUE_JOBS: usize = 256;
const LONG_QUEUE_SHARE: usize = 16;
/// The reader threads of `values=disk`.
const READERS: usize = 4;
/// The memory for the reader threads' stacks and outboxes, the operations that wait for them, and compaction's buffers.
const READERS_BYTES: usize = 2 * MIB;
/// The buffers that a memcached connection may always have.
pub const CONNECTION_BYTES: usize = 4 * 1024;
/// The keys, the protocol state and the smallest receive buffer of a TLS connection.
const TLS_CONNECTION_BYTES: usize = 10 * 1024;
/// The unfinished TLS handshakes of one port: 64 of the largest size.
const TLS_HANDSHAKES_BYTES: usize = 64 * 40 * 1024;
/// The default worker count reserves at most this fraction (1/n) of the memory.
const DEFAULT_WORKERS_SHARE: usize = 16;
/// The least memory that the reservation must leave for records: two chunks.
const RECORD_BYTES_MIN: usize = 4 * MIB;

/// Fixed memory overhead: code, tables, receive batches and the threads of a node with one worker.
/// Measured; see "Memory budget" in docs/internals/storage.md.
const PROCESS_BYTES: usize = 9 * 1024 * 1024;
/// Values never get this fraction (1/n) of the memory: a full node must still deduplicate retries and store hints.
pub(super) const RECORDS_SHARE: usize = 16;
/// The threads and their buffers would leave no memory for data.
#[derive(Debug, thiserror::Error)]
#[error(
    "memory-mib is too low for {settings}, which reserve {reserved_mib} MiB; raise memory-mib by {missing_mib} or lower these settings"
)]
pub struct TooLittleMemory {
    settings: String,
    reserved_mib: usize,
    missing_mib: u64,
}

/// The number of buffers that queued and running jobs share.
#[must_use]
pub fn job_buffers(config: &Config) -> usize {
    required_job_buffers(config) + long_queue_buffers(config)
}

fn required_job_buffers(config: &Config) -> usize {
    let more_workers = config.workers.saturating_sub(1);
    let more_jobs = match config.job_batches {
        OrAuto::Auto => 0,
        OrAuto::Number(jobs) => jobs.saturating_sub(JOB_BATCHES_COVERED),
    };
    let wanted = more_workers * BUFFERS_PER_JOB_MAX + more_jobs;
    let affordable = config.memory_mib as usize * MIB / JOB_BUFFERS_SHARE / JOB_BUFFER_BYTES;
    JOB_BUFFERS_MIN + wanted.min(affordable).max(more_workers)
}

/// Whether `job-batches=auto` chooses a long queue, because the listener runs no job itself.
#[must_use]
pub fn has_long_queue(config: &Config) -> bool {
    (config.job_batches, config.inline_batch) == (OrAuto::Auto, OrAuto::Number(0))
}

/// The further buffers of a long queue. They take only spare memory, so they never keep a node from starting.
fn long_queue_buffers(config: &Config) -> usize {
    if !has_long_queue(config) {
        return 0;
    }
    let bytes =
        (config.memory_mib as usize * MIB / LONG_QUEUE_SHARE).min(spare_bytes(config).unwrap_or(0) / 2);
    (bytes / JOB_BUFFER_BYTES).min(LONG_QUEUE_JOBS.saturating_sub(required_job_buffers(config)))
}

/// The capacity of the job channel. Every job of datagrams takes at least one buffer.
#[must_use]
pub fn job_channel_capacity(config: &Config) -> usize {
    let wanted = match config.job_batches {
        OrAuto::Auto if has_long_queue(config) => LONG_QUEUE_JOBS.max(JOBS_PER_WORKER * config.workers),
        OrAuto::Auto => JOB_BATCHES_COVERED.max(JOBS_PER_WORKER * config.workers),
        OrAuto::Number(jobs) => jobs,
    };
    wanted.min(job_buffers(config))
}

/// The bytes that threads and buffers take beyond the fixed overhead.
#[must_use]
pub fn reserved_bytes(config: &Config) -> usize {
    required_reservation_bytes(config) + long_queue_buffers(config) * JOB_BUFFER_BYTES
}

fn required_reservation_bytes(config: &Config) -> usize {
    let receivers = if config.worker_receive == Switch::On { config.workers } else { 0 };
    config.workers.saturating_sub(1) * WORKER_BYTES
        + (required_job_buffers(config) - JOB_BUFFERS_MIN) * JOB_BUFFER_BYTES
        + config.batch_datagrams.saturating_sub(BATCH_DATAGRAMS_COVERED) * 2 * SLOT_BYTES
        + receivers * (WORKER_CLIENT_SLOTS + WORKER_PEER_SLOTS) * SLOT_BYTES
}

/// The memory for the buffers of memcached connections beyond [`CONNECTION_BYTES`]: enough for two large values.
#[must_use]
pub fn memcached_buffer_bytes(config: &Config) -> usize {
    (config.memory_mib as usize * MIB / 32).clamp(5 * MIB / 2, 256 * MIB)
}

/// The number of reader threads.
#[must_use]
pub fn readers(config: &Config) -> usize {
    if config.values == Values::Disk { READERS } else { 0 }
}

/// The memory of the process and its threads, which data cannot use.
pub(super) fn overhead_bytes(config: &Config) -> usize {
    required_overhead_bytes(config) + long_queue_buffers(config) * JOB_BUFFER_BYTES
}

/// The memory beyond the least with which the node can start, or `None` if it has less.
fn spare_bytes(config: &Config) -> Option<usize> {
    let memory_bytes = config.memory_mib as usize * MIB;
    // The log buffer takes at most as much as records leave to the caches.
    let shares = if config.data.is_some() { 2 } else { 1 };
    memory_bytes.checked_sub(
        required_overhead_bytes(config) + shares * memory_bytes / RECORDS_SHARE + RECORD_BYTES_MIN,
    )
}

fn required_overhead_bytes(config: &Config) -> usize {
    let connections = config
        .memcached
        .map_or(0, |_| config.memcached_connections * CONNECTION_BYTES + memcached_buffer_bytes(config));
    PROCESS_BYTES
        + required_reservation_bytes(config)
        + connections
        + tls_bytes(config)
        + if config.values == Values::Disk { READERS_BYTES } else { 0 }
}

fn tls_bytes(config: &Config) -> usize {
    let of_port = |mode, connections| match mode {
        TlsMode::Off => 0,
        TlsMode::Accept | TlsMode::Require => connections * TLS_CONNECTION_BYTES + TLS_HANDSHAKES_BYTES,
    };
    of_port(config.memcached_tls, config.memcached_connections) + of_port(config.admin_tls, 0)
}

/// The default worker count: one less than the cores, because the listener needs one, and no more than the memory affords.
#[must_use]
pub fn default_workers(config: &Config, cores: usize) -> usize {
    let share_bytes = config.memory_mib as usize * MIB / DEFAULT_WORKERS_SHARE;
    // Turning `worker-receive` on must not take workers away.
    let is_affordable = |&workers: &usize| {
        required_reservation_bytes(&Config { workers, worker_receive: Switch::Off, ..config.clone() })
            <= share_bytes
    };
    (2..cores.min(DEFAULT_WORKERS_MAX + 1)).take_while(is_affordable).last().unwrap_or(1)
}

/// A copy of `config` whose job channel takes no memory beyond that of the workers.
#[must_use]
pub fn with_short_queue(config: &Config) -> Config {
    let jobs = job_channel_capacity(config).min(JOB_BATCHES_COVERED);
    Config { job_batches: OrAuto::Number(jobs), ..config.clone() }
}

/// A copy of `config` with the thread and batch settings lowered until [`reserved_bytes`] is 0.
#[must_use]
pub fn without_reservation(config: &Config) -> Config {
    Config {
        workers: 1,
        worker_receive: Switch::Off,
        batch_datagrams: config.batch_datagrams.min(BATCH_DATAGRAMS_COVERED),
        ..with_short_queue(config)
    }
}

/// Checks that the reservation leaves memory for records.
///
/// # Errors
/// [`TooLittleMemory`], which names the remedy.
pub fn check(config: &Config) -> Result<(), TooLittleMemory> {
    let fits_with = |more_mib: &u64| {
        spare_bytes(&Config { memory_mib: config.memory_mib + more_mib, ..config.clone() }).is_some()
    };
    match (0..).find(fits_with).expect("the reservation is bounded") {
        0 => Ok(()),
        missing_mib => Err(TooLittleMemory {
            settings: reserving_settings(config),
            reserved_mib: (overhead_bytes(config) - PROCESS_BYTES).div_ceil(MIB),
            missing_mib,
        }),
    }
}

/// The settings that [`overhead_bytes`] depends on, with their values.
fn reserving_settings(config: &Config) -> String {
    let mut settings = format!("workers={}", config.workers);
    if config.worker_receive == Switch::On {
        settings += ", worker-receive=on";
    }
    if config.memcached.is_some() {
        settings += &format!(", memcached-connections={}", config.memcached_connections);
    }
    if 0 < tls_bytes(config) {
        settings += ", TLS";
    }
    if config.values == Values::Disk {
        settings += ", values=disk";
    }
    format!("{settings} and batch-datagrams={}", config.batch_datagrams)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(memory_mib: u64, workers: usize) -> Config {
        Config { memory_mib, workers, ..Config::default() }
    }

    #[test]
    fn one_worker_with_default_settings_reserves_nothing() {
        assert_eq!([0, 1].map(|workers| reserved_bytes(&config(160, workers))), [0, 0]);
        let large = Config { job_batches: OrAuto::Number(4_096), batch_datagrams: 256, ..config(160, 63) };
        assert_eq!(reserved_bytes(&without_reservation(&large)), 0);
    }

    #[test]
    fn the_reservation_grows_with_each_setting() {
        let mib = |config: Config| reserved_bytes(&config).div_ceil(MIB);
        assert_eq!([3, 15, 63].map(|workers| mib(config(160, workers))), [2, 6, 21]);
        assert_eq!(mib(Config { job_batches: OrAuto::Number(4_096), ..config(160, 1) }), 3);
        assert_eq!(mib(Config { batch_datagrams: 256, ..config(160, 1) }), 29);
        assert_eq!(mib(Config { worker_receive: Switch::On, ..config(160, 15) }), 18);
    }

    #[test]
    fn the_job_channel_grows_with_the_workers_unless_it_is_set() {
        assert_eq!(
            [1, 2, 4, 15].map(|workers| job_channel_capacity(&config(1_024, workers))),
            [8, 8, 16, 60]
        );
        assert_eq!(job_channel_capacity(&config(160, 31)), job_buffers(&config(160, 31)));
        assert_eq!(job_channel_capacity(&Config { job_batches: OrAuto::Number(8), ..config(1_024, 15) }), 8);
    }

    #[test]
    fn a_listener_that_runs_no_job_gets_a_long_queue_from_spare_memory() {
        let queued =
            |memory_mib, workers| Config { inline_batch: OrAuto::Number(0), ..config(memory_mib, workers) };
        let capacities = [48, 160, 16_384].map(|memory_mib| job_channel_capacity(&queued(memory_mib, 1)));
        assert_eq!(capacities, [62, 152, LONG_QUEUE_JOBS]);
        for (memory_mib, workers) in (8..64).flat_map(|memory_mib| [1, 4, 15].map(|it| (memory_mib, it))) {
            let (long, usual) = (queued(memory_mib, workers), config(memory_mib, workers));
            assert_eq!(check(&long).is_ok(), check(&usual).is_ok());
            assert!(
                check(&long).is_err()
                    || overhead_bytes(&long) + RECORD_BYTES_MIN <= memory_mib as usize * MIB
            );
            assert_eq!(default_workers(&long, 64), default_workers(&usual, 64));
            assert_eq!(reserved_bytes(&with_short_queue(&long)), reserved_bytes(&usual));
        }
    }

    #[test]
    fn memory_and_a_fixed_limit_cap_the_default_worker_count() {
        let workers = |memory_mib, cores| default_workers(&config(memory_mib, 0), cores);
        assert_eq!([1, 2, 3, 16, 64].map(|cores| workers(160, cores)), [1, 1, 2, 15, 15]);
        assert_eq!([32, 64, 1_024].map(|memory_mib| workers(memory_mib, 64)), [7, 13, 15]);
        assert_eq!(workers(16_384, 384), DEFAULT_WORKERS_MAX);
    }

    #[test]
    fn an_impossible_combination_is_refused_with_a_remedy_that_works() {
        assert!(check(&Config { data: Some("data".into()), ..config(64, 63) }).is_ok());
        assert!(check(&config(160, 256)).is_ok());
        let error = check(&config(32, 256)).expect_err("the workers alone need more");
        assert!(error.to_string().contains(&format!("raise memory-mib by {}", error.missing_mib)));
        assert!(check(&config(32 + error.missing_mib, 256)).is_ok());
        assert!(check(&config(31 + error.missing_mib, 256)).is_err());
    }

    #[test]
    fn a_refusal_names_the_memcached_connections() {
        let memcached = "127.0.0.1:11211".parse().ok();
        let error = check(&Config { memcached, memcached_connections: 4_096, ..config(32, 1) }).unwrap_err();
        assert!(
            error
                .to_string()
                .contains("memcached-connections=4096 and batch-datagrams=32, which reserve 19 MiB")
        );
    }
}
