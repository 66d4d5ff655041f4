//! Lists keys by prefix with the blocking [`Client`].

use std::net::SocketAddr;

use crate::blocking::Client;
use crate::command::scan_progress::Progress;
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
    /// can come twice. The deadline applies to each page. To use the client between pages, [execute](Self::execute) [`crate::Command::Scan`].
    pub fn scan(&mut self, prefix: &[u8]) -> Scan<'_> {
        Scan { client: self, progress: Progress::new(prefix), keys: Vec::new().into_iter() }
    }
}

impl Scan<'_> {
    /// The members that the pages so far could not reach. If they are running behind a network partition, they may have further
    /// keys. `None` if a page had no such report. Iterate with `by_ref` to call it afterwards.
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

    /// The lower bound is the number of keys that need no further request.
    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.keys.len(), None)
    }
}
