//! What the overview keeps and shows of a member's state in strict mode.

use serde_json::{Value, json};

use super::{Backups, Strict, sentence};

/// The most voters kept of one report, which is untrusted input. A real register has fewer.
const VOTERS_MAX: usize = 16;

/// A report with its list and its text cut to bounded lengths.
pub(super) fn bounded(mut strict: Strict) -> Strict {
    strict.voters.truncate(VOTERS_MAX);
    if let Some(backups) = &mut strict.backups {
        backups.missing = backups.missing.as_deref().map(sentence);
    }
    strict
}

/// The member's own report, less the figures of its log and its disk.
pub(super) fn to_json(strict: &Strict) -> Value {
    let mut object = json!(strict);
    object["backups"] = strict.backups.as_ref().map(recovery_json).into();
    object
}

fn recovery_json(backups: &Backups) -> Value {
    json!({
        "backups": backups.count,
        "active_members": backups.members,
        "recovering_partitions": backups.recovering,
        "blocked_partitions": backups.blocked,
        "missing": backups.missing,
        "replayed_segments": backups.replayed,
        "segments_to_replay": backups.to_replay,
    })
}
