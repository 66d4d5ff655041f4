//! The reader against scripted members of a cluster with one partition and one key.

use std::io;
use std::net::SocketAddr;

use crate::members::Version;
use crate::members::dump_reader::{Members, Reader};
use crate::members::import::{self, NodeStatus, STATUS};
use crate::members::paging::{Page, PageRequest, Summary};
use crate::members::questions::{Answer, Copied, DIGEST_LEAVES, Listed};
use crate::members::strict::Link;
use crate::{Key, Value};

#[derive(Clone, Copy, Default)]
struct Scripted {
    is_complete: bool,
    /// The time of its record, and whether that has a value.
    held: Option<(u64, bool)>,
    collected_until: u64,
    wiped_at: u64,
    is_silent: bool,
    has_unreadable_values: bool,
    /// It calls its copy complete only in its summary.
    loses_its_copy: bool,
    /// In a strict cluster: the epoch in its first and in later responses, its place, and the chain's length.
    link: Option<([u64; 2], u8, u8)>,
}

impl Scripted {
    fn answer(&mut self, request: &[u8]) -> Option<Vec<u8>> {
        let (mut out, key) = (Vec::new(), Key::parse(b"k").unwrap());
        let records = self.held.map(|(time, has_value)| {
            let (version, value) = (Version { time, writer: 1 }, has_value.then(Value::default));
            Copied { partition: 0, key, version, value, is_set: false }
        });
        if request == STATUS {
            NodeStatus { wiped_at: self.wiped_at, ..NodeStatus::default() }.encode(&mut out);
            import::push_collected_until(self.collected_until, &mut out);
        } else if Link::requested(request).is_some() {
            let (epochs, place, length) = self.link.as_mut()?;
            Link { epoch: epochs[0], place: *place, length: *length, confirmed: 0 }.encode(0, &mut out);
            epochs[0] = epochs[1];
        } else if Summary::requested(request).is_some() {
            let leaves = [self.held.map_or(0, |(time, _)| time); DIGEST_LEAVES];
            Summary { is_complete: self.is_complete, records: self.held.is_some().into(), leaves }
                .encode(&mut out);
        } else {
            let (page, mut answer) = (PageRequest::decode(request), Answer::new(&mut out));
            if let Some(record @ Copied { version, value, .. }) = records {
                if page.as_ref().is_some_and(|page| !page.with_values) {
                    answer.list(&Listed {
                        partition: 0,
                        key,
                        version,
                        removed: value.is_none(),
                        contents: 0,
                    });
                } else if self.has_unreadable_values {
                    return None;
                } else {
                    answer.copy(&record);
                }
            }
            answer.cover();
            page.inspect(|_| Page::finish(&mut out, 0, self.is_complete && !self.loses_its_copy));
        }
        (!self.is_silent).then_some(out)
    }
}

/// A complete copy, of a member that has collected tombstones until time 10.
fn complete(held: Option<(u64, bool)>) -> Scripted {
    Scripted { is_complete: true, held, collected_until: 10, ..Scripted::default() }
}

fn incomplete(held: Option<(u64, bool)>) -> Scripted {
    Scripted { held, collected_until: 99, ..Scripted::default() }
}

fn value(time: u64) -> Option<(u64, bool)> {
    Some((time, true))
}

/// The time of the value that so many attempts yield, which must not depend on a prefix. Member 0 may be skipped.
#[track_caller]
fn check(attempts: usize, scripted: &[Scripted]) -> Result<Option<u64>, String> {
    let [whole, prefixed] = [&b""[..], b"k"].map(|prefix| {
        let live = Vec::from_iter((0..scripted.len() as u16).map(|port| ([127, 0, 0, 1], port).into()));
        let (mut reader, mut scripted) =
            (Reader::new(&[0], scripted[0].link.is_some(), prefix), scripted.to_vec());
        let ask = &mut |member: SocketAddr, request: &[u8]| {
            scripted[usize::from(member.port())].answer(request).ok_or(io::Error::other("closed"))
        };
        let members = &mut Members { ask, live: &live, may_skip: &|member, _| member.port() == 0 };
        let mut time = None;
        let visit = &mut |record: &Copied<'_>| assert_eq!(time.replace(record.version.time), None);
        (1..attempts).for_each(|_| assert!(reader.read(members, visit).is_err()));
        reader.read(members, visit).map(|()| time).map_err(|error| error.to_string())
    });
    assert_eq!(whole, prefixed);
    whole
}

#[test]
fn the_newest_record_wins() {
    for other in [complete, incomplete] {
        assert_eq!(check(1, &[complete(value(1)), other(value(2))]), Ok(Some(2)));
        assert_eq!(check(1, &[complete(value(2)), other(value(1))]), Ok(Some(2)));
        assert_eq!(check(1, &[complete(value(1)), other(Some((2, false)))]), Ok(None));
        assert_eq!(check(1, &[complete(Some((12, false))), other(value(11))]), Ok(None));
    }
}

#[test]
fn a_key_of_an_incomplete_copy_counts_unless_its_tombstone_may_be_gone() {
    assert_eq!(check(1, &[complete(None), complete(value(1))]), Ok(Some(1)));
    assert_eq!(check(1, &[complete(None), incomplete(value(11))]), Ok(Some(11)));
    assert_eq!(check(1, &[complete(None), incomplete(value(10))]), Ok(None));
    for (third, expected) in [
        (incomplete(None), Some(11)),
        (Scripted { collected_until: 20, ..complete(None) }, None),
        (Scripted { wiped_at: 11, ..complete(None) }, None),
    ] {
        assert_eq!(check(1, &[complete(None), incomplete(value(11)), third]), Ok(expected));
    }
}

#[test]
fn a_partition_needs_a_copy_that_stays_complete() {
    assert!(check(1, &[incomplete(value(11))]).unwrap_err().contains("no complete copy"));
    let moving = Scripted { loses_its_copy: true, ..complete(None) };
    assert!(check(1, &[moving]).unwrap_err().contains("no longer complete"));
}

#[test]
fn a_silent_member_fails_the_attempt_until_it_may_be_skipped() {
    let silent = Scripted { is_silent: true, ..complete(value(2)) };
    assert_eq!(check(1, &[complete(value(1)), silent]), Err("closed".into()));
    assert_eq!(check(1, &[silent, complete(value(1))]), Ok(Some(1)));
    assert_eq!(check(1, &[silent]), Err("found no complete copy of partition 0 (closed)".into()));
}

#[test]
fn a_retry_avoids_unreadable_values_unless_they_are_the_newest() {
    let damaged = |time| Scripted { has_unreadable_values: true, ..complete(value(time)) };
    assert_eq!(check(3, &[damaged(1), damaged(1), complete(value(1))]), Ok(Some(1)));
    assert_eq!(check(3, &[damaged(2), complete(value(1))]), Err("closed".into()));
}

#[test]
fn a_strict_partition_is_read_from_the_last_readable_member_of_its_current_chain() {
    let link = |time, link| Scripted { link: Some(link), ..complete(value(time)) };
    let [head, tail, dropped] = [link(3, ([2; 2], 0, 2)), link(2, ([2; 2], 1, 2)), link(1, ([1; 2], 2, 3))];
    assert_eq!(check(1, &[head, tail, dropped]), Ok(Some(2)));
    assert_eq!(check(2, &[head, Scripted { has_unreadable_values: true, ..tail }, dropped]), Ok(Some(3)));
    assert!(check(1, &[dropped]).unwrap_err().contains("is unavailable"));
    assert_eq!(check(1, &[link(1, ([1, 3], 0, 1))]), Err("the chain of partition 0 has changed".into()));
}
