//! The event loop of one generator thread: receive replies, handle timeouts, start due requests, send, sleep.
//!
//! Each iteration queues its outgoing requests and sends them in batches, with timestamps taken just before. Nothing is
//! allocated per request: a slot keeps its datagram for retries, and slots are reused in LIFO order.
//!
//! **Sleeping.** An idle thread sleeps in `ppoll` until its next deadline, with a timer slack of 1 ns instead of the
//! usual 50 µs. In an open loop it wakes [`SPIN`] before the next request and busy-polls the sockets, but only if that
//! costs at most a tenth of a CPU. At higher rates, requests are late by the system's wake-up latency. On two CPUs
//! shared with three nodes, the median and p99 send delay were 30 and 280 µs at 100/s, below 5 and 60 µs at 1,000/s, 30
//! and 80 µs at 5,000/s, and 20 and 240 µs at 50,000/s.
//!
//! [`ends`] handles replies and timeouts, [`failover`] silent servers, [`joined`] batch datagrams, and [`window`] the measurement window.
//! Deliberately not here: the choice of requests, thread management and results.

mod ends;
mod failover;
mod joined;
mod window;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::time::{Duration, Instant};

use violet_client::wire::item::Verb;
use violet_client::{MessageId, Response, Status};

use self::failover::Failover;
use super::deadlines::{Deadlines, Waiting};
use super::ids::Ids;
use super::ports::{BATCH, Leaving};
use super::punctual::{ProcessorTime, minimize_timer_slack};
use super::sent_batches::SentBatches;
use super::sessions::{IdKind, Sessions};
use super::sheet::{REPORT_INTERVAL, Sheet};
use super::slot::{Fate, Slot, State};
use super::transport::Transport;
use super::{Ask, End, EngineConfig, NEVER, Nanos, Pace, Plan, Signals, Workload, nanos};
use crate::raw_datagram;
use crate::tally::{Kind, Tally};
use crate::values::Random;
use violet_results::result::Counts;

/// Clients of a closed loop that share a socket: their replies should fit its receive buffer while this thread waits
/// for a core.
const SOCKET_CLIENTS_MAX: usize = 128;
/// The most sockets of a closed loop. Every iteration of the event loop polls each of them.
const SOCKETS_MAX: usize = 16;
/// The default number of sockets of an open loop.
const SOCKETS_OPEN: usize = 4;
/// How long before a request is due the thread wakes.
const SPIN: Nanos = 50_000;
/// The thread busy-waits for a request only if the mean interval between requests is at least this long.
const SPIN_GAP_MIN: Nanos = 10 * SPIN;
/// The number of recent requests whose outcome is kept to classify extra replies: a few seconds at the highest rates.
const OUTCOMES_KEPT: usize = 1 << 20;

struct Engine<'a> {
    config: &'a EngineConfig,
    workload: &'a mut dyn Workload,
    signals: &'a Signals,
    submit_stats: &'a mut dyn FnMut(Sheet),
    started: Instant,
    /// The start of the measurement window, which ends at `closes`. Requests that are due earlier are not counted.
    counts_from: Nanos,
    closes: Nanos,
    /// Whether requests are still started.
    is_open: bool,
    pace: Pace,
    slots: Vec<Slot>,
    /// Slots of an open loop that are not in use.
    free: Vec<u32>,
    in_flight: usize,
    /// Clients of a closed loop that have not ended.
    active: usize,
    deadlines: Deadlines,
    resting: VecDeque<(Nanos, u32)>,
    paused: BinaryHeap<Reverse<(Nanos, u32)>>,
    /// The send queue of each socket, as (slot, request number).
    leaving: Vec<Vec<(u32, u64)>>,
    next_port: usize,
    /// Packs requests into batch datagrams; `None` if batching is off.
    sent_batches: Option<Box<SentBatches>>,
    /// The most requests that an open loop starts per iteration.
    starts_max: usize,
    next_number: u64,
    fates: Vec<Fate>,
    ids: Ids,
    /// Replaces `ids` for requests, but not for the batches around them.
    sessions: Option<Sessions>,
    /// `None` if retries go to the same server.
    failover: Option<Failover>,
    random: Random,
    value: Vec<u8>,
    sheet: Sheet,
    sheet_ends: Nanos,
    tally: Tally,
    /// Counts of datagrams that come from unlisted addresses and match no request.
    strays: Counts,
    processor: ProcessorTime,
}

