//! A sans-I/O state machine for one request and its retries.
//!
//! The caller supplies `now`, measured from any fixed origin, and performs each returned [`Step`]. All
//! retries have the same ID and bytes, so a server's reply cache can deduplicate them. Unrelated datagrams
//! are ignored and do not affect the timeout.
//!
//! An overloaded server may specify a backoff. The exchange waits and then restarts with a *new* ID, as the
//! 2019 course client does, because the reply cache may hold the overload reply under the old one.
//! [`successor`] derives the new ID. [`Exchange::keeping_id`] turns this off, and so does [`Exchange::patient`] for a
//! mutation that may have executed.
//!
//! For server selection and sockets, see [`crate::blocking`].

use std::time::Duration;

pub use crate::ids::successor;
use crate::wire::batch::{self, Batch};
use crate::wire::item;
use crate::wire::text_parts::{self, Reassembly};
use crate::wire::{self, Format, MessageId, Operation, Request, Response, Status};

/// Whether an operation changes a key.
pub(crate) fn is_write(operation: &Operation<'_>) -> bool {
    matches!(operation, Operation::Put { .. } | Operation::Remove { .. } | Operation::PutWithContext { .. })
}

/// Whether a successful reply is a text, which a node can [split](text_parts).
pub(crate) fn returns_text(operation: &Operation<'_>) -> bool {
    matches!(operation, Operation::GetStats | Operation::GetMembershipList | Operation::Locate { .. })
}

/// Timeouts and retry limits for a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    /// The timeout of each attempt. The length is the number of attempts.
    pub waits: Vec<Duration>,
    /// The cap on the backoff that an overloaded server can request.
    pub overload_wait_max: Duration,
    /// The maximum number of restarts after overload replies.
    pub overload_rounds_max: u32,
}

impl RetryPolicy {
    /// The backoff cap of the predefined policies. Course servers request 2.5 s.
    pub const OVERLOAD_WAIT_MAX: Duration = Duration::from_secs(5);
    /// The overload restart limit of the course policies.
    pub const OVERLOAD_ROUNDS_MAX: u32 = 10;

    /// The 2016 course client's schedule for PUT, GET and REMOVE: 3 attempts in 3.6 s.
    #[must_use]
    pub fn course_2016() -> Self {
        Self::of_millis(&[600, 1000, 2000])
    }

    /// The 2019 course client's schedule: 5 attempts in 6.45 s.
    #[must_use]
    pub fn course_2019() -> Self {
        Self::of_millis(&[150, 450, 1350, 2500, 2000])
    }

    /// The 2021 course client's schedule: 4 attempts in 3.8 s.
    #[must_use]
    pub fn course_2021() -> Self {
        Self::of_millis(&[400, 1000, 800, 1600])
    }

    /// The schedule of [`Client::poll`](crate::Client::poll): 6 attempts in 1 s. At 2.5% loss in each direction, all of them fail
    /// once in 70 million polls.
    #[must_use]
    pub fn polling() -> Self {
        Self {
            overload_wait_max: Duration::from_millis(100),
            overload_rounds_max: 1,
            ..Self::of_millis(&[250, 150, 100, 100, 100, 300])
        }
    }

    /// A single attempt, with no retry on timeout or overload.
    #[must_use]
    pub fn once(wait: Duration) -> Self {
        Self { waits: vec![wait], overload_wait_max: Self::OVERLOAD_WAIT_MAX, overload_rounds_max: 0 }
    }

    /// Makes the timeouts sum to `total` by truncating the schedule or extending its last attempt. Overload
    /// backoff is not included.
    #[must_use]
    pub fn lasting(mut self, total: Duration) -> Self {
        let mut left = total;
        let mut waits = Vec::with_capacity(self.waits.len());
        for wait in self.waits {
            if left.is_zero() {
                break;
            }
            waits.push(wait.min(left));
            left = left.saturating_sub(wait);
        }
        match waits.last_mut() {
            Some(last) => *last += left,
            None => waits.push(left),
        }
        self.waits = waits;
        self
    }

    /// The sum of the timeouts.
    pub(crate) fn total(&self) -> Duration {
        self.waits.iter().copied().fold(Duration::ZERO, Duration::saturating_add)
    }

