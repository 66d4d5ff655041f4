//! The operations that all clients share, and their results.

pub(crate) mod scan_progress;

use std::time::Duration;

use crate::results::{Cas, Item, ItemError, ScanPage, Stored};
use crate::wire::item;

/// An operation to submit. Its key and value are copied.
///
/// `Get`, `Put` and `Remove` also work on a course server while the key and value are within the course limits. `Get` and `Remove`
/// are item commands, and are repeated as plain ones only if a server answers that it takes no items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Command<'a> {
    /// Read this key.
    Get(&'a [u8]),
    /// Store a value.
    Put {
        /// The key.
        key: &'a [u8],
        /// The value.
        value: &'a [u8],
        /// The application-defined version, which the raw format cannot carry.
        version: i32,
    },
    /// Remove this key.
    Remove(&'a [u8]),
    /// Read this key with its token and TTL.
    GetItem(&'a [u8]),
    /// Store an item.
    Set(Entry<'a>),
    /// Store an item if the key does not exist.
    Add(Entry<'a>),
    /// Store an item if the key exists.
    Replace(Entry<'a>),
    /// Store an item if the key still has the given token (compare-and-set).
    Cas {
        /// What to store.
        entry: Entry<'a>,
        /// The expected token, from an earlier read or write.
        token: u64,
    },
    /// Replace only the TTL.
    Touch {
        /// The key.
        key: &'a [u8],
        /// The new TTL; `None` removes the expiry.
        ttl: Option<Duration>,
    },
    /// Add to a decimal number, modulo 2^64.
    Increment(Counter<'a>),
    /// Subtract from a decimal number, stopping at 0.
    Decrement(Counter<'a>),
    /// List one page of keys. It is not ordered with other operations.
    Scan {
        /// What the keys start with.
        prefix: &'a [u8],
        /// The cursor of the previous page; empty for the first.
        cursor: &'a [u8],
    },
    /// Any other item command, such as an append. A success is an [`Output::Item`].
    Item(item::Command<'a>),
    /// Like `Scan`, and asks for [`ScanPage::report`]. Check its `is_incomplete`, which replaces [`ItemError::ScanIncomplete`].
    ScanWithReport {
        /// What the keys start with.
        prefix: &'a [u8],
        /// The cursor of the previous page; empty for the first.
        cursor: &'a [u8],
    },
}

/// An item to store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Entry<'a> {
    /// 1 to 250 bytes.
    pub key: &'a [u8],
    /// Up to 1 MiB.
    pub value: &'a [u8],
    /// See [`Item::flags`].
    pub flags: u32,
    /// Rounded up to whole milliseconds; `None` if the item does not expire.
    pub ttl: Option<Duration>,
}

/// The arguments of an increment or decrement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counter<'a> {
    /// 1 to 250 bytes.
    pub key: &'a [u8],
    /// The amount to add or subtract.
    pub delta: u64,
    /// The value with which a missing key is created; `delta` is not applied to it.
    pub initial: Option<u64>,
    /// The TTL of a key that this creates.
    pub ttl: Option<Duration>,
}

/// The result of a [`Command`] that was answered.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Output {
    /// `Get` found this value.
    Value(Stored),
    /// `Put`, `Remove` or `Touch` changed its key.
    Done,
    /// The key does not exist, and nothing changed.
    NoSuchKey,
    /// `GetItem` found this item.
    Item(Item),
    /// `Set`, `Add`, `Replace` or `Cas` stored its value, which has this token.
    Stored(u64),
    /// The key of an `Add` exists, and nothing changed.
    Exists,
    /// The key of a `Cas` has another token or siblings, and nothing changed.
    Changed,
    /// The new value of a counter.
    Number(u64),
    /// The page of a `Scan`.
    Page(ScanPage),
}

impl Output {
    /// The value that a `Get` found, if any.
    #[must_use]
    pub fn into_value(self) -> Option<Stored> {
        if let Self::Value(stored) = self { Some(stored) } else { None }
    }

    pub(crate) fn into_item(self) -> Option<Item> {
        if let Self::Item(item) = self { Some(item) } else { None }
    }

    pub(crate) fn into_page(self) -> ScanPage {
        let Self::Page(page) = self else { unreachable!("a scan returns a page or fails") };
        page
    }

    /// Turns an unmet condition into its error.
    ///
    /// # Errors
    /// [`ItemError::NoSuchKey`], [`ItemError::Exists`] or [`ItemError::Changed`].
    pub fn applied(self) -> Result<Self, ItemError> {
        match self {
            Self::NoSuchKey => Err(ItemError::NoSuchKey),
            Self::Exists => Err(ItemError::Exists),
            Self::Changed => Err(ItemError::Changed),
            Self::Value(_)
            | Self::Done
            | Self::Item(_)
            | Self::Stored(_)
            | Self::Number(_)
            | Self::Page(_) => Ok(self),
        }
    }

    pub(crate) fn into_token(self) -> Result<u64, ItemError> {
        let Self::Stored(token) = self.applied()? else { unreachable!("a store returns a token") };
        Ok(token)
    }

    pub(crate) fn into_number(self) -> Result<u64, ItemError> {
        let Self::Number(number) = self.applied()? else { unreachable!("a counter returns a number") };
        Ok(number)
    }

    pub(crate) fn into_cas(self) -> Result<Cas, ItemError> {
        match self.into_token() {
            Err(ItemError::Changed) => Ok(Cas::Changed),
            Err(ItemError::NoSuchKey) => Ok(Cas::Missing),
            result => result.map(Cas::Stored),
        }
    }
}
