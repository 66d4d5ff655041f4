//! The lease state of an item, which is stored in the spare bits of its compare-and-set token.
//!
//! ```text
//! marker(8) stale(1) leased(1) chosen(1) id(53)        in bits; a token without such state is only its ID
//! ```
//!
//! Any new value clears the state.
//!
//! The ID is 53 bits of the hash of the request that wrote the value. A retry can therefore be answered without a
//! stored token, and JavaScript and PHP keep it exact. It is not the record's version, because a touch changes that and
//! must keep the token. The meta protocol shows only 32 bits, because meta-memcache drops a larger token and then
//! writes unconditionally.

use super::numbers::short_token;

/// The greatest token that a client may choose.
pub const ID_MAX: u64 = (1 << 53) - 1;
/// The top byte of a token with lease state. It takes a whole byte, because a loaded dump may have tokens of any length.
const MARKER: u64 = 0xf5;
const MARKER_SHIFT: u32 = 56;
const STALE: u64 = 1 << 55;
const LEASED: u64 = 1 << 54;
const CHOSEN: u64 = 1 << 53;

/// A decoded token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ItemToken {
    /// What compare-and-set compares.
    pub id: u64,
    /// The value was invalidated.
    pub is_stale: bool,
    /// A client has won the right to compute the next value.
    pub is_leased: bool,
    /// A client has chosen the ID, so IDs are ordered and have no short form.
    pub is_chosen: bool,
}

impl ItemToken {
    /// Decodes the stored form.
    #[must_use]
    #[inline]
    pub fn decode(stored: u64) -> Self {
        if stored >> MARKER_SHIFT != MARKER {
            return Self { id: stored, ..Self::default() };
        }
        let has = |flag| stored & flag != 0;
        Self { id: stored & ID_MAX, is_stale: has(STALE), is_leased: has(LEASED), is_chosen: has(CHOSEN) }
    }

    /// The stored form.
    #[must_use]
    pub fn encode(self) -> u64 {
        let bit = |is_set, flag| if is_set { flag } else { 0 };
        match bit(self.is_stale, STALE) | bit(self.is_leased, LEASED) | bit(self.is_chosen, CHOSEN) {
            0 => self.id,
            flags => MARKER << MARKER_SHIFT | flags | self.id & ID_MAX,
        }
    }

    /// Whether a client's token is a form of this one.
    #[must_use]
    pub fn matches(self, given: u64) -> bool {
        Self::decode(given).id == self.id || given == self.for_meta()
    }

    /// Whether the next meta read wins the lease.
    #[must_use]
    #[inline]
    pub fn offers_lease(self) -> bool {
        self.is_stale && !self.is_leased
    }

    /// What the meta protocol shows.
    #[must_use]
    pub fn for_meta(self) -> u64 {
        if self.is_chosen { self.id } else { short_token(self.id) }
    }

    /// The token that the text and binary protocols show. With lease state, it is that of the meta protocol.
    #[must_use]
    #[inline]
    pub fn for_text(self) -> u64 {
        if self.is_stale || self.is_leased { self.for_meta() } else { self.id }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_changes_no_comparison() {
        let id = 7 << 32 | 5;
        let leased = ItemToken { id, is_leased: true, ..ItemToken::default() };
        assert_eq!((leased.encode(), ItemToken::decode(leased.encode())), (0xf540_0007_0000_0005, leased));
        assert_eq!([id, 5, leased.encode(), id + 1].map(|it| leased.matches(it)), [true, true, true, false]);
        assert_eq!(leased.for_text(), short_token(leased.encode()));
        assert!(!ItemToken { is_chosen: true, ..leased }.matches(5));
        assert_eq!(ItemToken::decode(u64::MAX), ItemToken { id: u64::MAX, ..ItemToken::default() });
    }
}
