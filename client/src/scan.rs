//! Lists keys by prefix with the blocking [`Client`], and keeps the state of a scan for all clients.

use std::net::SocketAddr;

use crate::blocking::Client;
use crate::command::{Command, Output};
use crate::results::ItemError;

/// The iterator of [`Client::scan`]. It ends after an error.
#[derive(Debug)]
#[must_use = "a scan sends nothing until it is iterated"]
pub struct Scan<'a> {
    client: &'a mut Client,
    progress: Progress,
    keys: std::vec::IntoIter<Vec<u8>>,
}

impl Client {
    /// Yields every key with this prefix that exists throughout the scan, or an error. Keys come in no particular order, and one
    /// can come twice. The deadline applies to each page. To use the client between pages, [execute](Self::execute) [`Command::Scan`].
    pub fn scan(&mut self, prefix: &[u8]) -> Scan<'_> {
        Scan { client: self, progress: Progress::new(prefix), keys: Vec::new().into_iter() }
    }
}

impl Scan<'_> {
    /// The members that the pages so far could not reach. If they are running behind a network partition, they may have further
    /// keys. `None` if that is unknown, because a node of an earlier release has answered. Iterate with `by_ref` to call it afterwards.
    #[must_use]
    pub fn unreachable(&self) -> Option<&[SocketAddr]> {
        self.progress.unreachable()
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<Vec<u8>, ItemError>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.keys.as_slice().is_empty() {
            let output = self.client.execute(self.progress.next_command()?);
            match output.and_then(|output| self.progress.advance(output)) {
                Ok(keys) => self.keys = keys.into_iter(),
                Err(error) => {
                    self.progress.cursor = None;
                    return Some(Err(error));
                }
            }
        }
        self.keys.next().map(Ok)
    }
}

/// What a scan keeps between its pages.
#[derive(Debug)]
pub(crate) struct Progress {
    prefix: Vec<u8>,
    /// `None` after the last page.
    cursor: Option<Vec<u8>>,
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

    /// Takes the output of that command, and returns its keys. An error leaves the cursor unchanged.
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