/// Runs a closed loop to its end and returns what was counted.
///
/// # Errors
/// If a socket cannot be opened or polled.
pub fn run(plan: &Plan, workload: &mut dyn Workload, signals: &Signals) -> io::Result<Tally> {
    run_engine(&plan.into(), workload, signals, &mut |_| {})
}

/// Runs an open or closed loop to its end. After the warm-up, `submit_stats` receives statistics four times a second.
///
/// # Errors
/// If a socket cannot be opened or polled.
pub(super) fn run_engine(
    config: &EngineConfig,
    workload: &mut dyn Workload,
    signals: &Signals,
    submit_stats: &mut dyn FnMut(Sheet),
) -> io::Result<Tally> {
    let sockets = match &config.pace {
        Pace::Closed { clients, .. } => clients.div_ceil(SOCKET_CLIENTS_MAX).clamp(1, SOCKETS_MAX),
        Pace::Open { .. } => config.plain_sockets.unwrap_or(SOCKETS_OPEN),
    };
    let mut ports = Transport::open(sockets, config)?;
    minimize_timer_slack();
    Engine::new(config, workload, signals, submit_stats, &ports).run(&mut ports)
}

impl<'a> Engine<'a> {
    fn new(
        config: &'a EngineConfig,
        workload: &'a mut dyn Workload,
        signals: &'a Signals,
        submit_stats: &'a mut dyn FnMut(Sheet),
        ports: &Transport,
    ) -> Self {
        let mut tally = Tally { threads: 1, batch: config.batch, ..Tally::new(config.servers.len()) };
        tally.receive_buffer_bytes = ports.receive_buffer_bytes();
        let counts_from = nanos(config.warm_up);
        Self {
            config,
            workload,
            signals,
            submit_stats,
            started: Instant::now(),
            counts_from,
            closes: config.window.map_or(NEVER, |window| counts_from.saturating_add(nanos(window))),
            is_open: true,
            pace: config.pace.clone(),
            slots: Vec::new(),
            free: Vec::new(),
            in_flight: 0,
            active: 0,
            deadlines: Deadlines::new(config.waits.iter().map(|&wait| nanos(wait))),
            resting: VecDeque::new(),
            paused: BinaryHeap::new(),
            leaving: vec![Vec::with_capacity(BATCH); ports.count()],
            next_port: 0,
            sent_batches: (1 < config.batch).then(|| Box::new(SentBatches::new(config.batch))),
            // Enough to fill one datagram per server, but no more datagrams than one send call takes.
            starts_max: (config.batch * config.servers.len()).clamp(BATCH, BATCH * config.batch),
            next_number: 0,
            fates: vec![Fate::Open; OUTCOMES_KEPT],
            ids: Ids::new(RandomState::new().hash_one(0)),
            sessions: (config.ids == IdKind::Session).then(|| Sessions::new(RandomState::new().hash_one(0))),
            failover: config.fails_over.then(|| Failover::new(config.servers.len())),
            random: Random::new(config.seed),
            value: Vec::new(),
            sheet: Sheet::new(0),
            sheet_ends: counts_from + REPORT_INTERVAL,
            tally,
            strays: Counts::default(),
            processor: ProcessorTime::default(),
        }
    }

    fn run(mut self, ports: &mut Transport) -> io::Result<Tally> {
        self.begin(ports);
        let mut now = self.now();
        while 0 < self.in_flight || self.has_more() {
            self.report_if_due(now);
            let received = self.receive(ports)?;
            let on_time = self.on_time(now, ports);
            let started = self.start_due(ports);
            self.flush(ports);
            let after = self.now();
            if received + on_time + started == 0 {
                let idle = self.rest(now, after, ports)?;
                self.processor.idle(idle);
                now = self.now();
            } else {
                now = after;
            }
        }
        self.close(now);
        self.attribute_strays();
        if 0 < self.sheet.answered + self.sheet.timed_out + self.sheet.offered {
            self.submit_sheet();
        }
        Ok(self.tally)
    }

