//! The audit log: administrative commands and refusals with their source, under a token bucket per kind.
//!
//! Invariant: a flood of one kind cannot suppress the lines of another.

use crate::outbox::Outbox;
use std::net::SocketAddr;
use violet_base::events::Level;
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};
use violet_wire::Refusal;

/// Lines per kind that may be logged at once.
const BURST: u32 = 10;
/// The sustained rate is one line per kind in this time.
const INTERVAL: Duration = Duration::from_secs(5);

/// What is logged. The strings name administrative commands.
#[derive(Clone, Copy, Debug)]
pub(super) enum Incident {
    Command(&'static str),
    Refused(Option<&'static str>, Refusal),
    Echo(&'static str),
    Replay,
    Stale,
    Undecryptable,
    PlaintextFrame,
}

#[derive(Debug, Default)]
struct Bucket {
    /// When the token bucket is full again.
    full_at: Instant,
    suppressed: u64,
}

/// The buckets by event name and command. A leaf lock.
#[derive(Debug, Default)]
pub(super) struct Audit(Mutex<violet_base::sorted::VecMap<(&'static str, Option<&'static str>), Bucket>>);

impl Audit {
    pub(super) fn log(&self, now: Instant, incident: Incident, source: SocketAddr, outbox: &mut Outbox) {
        let kind @ (name, _) = match incident {
            Incident::Command(command) => ("admin-command", Some(command)),
            Incident::Refused(command, _) => ("access-refused", command),
            Incident::Echo(command) => ("echoed-reply", Some(command)),
            Incident::Replay | Incident::Stale => ("replayed-request", None),
            Incident::Undecryptable => ("decryption-failed", None),
            Incident::PlaintextFrame => ("plaintext-frame", None),
        };
        let suppressed = {
            let mut buckets = self.0.lock();
            let bucket = buckets.entry(kind).or_default();
            if INTERVAL * (BURST - 1) < bucket.full_at.since(now) {
                bucket.suppressed += 1;
                return;
            }
            bucket.full_at = bucket.full_at.max(now) + INTERVAL;
            std::mem::take(&mut bucket.suppressed)
        };
        let mut text = match incident {
            Incident::Command(command) => format!("accepted {command} from {source}"),
            Incident::Refused(command, refusal) => {
                format!("refused {} from {source}: {refusal}", command.unwrap_or("a request"))
            }
            Incident::Echo(command) => {
                format!("dropped {command} from {source}: it is an echo of this node's error reply")
            }
            Incident::Undecryptable => {
                format!("dropped a request from {source}: it has the wrong key or was altered")
            }
            Incident::PlaintextFrame => {
                format!("dropped an unencrypted frame from {source} (peer-encryption=require)")
            }
            Incident::Replay => format!("dropped a replayed or duplicated request from {source}"),
            Incident::Stale => format!(
                "dropped a request from {source}: it was replayed or delayed, or its cookie predates this node's start"
            ),
        };
        if 0 < suppressed {
            text += &format!(" ({suppressed} similar lines suppressed)");
        }
        outbox.say(Level::Warn, name, text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_base::metrics::Metrics;

    #[test]
    fn excess_lines_are_counted_and_do_not_hide_other_kinds() {
        let (audit, mut outbox) = (Audit::default(), Outbox::new(Metrics::default().sheet()));
        let source = SocketAddr::from(([10, 0, 0, 1], 7));
        let refused = Incident::Refused(Some("WIPEOUT"), Refusal::CommandDisabled);
        (0..100).for_each(|_| audit.log(Instant::ZERO, refused, source, &mut outbox));
        assert_eq!(outbox.take_news().len(), BURST as usize);
        audit.log(Instant::ZERO, Incident::Command("WIPEOUT"), source, &mut outbox);
        audit.log(Instant::ZERO + INTERVAL, refused, source, &mut outbox);
        assert_eq!(
            outbox.take_news().into_iter().map(|event| event.text).collect::<Vec<_>>(),
            [
                "accepted WIPEOUT from 10.0.0.1:7",
                "refused WIPEOUT from 10.0.0.1:7: the command is disabled (admin-commands=off, or WIPEOUT in strict mode) (90 similar lines suppressed)"
            ]
        );
    }
}
