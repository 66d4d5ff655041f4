//! The modes, the operations with their expected outcomes, and the combinations that are refused.

use super::entry::{Delivery, Protocol};
use super::operation::Operation::{self, *};
use super::operation::Outcome::{self, *};
use violet_client::wire::item::{self, Command, Expiry, Verb};
use violet_client::{Format, Status, Value};

/// A cluster's size and settings.
#[derive(Debug)]
pub struct Mode {
    pub nodes: usize,
    /// `name=value` words.
    pub settings: &'static str,
    pub lacks: &'static [Feature],
}

/// What only some modes have.
#[derive(Debug, PartialEq)]
pub enum Feature {
    Siblings,
    LargeValues,
}

/// Makes a test of each mode.
macro_rules! modes {
    ($($name:ident: $nodes:literal, $settings:literal, lacks [$($feature:ident),*];)*) => {$(
        #[test]
        fn $name() {
            super::check(&Mode { nodes: $nodes, settings: $settings, lacks: &[$(Feature::$feature),*] });
        }
    )*};
}

// With four nodes, each key has a node that is no replica.
modes! {
    one_node:             1, "",                                             lacks [];
    one_node_sync_disk:   1, "data=d durability=sync values=disk",  lacks [];
    one_node_disk_values: 1, "data=d durability=buffered values=disk", lacks [];
    one_node_strict:      1, "data=d consistency=strict durability=buffered", lacks [Siblings];
    default_cluster:      4, "",                                             lacks [];
    quorums_and_proxy:    4, "write-rule=quorum read-rule=quorum reply-mode=proxy", lacks [];
    cache:                2, "when-full=evict replicas=1",                   lacks [];
    sync:                 4, "data=d durability=sync",                       lacks [];
    disk_values:          4, "data=d durability=buffered values=disk",       lacks [];
    strict:               4, "data=d consistency=strict durability=buffered", lacks [Siblings];
    strict_sync_disk:     4, "data=d consistency=strict durability=sync values=disk", lacks [Siblings];
    backups:              4, "data=d backups=2 replicas=1",                  lacks [Siblings, LargeValues];
}

/// How a mode refuses an operation, through any entry point.
pub fn refusal_of_mode(mode: &Mode, operation: &Operation) -> Option<Status> {
    let lacks = |feature| mode.lacks.contains(&feature);
    match operation {
        PutSibling(_) | MergeSiblings(_) | GetSiblings if lacks(Feature::Siblings) => {
            Some(Status::UnknownCommand)
        }
        Item(command) if is_large(command.value.bytes) && lacks(Feature::LargeValues) => {
            Some(Status::InvalidValue)
        }
        _ => None,
    }
}

/// How an entry point refuses a step, in any mode.
pub fn refusal_of_protocol(protocol: Protocol, step: &Step) -> Option<Status> {
    let Protocol::Datagram(format, delivery) = protocol else { return None };
    match (&step.operation, &step.outcome) {
        (Put(""), _) if format == Format::Raw => Some(Status::InvalidValue),
        (Put(value), _) if format.value_bytes_max() < value.len() => Some(Status::InvalidValue),
        (Put(_) | PutVersion(_) | Get | GetVersion | Remove, _) => None,
        (Item(command), _) if is_large(command.value.bytes) => Some(Status::InvalidValue),
        (Item(_), FoundItem { value, .. }) if is_large(value.as_bytes()) => Some(Status::InvalidValue),
        (Item(_) | IfUnchanged(_) | GetTtl, _) => None,
        _ if delivery == Delivery::Batched => Some(Status::UnknownCommand),
        _ => None,
    }
}

fn is_large(value: &[u8]) -> bool {
    item::VALUE_BYTES_MAX < value.len()
}

/// Operations on one new key.
pub struct Case {
    pub name: &'static str,
    pub key_bytes: usize,
    pub steps: Vec<Step>,
}

pub struct Step {
    pub operation: Operation,
    pub outcome: Outcome,
}

macro_rules! cases {
    ($($name:literal, key of $key_bytes:literal { $($operation:expr => $outcome:expr,)* })*) => {
        vec![$(Case {
            name: $name,
            key_bytes: $key_bytes,
            steps: vec![$(Step { operation: $operation, outcome: $outcome }),*],
        }),*]
    };
}

/// With `values=disk`, these values are too long to stay in memory.
const A: &str = "the first value of this key";
const B: &str = "another value, which is longer";
const PADDED_TEN: &str = "00000000000000000010";