    fn of_millis(waits: &[u64]) -> Self {
        Self {
            waits: waits.iter().copied().map(Duration::from_millis).collect(),
            overload_wait_max: Self::OVERLOAD_WAIT_MAX,
            overload_rounds_max: Self::OVERLOAD_ROUNDS_MAX,
        }
    }
}

impl Default for RetryPolicy {
    /// [`RetryPolicy::course_2019`], which has the earliest first retry and the longest total timeout.
    fn default() -> Self {
        Self::course_2019()
    }
}

/// The minimum time for which a [patient](Exchange::patient) exchange retries on overload. It usually covers
/// the time that restarted nodes need to find their peers.
pub const OVERLOAD_PATIENCE: Duration = Duration::from_secs(5);
/// A mutation is not resent later than this after an attempt that may have executed, whatever the retry policy says. Nodes
/// deduplicate for 10 s, and a request can spend 2 s in their queues.
pub const RESEND_AGE_MAX: Duration = Duration::from_millis(7_600);
/// How long to wait for a server that is overloaded and does not say for how long.
const UNNAMED_WAIT_MS: i32 = 250;
/// The attempts that an incomplete text may add. At 10% loss, every second reply of six datagrams is incomplete.
pub(crate) const TEXT_ATTEMPTS: usize = 20;
/// The timeouts that [`Exchange::completing_text`] adds.
const TEXT_WAITS: [Duration; TEXT_ATTEMPTS] = [Duration::from_millis(100); TEXT_ATTEMPTS];

/// What to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send [`Exchange::datagram`] now, then poll again.
    Send,
    /// Wait for a datagram until this time, then poll again.
    WaitUntil(Duration),
    /// Finished; see [`Exchange::outcome`].
    Done,
}

/// The classification of a received datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A reply to this request. Poll for the next step.
    Accepted,
    /// Not an answer: it has another ID or a bad checksum, is malformed, or is a part of an incomplete text.
    Foreign,
    /// Ignored: a duplicate, or a reply that arrived after the exchange ended.
    Late,
}

/// An owned copy of a [`Response`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The result status.
    pub status: Status,
    /// The value, if any. Some servers omit an empty value.
    pub value: Option<Vec<u8>>,
    /// The version stored with the value, or 0 if absent.
    pub version: i32,
    /// The process id, for GETPID.
    pub pid: Option<i32>,
    /// The number of live members, for GETMEMBERSHIPCOUNT.
    pub membership_count: Option<i32>,
    /// The backoff requested by an overloaded server, in milliseconds.
    pub overload_wait_ms: Option<i32>,
}

impl From<&Response<'_>> for Reply {
    fn from(response: &Response<'_>) -> Self {
        Self {
            status: response.status,
            value: response.value.map(|value| value.bytes.to_vec()),
            version: response.value.map_or(0, |value| value.version),
            pid: response.pid,
            membership_count: response.membership_count,
            overload_wait_ms: response.overload_wait_ms,
        }
    }
}

impl Reply {
    /// The value, if any, decoded as UTF-8 with invalid sequences replaced.
    #[must_use]
    pub fn text(&self) -> Option<String> {
        self.value.as_deref().map(|bytes| String::from_utf8_lossy(bytes).into_owned())
    }
}

/// How an exchange ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A server replied. This includes an overload reply without a backoff, unless the exchange is
    /// [patient](Exchange::patient).
    Answered(Reply),
    /// Every attempt timed out. The request may have been executed.
    TimedOut,
    /// The overload retry limit was reached, or a server returned a negative backoff.
    Overloaded,
}

#[derive(Clone, Debug)]
enum State {
    /// The attempt with this index in the policy's waits is to be sent.
    Sending {
        attempt: usize,
    },
    /// The attempt was sent, and its reply is awaited.
    Waiting {
        attempt: usize,
        deadline: Duration,
    },
    /// Backing off after an overload reply.
    Pausing {
        until: Duration,
    },
    Done(Outcome),
}

/// One logical request and its retries.
#[derive(Clone, Debug)]
pub struct Exchange {
    format: Format,
    command: u32,
    id: MessageId,
    datagram: Vec<u8>,
    policy: RetryPolicy,
    attempts: u32,
    backoff: Backoff,
    keeps_id: bool,
    is_patient: bool,
    mutates: bool,
    /// When the oldest attempt that may have executed was sent.
    first_sent_at: Option<Duration>,
    /// An attempt got no reply, so a later overload reply does not prove that the request was not executed.
    has_timed_out: bool,
    /// Set if the reply may arrive in parts.
    parts: Option<Reassembly>,
    completes_text: bool,
    has_part: bool,
    state: State,
}

