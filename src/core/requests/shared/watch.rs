//! Live diagnostics: the busiest keys and clients, the slow log, and a request trace for one key.
//!
//! Each watcher has its own buffers and a lease, which it renews every second. It needs the cluster key, because keys may contain
//! personal data. The slow log also has a buffer of its own, with which each new watcher begins.
//!
//! Invariant: all buffers are bounded, and without a watcher a prompt request costs one comparison.

mod busiest;

pub(crate) use busiest::Sample;

use super::slow::{QUEUED, Slow};
use busiest::{Busiest, SAMPLE_ONE_IN};
use crossbeam_utils::CachePadded;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use violet_base::sorted::VecMap;
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};
use violet_stats::watch::{Collected, Question, Reply, Step};
use violet_wire::{Key, MessageId};
use xxhash_rust::xxh3::xxh3_64;

/// The duration of the lease.
const LEASE_DURATION: Duration = Duration::from_secs(20);
/// Limit on concurrent watchers.
const WATCHERS_MAX: usize = 16;
/// At the limit, a new watcher replaces one that has not polled for this long, and was probably killed.
const IDLE: Duration = Duration::from_secs(5);
/// Limits on the buffered slow requests and trace steps. The oldest are dropped.
const SLOW_MAX: usize = 256;
const STEPS_MAX: usize = 1_024;
/// The node keeps requests of at least this duration without a watcher.
const KEPT_FROM: Duration = Duration::from_millis(10);
/// The node keeps at most this many requests per [`BURST`], so that an overloaded node spends no time on its log.
const BURST_REQUESTS_MAX: usize = 128;
const BURST: Duration = Duration::from_millis(100);

/// The watchers and their collected data.
#[derive(Debug)]
pub struct Watch {
    /// Requests of fewer nanoseconds need no attention. It is 0 while there is a watcher.
    attention_from: AtomicU64,
    /// The end of the last lease, in nanoseconds. It is written under the lock.
    until: AtomicU64,
    /// Summaries of the subscriptions, which spare most requests the lock: a [bit](bit_of) for each traced key, and the lowest
    /// threshold of a slow log in nanoseconds.
    traced: AtomicU64,
    slow_from: AtomicU64,
    /// The time until which no further slow request is kept, in nanoseconds.
    full_until: AtomicU64,
    requests: CachePadded<AtomicU64>,
    /// The last slow requests. A leaf lock.
    kept: Mutex<VecDeque<Slow>>,
    /// A leaf lock. Text is formatted and serialized outside it, to keep critical sections short.
    watchers: Mutex<VecMap<Subscription, Watcher>>,
}

impl Default for Watch {
    fn default() -> Self {
        Self {
            attention_from: nanos(KEPT_FROM).into(),
            until: 0.into(),
            traced: 0.into(),
            slow_from: u64::MAX.into(),
            full_until: 0.into(),
            requests: CachePadded::default(),
            kept: Mutex::default(),
            watchers: Mutex::default(),
        }
    }
}

/// Identifies a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Subscription {
    id: u64,
    /// The key to trace.
    key: Option<Key>,
    /// The threshold of the slow log.
    over: Option<Duration>,
}

#[derive(Debug, Default)]
struct Watcher {
    polled_at: Instant,
    busiest: Busiest,
    slow: VecDeque<Slow>,
    steps: VecDeque<(Instant, String)>,
    /// Slow requests and steps dropped since the last poll.
    dropped: u64,
}

fn bit_of(key: &Key) -> u64 {
    1 << (xxh3_64(key.as_bytes()) % 64)
}

impl Watch {
    #[inline]
    pub(crate) fn is_on(&self, now: Instant) -> bool {
        now.as_nanos() < self.until.load(Ordering::Relaxed)
    }

    /// Whether a request that began at this time may be slow, or a watcher may want it.
    #[inline]
    pub(crate) fn needs_attention(&self, now: Instant, began: Instant) -> bool {
        self.attention_from.load(Ordering::Relaxed) <= now.as_nanos().wrapping_sub(began.as_nanos())
    }

    /// Whether a request of this duration should be [logged](Self::log).
    pub(crate) fn is_slow(&self, now: Instant, took: Duration) -> bool {
        if !self.is_on(now) {
            self.end_leases(now);
        } else if self.slow_from.load(Ordering::Relaxed) <= nanos(took) {
            return true;
        }
        self.keeps(now, took)
    }

