//! Minimal inputs for the parser defects that fuzzing exposed.

use super::targets::cli::dump_line;
use super::targets::encoded;
use super::targets::log::{Directory, KEEP_CHECKSUM, TRUNCATE};
use violet::admin::http::Request;
use violet::ids::MemberId;
use violet::log::{self, Damage, Entry, Log, PAGE_BYTES, SEGMENT_BYTES, Salvaged, SegmentHeader, Unreadable};
use violet::peer::MemberLists;

const HEAD: SegmentHeader = SegmentHeader { log: 1, segment: 1, generation: 1 };

/// One segment with valid checksums. Each batch is its durable position, first needed segment and epoch.
fn segment(head: SegmentHeader, batches: &[[u64; 3]], entries: &[u8]) -> Directory {
    let mut directory = Directory::default();
    directory.write(0, 0, &head.encode());
    for fields in batches {
        let (length, fields) = ((entries.len() as u32).to_le_bytes(), fields.map(u64::to_le_bytes));
        directory.write(
            0,
            0,
            &[&[0; 8][..], b"VltB", &length, fields.as_flattened(), &[0; 24], entries].concat(),
        );
    }
    directory
}

fn damage(head: SegmentHeader, batches: &[[u64; 3]]) -> Option<Damage> {
    log::load(&mut segment(head, batches, &[]), &Log::new(0, 11), &mut |_| Ok(())).err()
}

fn salvage(mut directory: Directory) -> Salvaged {
    log::salvage::<()>(&mut directory, &mut |_| Ok(())).expect("only the callback can fail")
}

#[test]
fn load_rejects_impossible_segment_headers() {
    let last = u64::MAX / SEGMENT_BYTES as u64 / 2;
    assert!(damage(SegmentHeader { segment: last, ..HEAD }, &[[0, last, 1]]).is_none());
    for segment in [0, last + 1, u64::MAX] {
        assert!(damage(SegmentHeader { segment, ..HEAD }, &[[0, segment, 1]]).is_some(), "segment {segment}");
    }
    assert!(damage(SegmentHeader { generation: u64::MAX / 2 + 1, ..HEAD }, &[[0, 1, 1]]).is_some());
}

#[test]
fn load_rejects_impossible_batch_headers() {
    let position = (SEGMENT_BYTES + PAGE_BYTES) as u64;
    assert!(damage(HEAD, &[[position, 1, u64::MAX / 2]]).is_none());
    let cases: [&[[u64; 3]]; 5] = [
        &[[position + PAGE_BYTES as u64, 1, 1]],
        &[[position - 1, 1, 1]],
        &[[position, 2, 1]],
        &[[position, 1, u64::MAX / 2 + 1]],
        &[[position, 1, 2], [position, 1, 1]],
    ];
    for batches in cases {
        assert!(
            matches!(damage(HEAD, batches), Some(Damage::Lost { slot: 0, at }) if at == batches.len() * PAGE_BYTES),
            "{batches:?}"
        );
    }
}

#[test]
fn load_survives_a_file_that_ends_inside_a_batch_header() {
    let header = [&[0; 8][..], b"VltB", &[0xff; 12]].concat();
    for length in 0..=header.len() {
        let mut directory = Directory::default();
        directory.write(0, KEEP_CHECKSUM, &[0; PAGE_BYTES]);
        directory.write(0, KEEP_CHECKSUM | TRUNCATE, &header[..length]);
        let loaded = log::load(&mut directory, &Log::new(0, 11), &mut |_| Ok(()));
        assert_eq!(loaded.is_err(), length == header.len(), "{length} bytes");
    }
}

#[test]
fn salvage_counts_missing_segments_without_visiting_them() {
    let newest = 1 << 39;
    assert_eq!(
        salvage(segment(SegmentHeader { segment: newest, ..HEAD }, &[[0, 1, 1]], &[])).missing,
        newest - 1
    );
}

#[test]
fn salvage_skips_optional_entries_of_later_releases() {
    let mut entries = vec![1, 0, 99, 128, 0, 0, 0, 0];
    Entry::Forgotten { partitions_log2: 11, partition: 1 }.encode(&mut entries);
    assert_eq!(
        salvage(segment(HEAD, &[[0, 1, 1]], &entries)),
        Salvaged { entries: 1, ..Salvaged::default() }
    );
}

#[test]
fn salvage_reports_what_it_cannot_read() {
    let unknown_entry = [1, 0, 99, 0, 0, 0, 0, 0];
    assert_eq!(salvage(segment(HEAD, &[[0, 1, 1]], &unknown_entry)).damaged, ["0001.slot"]);
    assert_eq!(salvage(segment(HEAD, &[[0, 2, 1]], &[])).damaged, ["0001.slot"]);
}

#[test]
fn a_dropped_partition_must_exist() {
    for (partitions_log2, partition) in [(11, 2_048), (16, 0), (255, 0)] {
        let bytes = encoded(|out| Entry::Forgotten { partitions_log2, partition }.encode(out));
        assert_eq!(Entry::decode(&mut &bytes[..]), Err(Unreadable::Malformed));
    }
}

#[test]
fn the_number_of_member_lists_is_limited() {
    let members = [MemberId(1)];
    let bytes = encoded(|out| MemberLists::push(out, &members, std::iter::repeat_n(&members[..], 1_000)));
    assert_eq!(MemberLists::over(&bytes).to_vecs().len(), 64);
}

#[test]
fn a_dump_error_escapes_the_field_name() {
    let error = dump_line::parse(br#"{"a\n\u001b":1}"#).expect_err("an unknown field");
    assert!(error.starts_with(r#""a\n\u{1b}" is not a known field"#), "{error:?}");
}

#[test]
fn an_http_body_contains_no_headers() {
    assert!(Request::parse("GET / HTTP/1.1\r\n\r\nHost: elsewhere.example\r\n", Default::default()).is_ok());
}