impl Exchange {
    /// Prepares a request; call [`Self::poll`] to start it. A policy with no attempts times out immediately.
    ///
    /// # Panics
    /// When a raw request's value is longer than any datagram.
    #[must_use]
    pub fn new(request: &Request<'_>, policy: &RetryPolicy) -> Self {
        let mut datagram = Vec::new();
        wire::encode_request(request, &mut datagram);
        let Request { format, id, operation } = *request;
        let may_split = returns_text(&operation) && batch::reply_datagram_bytes(id).is_some();
        Self {
            mutates: is_write(&operation) || operation == Operation::Wipeout,
            parts: may_split.then(Reassembly::default),
            ..Self::of_datagram(format, operation.command(), id, datagram, policy)
        }
    }

    /// Prepares a batch as a single request. Decode the reply's value with [`batch::replies`].
    #[must_use]
    pub fn of_batch(batch: &Batch, format: Format, id: MessageId, policy: &RetryPolicy) -> Self {
        let mut datagram = Vec::new();
        batch.encode(format, id, &mut datagram);
        let is_write = |request| match wire::decode_request(request, wire::Accept::Auto) {
            Ok(Request { format, operation: Operation::Unknown(item::COMMAND), .. }) => {
                item::Command::decode(format, request)
                    .is_ok_and(|(_, command)| command.verb != item::Verb::Get)
            }
            other => other.is_ok_and(|it| is_write(&it.operation)),
        };
        let mutates = batch::requests(format, &datagram).is_ok_and(|mut requests| requests.any(is_write));
        Self { mutates, ..Self::of_datagram(format, batch::COMMAND, id, datagram, policy) }
    }

    /// Prepares an item command, whose name must be valid. It always [keeps its ID](Self::keeping_id): under a new one, a
    /// counter could step twice. Decode the reply's value with [`item::Reply::decode`].
    #[must_use]
    pub fn of_item(command: &item::Command<'_>, format: Format, id: MessageId, policy: &RetryPolicy) -> Self {
        let mut datagram = Vec::new();
        command.encode(format, id, &mut datagram);
        let mutates = command.verb != item::Verb::Get;
        Self { mutates, keeps_id: true, ..Self::of_datagram(format, item::COMMAND, id, datagram, policy) }
    }

    /// Whether the datagram may still be sent; see [`RESEND_AGE_MAX`].
    pub(crate) fn may_send(&self, now: Duration) -> bool {
        !self.mutates || self.first_sent_at.is_none_or(|first| now.saturating_sub(first) <= RESEND_AGE_MAX)
    }

    /// Whether it may change a key.
    pub(crate) fn is_write(&self) -> bool {
        self.mutates && self.command != Operation::Wipeout.command()
    }

    /// Whether it waits for a reply after an earlier attempt got none.
    pub(crate) fn is_overdue(&self) -> bool {
        self.has_timed_out && matches!(self.state, State::Waiting { .. })
    }

    pub(crate) fn format(&self) -> Format {
        self.format
    }

    /// Retries on overload for at least [`OVERLOAD_PATIENCE`], even beyond the policy's limit. A reply
    /// without a backoff, which the course clients treat as final, is retried after 250 ms.
    ///
    /// A mutation keeps its ID once an attempt has timed out. The server that refuses the retry, such as one that has
    /// just restarted, cannot know whether another has executed that attempt.
    #[must_use]
    pub fn patient(mut self) -> Self {
        self.is_patient = true;
        self
    }

    /// Keeps the ID after an overload reply, so that a delayed copy of the request cannot execute as well. The server
    /// must not cache overload replies; Violet does not. [`RESEND_AGE_MAX`] then also limits the backoff of a mutation.
    #[must_use]
    pub fn keeping_id(mut self) -> Self {
        self.keeps_id = true;
        self
    }

    /// Adds 2 s of attempts to the policy once a [part of a text](text_parts) has arrived, which proves that the server is alive.
    #[must_use]
    pub fn completing_text(self) -> Self {
        Self { completes_text: true, ..self }
    }

    /// Whether a part of a text has arrived.
    pub(crate) fn has_part(&self) -> bool {
        self.has_part
    }

