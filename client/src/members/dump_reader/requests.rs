//! The bulk requests that read one member's copies, and the checks of their responses.

use std::io;
use std::net::SocketAddr;

use crate::members::import::{self, NodeStatus, STATUS};
use crate::members::paging::{Page, PageRequest, Summary};
use crate::members::questions::{self, Copied, Listed, Request};
use crate::members::strict::Ask;
use violet_wire::Key;

/// Keys per request for records.
const FETCH_KEYS_MAX: usize = 512;

/// A partition and some of its leaves, one bit each.
pub(super) type Range = (u16, u32);

/// One member, and the way to ask it.
pub struct Member<'a> {
    /// Sends a request. Its errors name the member.
    pub ask: Ask<'a>,
    /// The member's address.
    pub address: SocketAddr,
}

impl std::fmt::Debug for Member<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Member").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Member<'_> {
    /// One summary per partition.
    ///
    /// # Errors
    /// The request fails, or the response is malformed.
    pub fn summaries(&mut self, partitions: &[u16]) -> io::Result<Vec<Summary>> {
        let response = self.ask(&Summary::request(partitions))?;
        self.valid(Summary::decode_all(&response).filter(|summaries| summaries.len() == partitions.len()))
    }

    /// Visits the values and tombstones that the member holds for these keys.
    ///
    /// # Errors
    /// A request fails, or a response is malformed.
    pub fn fetch(&mut self, mut keys: &[(u16, Key)], mut visit: impl FnMut(&Copied<'_>)) -> io::Result<()> {
        while !keys.is_empty() {
            let (requested, mut request) = (keys.len().min(FETCH_KEYS_MAX), Vec::new());
            Request::Records(keys[..requested].to_vec()).encode(&mut request);
            let finished = questions::records(&self.ask(&request)?, &mut visit);
            keys = &keys[self.valid(finished.filter(|finished| (1..=requested).contains(finished)))?..];
        }
        Ok(())
    }

    /// The version time up to which a key that the member's complete copies lack may have been deleted. It is
    /// no later than the departure of a member that has not synced since, whose writes no other member may have seen.
    pub(super) fn forgotten_until(&mut self) -> io::Result<u64> {
        let response = self.ask(&STATUS)?;
        let deleted_until = self.valid(import::deleted_until(&response))?;
        Ok(deleted_until.max(self.valid(NodeStatus::decode(&response))?.wiped_at))
    }

    /// Visits every record in the ranges at least once. It fails unless the copies stay complete.
    pub(super) fn scan(&mut self, ranges: &[Range], mut visit: impl FnMut(&Copied<'_>)) -> io::Result<()> {
        let request = PageRequest { with_values: true, cursor: 0, ranges: ranges.to_vec() };
        self.pages(request, true, |body| questions::records(body, &mut visit))
    }

    /// Visits every key in the ranges at least once.
    pub(super) fn list(
        &mut self,
        ranges: &[Range],
        must_be_complete: bool,
        mut visit: impl FnMut(&Listed),
    ) -> io::Result<()> {
        let request = PageRequest { with_values: false, cursor: 0, ranges: ranges.to_vec() };
        self.pages(request, must_be_complete, |body| {
            let (finished, keys) = questions::keys(body)?;
            keys.iter().for_each(&mut visit);
            Some(finished)
        })
    }

    fn pages(
        &mut self,
        mut request: PageRequest,
        must_be_complete: bool,
        mut decode: impl FnMut(&[u8]) -> Option<usize>,
    ) -> io::Result<()> {
        while !request.ranges.is_empty() {
            let response = self.ask(&request.encode())?;
            let page = self.valid(Page::decode(&response))?;
            if must_be_complete && !page.is_complete {
                return Err(self.error("its copy of a partition is no longer complete"));
            }
            let finished =
                self.valid(decode(page.body).filter(|finished| *finished <= request.ranges.len()))?;
            request.ranges.drain(..finished);
            request.cursor = page.cursor;
        }
        Ok(())
    }

    fn ask(&mut self, request: &[u8]) -> io::Result<Vec<u8>> {
        (self.ask)(self.address, request)
    }

    fn valid<T>(&self, decoded: Option<T>) -> io::Result<T> {
        decoded.ok_or_else(|| self.error("it sent a malformed response"))
    }

    fn error(&self, problem: &str) -> io::Error {
        io::Error::other(format!("{}: {problem}", self.address))
    }
}
