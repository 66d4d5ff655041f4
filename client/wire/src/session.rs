//! Session IDs: request IDs that acknowledge earlier replies (RIFL, Lee et al. 2015).
//!
//! ```text
//! f5 56 53  session(7) sequence(4) lag(2)      big endian
//! ```
//!
//! The client declares that it will never retry a request numbered below `sequence - lag`. A node then frees those
//! completion records at once instead of after the reply window, and drops delayed copies of those requests. There is no
//! handshake, and a server without sessions sees an ordinary unique ID.

use super::MessageId;

/// The prefix of a session ID. Course IDs start with an IPv4 address, and as such this lies in a reserved range.
const MAGIC: u128 = 0xf5_5653;
const SESSION_MASK: u64 = (1 << 56) - 1;
/// Clients should set these bits in [`SessionId::session`]. They form an invalid protobuf wire type, so a raw
/// request can never parse as an envelope, and format detection ends at once.
pub const NOT_PROTOBUF: u64 = 6 << 24;

/// The fields of a session request's ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionId {
    /// Chosen at random by the client. Only the low 56 bits are sent.
    pub session: u64,
    /// Counts the session's requests. The client starts a new session before it wraps.
    pub sequence: u32,
    /// The distance to the oldest request that may still be retried; 0 if that is this one.
    pub lag: u16,
}

impl SessionId {
    /// Parses an ID; `None` if it belongs to no session.
    #[inline]
    #[must_use]
    pub fn of(id: MessageId) -> Option<Self> {
        let bits = u128::from_be_bytes(id.0);
        (bits >> 104 == MAGIC).then_some(Self {
            session: (bits >> 48) as u64 & SESSION_MASK,
            sequence: (bits >> 16) as u32,
            lag: bits as u16,
        })
    }

    /// The ID on the wire.
    #[inline]
    #[must_use]
    pub fn encode(self) -> MessageId {
        let session = u128::from(self.session & SESSION_MASK);
        MessageId(
            (MAGIC << 104 | session << 48 | u128::from(self.sequence) << 16 | u128::from(self.lag))
                .to_be_bytes(),
        )
    }

    /// The lowest sequence number that the client may still retry.
    #[inline]
    #[must_use]
    pub fn first_incomplete(self) -> u32 {
        self.sequence.saturating_sub(self.lag.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_is_fixed() {
        let id = SessionId { session: 0x01_0203_0405_0607, sequence: 9, lag: 2 };
        assert_eq!(format!("{:?}", id.encode()), "f5565301020304050607000000090002");
        assert_eq!((SessionId::of(id.encode()), id.first_incomplete()), (Some(id), 7));
        assert_eq!(SessionId { lag: 10, ..id }.first_incomplete(), 0);
        assert_eq!(SessionId::of(MessageId([0xf5; 16])), None);
    }
}
