//! Lists keys by prefix with the blocking [`Client`].

use crate::blocking::Client;
use crate::command::Command;
use crate::results::ItemError;

/// The iterator of [`Client::scan`]. It ends after an error.
#[derive(Debug)]
#[must_use = "a scan sends nothing until it is iterated"]
pub struct Scan<'a> {
    client: &'a mut Client,
    prefix: Vec<u8>,
    /// `None` after the last page.
    cursor: Option<Vec<u8>>,
    keys: std::vec::IntoIter<Vec<u8>>,
}

impl Client {
    /// Yields every key with this prefix that exists throughout the scan, or an error. Keys come in no particular order, and one
    /// can come twice. The deadline applies to each page. To use the client between pages, [execute](Self::execute) [`Command::Scan`].
    pub fn scan(&mut self, prefix: &[u8]) -> Scan<'_> {
        Scan { client: self, prefix: prefix.into(), cursor: Some(Vec::new()), keys: Vec::new().into_iter() }
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<Vec<u8>, ItemError>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.keys.as_slice().is_empty() {
            let cursor = self.cursor.take()?;
            let page = match self.client.execute(Command::Scan { prefix: &self.prefix, cursor: &cursor }) {
                Ok(output) => output.into_page(),
                Err(error) => return Some(Err(error)),
            };
            self.cursor = Some(page.cursor).filter(|cursor| !cursor.is_empty());
            self.keys = page.keys.into_iter();
        }
        self.keys.next().map(Ok)
    }
}
