//! State that is logged in an [`Entry::Receipts`] without being a receipt.
//!
//! An older release refuses a log with a new kind of entry, but ignores what follows a receipt note. So each annex starts with
//! the note that changes nothing. A tag follows, whose first byte is not zero and so cannot be padding, and then the state in
//! `postcard`'s encoding.

use crate::log::Entry;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The receipt note that raises no receipt.
const EMPTY_NOTE: [u8; 2] = [3, 0];

/// The kinds of annex.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Annex {
    /// The retention windows of all absent members. It replaces the earlier ones.
    Windows,
    /// A [page](super::retained::Page) of retained tombstones.
    RetainedTombstones,
    /// Where `load` has brought in old versions.
    Loads,
}

impl Annex {
    /// All kinds.
    pub const ALL: [Self; 3] = [Self::Windows, Self::RetainedTombstones, Self::Loads];

    /// No tag is a prefix of another.
    fn tag(self) -> &'static [u8] {
        match self {
            Self::Windows => &[1, 0],
            Self::RetainedTombstones => &[1, 1],
            Self::Loads => &[2],
        }
    }

    /// The note of an entry with this state.
    #[must_use]
    pub fn encode(self, state: &impl Serialize) -> Vec<u8> {
        postcard::to_extend(state, [&EMPTY_NOTE, self.tag()].concat()).expect("a vector takes any length")
    }

    /// The state in an entry; `None` unless that is an annex of this kind.
    #[must_use]
    pub fn decode<T: DeserializeOwned>(self, entry: &Entry<'_>) -> Option<T> {
        let Entry::Receipts { note } = entry else { return None };
        postcard::from_bytes(note.strip_prefix(&EMPTY_NOTE)?.strip_prefix(self.tag())?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_its_stored_bytes_and_reads_as_no_other() {
        let notes = Annex::ALL.map(|annex| annex.encode(&7_u8));
        assert_eq!(notes, [&[3, 0, 1, 0, 7][..], &[3, 0, 1, 1, 7], &[3, 0, 2, 7]]);
        for (written, note) in Annex::ALL.into_iter().zip(&notes) {
            let padded = [note, &[0; 3][..]].concat();
            for read in Annex::ALL {
                assert_eq!(
                    read.decode(&Entry::Receipts { note: &padded }),
                    (read == written).then_some(7_u8)
                );
            }
        }
    }
}
