//! The ways in which a stage can end without passing.

use crate::session::watch::BadReply;

/// Why a stage did not pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// A server did what it must not.
    Fail(String),
    /// A server sent this invalid reply. The text says to which request.
    BadReply(String, Box<BadReply>),
    /// Requests timed out repeatedly or a precondition failed, so nothing can be said.
    Undecided(String),
    /// The stage cannot or shall not be run here.
    Skip(String),
}

impl Finding {
    /// Skips a stage because its setup failed.
    pub fn skip(error: impl std::fmt::Display) -> Self {
        Self::Skip(format!("{error:#}"))
    }

    /// Prefixes a failure with its circumstances.
    pub fn during(self, circumstances: &str) -> Self {
        match self {
            Self::Fail(text) => Self::Fail(format!("{circumstances}: {text}")),
            Self::BadReply(..) | Self::Undecided(_) | Self::Skip(_) => self,
        }
    }
}

/// An error of the test client itself says nothing about the servers.
impl From<anyhow::Error> for Finding {
    fn from(error: anyhow::Error) -> Self {
        Self::Undecided(format!("{error:#}"))
    }
}

/// What a stage returns.
pub type StageResult = Result<(), Finding>;

/// Ends a stage as failed.
pub fn fail<T>(text: impl Into<String>) -> Result<T, Finding> {
    Err(Finding::Fail(text.into()))
}

/// Marks a step that only prepares a stage. Its failure says nothing about the stage's subject, and is left to `stage`.
pub fn precondition<T>(stage: &str, step: Result<T, Finding>) -> Result<T, Finding> {
    step.map_err(|finding| match finding {
        Finding::Fail(text) => Finding::Undecided(format!(
            "precondition failed, so this stage tested nothing; see the stages up to {stage}\n{text}"
        )),
        Finding::BadReply(..) | Finding::Undecided(_) | Finding::Skip(_) => finding,
    })
}
