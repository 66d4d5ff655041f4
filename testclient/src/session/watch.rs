//! Notices that a server has died, and remembers the requests that may have killed it.
//!
//! Stages record each request with [`Watch::sent`] and each reply with [`Watch::answered`]. A timeout alone proves nothing:
//! [`Watch::confirm`] probes the server, and declares it dead only if it replied earlier and now has a closed port or stays
//! silent for [`SILENCE_MAX`]. Callers name the servers to confirm, and leave out those that they killed or paused.
//!
//! An invalid reply proves life too. The watch collects those that concurrent requests receive, so that their timeouts
//! are not reported as silence.

mod bad_reply;
mod death;
mod probe;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use violet_client::wire::encode_request;
use violet_client::{Format, MessageId, Operation, Refusal, Request};
use violet_measure::access;

pub use bad_reply::{Awaited, BadReply, is_mangled_as_text};
use death::Sent;
pub use death::{Death, Suspect, describe};
pub use probe::{Life, has_high_checksum, health_check, socket_for};
use probe::{Probe, Target};
use violet_measure::batch;
use violet_measure::interrupt::Stop;
use violet_measure::load::{Call, End, Unmatched};
use violet_measure::tally::Tally;

/// Longer than any client of the course waits for a reply.
const SILENCE_MAX: Duration = Duration::from_secs(8);
/// How long [`check_access`] waits. A node refuses at once, and silent servers are reported later.
const ACCESS_PATIENCE: Duration = Duration::from_millis(500);
/// Unanswered requests that are kept per server: more than any stage sends without waiting.
const UNANSWERED_MAX: usize = 512;
/// Invalid replies that explain a timeout: one for each attempt of the least patient client. Fewer may be late replies
/// to an earlier owner of the port.
const BAD_REPLIES_MIN: u64 = 3;

/// What is known about the servers of one run.
#[derive(Debug)]
pub struct Watch {
    servers: Vec<SocketAddr>,
    stop: Stop,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    next_number: u64,
    histories: Vec<History>,
    deaths: Vec<Death>,
    bad_replies: BadReplies,
}

/// The invalid replies during one stage.
#[derive(Debug, Default)]
pub struct BadReplies {
    /// The number of invalid replies.
    pub count: u64,
    /// The diagnosis of the first invalid reply.
    pub first: Option<BadReply>,
    /// Whether they have made a request time out.
    pub are_fatal: bool,
}

#[derive(Debug, Default)]
struct History {
    /// The format of its last reply.
    format: Option<Format>,
    /// Requests after the last one that it answered, oldest first.
    unanswered: VecDeque<Arc<Sent>>,
    /// The last request before those in `unanswered`.
    previous: Option<Arc<Sent>>,
    /// The first probe after the last reply.
    probe: Option<Arc<Sent>>,
}

/// Identifies a recorded request.
#[derive(Clone, Copy, Debug)]
pub struct Ticket {
    server: usize,
    format: Format,
    number: u64,
}