    /// Prepares an encoded request that changes nothing.
    fn of_datagram(
        format: Format,
        command: u32,
        id: MessageId,
        datagram: Vec<u8>,
        policy: &RetryPolicy,
    ) -> Self {
        Self {
            format,
            command,
            id,
            datagram,
            policy: policy.clone(),
            attempts: 0,
            backoff: Backoff::default(),
            is_patient: false,
            keeps_id: false,
            mutates: false,
            first_sent_at: None,
            has_timed_out: false,
            parts: None,
            completes_text: false,
            has_part: false,
            state: State::Sending { attempt: 0 },
        }
    }

    /// Advances to `now` and returns the next step. [`Step::Send`] is returned once per attempt.
    pub fn poll(&mut self, now: Duration) -> Step {
        match self.state {
            State::Sending { attempt } => self.send_attempt(attempt, now),
            State::Waiting { attempt, deadline } if deadline <= now => {
                self.has_timed_out = true;
                self.send_attempt(attempt + 1, now)
            }
            State::Waiting { deadline, .. } => Step::WaitUntil(deadline),
            State::Pausing { until } if until <= now => {
                let may_have_executed = self.mutates && self.has_timed_out;
                if !(self.keeps_id || self.is_patient && may_have_executed) {
                    self.id = successor(self.id);
                    wire::replace_id(self.format, &mut self.datagram, self.id);
                    // Under the old ID, the overload reply could be a duplicate of one to an earlier attempt.
                    self.first_sent_at = self.first_sent_at.filter(|_| self.has_timed_out);
                }
                if !self.has_timed_out && !self.may_send(now) {
                    self.state = State::Done(Outcome::Overloaded);
                    return Step::Done;
                }
                self.send_attempt(0, now)
            }
            State::Pausing { until } => Step::WaitUntil(until),
            State::Done(_) => Step::Done,
        }
    }

    fn send_attempt(&mut self, attempt: usize, now: Duration) -> Step {
        let Some(&wait) = self.policy.waits.get(attempt).filter(|_| self.may_send(now)) else {
            self.state = State::Done(Outcome::TimedOut);
            return Step::Done;
        };
        self.state = State::Waiting { attempt, deadline: now.saturating_add(wait) };
        self.attempts += 1;
        self.first_sent_at.get_or_insert(now);
        Step::Send
    }

    /// The datagram to send. It changes only when the exchange restarts with a new ID.
    #[must_use]
    pub fn datagram(&self) -> &[u8] {
        &self.datagram
    }

    /// The id that the next reply must carry.
    #[must_use]
    pub fn id(&self) -> MessageId {
        self.id
    }

    /// Handles a received datagram. The source address is irrelevant, because any member may reply.
    pub fn on_datagram(&mut self, now: Duration, bytes: &[u8]) -> Verdict {
        let Ok(response) = wire::decode_response(self.format, self.command, bytes) else {
            return Verdict::Foreign;
        };
        if response.id != self.id {
            return Verdict::Foreign;
        }
        let overload = self.overload_wait_ms(&response);
        match (&self.state, overload) {
            // Nothing was sent with this id, so nothing can answer it.
            (State::Sending { .. }, _) => Verdict::Foreign,
            (State::Done(_), _) | (State::Pausing { .. }, Some(_)) => Verdict::Late,
            (State::Waiting { .. }, Some(wait_ms)) => {
                self.state = self.pause(now, wait_ms);
                Verdict::Accepted
            }
            // A retry may have been executed although an earlier attempt was refused.
            (State::Waiting { .. } | State::Pausing { .. }, None) => {
                let mut reply = Reply::from(&response);
                if let (Some(parts), Some(value)) = (&mut self.parts, &mut reply.value)
                    && text_parts::is_part(value)
                {
                    if !std::mem::replace(&mut self.has_part, true) && self.completes_text {
                        self.policy.waits.extend(TEXT_WAITS);
                    }
                    let Some(text) = parts.add(value) else { return Verdict::Foreign };
                    *value = text;
                }
                self.state = State::Done(Outcome::Answered(reply));
                Verdict::Accepted
            }
        }
    }

    /// The backoff in milliseconds, if the reply is an overload that is not final. Only protobuf replies can specify one.
    fn overload_wait_ms(&self, response: &Response<'_>) -> Option<i32> {
        match response.status {
            Status::Overload => Backoff::wait_ms(response.overload_wait_ms, self.is_patient),
            Status::Success
            | Status::NoSuchKey
            | Status::OutOfSpace
            | Status::InternalFailure
            | Status::UnknownCommand
            | Status::InvalidKey
            | Status::InvalidValue
            | Status::Malformed
            | Status::Other(_) => None,
        }
    }

