//! The oracle of scripts: which states a key may have after the `write` commands so far.
//!
//! A read may return the state that one of the key's writes has left, unless a later write must have superseded that. Each
//! value is unique and a key gets few writes, so no overwrite hides a loss.
//!
//! Invariant: a verdict follows from the settings, the injected faults and the clients' replies, never from a node's state.
//! One thing is observed, and it only narrows an exception: [`Write::is_shadowed`], because the manual makes a default
//! `load` depend on tombstone GC.

mod exception;
mod exceptions;
mod periods;
mod revivals;
#[cfg(test)]
mod tests;
mod usage;

pub use exception::Exception;
pub use exceptions::Exceptions;
pub use usage::{Usage, UsageTotals};

use crate::faults::fault_log::Window;
use crate::world::BEGIN;
use std::fmt::{self, Display, Formatter};
use violet_base::time::{Duration, Instant};

/// At rest, a key lacks its last acknowledged value.
pub const NO_LOSS: &str = "acknowledged writes persist";
/// At rest, a key has a value that a delete or an expired item has replaced.
pub const NO_REVIVAL: &str = "deleted keys stay deleted";
/// A read has missed a write, although the model was regular.
pub const REGULAR: &str = "reads are regular";
/// A read has returned an item after its expiry.
pub const NO_EXPIRED_ITEM: &str = "an expired item is not served";

/// The TTL of [`Verb::Expire`].
pub const TTL: Duration = Duration::from_secs(1);
/// An item is readable for this long after its expiry: the documented 0.1 s, and the error of the median clock on slow links.
const HIDDEN_WITHIN: Duration = Duration::from_millis(250);

/// What a write does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Stores a lasting item.
    Set,
    /// Stores an item that expires after [`TTL`].
    Expire,
    /// Deletes the key.
    Delete,
}

impl Verb {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Set, Self::Expire, Self::Delete];

    /// Its name in scripts.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Expire => "expire",
            Self::Delete => "delete",
        }
    }
}

/// The reply to a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Success.
    Done,
    /// A delete has found nothing.
    Missing,
    /// "Out of space".
    Refused,
    /// Another error, or none so far. The write may take effect at any later time.
    Unknown,
}

/// One write, by a client or by `load`.
#[derive(Clone, Debug)]
pub struct Write {
    /// What it does.
    pub verb: Verb,
    /// Until its reply.
    pub window: Window,
    /// That reply.
    pub reply: Reply,
    /// The last read that returned its value before it was replaced. In a cache, that may have written it again.
    pub last_hit: Option<Window>,
    /// Its index among the writes of its key, or that of the write whose value it loads.
    pub value: usize,
    /// The replicas of its key, in the placement that its client would get.
    pub replicas: Vec<usize>,
    /// It is a default `load`, which replaces no later write, except a removal whose tombstone is collected.
    pub is_reload: bool,
    /// At that load, some member still had a later record of the key, or a copy of a disk did that has been restored since.
    pub is_shadowed: bool,
}

impl Write {
    /// A write that begins.
    #[must_use]
    pub fn new(verb: Verb, value: usize, since: Instant) -> Self {
        Self {
            verb,
            window: Window { since, until: Instant::FAR },
            reply: Reply::Unknown,
            last_hit: None,
            value,
            replicas: Vec::new(),
            is_reload: false,
            is_shadowed: false,
        }
    }
}

/// One read that was answered.
#[derive(Clone, Copy, Debug)]
pub struct Read {
    /// The node that was asked.
    pub via: usize,
    /// Until its reply.
    pub window: Window,
    /// The value, unless it was a miss.
    pub found: Option<usize>,
    /// All faults had ended, and the cluster had converged.
    pub is_final: bool,
}

/// The verdict on a read that differs from the acknowledged writes.
#[derive(Clone, Debug)]
pub struct Verdict {
    /// The claim that it breaks, unless exceptions apply.
    pub claim: &'static str,
    /// The exceptions that allow it, of which none can be left out. If there are none, it is a violation.
    pub used: Vec<Exception>,
}

/// Checks a read against the writes of its key that have begun. `None` if it is right without any exception.
#[must_use]
pub fn check(writes: &[Write], read: Read, exceptions: &Exceptions<'_>) -> Option<Verdict> {
    // The guard does not order a `load`, which writes an earlier value again.
    let is_loaded = writes.iter().enumerate().any(|(index, write)| write.value != index);
    let has_guard = exceptions.has_guard && !is_loaded;
    let broken_with = |allowed: &[Exception]| {
        KeyOracle { writes, read, exceptions: &Exceptions { has_guard, allowed, ..*exceptions } }
            .broken_claim()
    };
    let claim = broken_with(&[])?;
    if let Some(claim) = broken_with(exceptions.allowed) {
        return Some(Verdict { claim, used: Vec::new() });
    }
    let mut used = exceptions.allowed.to_vec();
    for exception in exceptions.allowed {
        let others: Vec<_> = used.iter().copied().filter(|it| it != exception).collect();
        if broken_with(&others).is_none() {
            used = others;
        }
    }
    Some(Verdict { claim, used })
}