impl Watch {
    /// Starts with no knowledge of these servers.
    pub fn new(servers: &[SocketAddr], stop: Stop) -> Self {
        let histories = servers.iter().map(|_| History::default()).collect();
        Self { servers: servers.to_vec(), stop, state: Mutex::new(State { histories, ..State::default() }) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn number(&self, server: usize, format: Format, what: &str, bytes: &[u8]) -> (Ticket, Arc<Sent>) {
        let mut state = self.state();
        state.next_number += 1;
        let (number, address) = (state.next_number, self.servers[server]);
        let sent = Sent { number, address, format, what: what.to_owned(), bytes: bytes.to_vec() };
        (Ticket { server, format, number }, Arc::new(sent))
    }

    /// Records a datagram that is about to be sent.
    pub fn sent(&self, server: usize, format: Format, what: &str, bytes: &[u8]) -> Ticket {
        let (ticket, sent) = self.number(server, format, what, bytes);
        let unanswered = &mut self.state().histories[server].unanswered;
        if unanswered.len() < UNANSWERED_MAX {
            unanswered.push_back(sent);
        }
        ticket
    }

    /// Records a request that other code encodes. The recorded datagram differs from the real one in its ID.
    pub fn sent_operation(&self, server: usize, format: Format, operation: Operation<'_>) -> Ticket {
        let mut bytes = Vec::new();
        encode_request(&Request { format, id: MessageId([0x63; 16]), operation }, &mut bytes);
        self.sent(server, format, &describe(&operation), &bytes)
    }

    /// Records a call of the load engine.
    pub fn sent_call(&self, format: Format, call: Call, value: &[u8]) -> Ticket {
        let operation =
            call.ask.operation(format, value).expect("a session sends only the course's commands");
        self.sent_operation(call.server, format, operation)
    }

    /// Records a reply: the server has survived this request and all earlier ones.
    pub fn answered(&self, ticket: Ticket) {
        let history = &mut self.state().histories[ticket.server];
        history.format = Some(ticket.format);
        history.probe = None;
        while history.unanswered.front().is_some_and(|sent| sent.number <= ticket.number) {
            history.previous = history.unanswered.pop_front();
        }
    }

    /// Records the end of a call. After a timeout, checks the server unless it has answered a later request.
    pub fn ended(&self, ticket: Ticket, end: &End<'_>) {
        if end.status().is_some() {
            return self.answered(ticket);
        }
        {
            let bad_replies = &mut self.state().bad_replies;
            bad_replies.are_fatal |= BAD_REPLIES_MIN <= bad_replies.count;
            if bad_replies.are_fatal {
                return;
            }
        }
        let oldest = self.state().histories[ticket.server].unanswered.front().map(|sent| sent.number);
        if oldest.is_some_and(|oldest| oldest <= ticket.number) {
            self.confirm(&[ticket.server]);
        }
    }

    /// Records an invalid reply. Only the first of a stage is diagnosed.
    pub fn bad_reply(&self, diagnose: impl FnOnce() -> BadReply) {
        let bad_replies = &mut self.state().bad_replies;
        bad_replies.count += 1;
        bad_replies.first.get_or_insert_with(diagnose);
    }

    /// Records an invalid reply to the load engine.
    pub fn unmatched(&self, format: Format, unmatched: Unmatched<'_>) {
        self.bad_reply(|| diagnose(format, unmatched));
    }

    /// Returns and forgets the invalid replies so far.
    pub fn take_bad_replies(&self) -> BadReplies {
        std::mem::take(&mut self.state().bad_replies)
    }

    /// Whether further requests of this stage are pointless, because a death or invalid replies decide it, or the run is interrupted.
    pub fn is_decided(&self) -> bool {
        let state = self.state();
        !state.deaths.is_empty() || state.bad_replies.are_fatal || self.stop.is_set()
    }

    /// Whether a server has ever replied.
    pub fn has_replied(&self, server: usize) -> bool {
        self.state().histories[server].format.is_some()
    }

    /// Probes servers in one format.
    ///
    /// # Errors
    /// A socket cannot be opened.
    pub fn probe(&self, servers: &[usize], format: Format, patience: Duration) -> Result<Vec<Life>> {
        let probe = Probe::new(format);
        let what = format!("the health check ({})", describe(&health_check(format)));
        let (mut targets, mut tickets) = (Vec::new(), Vec::new());
        for &server in servers {
            // The recorded datagram differs from the real ones in its ID.
            let (ticket, sent) = self.number(server, format, &what, &probe.health_check().bytes);
            let history = &mut self.state().histories[server];
            history.probe.get_or_insert(sent);
            targets.push(Target { address: self.servers[server], is_new: history.format.is_none() });
            tickets.push(ticket);
        }
        let lives = probe.run(&targets, patience).context("cannot open a socket")?;
        for (ticket, life) in tickets.into_iter().zip(&lives) {
            let has_replied = self.has_replied(ticket.server);
            match *life {
                Life::Answers(_) => self.answered(ticket),
                Life::Garbles(_) => {
                    // Later probes keep to a format in which the server has sent valid replies.
                    let format = self.state().histories[ticket.server].format.unwrap_or(format);
                    self.answered(Ticket { format, ..ticket });
                }
                Life::Closed { was_open } if was_open || has_replied => {
                    self.declare_dead(ticket.server, "its port is closed".to_owned());
                }
                Life::Closed { .. } | Life::Silent => {}
            }
        }
        Ok(lives)
    }

    /// Probes those of these servers that have ever replied. Returns whether no server is known to be dead.
    pub fn confirm(&self, servers: &[usize]) -> bool {
        for format in [Format::Protobuf, Format::Raw] {
            if self.has_deaths() || self.stop.is_set() {
                break;
            }
            let speaks = |server: &usize| self.state().histories[*server].format == Some(format);
            let chosen: Vec<usize> = servers.iter().copied().filter(speaks).collect();
            // A lack of sockets says nothing about the servers, and the stage's own requests report it.
            let lives = self.probe(&chosen, format, SILENCE_MAX).unwrap_or_default();
            for (&server, _) in chosen.iter().zip(lives).filter(|(_, life)| *life == Life::Silent) {
                let seconds = SILENCE_MAX.as_secs();
                self.declare_dead(
                    server,
                    format!("it has crashed, hangs or is cut off (no reply for {seconds} s)"),
                );
            }
        }
        !self.has_deaths()
    }

    fn declare_dead(&self, server: usize, evidence: String) {
        let mut state = self.state();
        if state.deaths.iter().any(|death| death.server == server) {
            return;
        }
        let history = &state.histories[server];
        let others = state.histories.iter().enumerate().filter(|(other, _)| *other != server);
        let latest = others.filter_map(|(_, other)| other.unanswered.front().or(other.previous.as_ref()));
        let elsewhere = latest.max_by_key(|sent| sent.number).cloned();
        let mut unanswered: Vec<Arc<Sent>> = history.unanswered.iter().cloned().collect();
        // A server that has answered a probe in this format is not killed by the next one.
        if unanswered.is_empty() {
            unanswered.extend(history.probe.clone().filter(|probe| Some(probe.format) != history.format));
        }
        let (address, previous) = (self.servers[server], history.previous.clone());
        let elsewhere = elsewhere.filter(|sent| previous.as_ref().is_none_or(|own| own.number < sent.number));
        state.deaths.push(Death { server, address, evidence, unanswered, previous, elsewhere });
    }

    /// Whether a server has been declared dead.
    pub fn has_deaths(&self) -> bool {
        !self.state().deaths.is_empty()
    }

    /// The servers that have been declared dead.
    pub fn deaths(&self) -> Vec<Death> {
        self.state().deaths.clone()
    }
}

/// As [`batch::run`]. With a watch, it records each call and starts no more once the stage [is decided](Watch::is_decided).
///
/// # Errors
/// Sockets that cannot be opened.
pub fn run_batch<W>(
    watch: Option<&Watch>,
    servers: &[SocketAddr],
    format: Format,
    waits: &[Duration],
    clients: usize,
    mut next: impl FnMut(&mut Vec<u8>) -> Option<(Call, W)>,
    mut on_end: impl FnMut(W, End<'_>),
) -> Result<Tally> {
    let Some(watch) = watch else { return batch::run(servers, format, waits, clients, next, on_end) };
    let next = |value: &mut Vec<u8>| {
        let (call, what) = if watch.is_decided() { None } else { next(value) }?;
        Some((call, (watch.sent_call(format, call, value), what)))
    };
    let on_end = |(ticket, what), end: End<'_>| {
        watch.ended(ticket, &end);
        on_end(what, end);
    };
    let on_unmatched = &mut |unmatched: Unmatched<'_>| watch.unmatched(format, unmatched);
    batch::run_observed(servers, format, waits, clients, next, on_end, on_unmatched)
}

/// Explains a datagram that answers none of the load engine's requests.
pub fn diagnose(format: Format, Unmatched { datagram, from, command }: Unmatched<'_>) -> BadReply {
    BadReply::new(&Awaited { format, command, id: None, request: &[] }, from, datagram)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Checks that no server's access control refuses this host.
///
/// # Errors
/// The first refusal, with its remedy.
pub fn check_access(servers: &[SocketAddr], format: Format) -> Result<()> {
    let targets: Vec<Target> = servers.iter().map(|&address| Target { address, is_new: false }).collect();
    // The command's own requests report a lack of sockets.
    let lives = Probe::new(format).run(&targets, ACCESS_PATIENCE).unwrap_or_default();
    refusal(servers.iter().copied().zip(lives)).map_or(Ok(()), |why| Err(anyhow!(why)))
}

/// The first refusal among the outcomes of a probe, with its remedy.
pub fn refusal(lives: impl IntoIterator<Item = (SocketAddr, Life)>) -> Option<String> {
    lives.into_iter().find_map(|(address, life)| match life {
        Life::Answers(status) => {
            Some(format!("{address} refuses the test client: {}", access::advice(Refusal::of(status)?)))
        }
        Life::Garbles(_) | Life::Silent | Life::Closed { .. } => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_unanswered_requests_are_kept_and_long_ones_are_cut_in_the_text() {
        let watch = Watch::new(&[SocketAddr::from(([127, 0, 0, 1], 1))], Stop::default());
        watch.sent(0, Format::Raw, "ignored", b"");
        watch.answered(watch.sent(0, Format::Raw, "answered", b""));
        for number in 0..=UNANSWERED_MAX {
            watch.sent(0, Format::Raw, &format!("request {number}"), &[0xab; 161]);
        }
        watch.declare_dead(0, "evidence".to_owned());
        let death = &watch.deaths()[0];
        assert_eq!(death.unanswered.len(), UNANSWERED_MAX);
        let text = death.text();
        assert!(text.starts_with("127.0.0.1:1 is dead after request 0: evidence\n"), "{text}");
        assert!(text.contains(&format!("161 bytes: {}…", "ab".repeat(160))), "{text}");
        assert!(text.contains("earlier: answered to"), "{text}");
    }
}
