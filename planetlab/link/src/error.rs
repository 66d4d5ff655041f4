//! The error type of this crate.

use std::fmt;

/// Why a command, setting or scenario was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The input is invalid. The message names the offending word and the allowed values.
    #[error("{0}")]
    Invalid(String),
    /// The network's table of changes is full at this size.
    #[error("reached the limit of {0} active changes; clear them with 'reset'")]
    TooManyChanges(usize),
}

impl Error {
    /// Prefixes a parse error with its location in the input.
    pub(crate) fn at(self, location: impl fmt::Display) -> Self {
        Self::Invalid(format!("{location}: {self}"))
    }
}

/// Lets callers whose errors are strings use `?`.
impl From<Error> for String {
    fn from(error: Error) -> Self {
        error.to_string()
    }
}

/// Formats an [`Error::Invalid`].
macro_rules! invalid {
    ($($arguments:tt)*) => { $crate::Error::Invalid(format!($($arguments)*)) };
}
pub(crate) use invalid;
