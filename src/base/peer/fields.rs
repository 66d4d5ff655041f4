//! Codecs for the fields that only peer frames have. The shared ones are in [`violet_wire::bulk::fields`].

use super::message::Write;
use crate::ids::{Form, RequestKey};
pub(super) use violet_wire::bulk::fields::{
    Reader, push_address, push_content, push_key, push_members, push_u64, push_value, push_version,
};
use violet_wire::session::SessionId;

pub(super) fn push_write(out: &mut Vec<u8>, write: &Write<'_>) {
    push_version(out, write.version);
    push_request(out, &write.request);
    push_key(out, &write.key);
    push_content(out, write.value, write.form.is_set_or_item());
}

pub(super) fn push_request(out: &mut Vec<u8>, request: &RequestKey) {
    out.extend_from_slice(&request.0.to_le_bytes());
}

/// Appends a session ID as 13 bytes, or nothing for `None`.
#[inline]
pub(super) fn push_session(out: &mut Vec<u8>, id: Option<SessionId>) {
    if let Some(SessionId { session, sequence, lag }) = id {
        out.extend_from_slice(&session.to_le_bytes()[..7]);
        out.extend_from_slice(&sequence.to_le_bytes());
        out.extend_from_slice(&lag.to_le_bytes());
    }
}

/// Decodes the fields of this module.
pub(super) trait ReadWrite<'a> {
    fn write(&mut self) -> Option<Write<'a>>;
    fn request(&mut self) -> Option<RequestKey>;
    fn session_if(&mut self, is_present: bool) -> Option<Option<SessionId>>;
}

impl<'a> ReadWrite<'a> for Reader<'a> {
    #[inline(always)]
    fn write(&mut self) -> Option<Write<'a>> {
        let version = self.version()?;
        let request = self.request()?;
        let key = self.key()?;
        let (value, is_structured) = self.content()?;
        let form = Form::of(is_structured, value);
        Some(Write { key, version, value, form, request })
    }

    fn request(&mut self) -> Option<RequestKey> {
        self.take().map(|bytes| RequestKey(u128::from_le_bytes(*bytes)))
    }

    #[inline]
    fn session_if(&mut self, is_present: bool) -> Option<Option<SessionId>> {
        if !is_present {
            return Some(None);
        }
        let mut session = [0; 8];
        session[..7].copy_from_slice(self.take::<7>()?);
        Some(Some(SessionId {
            session: u64::from_le_bytes(session),
            sequence: self.u32()?,
            lag: self.u16()?,
        }))
    }
}
