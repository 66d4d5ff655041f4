//! `violet-client get-many`, `put-many` and `remove-many`: many keys in few datagrams.
//!
//! What is found is printed as lines of a dump ([`super::dump_line`]), and `put-many` reads such lines. Unlike `load` it stores
//! them as any client does, so it needs no key of the cluster, and they replace what is there.

use std::path::{Path, PathBuf};

use super::dump_line::{Reader, Record};
use super::report::{Failure, Report};
use violet_cli_support::text;
use violet_client::{Client, Error, Format};

/// Longest file that `put-many` takes. Longer ones are for `load`, which reads as it goes.
const FILE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Keys that are asked for at once, before anything of them is printed.
const KEYS_MAX: usize = 10_000;

/// Prints what stands under these keys.
pub fn get(client: &mut Client, report: &mut Report, keys: &[Vec<u8>]) {
    for keys in keys.chunks(KEYS_MAX) {
        let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
        let found = asked(report, || client.get_many(&keys));
        say_each(report, &keys, found, |report, key, found| match found {
            Some(found) => report.found_among(key, &found),
            None => Err(Failure::NoSuchKey(key.to_vec())),
        });
    }
}

/// Removes these keys.
pub fn remove(client: &mut Client, report: &mut Report, keys: &[Vec<u8>]) {
    for keys in keys.chunks(KEYS_MAX) {
        let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
        let removed = asked(report, || client.remove_many(&keys));
        say_each(report, &keys, removed, |report, key, was_there| match was_there {
            true => report.done(key),
            false => Err(Failure::NoSuchKey(key.to_vec())),
        });
    }
}

/// Stores what the lines of a file say, if all of them can be read; nothing or `-` is standard input.
pub fn put(
    client: &mut Client,
    report: &mut Report,
    file: Option<PathBuf>,
    format: Format,
) -> Result<(), Failure> {
    let path = file.unwrap_or_else(|| PathBuf::from("-"));
    let records = read(&path, format)?;
    for records in records.chunks(KEYS_MAX) {
        let values: Vec<(&[u8], &[u8], i32)> =
            records.iter().map(|record| (record.key.as_bytes(), &record.value[..], record.version)).collect();
        let stored = asked(report, || client.put_many(&values));
        let keys: Vec<&[u8]> = values.iter().map(|(key, ..)| *key).collect();
        say_each(report, &keys, stored, |report, key, ()| report.done(key));
    }
    Ok(())
}

fn read(path: &Path, format: Format) -> Result<Vec<Record>, Failure> {
    let name = if text::is_input(path) { "standard input".into() } else { path.display().to_string() };
    let text = text::read(path, FILE_BYTES_MAX).map_err(Failure::Usage)?;
    let wrong =
        |number: u64, why: &str| Failure::Usage(format!("{name} line {number}: {why}. Nothing was stored"));
    let (mut reader, mut records) = (Reader::new(text.as_bytes()), Vec::new());
    while let Some((number, record)) = reader.next_record().map_err(|bad| wrong(bad.number, &bad.reason))? {
        if record.is_set {
            return Err(wrong(number, "only 'load' restores siblings"));
        }
        if record.version != 0 && format == Format::Raw {
            return Err(wrong(number, "the raw format has no versions"));
        }
        if format.value_bytes_max() < record.value.len() {
            return Err(wrong(number, &Error::ValueLength(record.value.len()).to_string()));
        }
        records.push(*record);
    }
    Ok(records)
}

/// Reports what came of each key. What went wrong with one does not keep the others back.
fn say_each<T>(
    report: &mut Report,
    keys: &[&[u8]],
    results: Vec<Result<T, Error>>,
    say: impl Fn(&Report, &[u8], T) -> Result<(), Failure>,
) {
    for (key, result) in keys.iter().zip(results) {
        let said = result.map_err(Failure::from).and_then(|result| say(report, key, result));
        if let Err(failure) = said {
            report.failure_among(key, &failure);
        }
    }
}

/// Says so when it takes long.
fn asked<T>(report: &Report, request: impl FnOnce() -> T) -> T {
    let _waiting = report.waiting();
    request()
}
