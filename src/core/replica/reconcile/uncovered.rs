//! Asks a reference node about the local values that its listing lacks and that no receipt covers.
//!
//! Invariant: such a value is dropped only if the reference node has a newer record of its key, or has
//! [retained](violet_store::storage::retained) a newer tombstone that was collected after the value arrived here.

use super::Local;
use crate::replica::Replica;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use violet_base::ids::Version;
use violet_store::storage::retained::Collected;
use violet_wire::Key;

/// The first byte of the bulk request. The keys follow in `postcard`'s encoding.
const LOOK_UP: u8 = 43;
/// The most keys in one request.
const KEYS_MAX: usize = 1_024;

/// What a reference node knows of one key.
#[derive(Debug, Serialize, Deserialize)]
struct Answer {
    /// The version time of its tombstone or expiring item, which may be gone before the asker copies it; otherwise 0.
    time: u64,
    is_tombstone: bool,
    retained: Collected,
}

/// The values to ask about, each with its partition.
#[derive(Debug, Default)]
pub(super) struct Uncovered(VecDeque<(u16, Key, Version)>);

impl Uncovered {
    pub(super) fn push(&mut self, partition: u16, key: Key, version: Version) {
        self.0.push_back((partition, key, version));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn fills_request(&self) -> bool {
        KEYS_MAX <= self.0.len()
    }

    pub(super) fn request(&self) -> Vec<u8> {
        let keys: Vec<&[u8]> = self.0.iter().take(KEYS_MAX).map(|(_, key, _)| key.as_bytes()).collect();
        postcard::to_extend(&keys, vec![LOOK_UP]).expect("a vector takes any length")
    }

    /// Drops the values that a response shows to be obsolete, and returns their number; `None` if the response is invalid.
    pub(super) fn on_response(&mut self, local: &Local, response: &[u8]) -> Option<u64> {
        let answers: Vec<Answer> = postcard::from_bytes(response).ok()?;
        (1..=self.0.len()).contains(&answers.len()).then_some(())?;
        let mut dropped = 0;
        for ((partition, key, version), answer) in self.0.drain(..answers.len()).zip(answers) {
            // A copy that serves reads must not miss a key that exists.
            let is_replaced =
                version.time < answer.time && (answer.is_tombstone || !local.states.is_current(partition));
            let was_deleted = version.time < answer.retained.time
                && !local.replica.receipts.may_have_loaded_since(partition, &key, answer.retained.at);
            if is_replaced || was_deleted {
                local.replica.prune_record(partition, &key, version);
                local.replica.hints.roll_back(&key, version);
                dropped += 1;
            }
        }
        Some(dropped)
    }
}

/// Answers a lookup request on the reference node; `None` for any other request.
pub fn look_up(replica: &Replica, partition_of: impl Fn(&[u8]) -> u16, request: &[u8]) -> Option<Vec<u8>> {
    let keys: Vec<&[u8]> = postcard::from_bytes(request.strip_prefix(&[LOOK_UP])?).ok()?;
    let answer = |key: &[u8]| {
        // The engine is read first, because tombstones move from there to the table.
        let meta = replica.meta(partition_of(key), &Key::parse(key).ok()?);
        let short_lived = meta.filter(|meta| meta.removed || meta.expires_at != 0);
        let (time, is_tombstone) = short_lived.map_or((0, false), |meta| (meta.version.time, meta.removed));
        // A key that has a value again may have been loaded.
        let retained = if meta.is_none() { replica.retained.of(key) } else { Collected::default() };
        Some(Answer { time, is_tombstone, retained })
    };
    let answers: Vec<Answer> = keys.into_iter().take(KEYS_MAX).map(answer).collect::<Option<_>>()?;
    postcard::to_extend(&answers, Vec::new()).ok()
}