    fn keeps(&self, now: Instant, took: Duration) -> bool {
        KEPT_FROM <= took && self.full_until.load(Ordering::Relaxed) <= now.as_nanos()
    }

    /// Returns to the fast path after a watcher has vanished.
    fn end_leases(&self, now: Instant) {
        if self.attention_from.load(Ordering::Relaxed) == 0 {
            let _watchers = self.watchers.lock();
            self.update_attention(now);
        }
    }

    /// The caller holds the lock of the watchers.
    fn update_attention(&self, now: Instant) {
        self.attention_from.store(if self.is_on(now) { 0 } else { nanos(KEPT_FROM) }, Ordering::Relaxed);
    }

    /// Whether a watcher wants every step of this key's requests, which only the path of single requests reports.
    #[inline]
    pub(crate) fn traces(&self, now: Instant, key: &Key) -> bool {
        self.is_on(now) && self.is_traced(key)
    }

    #[cold]
    #[inline(never)]
    fn is_traced(&self, key: &Key) -> bool {
        self.may_be_traced(key) && self.watchers.lock().keys().any(|to| to.key == Some(*key))
    }

    fn may_be_traced(&self, key: &Key) -> bool {
        let traced = self.traced.load(Ordering::Relaxed);
        traced != 0 && traced & bit_of(key) != 0
    }

    /// Counts a request for the busiest keys and clients.
    #[cold]
    #[inline(never)]
    pub(crate) fn sample(&self, sample: Sample<'_>) {
        // Steps of the golden ratio spread the samples evenly, and match no period of the load.
        let position = self.requests.fetch_add(1, Ordering::Relaxed).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        if position <= u64::MAX / SAMPLE_ONE_IN {
            let mut watchers = self.watchers.lock();
            for (_, watcher) in watchers.iter_mut().filter(|(to, _)| to.key.is_none() && to.over.is_none()) {
                watcher.busiest.add(sample);
            }
        }
    }

    /// Renews a watcher's lease and returns its data, draining its slow log and trace. `name_of` looks up a long name.
    #[must_use]
    pub fn ask(&self, now: Instant, question: &Question, name_of: &dyn Fn(&Key) -> Option<Vec<u8>>) -> Reply {
        let subscription = Subscription {
            id: question.watcher,
            key: question.key.as_deref().and_then(key_from_hex),
            over: question.threshold(),
        };
        let past = subscription.over.filter(|_| question.fresh).map(|over| {
            self.kept.lock().iter().filter(|slow| over <= slow.took).cloned().collect::<VecDeque<_>>()
        });
        let mut watchers = self.watchers.lock();
        watchers.retain(|_, watcher| now < watcher.polled_at + LEASE_DURATION);
        let is_new = !watchers.contains_key(&subscription);
        if is_new && !make_room(&mut watchers, now) {
            let error = format!("too many watchers (limit {WATCHERS_MAX}); end another hot, slow or follow");
            return Reply::Refused { error };
        }
        let mut collected = watchers.remove(&subscription).unwrap_or_default();
        if question.fresh {
            (collected.busiest, collected.slow) = (Busiest::default(), past.unwrap_or_default());
        }
        if !question.stop {
            watchers.insert(
                subscription,
                Watcher { polled_at: now, busiest: collected.busiest.clone(), ..Watcher::default() },
            );
        }
        let traced = watchers.keys().filter_map(|to| to.key.as_ref()).fold(0, |bits, key| bits | bit_of(key));
        let slow_from = watchers.keys().filter_map(|to| to.over).min();
        self.traced.store(traced, Ordering::Relaxed);
        self.slow_from.store(slow_from.map_or(u64::MAX, nanos), Ordering::Relaxed);
        let until = watchers.values().map(|watcher| (watcher.polled_at + LEASE_DURATION).as_nanos()).max();
        self.until.store(until.unwrap_or(0), Ordering::Relaxed);
        self.update_attention(now);
        drop(watchers);
        let mut report = collected.report(is_new);
        // Only the last report of the counts is shown.
        let hot = report.hot.iter_mut().filter(|_| question.stop).map(|it| (&it.key, &mut it.name));
        for (key, name) in hot.chain(report.slow.iter_mut().map(|it| (&it.key, &mut it.name))) {
            if name.is_empty() {
                *name = to_hex(&key_from_hex(key).and_then(|key| name_of(&key)).unwrap_or_default());
            }
        }
        Reply::Collected(report)
    }