    fn now(&self) -> Nanos {
        nanos(self.started.elapsed())
    }

    /// Whether more requests may still be started.
    fn has_more(&self) -> bool {
        match self.pace {
            Pace::Open { .. } => self.is_open,
            Pace::Closed { .. } => 0 < self.active,
        }
    }

    /// Starts all clients of a closed loop.
    fn begin(&mut self, ports: &mut Transport) {
        let now = self.now();
        if self.counts_from == 0 {
            self.processor.start();
        }
        let Pace::Closed { clients, .. } = self.pace else { return };
        self.active = clients;
        for client in 0..clients {
            let port = client / SOCKET_CLIENTS_MAX % ports.count();
            self.slots.push(Slot::new(port));
            self.start_next(client, now);
            self.flush_full(port, ports);
        }
        self.flush(ports);
    }

    /// Receives and handles one batch from every socket. Returns the number of datagrams.
    fn receive(&mut self, ports: &mut Transport) -> io::Result<usize> {
        let mut count = 0;
        for port in 0..ports.count() {
            let received = ports.receive(port)?;
            if received == 0 {
                continue;
            }
            count += received;
            // One clock reading serves the whole batch, since all its datagrams have already arrived.
            let now = self.now();
            self.report_if_due(now);
            ports.for_each_datagram(|datagram, from| match self.sent_batches {
                None => self.on_datagram(datagram, from, now),
                Some(_) => self.on_batch_reply(datagram, from, now),
            });
            self.flush(ports);
        }
        Ok(count)
    }

    /// Retries or times out expired requests, and wakes clients whose think time or overload backoff is over. Returns
    /// the number of timers handled.
    fn on_time(&mut self, now: Nanos, ports: &mut Transport) -> usize {
        let mut count = 0;
        loop {
            let slots = &self.slots;
            let is_alive = |waiting: &Waiting, attempt: usize| {
                let slot = &slots[waiting.slot as usize];
                slot.number == waiting.number
                    && slot.state == State::Waiting
                    && slot.attempts as usize == attempt + 1
            };
            let Some((waiting, attempt)) = self.deadlines.take(now, is_alive) else { break };
            let slot = waiting.slot as usize;
            self.fail_over(slot, now);
            if attempt + 1 < self.deadlines.attempts() {
                self.retry(slot);
                self.flush_full(self.slots[slot].port as usize, ports);
            } else {
                self.on_timeout(slot, now);
            }
            count += 1;
        }
        while let Some(&(at, slot)) = self.resting.front()
            && at <= now
        {
            self.resting.pop_front();
            self.start_next(slot as usize, now);
            count += 1;
        }
        while let Some(&Reverse((at, slot))) = self.paused.peek()
            && at <= now
        {
            self.paused.pop();
            self.restart(slot as usize, now);
            count += 1;
        }
        self.probe_silent(now, ports);
        self.flush(ports);
        count
    }

    /// Starts up to [`Self::starts_max`] due requests of an open loop. Returns their number, including skipped ones.
    fn start_due(&mut self, ports: &mut Transport) -> usize {
        let now = self.now();
        if !self.is_open {
            return 0;
        }
        let port = self.next_port;
        let mut count = 0;
        while count < self.starts_max {
            let Pace::Open { schedule, in_flight_max } = &mut self.pace else { return 0 };
            let due = schedule.due();
            if self.closes <= due {
                // Closing before the end time would make the window shorter than planned.
                if self.closes <= now {
                    self.close(now);
                }
                break;
            }
            if now < due {
                break;
            }
            schedule.advance();
            count += 1;
            if *in_flight_max <= self.in_flight {
                self.skip(due);
                continue;
            }
            let datagram = self.next_number as usize / self.config.batch;
            let port = self.config.plain_sockets.map_or(port, |sockets| datagram % sockets);
            let slot = self.free.pop().unwrap_or_else(|| {
                self.slots.push(Slot::new(port));
                self.slots.len() as u32 - 1
            });
            self.slots[slot as usize].port = port as u32;
            if !self.start(slot as usize, due) {
                self.free.push(slot);
                self.close(now);
                break;
            }
        }
        if 0 < count {
            self.next_port = (port + 1) % ports.count();
        }
        count
    }

