//! Piggybacked acknowledgements, which tell a front end that a replica has answered a read directly to the client.
//!
//! They are not urgent, so they travel at the start of the next frame to that member, and get their own frame only if
//! none is sent for a while. On a busy cluster that saves one datagram in four for most reads. The completion of a
//! chained write is reported in the same way, without a version.

use super::super::fields::{Reader, push_u64, push_version};
use crate::ids::{Token, Version};
use crate::time::Duration;

/// The most [`Answered`] entries in one frame.
pub const ANSWERED_MAX: usize = 16;
/// The encoded length of an entry: token, version and delay in microseconds.
const ANSWERED_BYTES: usize = 8 + 16 + 4;

/// A read that was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answered {
    /// The ID of the operation at the node that started it.
    pub token: Token,
    /// Which version the client got.
    pub version: Version,
    /// How long the sender delayed this acknowledgement. It is encoded in microseconds, and saturates at 71 minutes.
    pub held: Duration,
}

impl Answered {
    /// Whether it reports a chained write instead of a read.
    #[must_use]
    #[inline]
    pub fn ends_chain(&self) -> bool {
        self.version == Version::default()
    }
}

/// Appends a list of at most [`ANSWERED_MAX`]; more would be left out.
#[inline]
pub fn push_answered(out: &mut Vec<u8>, answered: impl ExactSizeIterator<Item = Answered>) {
    out.push(answered.len().min(ANSWERED_MAX) as u8);
    for Answered { token, version, held } in answered.take(ANSWERED_MAX) {
        push_u64(out, token);
        push_version(out, version);
        out.extend_from_slice(&u32::try_from(held.as_micros()).unwrap_or(u32::MAX).to_le_bytes());
    }
}

/// Splits a frame body into its piggybacked acknowledgements and the rest; `None` if the list is malformed.
#[must_use]
#[inline]
pub fn split_answered(body: &[u8]) -> Option<(impl Iterator<Item = Answered> + Clone, &[u8])> {
    let mut reader = Reader(body);
    let count = usize::from(reader.u8()?);
    if ANSWERED_MAX < count {
        return None;
    }
    let list = reader.bytes(count * ANSWERED_BYTES)?;
    let read = |bytes: &[u8]| {
        let mut reader = Reader(bytes);
        let (token, version) = (reader.u64()?, reader.version()?);
        Some(Answered { token, version, held: Duration::from_micros(reader.u32()?.into()) })
    };
    Some((list.chunks_exact(ANSWERED_BYTES).filter_map(read), reader.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_come_back_as_they_were_and_cut_ones_are_none() {
        for count in [0, 1, ANSWERED_MAX] {
            let one = |number: u64| Answered {
                token: number,
                version: Version { time: number + 1, writer: number + 2 },
                held: Duration::from_micros(number + 3),
            };
            let list: Vec<Answered> = (0..count as u64).map(one).collect();
            let mut body = Vec::new();
            push_answered(&mut body, list.iter().copied());
            let cut = body.len() - 1;
            assert!(split_answered(&body[..cut]).is_none());
            body.extend_from_slice(b"rest");
            let (read, rest) = split_answered(&body).expect("a list");
            assert_eq!((read.collect::<Vec<_>>(), rest), (list, &b"rest"[..]));
        }
        assert!(split_answered(&[ANSWERED_MAX as u8 + 1; 1_000]).is_none());
    }
}