/// Describes a read and the writes of its key.
#[must_use]
pub fn story_of(key: &str, writes: &[Write], read: Read) -> String {
    let found = read.found.map_or("nothing".into(), |value| format!("#{value}"));
    let past: Vec<_> = writes.iter().map(|write| format!("#{} {write}", write.value)).collect();
    let at = read.window.since.since(BEGIN);
    format!("key {key}: n{} returned {found} at +{at:.3?}, after {}", read.via, past.join(", "))
}

struct KeyOracle<'a> {
    writes: &'a [Write],
    read: Read,
    exceptions: &'a Exceptions<'a>,
}

impl KeyOracle<'_> {
    fn broken_claim(&self) -> Option<&'static str> {
        let is_allowed = match self.read.found.map(|value| self.writes.get(value)) {
            None => self.may_be_absent(),
            Some(None | Some(Write { verb: Verb::Delete, .. })) => {
                return Some("reads return only written values");
            }
            Some(Some(write)) if self.exceptions.is_void(write) => {
                return Some(crate::checks::checker::REFUSAL_IS_FINAL);
            }
            Some(Some(write)) if self.has_expired(write) => return Some(NO_EXPIRED_ITEM),
            Some(Some(write)) => {
                self.writes.iter().any(|it| it.value == write.value && self.may_be_found(it))
            }
        };
        let is_removed = self.read.found.is_some()
            && self.visible().filter(|it| !it.is_reload).last().is_some_and(|it| it.verb != Verb::Set);
        (!is_allowed).then_some(match (self.read.is_final, is_removed) {
            (false, _) => REGULAR,
            (true, false) => NO_LOSS,
            (true, true) => NO_REVIVAL,
        })
    }

    /// The writes that the read must reflect.
    fn visible(&self) -> impl Iterator<Item = &Write> {
        self.writes.iter().filter(|write| {
            let between = Window { since: write.window.since, ..self.read.window };
            // A write that takes no simulated time is concurrent with a read of the same instant.
            write.window.until <= self.read.window.since
                && (self.read.is_final || write.window.since < self.read.window.since)
                && self.exceptions.must_persist(write)
                && (self.read.is_final || self.exceptions.is_regular(between))
        })
    }

    fn may_be_found(&self, write: &Write) -> bool {
        let is_last = if write.is_reload { self.may_restore(write) } else { self.may_be_last(write) };
        is_last || self.may_be_revived(write)
    }

    /// "Load" in docs/backup.md: a deleted or expired key is "restored only once its tombstone is collected".
    fn may_restore(&self, reload: &Write) -> bool {
        self.last_removals().any(|removal| {
            removal.window.since < reload.window.until
                && self.exceptions.collected_at(removal) <= self.read.window.until
        })
    }

    fn may_be_last(&self, write: &Write) -> bool {
        !self.exceptions.is_void(write)
            && !self.visible().any(|later| !later.is_reload && self.exceptions.is_ordered(write, later))
    }

    fn may_be_absent(&self) -> bool {
        let is_undone =
            |removal| self.visible().any(|it| it.is_reload && self.exceptions.is_ordered(removal, it));
        self.exceptions.may_evict()
            || (!self.read.is_final && self.exceptions.may_cache_miss(self.read.window))
            || self.visible().next().is_none()
            || !self.last_removals().all(is_undone)
    }

    fn may_be_revived(&self, write: &Write) -> bool {
        self.last_removals().any(|removal| self.exceptions.may_revive(write, removal, self.writes))
    }

    /// The writes that may have left the key absent.
    fn last_removals(&self) -> impl Iterator<Item = &Write> {
        let latest_clock = self.read.window.until + self.exceptions.clock_error() + HIDDEN_WITHIN;
        self.writes.iter().filter(|write| self.may_be_last(write)).filter(move |write| match write.verb {
            Verb::Set => false,
            Verb::Expire => write.window.since + TTL <= latest_clock,
            Verb::Delete => true,
        })
    }

    fn has_expired(&self, write: &Write) -> bool {
        (write.verb, write.reply) == (Verb::Expire, Reply::Done)
            && self.exceptions.repeated_within(write) + TTL + HIDDEN_WITHIN + self.exceptions.clock_error()
                < self.read.window.since.since(write.window.until)
    }
}

impl Display for Write {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Window { since, until } = self.window;
        write!(
            f,
            "{} at +{:.3?}",
            if self.is_reload { "load" } else { self.verb.name() },
            since.since(BEGIN)
        )?;
        if until == Instant::FAR {
            Ok(())
        } else {
            write!(f, " ({:?} in {:.0?})", self.reply, until.since(since))
        }
    }
}