    /// Records that this node takes up a client's request. `kind` is a word such as "get".
    #[cold]
    #[inline(never)]
    pub(crate) fn on_request(
        &self,
        now: Instant,
        took: Duration,
        (kind, id): (&'static str, Option<MessageId>),
        request: Sample<'_>,
    ) {
        let client = || request.client.map_or_else(|| "this node".to_owned(), |it| it.to_string());
        if self.is_slow(now, took) && request.client.is_some() {
            let (key, name, how) = (Some(*request.key), request.name.into(), QUEUED.to_owned());
            self.log(Slow { at: now, took, kind, id, key, name, client: client(), how, explained: took });
        }
        if self.is_on(now) {
            self.sample(request);
            let step = || format!("{kind} asked by {}, waited {:.3} ms", client(), millis(took));
            self.on_step(now, request.key, step);
        }
    }

    /// Traces a reply; `how` describes its sender.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_answered(
        &self,
        now: Instant,
        key: &Key,
        name: &'static str,
        took: Duration,
        how: impl Fn() -> String,
    ) {
        if self.is_on(now) {
            self.on_step(now, key, || format!("{name} {} after {:.3} ms", how(), millis(took)));
        }
    }

    /// Adds a trace step if the key is followed.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_step(&self, now: Instant, key: &Key, what: impl FnOnce() -> String) {
        if !self.may_be_traced(key) {
            return;
        }
        let step = || (now, what());
        self.publish(|to| to.key == Some(*key), step, |watcher| &mut watcher.steps, STEPS_MAX);
    }

    /// Adds a request that [is slow](Self::is_slow) to the log.
    pub(crate) fn log(&self, slow: Slow) {
        if self.is_on(slow.at) {
            let wants = |to: &Subscription| to.over.is_some_and(|over| over <= slow.took);
            self.publish(wants, || slow.clone(), |watcher| &mut watcher.slow, SLOW_MAX);
        }
        if self.keeps(slow.at, slow.took) {
            let kept = &mut *self.kept.lock();
            if kept.len() == SLOW_MAX {
                kept.pop_front();
            }
            kept.push_back(slow);
            if let Some(first) = kept.len().checked_sub(BURST_REQUESTS_MAX) {
                self.full_until.store((kept[first].at + BURST).as_nanos(), Ordering::Relaxed);
            }
        }
    }

    /// Appends an event to a queue of each watcher that wants it. A full queue drops its oldest event.
    fn publish<T: Clone>(
        &self,
        wants: impl Fn(&Subscription) -> bool,
        event: impl FnOnce() -> T,
        queue_of: fn(&mut Watcher) -> &mut VecDeque<T>,
        len_max: usize,
    ) {
        if !self.watchers.lock().keys().any(&wants) {
            return;
        }
        let event = event();
        for (_, watcher) in self.watchers.lock().iter_mut().filter(|(to, _)| wants(to)) {
            let queue = queue_of(watcher);
            let is_full = queue.len() == len_max;
            if is_full {
                queue.pop_front();
            }
            queue.push_back(event.clone());
            watcher.dropped += u64::from(is_full);
        }
    }
}

/// Returns whether another watcher fits, after evicting an idle one if necessary.
fn make_room(watchers: &mut VecMap<Subscription, Watcher>, now: Instant) -> bool {
    if watchers.len() < WATCHERS_MAX {
        return true;
    }
    let oldest = watchers.iter().map(|(subscription, watcher)| (watcher.polled_at, *subscription)).min();
    oldest.is_some_and(|(polled_at, oldest)| polled_at + IDLE <= now && watchers.remove(&oldest).is_some())
}

impl Watcher {
    /// The answer to a poll. `is_new` tells a client that has polled before that its lease was lost.
    fn report(self, is_new: bool) -> Collected {
        let step = |(at, what): (Instant, String)| Step { at_us: at.as_nanos() / 1_000, what };
        Collected {
            dropped: self.dropped,
            new: is_new,
            slow: self.slow.into_iter().map(Slow::report).collect(),
            steps: self.steps.into_iter().map(step).collect(),
            ..self.busiest.report()
        }
    }
}

fn nanos(duration: Duration) -> u64 {
    duration.as_nanos().try_into().unwrap_or(u64::MAX)
}

pub(super) fn millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1e3
}

