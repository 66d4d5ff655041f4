//! Dump files, as `violet-client load` and `put-many` read them.

use super::cli::dump_line::{self, BadLine, Line, Reader};
use super::state::concurrent_values;
use super::{VALUE, VERSION, encoded, key};
use violet_client::Value;
use violet_client::members::questions::Copied;

pub fn check(input: &[u8]) -> Option<()> {
    let lines = input.split(|byte| *byte == b'\n');
    for line in lines.clone() {
        // A leading space bypasses the fast path, which must agree with the JSON parser.
        assert_eq!(dump_line::parse(line).ok(), dump_line::parse(&[b" ", line].concat()).ok());
    }
    let mut reader = Reader::new(input);
    loop {
        match reader.next_record() {
            Ok(Some((_, mut record))) => {
                let written = *record.written.get_or_insert(VERSION);
                let line = encoded(|out| dump_line::push(&record.copied(0, written), false, out));
                assert_eq!(dump_line::parse(&line), Ok(Line::Record(record)));
            }
            Ok(None) => return Some(()),
            Err(BadLine { number, reason, .. }) => {
                assert!((1..=lines.count() as u64 + 1).contains(&number));
                assert!(!reason.contains(char::is_control), "not a one-line message: {reason:?}");
                return None;
            }
        }
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let set = encoded(|out| concurrent_values().encode(out));
    let values = [(VALUE.bytes, false), ("é\"\n\0".as_bytes(), false), (&[0xff, 0], false), (&set, true)];
    let mut seeds = vec![encoded(|out| dump_line::push_found(b"\xfe", b"", 0, out))];
    for (bytes, is_structured) in values {
        let value = Some(Value { bytes, ..VALUE });
        let record = Copied { partition: 0, key: key(), version: VERSION, value, is_set: is_structured };
        seeds.push(encoded(|out| dump_line::push(&record, false, out)));
    }
    let mut dump = [encoded(dump_line::begin), seeds.concat()].concat();
    dump_line::end(seeds.len() as u64, 0, &mut dump);
    seeds.push(dump);
    seeds
}
