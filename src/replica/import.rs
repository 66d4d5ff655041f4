//! Applies the records that `violet-client load` sends.

use super::Replica;
use crate::ids::RequestKey;
use crate::peer::transfer::{self, Copied, Kept};
use crate::peer::{Write, WriteOutcome};

/// Keeps records that a program brings back, unless something newer is here; `false` when the question is another one.
pub fn keep(replica: &Replica, question: &[u8], out: &mut Vec<u8>) -> bool {
    let kept = transfer::stored(question, |copied| {
        let Copied { partition, key, mut version, value, is_set } = *copied;
        // Whoever brings back what was wiped means to.
        version.time = version.time.max(replica.wiped_at() + 1);
        if replica.meta(partition, &key).is_some_and(|meta| version < meta.version) {
            return out.push(Kept::Newer.code());
        }
        let write = Write { key, version, value, is_set, request: RequestKey(0) };
        let has_room = replica.apply(partition, &write, false, false).0 != WriteOutcome::NoSpace;
        out.push(if has_room { Kept::Stored } else { Kept::Refused }.code());
    });
    kept.is_some()
}