    /// Starts a closed-loop client's next request, or ends the client if the window or the workload has ended.
    fn start_next(&mut self, client: usize, now: Nanos) {
        if !self.check_window(now) || !self.start(client, now) {
            self.slots[client].state = State::Idle;
            self.active -= 1;
        }
    }

    /// Starts the workload's next request in a slot. Returns false if the workload has none.
    fn start(&mut self, index: usize, due: Nanos) -> bool {
        self.value.clear();
        let Some(call) = self.workload.next(index, &mut self.value) else { return false };
        let id = self.next_id(index);
        let (format, slot) = (self.config.format, &mut self.slots[index]);
        slot.datagram.clear();
        (slot.command, slot.value_bytes) = call.ask.encode(format, id, &self.value, &mut slot.datagram);
        slot.server = call.server as u32;
        slot.kind = kind_of(&call.ask);
        slot.restarts = 0;
        self.enter(index, due);
        true
    }

    /// The ID for the next request, which uses slot `index`.
    fn next_id(&mut self, index: usize) -> MessageId {
        match &mut self.sessions {
            Some(sessions) => sessions.issue(index, |slot, number| {
                self.slots[slot].number == number && self.slots[slot].state == State::Waiting
            }),
            None => self.ids.of(index, self.next_number),
        }
    }

    /// Reissues a request under a new ID after an overload backoff, or ends it as overloaded if the window has closed.
    fn restart(&mut self, index: usize, now: Nanos) {
        if !self.check_window(now) {
            let status = Response::of_status(MessageId([0; 16]), Status::Overload);
            let _ = self.workload.on_end(index, End::Answered(status));
            self.start_next(index, now);
            return;
        }
        let id = self.next_id(index);
        raw_datagram::replace_id(self.config.format, id, &mut self.slots[index].datagram);
        if self.config.redraw_server {
            self.slots[index].server = self.random.below(self.config.servers.len()) as u32;
        }
        self.enter(index, now);
    }

    /// Marks the encoded request in slot `index` as in flight and queues it for sending.
    fn enter(&mut self, index: usize, due: Nanos) {
        let server = self.avoiding_silent(self.slots[index].server);
        let slot = &mut self.slots[index];
        (slot.server, slot.first_server, slot.has_moved) = (server, server, false);
        slot.number = self.next_number;
        slot.state = State::Waiting;
        slot.attempts = 1;
        slot.due = due;
        slot.is_counted = self.counts_from <= due;
        slot.first_sent = NEVER;
        self.fates[slot.number as usize % OUTCOMES_KEPT] = Fate::Open;
        self.next_number += 1;
        self.in_flight += 1;
        self.leaving[slot.port as usize].push((index as u32, slot.number));
        if slot.is_counted {
            self.sheet.offered += 1;
            self.count(index, |counts| {
                counts.offered += 1;
                counts.sent += 1;
            });
        }
    }

    fn retry(&mut self, index: usize) {
        let slot = &mut self.slots[index];
        slot.attempts += 1;
        self.leaving[slot.port as usize].push((index as u32, slot.number));
    }

    /// Applies `change` to the counters of the request's operation and to those of its server.
    fn count(&mut self, index: usize, change: impl Fn(&mut Counts)) {
        let slot = &self.slots[index];
        change(&mut self.tally.of(slot.kind).counts);
        change(&mut self.tally.servers[slot.first_server as usize].counts);
    }

