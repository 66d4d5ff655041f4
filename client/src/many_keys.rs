//! `violet-client get-many`, `put-many` and `remove-many`: many keys in few datagrams.
//!
//! Results are printed as [dump lines](super::dump_line), and input files have the same format. Unlike `load`, `put-many` writes
//! as an ordinary client: it needs no cluster key and overwrites existing values.

use std::path::Path;
use std::time::{Duration, Instant};

use super::dump_line::{BadLine, Reader, Record};
use super::report::{Failure, Report};
use violet_cli_support::text;
use violet_client::{Client, Error, Format};

/// The largest input file. Use `load` for larger ones, because it streams.
const FILE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The keys of one call. Their results are printed before the next call.
const KEYS_MAX: usize = 10_000;

/// One multi-key command.
pub struct Run<'a> {
    pub client: Client,
    pub report: &'a mut Report,
    /// The time limit for all keys together.
    pub limit: Option<Duration>,
}

impl Run<'_> {
    /// Prints the values of these keys.
    pub fn get(self, keys: &[Vec<u8>]) {
        let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
        self.each(
            &keys,
            |key| key,
            Client::get_many,
            |report, key, found| match found {
                Some(found) => report.found_among(key, &found),
                None => Err(Failure::NoSuchKey(key.to_vec())),
            },
        );
    }

    /// Removes these keys.
    pub fn remove(self, keys: &[Vec<u8>]) {
        let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
        self.each(
            &keys,
            |key| key,
            Client::remove_many,
            |report, key, existed| match existed {
                true => report.done(key),
                false => Err(Failure::NoSuchKey(key.to_vec())),
            },
        );
    }

    /// Stores these records.
    pub fn put(self, records: &[Record]) {
        let values: Vec<(&[u8], &[u8], i32)> =
            records.iter().map(|record| (record.key.as_bytes(), &record.value[..], record.version)).collect();
        self.each(&values, |value| value.0, Client::put_many, |report, key, ()| report.done(key));
    }

    /// Runs `call` on each chunk and reports every result. A failed key does not stop the others.
    fn each<Item, T>(
        self,
        items: &[Item],
        key_of: impl Fn(&Item) -> &[u8],
        call: impl Fn(&mut Client, &[Item]) -> Vec<Result<T, Error>>,
        say: impl Fn(&Report, &[u8], T) -> Result<(), Failure>,
    ) {
        let (Self { mut client, report, limit }, started) = (self, Instant::now());
        for items in items.chunks(KEYS_MAX) {
            if let Some(limit) = limit {
                client = client.with_deadline(limit.saturating_sub(started.elapsed()));
            }
            let waiting = report.waiting();
            let results = call(&mut client, items);
            drop(waiting);
            for (key, result) in items.iter().map(&key_of).zip(results) {
                if let Err(failure) =
                    result.map_err(Failure::from).and_then(|result| say(report, key, result))
                {
                    report.failure_among(key, &failure);
                }
            }
        }
        report.refusals();
    }
}

/// Reads the keys of a dump, or of the output of `dump --keys`.
pub fn read_keys(path: &Path) -> Result<Vec<Vec<u8>>, Failure> {
    let text = text::read(path, FILE_BYTES_MAX).map_err(Failure::Usage)?;
    let (mut reader, mut keys) = (Reader::of_keys(text.as_bytes()), Vec::new());
    let wrong = |bad: BadLine| bad_line(path, bad.number, &bad.reason, "Nothing was sent");
    while let Some((_, record)) = reader.next_record().map_err(wrong)? {
        keys.push(record.key.as_bytes().to_vec());
    }
    Ok(keys)
}

/// Reads the records for `put-many`, and checks that this format can store them all.
pub fn read_records(path: &Path, format: Format) -> Result<Vec<Record>, Failure> {
    let text = text::read(path, FILE_BYTES_MAX).map_err(Failure::Usage)?;
    let wrong = |number: u64, why: &str| bad_line(path, number, why, "Nothing was stored");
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

fn bad_line(path: &Path, number: u64, why: &str, effect: &str) -> Failure {
    let name = if text::is_input(path) { "standard input".into() } else { path.display().to_string() };
    Failure::Usage(format!("{name} line {number}: {why}. {effect}"))
}