    fn pause(&mut self, now: Duration, wait_ms: i32) -> State {
        let until = self.backoff.next(now, wait_ms, &self.policy, self.is_patient);
        until.map_or(State::Done(Outcome::Overloaded), |until| State::Pausing { until })
    }

    /// The number of datagrams sent, across all restarts.
    #[must_use]
    pub fn attempts(&self) -> u32 {
        self.attempts
    }

    /// The outcome, or `None` while the request is in flight.
    #[must_use]
    pub fn outcome(&self) -> Option<Outcome> {
        match &self.state {
            State::Done(outcome) => Some(outcome.clone()),
            State::Sending { .. } | State::Waiting { .. } | State::Pausing { .. } => None,
        }
    }
}

/// The overload retry budget of one request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Backoff {
    rounds: u32,
    /// When the first overload reply arrived.
    since: Option<Duration>,
}

impl Backoff {
    /// The backoff for an overload reply; `None` if the reply is final.
    pub(crate) fn wait_ms(requested: Option<i32>, is_patient: bool) -> Option<i32> {
        requested.or(is_patient.then_some(UNNAMED_WAIT_MS))
    }

    /// Counts an overload reply. Returns when to retry, or `None` to give up.
    pub(crate) fn next(
        &mut self,
        now: Duration,
        wait_ms: i32,
        policy: &RetryPolicy,
        is_patient: bool,
    ) -> Option<Duration> {
        let wait = Duration::from_millis(u64::try_from(wait_ms).ok()?);
        let since = *self.since.get_or_insert(now);
        let is_patient = is_patient && now.saturating_sub(since) < OVERLOAD_PATIENCE;
        if policy.overload_rounds_max <= self.rounds && !is_patient {
            return None;
        }
        self.rounds += 1;
        Some(now.saturating_add(wait.min(policy.overload_wait_max)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Accept, Key, Operation, Value};
    use expect_test::{Expect, expect};
    use std::fmt::Write as _;

    const FIRST_ID: MessageId = MessageId([0x31; 16]);

    /// Plays a script against one exchange and compares what happened.
    ///
    /// The script is `time event` pairs in milliseconds, separated by `;`. Events: `poll`, `reply STATUS`
    /// (with the id of the last datagram), `overload WAIT`, `foreign`, `garbage`, `first-id` (an answer to
    /// the id of the first round).
    fn check(format: Format, policy: &RetryPolicy, script: &str, expected: Expect) {
        play(format, Exchange::new(&put(format), policy), script, expected);
    }

    fn play(format: Format, mut exchange: Exchange, script: &str, expected: Expect) {
        let mut seen: Vec<Vec<u8>> = Vec::new();
        let mut log = String::new();
        for line in script.split(';').map(str::trim) {
            let words: Vec<&str> = line.split_whitespace().collect();
            let now = Duration::from_millis(words[0].parse().unwrap());
            let happened = match words[1] {
                "poll" => poll(&mut exchange, now, &mut seen),
                event => {
                    format!("{:?}", exchange.on_datagram(now, &reply(&exchange, format, event, words.get(2))))
                }
            };
            writeln!(log, "{line}: {happened}").unwrap();
        }
        let outcome = exchange.outcome().map_or("running".into(), |outcome| match outcome {
            Outcome::Answered(reply) => format!("answered {:?}", reply.status),
            other => format!("{other:?}"),
        });
        writeln!(log, "{} attempts, {outcome}", exchange.attempts()).unwrap();
        expected.assert_eq(&log);
    }

    fn put(format: Format) -> Request<'static> {
        let key = Key::parse(b"key").unwrap();
        let value = Value { bytes: &[7; 300], version: 0 };
        Request { format, id: FIRST_ID, operation: Operation::Put { key, value } }
    }

    /// Names each new datagram `a`, `b`, ... so that a script shows which retries are identical.
    fn poll(exchange: &mut Exchange, now: Duration, seen: &mut Vec<Vec<u8>>) -> String {
        match exchange.poll(now) {
            Step::Send => {
                let bytes = exchange.datagram().to_vec();
                let place = seen.iter().position(|old| *old == bytes).unwrap_or_else(|| {
                    seen.push(bytes);
                    seen.len() - 1
                });
                format!("send {}", char::from(b'a' + place as u8))
            }
            Step::WaitUntil(time) => format!("wait until {}", time.as_millis()),
            Step::Done => "done".into(),
        }
    }

    fn reply(exchange: &Exchange, format: Format, event: &str, argument: Option<&&str>) -> Vec<u8> {
        let mut id = exchange.id();
        let mut wait = None;
        let status = match event {
            "overload" => {
                wait = argument.map(|wait| wait.parse().unwrap());
                Status::Overload
            }
            "foreign" => {
                id.0[15] ^= 1;
                Status::Success
            }
            "first-id" => {
                id = FIRST_ID;
                Status::Success
            }
            "damaged" | "garbage" => Status::Success,
            "reply" => Status::from_code(argument.unwrap().parse().unwrap(), format),
            other => panic!("no event {other}"),
        };
        let mut bytes = Vec::new();
        let response = Response { overload_wait_ms: wait, ..Response::of_status(id, status) };
        wire::encode_response(format, &response, &mut bytes);
        match event {
            "damaged" => bytes[21] ^= 1,
            "garbage" => bytes.truncate(9),
            _ => {}
        }
        bytes
    }

    #[test]
    fn all_retries_are_the_same_bytes_and_then_it_times_out() {
        for format in [Format::Raw, Format::Protobuf] {
            check(
                format,
                &RetryPolicy::course_2016(),
                "0 poll; 0 poll; 599 poll; 600 poll; 1599 poll; 1600 poll; 3599 poll; 3600 poll; 9999 poll",
                expect![[r#"
                    0 poll: send a
                    0 poll: wait until 600
                    599 poll: wait until 600
                    600 poll: send a
                    1599 poll: wait until 1600
                    1600 poll: send a
                    3599 poll: wait until 3600
                    3600 poll: done
                    9999 poll: done
                    3 attempts, TimedOut
                "#]],
            );
        }
    }

    #[test]
    fn a_late_caller_gets_one_attempt_at_a_time() {
        check(
            Format::Raw,
            &RetryPolicy::course_2016(),
            "0 poll; 5000 poll; 5000 poll; 5500 reply 0; 5500 poll",
            expect![[r#"
                0 poll: send a
                5000 poll: send a
                5000 poll: wait until 6000
                5500 reply 0: Accepted
                5500 poll: done
                2 attempts, answered Success
            "#]],
        );
    }

    #[test]
    fn foreign_datagrams_do_not_end_an_attempt() {
        check(
            Format::Protobuf,
            &RetryPolicy::course_2021(),
            "0 poll; 1 foreign; 2 garbage; 3 damaged; 4 poll; 400 poll; 401 foreign; 402 reply 1; 403 reply 1; 404 foreign",
            expect![[r#"
                0 poll: send a
                1 foreign: Foreign
                2 garbage: Foreign
                3 damaged: Foreign
                4 poll: wait until 400
                400 poll: send a
                401 foreign: Foreign
                402 reply 1: Accepted
                403 reply 1: Late
                404 foreign: Foreign
                2 attempts, answered NoSuchKey
            "#]],
        );
    }

    #[test]
    fn nothing_answers_what_was_not_sent() {
        check(
            Format::Raw,
            &RetryPolicy::default(),
            "0 reply 0; 0 poll",
            expect![[r#"
                0 reply 0: Foreign
                0 poll: send a
                1 attempts, running
            "#]],
        );
    }

    #[test]
    fn overload_pauses_and_starts_over_with_a_new_id() {
        check(
            Format::Protobuf,
            &RetryPolicy::course_2019(),
            "0 poll; 10 overload 2500; 20 overload 2500; 2509 poll; 2510 poll; 2660 poll; 2661 first-id; \
             2662 overload 60000; 7661 poll; 7662 poll; 7663 reply 0; 7663 poll",
            expect![[r#"
                0 poll: send a
                10 overload 2500: Accepted
                20 overload 2500: Late
                2509 poll: wait until 2510
                2510 poll: send b
                2660 poll: send b
                2661 first-id: Foreign
                2662 overload 60000: Accepted
                7661 poll: wait until 7662
                7662 poll: send c
                7663 reply 0: Accepted
                7663 poll: done
                4 attempts, answered Success
            "#]],
        );
    }

    #[test]
    fn the_id_can_be_kept_after_overload() {
        play(
            Format::Protobuf,
            Exchange::new(&put(Format::Protobuf), &RetryPolicy::default()).keeping_id(),
            "0 poll; 10 overload 100; 110 poll; 111 reply 0",
            expect![[r#"
                0 poll: send a
                10 overload 100: Accepted
                110 poll: send a
                111 reply 0: Accepted
                2 attempts, answered Success
            "#]],
        );
    }

    #[test]
    fn a_patient_write_keeps_its_id_after_an_attempt_that_may_have_executed() {
        for format in [Format::Raw, Format::Protobuf] {
            play(
                format,
                Exchange::new(&put(format), &RetryPolicy::default()).patient(),
                "0 poll; 150 poll; 151 reply 3; 401 poll; 402 reply 3; 652 poll; 653 reply 0",
                expect![[r#"
                    0 poll: send a
                    150 poll: send a
                    151 reply 3: Accepted
                    401 poll: send a
                    402 reply 3: Accepted
                    652 poll: send a
                    653 reply 0: Accepted
                    4 attempts, answered Success
                "#]],
            );
        }
    }

    #[test]
    fn an_answer_during_the_pause_counts() {
        check(
            Format::Protobuf,
            &RetryPolicy::course_2019(),
            "0 poll; 10 overload 2500; 20 reply 0; 20 poll",
            expect![[r#"
                0 poll: send a
                10 overload 2500: Accepted
                20 reply 0: Accepted
                20 poll: done
                1 attempts, answered Success
            "#]],
        );
    }

    #[test]
    fn a_negative_wait_gives_up_at_once() {
        check(
            Format::Protobuf,
            &RetryPolicy::course_2019(),
            "0 poll; 10 overload -1; 10 poll",
            expect![[r#"
                0 poll: send a
                10 overload -1: Accepted
                10 poll: done
                1 attempts, Overloaded
            "#]],
        );
    }

    #[test]
    fn overload_has_an_end() {
        let policy = RetryPolicy { overload_rounds_max: 2, ..RetryPolicy::course_2019() };
        check(
            Format::Protobuf,
            &policy,
            "0 poll; 1 overload 0; 1 poll; 2 overload 0; 2 poll; 3 overload 0; 3 poll",
            expect![[r#"
                0 poll: send a
                1 overload 0: Accepted
                1 poll: send b
                2 overload 0: Accepted
                2 poll: send c
                3 overload 0: Accepted
                3 poll: done
                3 attempts, Overloaded
            "#]],
        );
    }

    #[test]
    fn an_overload_reply_without_a_wait_is_an_answer() {
        for format in [Format::Raw, Format::Protobuf] {
            check(
                format,
                &RetryPolicy::course_2019(),
                "0 poll; 10 reply 3; 10 poll",
                expect![[r#"
                    0 poll: send a
                    10 reply 3: Accepted
                    10 poll: done
                    1 attempts, answered Overload
                "#]],
            );
        }
    }

    #[test]
    fn a_patient_client_goes_on_for_a_while_whatever_an_overloaded_server_says() {
        let policy = RetryPolicy { overload_rounds_max: 1, ..RetryPolicy::course_2019() };
        let exchange = || Exchange::new(&put(Format::Protobuf), &policy).patient();
        play(
            Format::Protobuf,
            exchange(),
            "0 poll; 10 reply 3; 259 poll; 260 poll; 261 overload 9; 270 poll; 5009 reply 3; 5259 poll; 5260 reply 3; 5260 poll",
            expect![[r#"
                0 poll: send a
                10 reply 3: Accepted
                259 poll: wait until 260
                260 poll: send b
                261 overload 9: Accepted
                270 poll: send c
                5009 reply 3: Accepted
                5259 poll: send d
                5260 reply 3: Accepted
                5260 poll: done
                4 attempts, Overloaded
            "#]],
        );
        play(
            Format::Protobuf,
            exchange(),
            "0 poll; 10 overload -1",
            expect![[r#"
                0 poll: send a
                10 overload -1: Accepted
                1 attempts, Overloaded
            "#]],
        );
    }

    #[test]
    fn a_datagram_with_a_new_id_is_the_same_request() {
        for format in [Format::Raw, Format::Protobuf] {
            let request = put(format);
            let mut datagram = Vec::new();
            wire::encode_request(&request, &mut datagram);
            let id = successor(FIRST_ID);
            wire::replace_id(format, &mut datagram, id);
            let decoded = wire::decode_request(&datagram, Accept::Auto).unwrap();
            assert_eq!(decoded.id, id);
            let mut again = Vec::new();
            wire::encode_request(&Request { id, ..request }, &mut again);
            assert_eq!(datagram, again);
        }
    }

    #[test]
    fn successors_scatter() {
        let mut ids = std::collections::BTreeSet::new();
        for number in 0..1000u128 {
            let mut id = MessageId(number.to_be_bytes());
            for _ in 0..10 {
                assert!(ids.insert(id), "{id:?} came twice");
                id = successor(id);
            }
        }
    }

    #[test]
    fn a_policy_can_be_made_to_last() {
        let millis = |total| {
            let policy = RetryPolicy::course_2016().lasting(Duration::from_millis(total));
            policy.waits.iter().map(Duration::as_millis).collect::<Vec<_>>()
        };
        assert_eq!(millis(100), [100]);
        assert_eq!(millis(600), [600]);
        assert_eq!(millis(1700), [600, 1000, 100]);
        assert_eq!(millis(3600), [600, 1000, 2000]);
        assert_eq!(millis(10_000), [600, 1000, 8400]);
        assert_eq!(millis(0), [0]);
    }

    /// Runs an exchange to its end, and returns the longest time between two sends of the same datagram. The server
    /// answers with overload from `overload_from` on, and the caller oversleeps each wait by `pause`.
    fn resend_age(mut exchange: Exchange, overload_from: Duration, pause: Duration) -> Duration {
        let (mut now, mut age, mut first_sent) =
            (Duration::ZERO, Duration::ZERO, std::collections::BTreeMap::new());
        loop {
            match exchange.poll(now) {
                Step::Send => {
                    // A new ID starts a new request only if no earlier attempt went unanswered.
                    let request = overload_from.is_zero().then_some(exchange.id());
                    age = age.max(now - *first_sent.entry(request).or_insert(now));
                    if overload_from <= now {
                        exchange
                            .on_datagram(now, &reply(&exchange, Format::Protobuf, "overload", Some(&"2500")));
                    }
                }
                Step::WaitUntil(time) => now = time + pause,
                Step::Done => return age,
            }
        }
    }

    #[test]
    fn a_mutation_is_never_resent_late_under_any_policy_backoff_or_pause() {
        let (seconds, format) = (Duration::from_secs, Format::Protobuf);
        let slow = RetryPolicy { waits: vec![seconds(3); 20], ..RetryPolicy::default() };
        let wipeout = Request { operation: Operation::Wipeout, ..put(format) };
        for policy in
            [RetryPolicy::course_2016(), RetryPolicy::default().lasting(seconds(3_600)), slow.clone()]
        {
            let new = Exchange::new(&put(format), &policy);
            for exchange in
                [new.clone().keeping_id(), new.clone().patient(), new, Exchange::new(&wipeout, &policy)]
            {
                for overload_from in [Duration::ZERO, seconds(1), Duration::MAX] {
                    for pause in [0, 4, 60] {
                        let age = resend_age(exchange.clone(), overload_from, seconds(pause));
                        assert!(age <= RESEND_AGE_MAX, "{age:?} {overload_from:?} {pause} {policy:?}");
                    }
                }
            }
        }
        let get = Request { operation: Operation::Get { key: Key::parse(b"key").unwrap() }, ..put(format) };
        assert_eq!(resend_age(Exchange::new(&get, &slow), Duration::MAX, Duration::ZERO), seconds(57));
    }

    #[test]
    fn a_batch_with_an_item_write_is_not_resent_after_the_age_limit() {
        for (verb, expected) in [(item::Verb::Get, Step::Send), (item::Verb::Increment, Step::Done)] {
            let (mut batch, mut request, id) = (Batch::default(), Vec::new(), MessageId([0xf5; 16]));
            item::Command { verb, name: b"name", ..item::Command::default() }.encode(
                Format::Raw,
                id,
                &mut request,
            );
            assert!(batch.push(&request));
            let mut exchange = Exchange::of_batch(&batch, Format::Raw, id, &RetryPolicy::default());
            assert_eq!(
                [Duration::ZERO, 2 * RESEND_AGE_MAX].map(|now| exchange.poll(now)),
                [Step::Send, expected]
            );
        }
    }
}