pub fn cases() -> Vec<Case> {
    use Verb::{Add, Append, Decrement, Increment, Prepend, Replace, Set, Touch};
    let (get, delete) = (Item(Command::default()), write(Verb::Remove, ""));
    let long: &str = "0123456789".repeat(5_901).leak();
    cases! {
        "plain", key of 32 {
            Get => Missing,
            Remove => Missing,
            Put(A) => Done,
            Get => found(A),
            Put(B) => Done,
            Get => found(B),
            Remove => Done,
            Get => Missing,
            Remove => Missing,
            PutVersion(-7) => Done,
            GetVersion => Version(-7),
            Unknown => Refused(Status::UnknownCommand),
        }
        "plain value limits", key of 32 {
            Put("") => Done,
            Get => found(""),
            Put(&long[..10_001]) => Done,
            Put(&long[..15_001]) => Refused(Status::InvalidValue),
            Get => found(&long[..10_001]),
        }
        "missing item", key of 8 {
            get => Missing,
            Item(delete) => Missing,
            Item(write(Replace, A)) => Missing,
            Item(write(Append, A)) => Missing,
            Item(count(Increment, 1)) => Missing,
            Item(expiring(write(Touch, ""), 60)) => Missing,
            Item(Command { initial: Some(0), ..write(Append, A) }) => Done,
            get => item(A, 0),
        }
        "storage commands on a long key", key of 250 {
            Item(flagged(write(Add, A), 3)) => Done,
            Item(write(Add, B)) => Conflict,
            get => item(A, 3),
            Item(flagged(write(Replace, B), 4)) => Done,
            Item(write(Append, ">")) => Done,
            Item(write(Prepend, "<")) => Done,
            get => item(&format!("<{B}>"), 4),
            Item(delete) => Done,
            get => Missing,
            Item(write(Add, "")) => Done,
            get => item("", 0),
        }
        "compare-and-set", key of 32 {
            Item(write(Set, A)) => Done,
            get => item(A, 0),
            IfUnchanged(write(Set, B)) => Done,
            IfUnchanged(write(Set, A)) => Conflict,
            IfUnchanged(delete) => Conflict,
            get => item(B, 0),
            Item(expiring(write(Touch, ""), 60)) => Done,
            IfUnchanged(delete) => Done,
            IfUnchanged(write(Set, A)) => Missing,
        }
        "counters", key of 33 {
            Item(Command { initial: Some(5), ..count(Increment, 1) }) => Number(5),
            Item(count(Increment, 10)) => Number(15),
            Item(count(Increment, u64::MAX)) => Number(14),
            Item(count(Decrement, 20)) => Number(0),
            get => item("0", 0),
            Item(write(Set, A)) => Done,
            Item(count(Increment, 1)) => Conflict,
        }
        "expiry", key of 32 {
            Item(expiring(write(Set, PADDED_TEN), 600)) => Done,
            Item(count(Increment, 1)) => Number(11),
            Item(Command { expiry: Expiry::Keep, ..write(Set, A) }) => Done,
            GetTtl => TtlMinutes(Some(10)),
            Item(write(Touch, "")) => Done,
            GetTtl => TtlMinutes(None),
            Item(expiring(write(Touch, ""), 1)) => Done,
            WaitSeconds(2) => Done,
            get => Missing,
            Get => Missing,
            Remove => Missing,
            Item(write(Add, B)) => Done,
        }
        "plain and item commands on one key", key of 32 {
            Put(PADDED_TEN) => Done,
            get => item(PADDED_TEN, 0),
            IfUnchanged(flagged(expiring(write(Set, A), 60), 9)) => Done,
            Get => found(A),
            GetVersion => Version(9),
            Put(PADDED_TEN) => Done,
            GetTtl => TtlMinutes(None),
            Item(count(Decrement, 1)) => Number(9),
            Remove => Done,
            get => Missing,
        }
        "large item", key of 32 {
            Item(write(Set, &long[..59_001])) => Done,
            get => item(&long[..59_001], 0),
            Get => Refused(Status::InvalidValue),
        }
        "missing siblings", key of 32 {
            GetSiblings => Missing,
        }
        "siblings", key of 32 {
            PutSibling(A) => Done,
            PutSibling(B) => Done,
            GetSiblings => siblings(&[B, A]),
            Get => found(B),
            MergeSiblings("merged") => Done,
            GetSiblings => siblings(&["merged"]),
            Put(A) => Done,
            GetSiblings => siblings(&[A]),
            Remove => Done,
            Get => Missing,
        }
        "siblings and items on one key", key of 32 {
            Item(write(Set, A)) => Done,
            PutSibling("1") => Done,
            GetSiblings => siblings(&["1"]),
            get => item("1", 0),
            IfUnchanged(write(Set, B)) => Conflict,
            Item(count(Increment, 1)) => Conflict,
            Item(write(Set, B)) => Done,
            get => item(B, 0),
        }
    }
}

fn write(verb: Verb, value: &str) -> Command<'_> {
    Command { verb, value: Value { bytes: value.as_bytes(), version: 0 }, ..Command::default() }
}

fn count(verb: Verb, delta: u64) -> Command<'static> {
    Command { verb, delta, ..Command::default() }
}

fn flagged(command: Command<'_>, flags: i32) -> Command<'_> {
    Command { value: Value { version: flags, ..command.value }, ..command }
}

fn expiring(command: Command<'_>, seconds: u64) -> Command<'_> {
    Command { expiry: Expiry::AfterMs(seconds * 1_000), ..command }
}

fn found(value: &str) -> Outcome {
    Found(value.to_owned())
}

fn item(value: &str, flags: i32) -> Outcome {
    FoundItem { value: value.to_owned(), flags }
}

fn siblings(newest_first: &[&str]) -> Outcome {
    Siblings(newest_first.iter().map(ToString::to_string).collect())
}
