//! The entries of [`Message::Writes`](super::Message::Writes).
//!
//! ```text
//! flags(1) place(1) [session(13)] [fallback(16)] write ...        zeros may follow the last entry
//! ```

use super::super::fields::{ReadWrite, Reader, push_session, push_u64, push_write};
use super::Write;
use crate::ids::MemberId;
use violet_wire::batch::REQUESTS_MAX;
use violet_wire::session::SessionId;

const IS_ENTRY: u8 = 1;
const REPLACES: u8 = 2;
const HAS_SESSION: u8 = 4;
const HAS_FALLBACK: u8 = 8;

/// One write of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupEntry<'a> {
    /// Its index in the group, and its bit in the response.
    pub place: u8,
    /// It replaces or removes a value, and so may use reserved memory.
    pub replaces: bool,
    /// The request's client session.
    pub session: Option<SessionId>,
    /// The fallback replica that must also keep the write as a hint, if any.
    pub fallback: Option<Fallback>,
    /// What to store.
    pub write: Write<'a>,
}

/// A receiver that takes the place of an unavailable replica, and keeps the hint for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fallback {
    /// The fallback replica that keeps the hint.
    pub holder: MemberId,
    /// The unavailable replica.
    pub hint_for: MemberId,
}

/// A holder's response to one frame of a group, with a bit per [place](GroupEntry::place).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupOutcome {
    /// The writes that it has stored.
    pub applied: u64,
    /// The stored writes whose key had a value.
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
            IS_ENTRY
                | flag(self.replaces, REPLACES)
                | flag(self.session.is_some(), HAS_SESSION)
                | flag(self.fallback.is_some(), HAS_FALLBACK),
            self.place,
        ]);
        push_session(out, self.session);
        if let Some(Fallback { holder, hint_for }) = self.fallback {
            push_u64(out, holder.0);
            push_u64(out, hint_for.0);
        }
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
                fallback: match flags & HAS_FALLBACK {
                    0 => None,
                    _ => {
                        Some(Fallback { holder: MemberId(reader.u64()?), hint_for: MemberId(reader.u64()?) })
                    }
                },
                write: reader.write()?,
            })
        });
        entries.take(REQUESTS_MAX)
    }
}
