//! RAMCloud mode: segment files, and the requests and responses that backups exchange.

use super::{chunks, encoded, flip_bit, push_chunk, tagged};
use violet::backup::message::{Condition, CopyInfo, Inventory, Request, Response};
use violet::backup::segment::{self, Digest, Header, Kind, chunk_head};
use violet::backup::split::{Split, page};
use violet::backup::{LogId, Name, Size};
use violet::ids::RequestKey;
use violet::log::Entry;

const REQUEST: u8 = 0;
const RESPONSE: u8 = 1;
const HEADER: u8 = 2;
const PAGE: u8 = 3;
/// The payloads of chunks, to which the target adds valid checksums.
const SEGMENT: u8 = 4;
const NAME: Name = Name { log: LogId { master: 1, since: 2 }, segment: 3 };

pub fn check(input: &[u8]) -> Option<()> {
    match input {
        [REQUEST, bytes @ ..] => {
            let (request, _) = Request::decode(bytes)?;
            assert_eq!(Request::decode(&request.encode()), Some((request, &[][..])));
        }
        [RESPONSE, bytes @ ..] => {
            let (response, _) = Response::decode(bytes)?;
            assert_eq!(Response::decode(&encoded(|out| response.encode(out))), Some((response, &[][..])));
        }
        [HEADER, bytes @ ..] => {
            let header = Header::decode(bytes)?;
            assert_eq!(Header::decode(&header.encode()), Some(header));
        }
        [PAGE, bytes @ ..] => drop(page(bytes)?),
        [SEGMENT, payloads @ ..] => check_segment(payloads)?,
        _ => return None,
    }
    Some(())
}

/// A segment that a backup accepts yields pages that a recovering node can decode, and is refused after a bit flip.
fn check_segment(payloads: &[u8]) -> Option<()> {
    let mut bytes = Vec::new();
    for payload in chunks(payloads) {
        bytes.extend(chunk_head(NAME, bytes.len(), Kind::Entries, payload));
        bytes.extend(payload);
    }
    assert_eq!(segment::chunks(NAME, 0, &bytes).last()?.end, bytes.len());
    let mut split = Split::new(NAME, bytes.clone(), |_| Some(0)).ok()?;
    let response = encoded(|out| split.copy(&[0], 0, usize::MAX / 2, out));
    let (runs, next) = page(&response).expect("a backup's own page");
    assert_eq!(next, None);
    for (_, mut entries) in runs {
        while !entries.is_empty() {
            Entry::decode(&mut entries).expect("the backup has decoded it");
        }
    }
    flip_bit(&mut bytes);
    assert!(Split::new(NAME, bytes, |_| Some(0)).is_err());
    Some(())
}

pub fn seeds() -> Vec<Vec<u8>> {
    let digest = Digest { first: 1, recent: 2, previous: Some((2, 300)) };
    let sizes = vec![(8, Size { bytes: 9, records: 10 })];
    let copy = CopyInfo {
        segment: 3,
        length: 100,
        has_entries: true,
        condition: Condition::Open,
        digest: digest.clone(),
        backups: vec![4, 5],
    };
    let inventory =
        Inventory { copies: vec![copy], next: Some(4), sizes: sizes.clone(), free_bytes: 1 << 30 };
    let entries = encoded(|out| {
        (0..3).for_each(|time| Entry::Done { request: RequestKey(7), time, status: 0 }.encode(out));
    });
    let requests = [
        Request::Fence(NAME.log, 0),
        Request::Entries { name: NAME, length: 100, partitions: vec![1, 2], cursor: 3, readers: 4 },
        Request::Read(NAME, 0..100),
        Request::Write { name: NAME, at: 0, serial: 1 },
        Request::Audit { log: NAME.log, range: 0..9, keep: vec![(3, 100)], serial: 1 },
    ];
    let responses = [Response::Inventory(inventory), Response::Missing(vec![1, 2])];
    let run = [&[0, 0][..], &(entries.len() as u32).to_le_bytes(), &entries, &[0; 4]].concat();
    (requests.iter().map(|request| tagged(REQUEST, &request.encode())))
        .chain(responses.iter().map(|response| tagged(RESPONSE, &encoded(|out| response.encode(out)))))
        .chain([
            tagged(HEADER, &Header { digest, backups: Vec::new(), sizes }.encode()),
            tagged(PAGE, &run),
            tagged(SEGMENT, &encoded(|out| (0..2).for_each(|_| push_chunk(out, &entries)))),
        ])
        .collect()
}
