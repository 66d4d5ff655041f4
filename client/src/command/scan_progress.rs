//! The state of a scan, for the blocking and the asynchronous client. No I/O.

use std::net::SocketAddr;

use super::{Command, Output};
use crate::results::ItemError;

/// What a scan keeps between its pages.
#[derive(Debug)]
pub(crate) struct Progress {
    prefix: Vec<u8>,
    /// `None` after the last page.
    pub(crate) cursor: Option<Vec<u8>>,
    unreachable: Vec<SocketAddr>,
    lacks_report: bool,
}

impl Progress {
    pub(crate) fn new(prefix: &[u8]) -> Self {
        Self { prefix: prefix.into(), cursor: Some(Vec::new()), unreachable: Vec::new(), lacks_report: false }
    }

    pub(crate) fn next_command(&self) -> Option<Command<'_>> {
        Some(Command::ScanWithReport { prefix: &self.prefix, cursor: self.cursor.as_ref()? })
    }

    /// Takes the output of [`Self::next_command`], and returns its keys. An error leaves the cursor unchanged.
    pub(crate) fn advance(&mut self, output: Output) -> Result<Vec<Vec<u8>>, ItemError> {
        let page = output.into_page();
        self.lacks_report |= page.report.is_none();
        let report = page.report.unwrap_or_default();
        self.unreachable.extend(report.unreachable);
        self.unreachable.sort_unstable();
        self.unreachable.dedup();
        if report.is_incomplete {
            return Err(ItemError::ScanIncomplete);
        }
        self.cursor = Some(page.cursor).filter(|cursor| !cursor.is_empty());
        Ok(page.keys)
    }

    pub(crate) fn unreachable(&self) -> Option<&[SocketAddr]> {
        (!self.lacks_report || !self.unreachable.is_empty()).then_some(&self.unreachable)
    }
}
