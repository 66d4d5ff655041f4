//! What strict mode's models are built from: processes, a founding, and values that many states share.

use crate::strict::chains::{Change, Founding, Id, Process};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

/// The first process of a node.
pub fn first_process(id: Id) -> Process {
    Process { incarnation: 10 * id, directory: id, origin: id, starts: 1, intact_since: 1 }
}

/// The next process in the same directory, as `Strict::restore` derives it.
pub fn next_process(earlier: Process, is_intact: bool) -> Process {
    let starts = earlier.starts + 1;
    let intact_since = if is_intact { earlier.intact_since } else { starts };
    Process { incarnation: earlier.incarnation + 1, starts, intact_since, ..earlier }
}

/// A founding whose chain has the first `replicas` members and whose epoch is 1. The first three members vote.
pub fn founding(members: &[Id], replicas: usize) -> Change {
    Change::Found(Founding {
        register: members[0] << 16,
        members: members.iter().map(|id| (*id, (first_process(*id), 0))).collect(),
        voters: members.iter().take(3).map(|id| (*id, first_process(*id).directory)).collect(),
        replicas,
        partitions_log2: 0,
    })
}

/// An immutable value with its hash, so that a step copies and hashes only what it changes.
#[derive(Debug)]
pub struct Shared<T> {
    hash: u64,
    value: Arc<T>,
}

impl<T: Hash> Shared<T> {
    pub fn new(value: T) -> Self {
        let mut hasher = DefaultHasher::new();
        value.hash(&mut hasher);
        Self { hash: hasher.finish(), value: Arc::new(value) }
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self { hash: self.hash, value: Arc::clone(&self.value) }
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.hash);
    }
}

impl<T: PartialEq> PartialEq for Shared<T> {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash && self.value == other.value
    }
}

/// The messages that were ever sent. Delivery does not remove one, so each may arrive late, repeatedly or never.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Network<M>(Vec<Shared<M>>);

impl<M: Hash> Network<M> {
    pub fn new() -> Self {
        Self(Vec::new())
    }

    /// The messages are sorted by hash, so the order of sending does not tell states apart.
    pub fn send(&mut self, message: M) {
        let message = Shared::new(message);
        if let Err(index) = self.0.binary_search_by_key(&message.hash, |sent| sent.hash) {
            self.0.insert(index, message);
        }
    }

    pub fn messages(&self) -> impl Iterator<Item = &M> {
        self.0.iter().map(Deref::deref)
    }

    pub fn retain(&mut self, matters: impl Fn(&M) -> bool) {
        self.0.retain(|message| matters(message));
    }
}