    fn flush_full(&mut self, port: usize, ports: &mut Transport) {
        // With batching, requests are sorted into datagrams first, so the queue is flushed only when it is complete.
        if BATCH <= self.leaving[port].len() && self.sent_batches.is_none() {
            self.flush_port(port, ports);
        }
    }

    fn flush(&mut self, ports: &mut Transport) {
        for port in 0..self.leaving.len() {
            if !self.leaving[port].is_empty() {
                self.flush_port(port, ports);
            }
        }
    }

    /// Sends the requests queued for one socket.
    fn flush_port(&mut self, port: usize, ports: &mut Transport) {
        if self.sent_batches.is_some() {
            return self.flush_batched(port, ports);
        }
        let mut leaving = std::mem::take(&mut self.leaving[port]);
        for chunk in leaving.chunks(BATCH) {
            let now = self.now();
            chunk.iter().for_each(|&(index, number)| self.note_sending(index as usize, number, now));
            let mut batch: [Leaving<'_>; BATCH] = [(&[], 0); BATCH];
            for (place, &(index, _)) in batch.iter_mut().zip(chunk) {
                let slot = &self.slots[index as usize];
                *place = (&slot.datagram, slot.server as usize);
            }
            let failed = ports.send(port, &mut batch[..chunk.len()]) as u64;
            self.tally.send_failures += if self.counts_from <= now { failed } else { 0 };
        }
        leaving.clear();
        self.leaving[port] = leaving;
    }

    /// Records a request's send time and sets its deadline. No request ends between queuing and sending, so the slot
    /// still holds it.
    fn note_sending(&mut self, index: usize, number: u64, now: Nanos) {
        let slot = &mut self.slots[index];
        debug_assert_eq!(slot.number, number, "the slot was used again before its datagram left");
        slot.last_sent = now;
        let is_first = slot.first_sent == NEVER;
        if is_first {
            slot.first_sent = now;
        }
        self.deadlines.set(slot.attempts as usize - 1, now, index as u32, number);
        let (is_counted, due) = (slot.is_counted, slot.due);
        if is_counted {
            self.count(index, |counts| counts.datagrams += 1);
            if is_first {
                self.tally.lateness.record(Duration::from_nanos(now.saturating_sub(due)));
            }
        }
    }

    /// After a request has ended, frees its slot (open loop) or schedules the client's next request (closed loop).
    fn go_on(&mut self, index: usize, now: Nanos) {
        match self.pace {
            Pace::Open { .. } => self.free.push(index as u32),
            Pace::Closed { rest, .. } if rest.is_zero() => self.start_next(index, now),
            Pace::Closed { rest, .. } => {
                self.slots[index].state = State::Resting;
                self.resting.push_back((now + nanos(rest), index as u32));
            }
        }
    }

    /// Sleeps until a datagram arrives or the next timer is due. Returns the time spent busy-waiting: if it cannot sleep,
    /// that is the whole iteration since `polled_from`, which found no work.
    fn rest(&mut self, polled_from: Nanos, now: Nanos, ports: &mut Transport) -> io::Result<Nanos> {
        let mut next = self.deadlines.next().min(self.sheet_ends);
        next = next.min(self.resting.front().map_or(NEVER, |&(at, _)| at));
        next = next.min(self.paused.peek().map_or(NEVER, |&Reverse((at, _))| at));
        next = next.min(self.failover.as_ref().map_or(NEVER, |it| it.probes_at));
        if self.is_open {
            next = next.min(self.closes);
            if let Pace::Open { schedule, .. } = &self.pace {
                let early = if schedule.mean_gap() < SPIN_GAP_MIN { 0 } else { SPIN };
                next = next.min(schedule.due().saturating_sub(early));
            }
        }
        if now < next {
            ports.wait(Duration::from_nanos(next - now))?;
            return Ok(0);
        }
        // A longer iteration was preempted, which takes no CPU time.
        Ok((now - polled_from).min(SPIN))
    }
}

fn kind_of(ask: &Ask) -> Kind {
    match ask {
        Ask::Put { .. } | Ask::Item { verb: Verb::Set, .. } => Kind::Put,
        Ask::Get { .. } | Ask::Item { verb: Verb::Get, .. } => Kind::Get,
        Ask::Remove { .. } | Ask::Item { verb: Verb::Remove, .. } => Kind::Remove,
        Ask::Item { .. } | Ask::Wipeout | Ask::IsAlive => Kind::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::schedule::Schedule;
    use crate::load::{Call, Verdict};
    use std::net::{SocketAddr, UdpSocket as StdSocket};
    use std::thread;
    use violet_cli_support::signals::uninterrupted;
    use violet_client::wire::{Accept, decode_request, encode_response};
    use violet_client::{Format, Key};
    use violet_results::result::Arrivals;

    /// Gets a few keys, one after the other.
    struct Gets {
        left: u32,
        statuses: Vec<Option<Status>>,
    }

    impl Workload for Gets {
        fn next(&mut self, _client: usize, _value: &mut Vec<u8>) -> Option<Call> {
            self.left = self.left.checked_sub(1)?;
            Some(Call { server: 0, ask: Ask::Get { key: Key::parse(b"k").unwrap() } })
        }

        fn on_end(&mut self, _client: usize, end: End<'_>) -> Verdict {
            self.statuses.push(end.status());
            end.verdict()
        }
    }

    /// Runs `gets` requests of one client, two attempts of half a second each, against a server that gets the
    /// number of each datagram and the datagram before it, and says how many replies to send and of what.
    fn run_against(
        format: Format,
        gets: u32,
        answer: impl Fn(usize, &[u8], &[u8]) -> (usize, Status) + Send + 'static,
    ) -> (Tally, Vec<Option<Status>>) {
        let server = StdSocket::bind("127.0.0.1:0").unwrap();
        let address = server.local_addr().unwrap();
        let serving = thread::spawn(move || {
            let mut buffer = vec![0; 2_000];
            let mut before = Vec::new();
            for number in 0.. {
                let (bytes, client) = uninterrupted(|| server.recv_from(&mut buffer)).unwrap();
                if bytes == 0 {
                    return;
                }
                let (copies, status) = answer(number, &buffer[..bytes], &before);
                before = buffer[..bytes].to_vec();
                let request = decode_request(&before, Accept::Auto).unwrap();
                let mut response = Response::of_status(request.id, status);
                response.overload_wait_ms = (status == Status::Overload).then_some(1);
                let mut reply = Vec::new();
                encode_response(request.format, &response, &mut reply);
                for _ in 0..copies {
                    server.send_to(&reply, client).unwrap();
                }
            }
        });
        let plan = Plan {
            servers: vec![address],
            format,
            waits: vec![Duration::from_millis(500); 2],
            clients: 1,
            rest: Duration::ZERO,
            window: None,
            overload_restarts_max: 3,
            redraw_server: false,
            seed: 0,
        };
        let mut workload = Gets { left: gets, statuses: Vec::new() };
        let tally = run(&plan, &mut workload, &Signals::default()).unwrap();
        StdSocket::bind("127.0.0.1:0").unwrap().send_to(&[], address).unwrap();
        serving.join().expect("the server's own assertions hold");
        (tally, workload.statuses)
    }

    /// Keeps the thread for longer than the load lasts when it is asked for the first request.
    struct Sleeps(bool);

    impl Workload for Sleeps {
        fn next(&mut self, _client: usize, _value: &mut Vec<u8>) -> Option<Call> {
            if !std::mem::replace(&mut self.0, true) {
                thread::sleep(Duration::from_millis(500));
            }
            Some(Call { server: 0, ask: Ask::Get { key: Key::parse(b"k").unwrap() } })
        }

        fn on_end(&mut self, _client: usize, end: End<'_>) -> Verdict {
            end.verdict()
        }
    }

    fn open_loop(silent: &StdSocket) -> EngineConfig {
        EngineConfig {
            servers: vec![silent.local_addr().unwrap()],
            others: Vec::new(),
            format: Format::Raw,
            waits: vec![Duration::from_millis(1)],
            pace: Pace::Open {
                schedule: Schedule::new(Arrivals::Constant, 1_000.0, 0, 0, 1),
                in_flight_max: 1_000,
            },
            warm_up: Duration::ZERO,
            window: Some(Duration::from_millis(200)),
            overload_restarts_max: 0,
            redraw_server: false,
            fails_over: false,
            batch: 1,
            plain_sockets: None,
            memcached_connections: None,
            ids: IdKind::Course,
            seed: 0,
            reply_bytes_max: 1_000,
        }
    }

    #[test]
    fn polling_for_a_due_request_is_idle_time() {
        let config = open_loop(&StdSocket::bind("127.0.0.1:0").unwrap());
        let mut ports = Transport::open(1, &config).unwrap();
        let (mut workload, signals, mut discard) = (Sleeps(true), Signals::default(), |_| {});
        let mut engine = Engine::new(&config, &mut workload, &signals, &mut discard, &ports);
        let mut idle = |polled| engine.rest(REPORT_INTERVAL - polled, REPORT_INTERVAL, &mut ports).unwrap();
        assert_eq!([idle(3_000), idle(SPIN + 1)], [3_000, SPIN]);
    }

    #[test]
    fn what_fell_due_while_the_thread_stood_still_is_skipped_and_not_forgotten() {
        let silent = StdSocket::bind("127.0.0.1:0").unwrap();
        let config = open_loop(&silent);
        let tally = super::run_engine(&config, &mut Sleeps(false), &Signals::default(), &mut |_| {}).unwrap();
        let counts = tally.counts();
        assert!(counts.is_balanced(), "{counts:?}");
        assert_eq!((counts.offered, counts.skipped), (200, tally.skipped_late));
        assert!(0 < counts.skipped, "{counts:?}");
        assert_eq!(tally.window, Duration::from_millis(200));
    }

    #[test]
    fn a_lost_datagram_is_sent_again_as_it_was() {
        for format in [Format::Raw, Format::Protobuf] {
            let (tally, statuses) = run_against(format, 3, |number, datagram, before| {
                if number % 2 == 1 {
                    assert_eq!(datagram, before, "a retry has the same bytes");
                } else {
                    assert_ne!(datagram, before, "another request has another id");
                }
                (number % 2, Status::NoSuchKey)
            });
            assert_eq!(statuses, [Some(Status::NoSuchKey); 3]);
            let counts = tally.counts();
            assert_eq!((counts.sent, counts.datagrams, counts.timed_out), (3, 6, 0));
            assert!(counts.is_balanced());
        }
    }

    #[test]
    fn silence_is_a_time_out_with_its_whole_patience() {
        let (tally, statuses) = run_against(Format::Raw, 1, |_, _, _| (0, Status::Success));
        assert_eq!(statuses, [None]);
        let counts = tally.counts();
        assert_eq!((counts.sent, counts.datagrams, counts.timed_out), (1, 2, 1));
        assert!(counts.is_balanced());
        assert!(999.0 < tally.latency_ms(100.0), "{}", tally.latency_ms(100.0));
    }

    #[test]
    fn an_overloaded_server_is_asked_again_under_a_new_id_but_not_for_ever() {
        let (tally, statuses) = run_against(Format::Protobuf, 1, |number, datagram, before| {
            assert_ne!(datagram, before);
            (1, if number < 2 { Status::Overload } else { Status::Success })
        });
        assert_eq!(statuses, [Some(Status::Success)]);
        assert_eq!((tally.counts().sent, tally.statuses()[&Status::Overload]), (3, 2));
        assert!(tally.counts().is_balanced());
        let (tally, statuses) = run_against(Format::Protobuf, 1, |_, _, _| (1, Status::Overload));
        assert_eq!(statuses, [Some(Status::Overload)]);
        assert_eq!(tally.counts().sent, 4);
    }

    #[test]
    fn a_second_reply_is_a_duplicate_without_a_retry_and_usual_after_one() {
        // The last request gets one reply: surplus replies to it would come after the end of the load.
        let (tally, _) = run_against(Format::Raw, 4, |number, _, _| (2 - number / 3, Status::Success));
        let counts = tally.counts();
        assert_eq!((counts.duplicates, counts.late, tally.surplus, counts.foreign), (3, 0, 0, 0));
        // The first datagram is answered only after its retry, and then twice.
        let (tally, _) = run_against(Format::Raw, 2, |number, _, _| ([0, 2, 1][number], Status::Success));
        let counts = tally.counts();
        assert_eq!((counts.duplicates, counts.late, tally.surplus, counts.foreign), (0, 0, 1, 0));
    }

    /// The reply to a request for a key that is not there.
    fn no_such_key(datagram: &[u8]) -> Vec<u8> {
        let request = decode_request(datagram, Accept::Auto).unwrap();
        let mut reply = Vec::new();
        encode_response(request.format, &Response::of_status(request.id, Status::NoSuchKey), &mut reply);
        reply
    }

    fn one_request_to(server: SocketAddr) -> EngineConfig {
        EngineConfig {
            servers: vec![server],
            others: Vec::new(),
            format: Format::Raw,
            waits: vec![Duration::from_secs(5)],
            pace: Pace::Closed { clients: 1, rest: Duration::ZERO },
            warm_up: Duration::ZERO,
            window: None,
            overload_restarts_max: 0,
            redraw_server: false,
            fails_over: false,
            batch: 1,
            plain_sockets: None,
            memcached_connections: None,
            ids: IdKind::Course,
            seed: 0,
            reply_bytes_max: 1_000,
        }
    }

    /// A server's queue may outlive the load that filled it, and the system gives that load's port to the next one.
    #[test]
    fn replies_to_another_program_are_no_fault_of_the_servers() {
        for is_answered in [true, false] {
            let [asked, other] = [(), ()].map(|()| StdSocket::bind("127.0.0.1:0").unwrap());
            // One is awaited in vain.
            let waits = vec![Duration::from_secs(if is_answered { 5 } else { 1 })];
            let config = EngineConfig { waits, ..one_request_to(asked.local_addr().unwrap()) };
            let serving = thread::spawn(move || {
                let mut buffer = vec![0; 2_000];
                let (bytes, client) = uninterrupted(|| asked.recv_from(&mut buffer)).unwrap();
                other.send_to(&[0x81; 17], client).unwrap();
                other.send_to(&[0x81], client).unwrap();
                let reply = no_such_key(&buffer[..bytes]);
                if is_answered {
                    asked.send_to(&reply, client).unwrap();
                }
            });
            let mut workload = Gets { left: 1, statuses: Vec::new() };
            let tally = super::run_engine(&config, &mut workload, &Signals::default(), &mut |_| {}).unwrap();
            serving.join().unwrap();
            let Counts { answered, foreign, undecodable, .. } = tally.counts();
            // Servers that never answer might mean these.
            let expected = if is_answered { (1, 0, 0) } else { (0, 1, 1) };
            assert_eq!((answered, foreign, undecodable), expected);
        }
    }

    #[test]
    fn a_reply_of_another_server_of_the_list_is_nothing_strange() {
        let [asked, answering] = [(), ()].map(|()| StdSocket::bind("127.0.0.1:0").unwrap());
        let [address, other] = [&asked, &answering].map(|socket| socket.local_addr().unwrap());
        let serving = thread::spawn(move || {
            let mut buffer = vec![0; 2_000];
            for _ in 0..2 {
                let (bytes, client) = uninterrupted(|| asked.recv_from(&mut buffer)).unwrap();
                let reply = no_such_key(&buffer[..bytes]);
                answering.send_to(&reply, client).unwrap();
            }
        });
        for (others, strange) in [(vec![other], 0), (Vec::new(), 1)] {
            let config = EngineConfig { others, ..one_request_to(address) };
            let mut workload = Gets { left: 1, statuses: Vec::new() };
            let tally = super::run_engine(&config, &mut workload, &Signals::default(), &mut |_| {}).unwrap();
            assert_eq!((tally.counts().answered, tally.elsewhere), (1, strange));
        }
        serving.join().unwrap();
    }
}
