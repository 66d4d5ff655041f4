//! A bulk connection to one node, with the fallbacks for legacy nodes (up to early 0.1.0).

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use violet_client::Key;
use violet_client::members::Generation;
use violet_client::members::conversation::LARGE_FRAME_BYTES_MAX;
use violet_client::members::import::{self, NodeStatus, Outcome, STATUS};
use violet_client::members::item;
use violet_client::members::line::{Credential, Line};
use violet_client::members::paging::{LEGACY_LEAF_KEYS_MAX, Page, PageRequest, Summary};
use violet_client::members::questions::{self, Copied, DIGEST_LEAVES, Kept, Listed, Request, TIME};
use violet_client::members::room::{Demand, Room};
use violet_client::members::strict::{self, Receipt};

/// Keys per request for records.
const FETCH_KEYS_MAX: usize = 512;
/// An import request takes no further record at this size, so the largest record still fits into the frame.
const IMPORT_BYTES: usize = 128 * 1024;
const _: () = assert!(IMPORT_BYTES + item::BYTES_MAX + 1_024 <= LARGE_FRAME_BYTES_MAX);

/// A partition and some of its leaves, one bit each.
pub type Range = (u16, u32);

/// Which copies of a partition may be read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Trust {
    CompleteOnly,
    /// For partitions that are already reported as unread: some of their keys are better than none.
    Any,
}

/// An authenticated connection. Drop it after an error.
pub struct Connection {
    line: Line,
    pub is_legacy: bool,
    pub is_strict: bool,
    pub is_cache: bool,
}

impl Connection {
    /// Connects and finds out which requests the node knows.
    pub fn open(node: SocketAddr, credential: &Credential) -> io::Result<Self> {
        // A node also hangs up on a wrong key or too many connections. `TIME`, which all releases know, rules those out.
        let open = || Line::connect(node, credential).and_then(|mut line| line.ask(&TIME).map(|_| line));
        let mut line = open()?;
        match line.ask(&STATUS) {
            Ok(status) => Ok(Self {
                line,
                is_legacy: false,
                is_strict: strict::is_strict(&status),
                is_cache: import::is_cache(&status),
            }),
            Err(error) if error.kind() == ErrorKind::ConnectionReset && !line.is_encrypted() => {
                Ok(Self { line: open()?, is_legacy: true, is_strict: false, is_cache: false })
            }
            Err(error) => Err(error),
        }
    }

    /// The generation of the node's process.
    pub fn generation(&self) -> Generation {
        self.line.generation()
    }

    /// The node's status. A legacy node reports only the time of its last write.
    pub fn status(&mut self) -> io::Result<NodeStatus> {
        if self.is_legacy {
            let time = u64::from_le_bytes(*valid(self.line.ask(&TIME)?.first_chunk())?);
            return Ok(NodeStatus { time, ..NodeStatus::default() });
        }
        valid(NodeStatus::decode(&self.line.ask(&STATUS)?))
    }

    /// One summary per partition. A legacy node reports only the digests.
    pub fn summaries(&mut self, partitions: &[u16]) -> io::Result<Vec<Summary>> {
        let summaries = if self.is_legacy {
            let digests = valid(questions::digests(&self.ask(&Request::Digests(partitions.to_vec()))?))?;
            digests.into_iter().map(|leaves| Summary { is_complete: false, records: 0, leaves }).collect()
        } else {
            valid(Summary::decode_all(&self.line.ask(&Summary::request(partitions))?))?
        };
        valid((summaries.len() == partitions.len()).then_some(summaries))
    }

