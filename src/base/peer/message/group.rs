//! The entries of [`Message::Writes`](super::Message::Writes).
//!
//! ```text
//! flags(1) place(1) [session(13)] write ...        zeros may follow the last entry
//! ```

use super::super::fields::{ReadWrite, Reader, push_session, push_write};
use super::Write;
use violet_client::wire::batch::REQUESTS_MAX;
use violet_client::wire::session::SessionId;

const IS_ENTRY: u8 = 1;
const REPLACES: u8 = 2;
const HAS_SESSION: u8 = 4;

/// One write of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupEntry<'a> {
    /// Its index in the group, and its bit in the response.
    pub place: u8,
    /// It replaces or removes a value, and so may use reserved memory.
    pub replaces: bool,
    /// The request's client session.
    pub session: Option<SessionId>,
    /// What to store.
    pub write: Write<'a>,
}

/// A holder's response to one frame of a group, with a bit per [place](GroupEntry::place).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupOutcome {
    /// The writes that it has stored.
    pub applied: u64,
    /// Those among them whose key had a value.
    pub existed: u64,
    /// The writes that it has not stored.
    pub failed: u64,
}

impl<'a> GroupEntry<'a> {
    /// Appends the entry.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        out.extend([
            IS_ENTRY | flag(self.replaces, REPLACES) | flag(self.session.is_some(), HAS_SESSION),
            self.place,
        ]);
        push_session(out, self.session);
        push_write(out, &self.write);
    }

    /// Decodes entries up to the padding or the first invalid one.
    #[inline]
    pub fn decode_all(bytes: &'a [u8]) -> impl Iterator<Item = Self> {
        let mut reader = Reader(bytes);
        let entries = std::iter::from_fn(move || {
            let flags = reader.u8().filter(|flags| flags & IS_ENTRY != 0)?;
            Some(Self {
                place: reader.u8().filter(|place| usize::from(*place) < REQUESTS_MAX)?,
                replaces: flags & REPLACES != 0,
                session: reader.session_if(flags & HAS_SESSION != 0)?,
                write: reader.write()?,
            })
        });
        entries.take(REQUESTS_MAX)
    }
}