pub(super) fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn key_from_hex(text: &str) -> Option<Key> {
    let digit = |place: usize| text.get(place..place + 2).and_then(|pair| u8::from_str_radix(pair, 16).ok());
    Key::parse(&(0..text.len()).step_by(2).map(digit).collect::<Option<Vec<_>>>()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value as Json, json};

    /// Asks in JSON, as a client does. `None` if the question is malformed.
    fn ask(watch: &Watch, now: Instant, question: &Json) -> Option<Json> {
        Some(json!(watch.ask(now, &Question::parse(question.to_string().as_bytes())?, &|_| None)))
    }

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    /// Takes up a read from a port, after this many milliseconds in the queue.
    fn read(watch: &Watch, now: Instant, waited_ms: u64, name: &str, port: u16) {
        let (key, client) =
            (&violet_wire::item::key_of(name.as_bytes()).unwrap(), ([10, 0, 0, 1], port).into());
        let request = Sample { key, name: name.as_bytes(), is_write: false, client: Some(client) };
        watch.on_request(now, Duration::from_millis(waited_ms), ("get", None), request);
    }

    #[test]
    fn slow_requests_are_kept_without_a_watcher_and_a_burst_is_cut() {
        let (watch, name) = (Watch::default(), "n".repeat(50));
        assert!(!watch.needs_attention(at(19), at(10)) && watch.needs_attention(at(20), at(10)));
        [9, 10, 30].into_iter().for_each(|waited| read(&watch, at(100), waited, &name, 7));
        let past = |over_us| {
            let question = json!({ "watcher": 1, "fresh": true, "stop": true, "over_us": over_us });
            ask(&watch, at(900), &question).unwrap()["slow"].as_array().unwrap().clone()
        };
        assert_eq!([1, 10_001].map(|over_us| past(over_us).len()), [2, 1]);
        let expected = [json!(100), json!("10.0.0.1:7"), json!(to_hex(name.as_bytes())), json!(QUEUED)];
        assert_eq!(["at_ms", "client", "name", "how"].map(|field| past(1)[0][field].clone()), expected);
        (0..1_000).for_each(|_| read(&watch, at(500), 10, "k", 7));
        assert_eq!(past(1).len(), 2 + BURST_REQUESTS_MAX);
        (0..1_000).for_each(|_| read(&watch, at(600), 10, "k", 7));
        assert_eq!((past(1).len(), &past(1)[0]["at_ms"]), (SLOW_MAX, &json!(500)));
    }

    #[test]
    fn a_vanished_watcher_leaves_the_fast_path_open() {
        let watch = Watch::default();
        let _ = ask(&watch, at(1), &json!({ "watcher": 1 }));
        assert!(watch.needs_attention(at(30_000), at(30_000)));
        read(&watch, at(30_000), 0, "k", 7);
        assert!(!watch.needs_attention(at(30_000), at(30_000)));
    }

    #[test]
    fn clients_that_take_turns_are_counted_alike() {
        let watch = Watch::default();
        let _ = ask(&watch, at(1), &json!({ "watcher": 1 }));
        (0..8_000).for_each(|round| read(&watch, at(2), 0, "k", round % 2));
        let told = ask(&watch, at(3), &json!({ "watcher": 1 })).unwrap();
        let thousands = |client: &Json| (client["reads"].as_u64().unwrap() + 500) / 1_000;
        assert_eq!(Vec::from_iter(told["clients"].as_array().unwrap().iter().map(thousands)), [8, 4, 4]);
    }

    #[test]
    fn the_hottest_key_stands_out_among_thousands() {
        let watch = Watch::default();
        let _ = ask(&watch, at(1), &json!({ "watcher": 1, "fresh": true }));
        for round in 0..40_000 {
            let key = if round % 3 == 0 { "hot".to_owned() } else { format!("k{}", round % 9_973) };
            read(&watch, at(2), 0, &key, 7);
        }
        let told = ask(&watch, at(3), &json!({ "watcher": 1 })).unwrap();
        let reads = |key: &Json| key["reads"].as_u64().expect("a number");
        let hottest = told["hot"].as_array().expect("a list").iter().max_by_key(|key| reads(key));
        let hottest = hottest.expect("some");
        assert_eq!(hottest["key"], to_hex(b"hot"));
        assert!(told["requests"].as_u64().unwrap().abs_diff(40_000) < 100, "{}", told["requests"]);
        assert!((12_000..15_000).contains(&reads(hottest)), "{hottest}");
    }

    #[test]
    fn events_are_reported_once_and_the_lease_expires() {
        let watch = Watch::default();
        assert!(!watch.is_on(at(1)));
        let question = json!({ "watcher": 1, "over_ms": 5, "key": to_hex(b"k") });
        let _ = ask(&watch, at(1), &question);
        assert!(watch.is_on(at(10_000)) && !watch.is_on(at(30_000)));
        let key = Key::parse(b"k").expect("short enough");
        watch.on_answered(at(2), &key, "put", Duration::from_millis(7), || "by n1".to_owned());
        [7, 1].into_iter().for_each(|waited| read(&watch, at(2), waited, "k", 7));
        let told = ask(&watch, at(3), &question).unwrap();
        assert_eq!(told["slow"].as_array().map(Vec::len), Some(1), "{told}");
        assert_eq!(told["steps"][0]["what"], "put by n1 after 7.000 ms");
        assert_eq!(ask(&watch, at(3), &question).unwrap()["steps"], json!([]));
    }

    #[test]
    fn excess_slow_requests_and_steps_drop_the_oldest() {
        let watch = Watch::default();
        let question = json!({ "watcher": 1, "over_ms": 0, "key": to_hex(b"k") });
        let _ = ask(&watch, at(0), &question);
        (0..2_000).for_each(|time| read(&watch, at(time), 0, "k", 7));
        let answer = ask(&watch, at(2_000), &question).unwrap();
        assert_eq!(
            ["slow", "steps"].map(|list| answer[list].as_array().unwrap().len()),
            [SLOW_MAX, STEPS_MAX]
        );
        assert_eq!(answer["slow"][0]["at_ms"], 2_000 - SLOW_MAX);
        assert_eq!(answer["steps"][0]["at_us"], (2_000 - STEPS_MAX) * 1_000);
        assert_eq!(answer["dropped"], 4_000 - SLOW_MAX - STEPS_MAX);
    }

    #[test]
    fn concurrent_watchers_each_get_all_of_their_events() {
        let watch = Watch::default();
        let questions = [
            json!({ "watcher": 1, "key": "61" }),
            json!({ "watcher": 2, "key": "61" }),
            json!({ "watcher": 6, "key": "61" }),
            json!({ "watcher": 7, "key": "62" }),
            json!({ "watcher": 3, "over_ms": 1 }),
            json!({ "watcher": 8, "over_ms": 9 }),
            json!({ "watcher": 4 }),
            json!({ "watcher": 9 }),
        ];
        let poll = |question: &Json| {
            let answer = ask(&watch, at(1), question).unwrap();
            ["steps", "slow", "hot"].map(|list| answer[list].as_array().unwrap().len())
        };
        questions.iter().for_each(|question| _ = poll(question));
        for (key, millis) in [("a", 0), ("a", 5), ("b", 10)] {
            read(&watch, at(1), millis, key, 7);
        }
        assert_eq!(poll(&json!({ "watcher": 5, "fresh": true })), [0; 3]);
        let (a, b, hot) = ([2, 0, 0], [1, 0, 0], [0, 0, 1]);
        assert_eq!(questions.each_ref().map(poll), [a, a, a, b, [0, 2, 0], [0, 1, 0], hot, hot]);
    }

    #[test]
    fn excess_watchers_are_refused_unless_one_is_idle() {
        let watch = Watch::default();
        let poll = |now, id: usize| ask(&watch, now, &json!({ "watcher": id })).unwrap();
        (0..WATCHERS_MAX).for_each(|id| assert_eq!(poll(at(0), id)["new"], true));
        assert!(poll(at(1), WATCHERS_MAX)["error"].is_string());
        assert_eq!(ask(&watch, at(1), &json!({})), None);
        let later = at(0) + IDLE;
        (1..WATCHERS_MAX).for_each(|id| assert_eq!(poll(later, id)["new"], false));
        assert_eq!(poll(later, WATCHERS_MAX)["new"], true);
        assert!(poll(later, 0)["error"].is_string());
    }

    #[test]
    fn collection_ends_when_the_last_watcher_stops() {
        let watch = Watch::default();
        for (id, stop, is_on) in [(1, false, true), (2, false, true), (1, true, true), (2, true, false)] {
            let _ = ask(&watch, at(1), &json!({ "watcher": id, "stop": stop }));
            assert_eq!(watch.is_on(at(1)), is_on);
        }
    }
}
