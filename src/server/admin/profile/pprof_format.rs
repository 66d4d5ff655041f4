//! Writes named stacks in the format of `pprof`, the message `Profile` of its `profile.proto`.
//!
//! Each name is one function with one location, so the stacks are exactly the folded ones.
//! The encoder of the `pprof` crate would add a protobuf library and its code generator to the build.

use super::raw::Time;
use flate2::write::GzEncoder;
use std::collections::BTreeMap;
use std::io::Write as _;
use violet_wire::protobuf::{push_bytes, push_number};

/// The fields of `Profile`.
const SAMPLE_TYPE: u64 = 1;
const SAMPLE: u64 = 2;
const MAPPING: u64 = 3;
const LOCATION: u64 = 4;
const FUNCTION: u64 = 5;
const STRING_TABLE: u64 = 6;
const DURATION_NANOS: u64 = 10;
const PERIOD_TYPE: u64 = 11;
const PERIOD: u64 = 12;

/// The start of the string table. The names of the functions follow.
const FIXED_STRINGS: [&str; 6] = ["", "samples", "count", "violet", "cpu", "nanoseconds"];
/// The ID of the only mapping.
const PROGRAM: u64 = 1;

/// Encodes sample counts by stack, with their CPU time if that is known, and gzips them. A stack begins with its outermost frame.
pub(super) fn encode(stacks: &BTreeMap<Vec<&str>, u64>, time: Option<Time>) -> Vec<u8> {
    let mut gzip = GzEncoder::new(Vec::new(), flate2::Compression::default());
    gzip.write_all(&message(stacks, time))
        .and_then(|()| gzip.finish())
        .expect("writing to memory does not fail")
}

fn message(stacks: &BTreeMap<Vec<&str>, u64>, time: Option<Time>) -> Vec<u8> {
    let (mut profile, mut names, mut ids) = (Vec::new(), Vec::new(), BTreeMap::new());
    // The type is "samples", and the unit "count".
    push_bytes(&mut profile, SAMPLE_TYPE, &numbers([(1, 1), (2, 2)]));
    if let Some(Time { period_nanos, duration_nanos }) = time {
        // The type is "cpu", and the unit "nanoseconds". Readers show the last sample type by default.
        for field in [SAMPLE_TYPE, PERIOD_TYPE] {
            push_bytes(&mut profile, field, &numbers([(1, 4), (2, 5)]));
        }
        profile.extend(numbers([(DURATION_NANOS, duration_nanos), (PERIOD, period_nanos)]));
    }
    // The file is "violet", and it has its functions already, so that a reader looks for no symbols.
    push_bytes(&mut profile, MAPPING, &numbers([(1, PROGRAM), (5, 3), (7, 1)]));
    for (stack, samples) in stacks {
        let locations = stack.iter().rev().map(|name| {
            let id = ids.entry(*name).or_insert_with(|| {
                names.push(*name);
                names.len() as u64
            });
            (1, *id)
        });
        let cpu = time.map(|time| (2, samples.saturating_mul(time.period_nanos)));
        push_bytes(&mut profile, SAMPLE, &numbers(locations.chain([(2, *samples)]).chain(cpu)));
    }
    for id in 1..=names.len() as u64 {
        let (mut location, line) = (numbers([(1, id), (2, PROGRAM)]), numbers([(1, id)]));
        push_bytes(&mut location, 4, &line);
        push_bytes(&mut profile, LOCATION, &location);
        let name = FIXED_STRINGS.len() as u64 + id - 1;
        push_bytes(&mut profile, FUNCTION, &numbers([(1, id), (2, name)]));
    }
    FIXED_STRINGS
        .iter()
        .chain(&names)
        .for_each(|text| push_bytes(&mut profile, STRING_TABLE, text.as_bytes()));
    profile
}

/// A message of varint fields, given by field number and value.
fn numbers(fields: impl IntoIterator<Item = (u64, u64)>) -> Vec<u8> {
    let mut message = Vec::new();
    fields.into_iter().for_each(|(field, value)| push_number(&mut message, field, value));
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stacks_share_their_functions_and_begin_with_the_leaf() {
        let expected: [&[u8]; 7] = [
            b"\x0a\x04\x08\x01\x10\x02\x1a\x06\x08\x01\x28\x03\x38\x01",
            b"\x12\x04\x08\x01\x10\x02",
            b"\x12\x07\x08\x02\x08\x01\x10\xac\x02",
            b"\x22\x08\x08\x01\x10\x01\x22\x02\x08\x01\x2a\x04\x08\x01\x10\x06",
            b"\x22\x08\x08\x02\x10\x01\x22\x02\x08\x02\x2a\x04\x08\x02\x10\x07",
            b"\x32\x00\x32\x07samples\x32\x05count\x32\x06violet\x32\x03cpu\x32\x0bnanoseconds",
            b"\x32\x04main\x32\x04leaf",
        ];
        assert_eq!(
            message(&[(vec!["main"], 2), (vec!["main", "leaf"], 300)].into(), None),
            expected.concat()
        );
    }

    #[test]
    fn a_file_is_gzipped_and_has_cpu_time_with_its_period_and_duration() {
        let file = encode(&[(vec!["main"], 2)].into(), Some(Time { period_nanos: 7, duration_nanos: 99 }));
        let mut unzipped = flate2::write::GzDecoder::new(Vec::new());
        unzipped.write_all(&file).unwrap();
        let expected: [&[u8]; 4] = [
            b"\x0a\x04\x08\x01\x10\x02\x0a\x04\x08\x04\x10\x05",
            b"\x5a\x04\x08\x04\x10\x05\x50\x63\x60\x07",
            b"\x1a\x06\x08\x01\x28\x03\x38\x01",
            b"\x12\x06\x08\x01\x10\x02\x10\x0e",
        ];
        assert!(unzipped.finish().unwrap().starts_with(&expected.concat()));
    }
}