    /// Visits every record in the ranges at least once.
    pub fn scan(
        &mut self,
        ranges: &[Range],
        trust: Trust,
        mut visit: impl FnMut(&Copied<'_>),
    ) -> io::Result<()> {
        if self.is_legacy {
            let mut keys = Vec::new();
            self.list(ranges, trust, |listed| keys.push((listed.partition, listed.key)))?;
            return self.fetch(&keys, visit);
        }
        let request = PageRequest { with_values: true, cursor: 0, ranges: ranges.to_vec() };
        self.pages(request, trust, |body| questions::records(body, &mut visit))
    }

    /// Visits every key in the ranges at least once.
    pub fn list(&mut self, ranges: &[Range], trust: Trust, mut visit: impl FnMut(&Listed)) -> io::Result<()> {
        if self.is_legacy {
            return self.list_legacy(ranges, trust, visit);
        }
        let request = PageRequest { with_values: false, cursor: 0, ranges: ranges.to_vec() };
        self.pages(request, trust, |body| {
            let (finished, keys) = questions::keys(body)?;
            keys.iter().for_each(&mut visit);
            Some(finished)
        })
    }

    fn pages(
        &mut self,
        mut request: PageRequest,
        trust: Trust,
        mut decode: impl FnMut(&[u8]) -> Option<usize>,
    ) -> io::Result<()> {
        while !request.ranges.is_empty() {
            let response = self.line.ask(&request.encode())?;
            let page = valid(Page::decode(&response))?;
            if !page.is_complete && trust == Trust::CompleteOnly {
                return Err(io::Error::other("its copy of a partition is no longer complete"));
            }
            let finished = valid(decode(page.body).filter(|finished| *finished <= request.ranges.len()))?;
            request.ranges.drain(..finished);
            request.cursor = page.cursor;
        }
        Ok(())
    }

    fn list_legacy(
        &mut self,
        ranges: &[Range],
        trust: Trust,
        mut visit: impl FnMut(&Listed),
    ) -> io::Result<()> {
        let split = |&(partition, leaves): &Range| {
            (0..DIGEST_LEAVES).map(move |leaf| (partition, leaves & (1 << leaf)))
        };
        let mut leaves: Vec<Range> = ranges.iter().flat_map(split).filter(|(_, leaf)| *leaf != 0).collect();
        let leaf_of = |listed: &Listed| {
            (listed.partition, xxhash_rust::xxh3::xxh3_64(listed.key.as_bytes()) % DIGEST_LEAVES as u64)
        };
        while !leaves.is_empty() {
            let response = questions::keys(&self.ask(&Request::Keys(leaves.clone()))?);
            let (finished, keys) =
                valid(response.filter(|(finished, _)| (1..=leaves.len()).contains(finished)))?;
            let mut by_leaf = keys.chunk_by(|left, right| leaf_of(left) == leaf_of(right));
            if trust == Trust::CompleteOnly && by_leaf.any(|leaf| LEGACY_LEAF_KEYS_MAX <= leaf.len()) {
                return Err(io::Error::other("its release cannot list a partition this large; upgrade it"));
            }
            keys.iter().for_each(&mut visit);
            leaves.drain(..finished);
        }
        Ok(())
    }

    /// Visits the values and tombstones that the node holds for these keys.
    pub fn fetch(&mut self, mut keys: &[(u16, Key)], mut visit: impl FnMut(&Copied<'_>)) -> io::Result<()> {
        while !keys.is_empty() {
            let requested = keys.len().min(FETCH_KEYS_MAX);
            let response = self.ask(&Request::Records(keys[..requested].to_vec()))?;
            let finished = questions::records(&response, &mut visit);
            keys = &keys[valid(finished.filter(|finished| (1..=requested).contains(finished)))?..];
        }
        Ok(())
    }

    /// Sends as many of the records as fit into one request. They must be sorted by partition and key. Returns their
    /// outcomes, and whether the cluster is rebalancing.
    pub fn import(&mut self, layout: u64, records: &[&Copied<'_>]) -> io::Result<(Vec<Outcome>, bool)> {
        let (mut request, mut sent) = (Vec::new(), 0);
        if self.is_legacy {
            questions::store(&mut request);
        } else {
            import::begin_request(layout, &mut request);
        }
        while sent < records.len() && request.len() < IMPORT_BYTES {
            questions::push_record(&mut request, records[sent]);
            sent += 1;
        }
        let response = self.line.ask(&request)?;
        if self.is_legacy {
            return Ok((self.verify_legacy(&records[..sent], &response)?, false));
        }
        valid(import::decode_response(&response).filter(|(outcomes, _)| outcomes.len() == sent))
    }

    /// Sends as many of the records as fit into one request to the head of their chains, and returns their receipts.
    pub fn import_at_head<'a>(
        &mut self,
        keeps_values: bool,
        records: impl Iterator<Item = &'a Copied<'a>>,
    ) -> io::Result<Vec<Receipt>> {
        let (mut request, mut sent, mut records) = (Vec::new(), 0, records.take(strict::ITEMS_MAX));
        strict::begin_import(keeps_values, &mut request);
        while request.len() < IMPORT_BYTES
            && let Some(record) = records.next()
        {
            questions::push_record(&mut request, record);
            sent += 1;
        }
        valid(Receipt::decode_all(&self.line.ask(&request)?).filter(|receipts| receipts.len() == sent))
    }

    /// Sends a request for [links](strict::Link).
    pub fn links(&mut self, request: &[u8]) -> io::Result<Vec<u8>> {
        self.line.ask(request)
    }

    /// A legacy node reports an ignored write of equal version as stored, so the values are read back.
    fn verify_legacy(&mut self, records: &[&Copied<'_>], response: &[u8]) -> io::Result<Vec<Outcome>> {
        let outcomes = response.iter().map_while(|code| Kept::of_code(*code)).map(|kept| match kept {
            Kept::Stored => Outcome::Stored,
            Kept::Newer => Outcome::Newer,
            Kept::Refused => Outcome::NoSpace,
        });
        let mut outcomes: Vec<Outcome> = outcomes.collect();
        valid((outcomes.len() == records.len()).then_some(()))?;
        let keys: Vec<_> = records.iter().map(|record| (record.partition, record.key)).collect();
        self.fetch(&keys, |held| {
            if let Ok(index) = keys.binary_search(&(held.partition, held.key))
                && !records[index].is_set
                && held.value != records[index].value
            {
                let is_tie = held.version == records[index].version;
                outcomes[index] = outcomes[index].max(if is_tie { Outcome::Tie } else { Outcome::Newer });
            }
        })?;
        Ok(outcomes)
    }

    /// Asks whether records would fit. Fails with [`ErrorKind::Unsupported`] if the node does not know the request.
    pub fn room(&mut self, demand: &Demand) -> io::Result<Room> {
        match self.line.ask(&demand.encode()) {
            Err(error) if error.kind() == ErrorKind::ConnectionReset && !self.line.is_encrypted() => {
                Err(ErrorKind::Unsupported.into())
            }
            response => valid(Room::decode(&response?)),
        }
    }

    /// Sends a [snapshot request](violet_client::members::snapshot::Request).
    pub fn snapshot(&mut self, request: &[u8]) -> io::Result<Vec<u8>> {
        if self.is_legacy {
            let why = "its release cannot take snapshots; upgrade it, or use 'dump'";
            return Err(io::Error::new(ErrorKind::Unsupported, why));
        }
        self.line.ask(request)
    }

    fn ask(&mut self, request: &Request) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        request.encode(&mut bytes);
        self.line.ask(&bytes)
    }
}

fn valid<T>(decoded: Option<T>) -> io::Result<T> {
    decoded.ok_or_else(|| io::Error::other("it sent a malformed response"))
}
