//! `violet-client get-many`, `put-many` and `remove-many`: many keys in few datagrams.
//!
//! Results are printed as [dump lines](super::dump_line), and input files have the same format. Unlike `load`, `put-many` writes
//! as an ordinary client: it needs no cluster key and overwrites existing values. Batches cannot hold item commands, so
//! keys that need one are sent one at a time.

use std::path::Path;
use std::time::{Duration, Instant};

use super::dump_line::{BadLine, Form, Reader, Record};
use super::plain_or_item::{self, complete_get, is_plain};
use super::report::{Failure, Report};
use violet_cli_support::text;
use violet_client::wire::item::{self, Command, Expiry, Verb};
use violet_client::{Client, Error, Format, ItemError, Value};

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

/// A line of `put-many`.
struct Put<'a> {
    name: &'a [u8],
    value: Value<'a>,
    expiry: Expiry,
}

impl<'a> Put<'a> {
    fn of(record: &'a Record) -> Self {
        let (bytes, expires_at) =
            record.item().map_or((&record.value[..], 0), |item| (item.value, item.expires_at));
        let expiry = if expires_at == 0 { Expiry::Never } else { Expiry::AtMs(expires_at) };
        Self { name: record.name(), value: Value { bytes, version: record.version }, expiry }
    }
}

impl Run<'_> {
    /// Prints the values of these keys.
    pub fn get(self, keys: &[Vec<u8>]) {
        self.each(
            keys,
            |key| (key, is_plain(key)),
            |client, keys| {
                let results = client.get_many(&slices(keys));
                keys.iter().zip(results).map(|(key, result)| complete_get(client, key, result)).collect()
            },
            |client, key| plain_or_item::get(client, key),
            |report, key, found| match found {
                Some(found) => report.found_among(key, &found),
                None => Err(Failure::NoSuchKey(key.to_vec())),
            },
        );
    }

    /// Removes these keys.
    pub fn remove(self, keys: &[Vec<u8>]) {
        self.each(
            keys,
            |key| (key, is_plain(key)),
            |client, keys| failures(client.remove_many(&slices(keys))),
            |client, key| plain_or_item::remove(client, key),
            |report, key, existed| match existed {
                true => report.done(key),
                false => Err(Failure::NoSuchKey(key.to_vec())),
            },
        );
    }

    /// Stores these records. They keep their expiry, but get new tokens.
    pub fn put(self, records: &[Record], format: Format) {
        let fits =
            |put: &Put<'_>| put.expiry == Expiry::Never && put.value.bytes.len() <= format.value_bytes_max();
        self.each(
            &Vec::from_iter(records.iter().map(Put::of)),
            |put| (put.name, is_plain(put.name) && fits(put)),
            |client, puts| {
                let values = puts.iter().map(|put| (put.name, put.value.bytes, put.value.version));
                failures(client.put_many(&Vec::from_iter(values)))
            },
            |client, &Put { name, value, expiry }| {
                let command = Command { verb: Verb::Set, name, value, expiry, ..Command::default() };
                client.item_command(command).map(drop).map_err(|error| Failure::of_item(name, error))
            },
            |report, key, ()| report.done(key),
        );
    }

    /// Runs `batch` on the entries that `describe` calls plain and `single` on the others, in input order, and reports every
    /// result. A failed key does not stop the others, except that no `single` follows one that timed out.
    fn each<Entry, T>(
        self,
        entries: &[Entry],
        describe: impl Fn(&Entry) -> (&[u8], bool),
        batch: impl Fn(&mut Client, &[Entry]) -> Vec<Result<T, Failure>>,
        single: impl Fn(&mut Client, &Entry) -> Result<T, Failure>,
        say: impl Fn(&Report, &[u8], T) -> Result<(), Failure>,
    ) {
        let (Self { mut client, report, limit }, started) = (self, Instant::now());
        let mut has_timed_out = false;
        let runs = entries.chunk_by(|left, right| describe(left).1 && describe(right).1);
        for entries in runs.flat_map(|run| run.chunks(KEYS_MAX)) {
            if let Some(limit) = limit {
                client = client.with_deadline(limit.saturating_sub(started.elapsed()));
            }
            let waiting = report.waiting();
            let results = if describe(&entries[0]).1 {
                batch(&mut client, entries)
            } else if has_timed_out {
                vec![Err(Failure::NotReached("not sent, because an earlier request timed out".into()))]
            } else {
                let result = single(&mut client, &entries[0]);
                has_timed_out = matches!(result, Err(Failure::Server(Error::TimedOut { .. })));
                vec![result]
            };
            drop(waiting);
            for ((key, _), result) in entries.iter().map(&describe).zip(results) {
                if let Err(failure) = result.and_then(|result| say(report, key, result)) {
                    report.failure_among(key, &failure);
                }
            }
        }
        report.refusals();
    }
}

fn slices(keys: &[Vec<u8>]) -> Vec<&[u8]> {
    keys.iter().map(Vec::as_slice).collect()
}

fn failures<T>(results: Vec<Result<T, Error>>) -> Vec<Result<T, Failure>> {
    results.into_iter().map(|result| Ok(result?)).collect()
}

/// Reads the keys of a dump, or of the output of `dump --keys`.
pub fn read_keys(path: &Path) -> Result<Vec<Vec<u8>>, Failure> {
    let text = text::read(path, FILE_BYTES_MAX).map_err(Failure::Usage)?;
    let (mut reader, mut keys) = (Reader::of_keys(text.as_bytes()), Vec::new());
    let wrong = |bad: BadLine| bad_line(path, bad.number, &bad.reason, "Nothing was sent");
    while let Some((_, record)) = reader.next_record().map_err(wrong)? {
        keys.push(record.name().to_vec());
    }
    Ok(keys)
}

/// Reads the records for `put-many`, and checks that this format can store them all.
pub fn read_records(path: &Path, format: Format) -> Result<Vec<Record>, Failure> {
    let text = text::read(path, FILE_BYTES_MAX).map_err(Failure::Usage)?;
    let wrong = |number: u64, why: &str| bad_line(path, number, why, "Nothing was stored");
    let (mut reader, mut records) = (Reader::new(text.as_bytes()), Vec::new());
    while let Some((number, record)) = reader.next_record().map_err(|bad| wrong(bad.number, &bad.reason))? {
        if record.form == Form::Siblings {
            return Err(wrong(number, "only 'load' restores siblings"));
        }
        if record.version != 0 && format == Format::Raw {
            return Err(wrong(number, "the raw format has no versions"));
        }
        let bytes = Put::of(&record).value.bytes.len();
        if item::VALUE_BYTES_MAX < bytes {
            return Err(wrong(number, &ItemError::ValueLength(bytes).to_string()));
        }
        records.push(*record);
    }
    Ok(records)
}

fn bad_line(path: &Path, number: u64, why: &str, effect: &str) -> Failure {
    let name = if text::is_input(path) { "standard input".into() } else { path.display().to_string() };
    Failure::Usage(format!("{name} line {number}: {why}. {effect}"))
}
