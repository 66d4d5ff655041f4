//! Operations and their outcomes, independent of any protocol.

use violet_client::wire::item::{Command, key_of};
use violet_client::{Key, Status};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Operation {
    Put(&'static str),
    Get,
    Remove,
    /// A PUT with this client version, and a GET for it.
    PutVersion(i32),
    GetVersion,
    /// A write with an empty context.
    PutSibling(&'static str),
    /// A write with the context of the last `GetSiblings`.
    MergeSiblings(&'static str),
    GetSiblings,
    Item(Command<'static>),
    /// An item command with the token of the last item read.
    IfUnchanged(Command<'static>),
    GetTtl,
    /// A command number that no release knows.
    Unknown,
    /// Only lets time pass.
    WaitSeconds(u64),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Done,
    Missing,
    Conflict,
    Found(String),
    FoundItem {
        value: String,
        flags: i32,
    },
    Version(i32),
    Number(u64),
    /// Rounded up.
    TtlMinutes(Option<u64>),
    Siblings(Vec<String>),
    Refused(Status),
    /// A reply that the protocol does not allow for the request.
    Invalid(String),
}

/// A key, and what its client remembers from reading it.
#[derive(Debug, Default)]
pub struct Subject {
    pub name: String,
    pub token: u64,
    pub context: Vec<u8>,
}

impl Subject {
    pub fn key(&self) -> Key {
        key_of(self.name.as_bytes()).unwrap()
    }

    /// The item command that an operation stands for, if any.
    pub fn command(&self, operation: Operation) -> Option<Command<'_>> {
        let name = self.name.as_bytes();
        match operation {
            Operation::Item(command) => Some(Command { name, ..command }),
            Operation::IfUnchanged(command) => Some(Command { name, token: self.token, ..command }),
            Operation::GetTtl => Some(Command { name, ..Command::default() }),
            _ => None,
        }
    }
}

pub fn text_of(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
