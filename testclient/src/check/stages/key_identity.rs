//! Keys that are nearly equal must stay apart. A server that truncates or decodes keys reads back each key that it
//! stored, so only a read of a neighboring key shows the defect.

use violet_client::{Format, Key, Operation, Status};

use crate::session::cluster::{Cluster, Finding, StageResult, fail};

const KEY_BYTES: usize = 32;
const VALUE: &[u8] = b"neighbor";

/// Endings that make two keys different, and the mistake that makes them equal.
const ENDINGS: [(&[u8], &[u8], &str); 4] = [
    (b"\0a", b"\0b", "keys are truncated at a zero byte; they are not C strings"),
    (b"a\xfe", b"a\xff", "keys are converted to text, which merges invalid bytes; keep them as bytes"),
    (b"aa", b"aA", "keys are compared without case; compare them as bytes"),
    (b"a ", b"a\n", "keys are trimmed; white space is part of a key"),
];

/// Every byte of a key counts, and in protobuf so does its length.
pub fn all_bytes_count(cluster: &mut Cluster) -> StageResult {
    let base = letters(cluster);
    positions(cluster, &base)?;
    for (first, second, mistake) in ENDINGS {
        let [first, second] = [first, second].map(|ending| [&base[ending.len()..], ending].concat());
        distinct(cluster, &first, &second, mistake)?;
    }
    if cluster.format == Format::Raw {
        return Ok(());
    }
    let short = cluster.fresh_tag().to_le_bytes();
    let padded = [&short[..], &[0; KEY_BYTES - 4]].concat();
    distinct(cluster, &short, &padded, "keys are padded with zeros; their length is part of them")
}

/// A fresh key of the full length that no text conversion changes.
fn letters(cluster: &mut Cluster) -> Vec<u8> {
    let unique = cluster.fresh_key();
    let digits = unique.as_bytes().iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.cycle().take(KEY_BYTES).map(|digit| b'a' + digit).collect()
}

fn positions(cluster: &mut Cluster, base: &[u8]) -> StageResult {
    let neighbor = |position: usize| [&base[..position], b"z", &base[position + 1..]].concat();
    let ignored = aliases(cluster, base, &(0..KEY_BYTES).map(neighbor).collect::<Vec<_>>())?;
    match ignored[..] {
        [] => Ok(()),
        [first, ..] if first + ignored.len() == KEY_BYTES => fail(format!(
            "keys are truncated to {first} bytes: a GET returns the value of a key that differs only after them"
        )),
        _ => fail(format!(
            "keys are truncated or only partly compared: a GET returns the value of a key that differs in one of \
             the bytes {ignored:?}"
        )),
    }
}

fn distinct(cluster: &mut Cluster, first: &[u8], second: &[u8], mistake: &str) -> StageResult {
    if aliases(cluster, first, &[second.to_vec()])?.is_empty() {
        return Ok(());
    }
    let (first, second) = (first.escape_ascii(), second.escape_ascii());
    fail(format!("{mistake}: a GET of \"{second}\" returns the value of \"{first}\""))
}

/// Stores a key, and returns the indexes of the others that then have its value.
fn aliases(cluster: &mut Cluster, stored: &[u8], others: &[Vec<u8>]) -> Result<Vec<usize>, Finding> {
    let parse = |bytes| Key::parse(bytes).expect("these keys have 4 or 32 bytes");
    let stored = parse(stored);
    cluster.will_write([stored]);
    let via = cluster.any();
    cluster.put(via, stored, VALUE, 1)?;
    cluster.get(via, stored, VALUE, 1)?;
    let mut aliases = Vec::new();
    for (index, other) in others.iter().enumerate() {
        let reply = cluster.ask(via, Operation::Get { key: parse(other) })?;
        if reply.value.as_deref() == Some(VALUE) {
            aliases.push(index);
        } else {
            cluster.insist("GET of a key that was never written", via, &reply, Status::NoSuchKey)?;
        }
    }
    cluster.remove(via, stored)?;
    Ok(aliases)
}
