//! Reads a snapshot's directory without a cluster: `violet-client verify` and `dump --snapshot`.
//!
//! Invariant: no record leaves this module before the whole snapshot has been hashed and parsed.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Seek, Write};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use super::files::{MANIFEST, RECORDS};
use super::manifest::{MANIFEST_BYTES_MAX, Manifest, hex};
use crate::dump::progress::grouped;
use crate::dump::{DumpArguments, has_prefix, hint_at_star};
use crate::dump_line::{self, BadLine, Reader, Record};
use crate::report::Failure;
use sha2::{Digest, Sha256};

const READ_BYTES: usize = 256 * 1024;

/// A snapshot that is complete and intact.
pub struct Verified {
    manifest: Manifest,
    /// Kept open, so that the file that is read is the one that was verified.
    records: File,
}

impl Verified {
    /// Reads all of a snapshot once.
    pub fn open(directory: &Path) -> Result<Self, Failure> {
        let verified = read_manifest(directory).and_then(|manifest| {
            let records = check_records(directory, &manifest).map_err(|why| format!("{RECORDS} {why}"))?;
            Ok(Self { manifest, records })
        });
        verified.map_err(|why| Failure::Usage(format!("{}: {why}", directory.display())))
    }

    /// Visits the records, and rewinds.
    pub fn each_record(&self, mut visit: impl FnMut(&Record) -> io::Result<()>) -> io::Result<()> {
        let mut reader = Reader::new(BufReader::with_capacity(READ_BYTES, &self.records));
        while let Some((_, record)) = reader.next_record().map_err(changed)? {
            visit(&record)?;
        }
        (&self.records).rewind()
    }

    /// The records, as a dump.
    pub fn into_records(self) -> File {
        self.records
    }
}

/// `violet-client verify`.
pub fn verify(directory: &Path, is_json: bool) -> Result<(), Failure> {
    let Manifest { time, members, keys, bytes, .. } = Verified::open(directory)?.manifest;
    let line = if is_json {
        serde_json::json!({"outcome": "ok", "keys": keys, "bytes": bytes, "members": members, "time": time.to_string()})
            .to_string()
    } else {
        let (keys, bytes, seconds) = (grouped(keys), grouped(bytes), time / 1_000_000_000);
        // Nanoseconds in 64 bits end in the year 2554, which the formatter accepts.
        let date = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds));
        format!("the snapshot is intact: {keys} keys, {bytes} bytes, taken at Unix time {seconds} ({date})")
    };
    printed(writeln!(io::stdout(), "{line}"))
}

/// `violet-client dump --snapshot`.
pub fn dump(directory: &Path, arguments: &DumpArguments) -> Result<(), Failure> {
    let reader = Reader::new(BufReader::with_capacity(READ_BYTES, Verified::open(directory)?.into_records()));
    match print_records(reader, arguments) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Err(Failure::ClosedPipe),
        result => printed(result),
    }
}

fn print_records(mut reader: Reader<BufReader<File>>, arguments: &DumpArguments) -> io::Result<()> {
    let (mut out, mut line, mut keys) = (BufWriter::new(io::stdout().lock()), Vec::new(), 0);
    if !arguments.keys {
        dump_line::begin(&mut line);
    }
    while let Some((_, record)) = reader.next_record().map_err(changed)? {
        if has_prefix(record.name(), arguments.prefix.as_deref()) {
            dump_line::push(&record.copied(0, record.written.unwrap_or_default()), arguments.keys, &mut line);
            out.write_all(&line)?;
            line.clear();
            keys += 1;
        }
    }
    hint_at_star(arguments.prefix.as_deref(), keys);
    if !arguments.keys {
        dump_line::end(keys, 0, &mut line);
    }
    out.write_all(&line).and_then(|()| out.flush())
}

fn changed(bad: BadLine) -> io::Error {
    io::Error::other(format!("{RECORDS} changed while it was read: {}", bad.reason))
}

fn printed(result: io::Result<()>) -> Result<(), Failure> {
    match result {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::Usage(format!("the output is incomplete: {error}")))
        }
        // The reader may close the pipe, as `head` does.
        Ok(()) | Err(_) => Ok(()),
    }
}

fn read_manifest(directory: &Path) -> Result<Manifest, String> {
    let mut bytes = Vec::new();
    let file = File::open(directory.join(MANIFEST));
    match file.and_then(|file| file.take(MANIFEST_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)) {
        Ok(_) => Manifest::decode(&bytes).map_err(|why| format!("{MANIFEST} {why}")),
        Err(_) if directory.is_file() => {
            Err("not a directory; name the snapshot's directory, or 'load' a dump".into())
        }
        Err(error) if error.kind() != ErrorKind::NotFound => Err(format!("cannot read {MANIFEST}: {error}")),
        Err(_) if !directory.exists() => Err("no such directory".into()),
        Err(_) if directory.join(RECORDS).exists() => {
            Err(format!("{MANIFEST} is missing: the snapshot is unfinished, or was copied only in part"))
        }
        Err(_) if directory.join("0001.slot").exists() => {
            Err("this is a node's data directory, not a snapshot; verify or dump it with 'violet log'".into())
        }
        Err(_) => Err(format!("not a snapshot: it has no {MANIFEST}")),
    }
}

/// Returns the file, rewound. The error completes a sentence that starts with its name.
fn check_records(directory: &Path, manifest: &Manifest) -> Result<File, String> {
    let unreadable = |error: io::Error| format!("cannot be read: {error}");
    let mut file = File::open(directory.join(RECORDS)).map_err(unreadable)?;
    let length = file.metadata().map_err(unreadable)?.len();
    if length != manifest.bytes {
        let what = if length < manifest.bytes { "is truncated" } else { "was altered" };
        return Err(format!(
            "{what}: it has {} bytes instead of {}",
            grouped(length),
            grouped(manifest.bytes)
        ));
    }
    let mut input = BufReader::with_capacity(READ_BYTES, Hashing { file: &file, hash: Sha256::new() });
    let counted = count_records(Reader::new(&mut input));
    // After a bad line the hash tells damage from a record that this release cannot read.
    io::copy(&mut input, &mut io::sink()).map_err(unreadable)?;
    if hex(&input.into_inner().hash.finalize()) != manifest.sha256 {
        return Err("was altered or is damaged: its SHA-256 differs from the manifest's".into());
    }
    let keys = counted.map_err(|BadLine { number, reason, .. }| format!("line {number}: {reason}"))?;
    if keys != manifest.keys {
        return Err(format!("has {keys} keys instead of {}", manifest.keys));
    }
    file.rewind().map_err(unreadable)?;
    Ok(file)
}

fn count_records(mut reader: Reader<impl io::BufRead>) -> Result<u64, BadLine> {
    let mut keys = 0;
    while reader.next_record()?.is_some() {
        keys += 1;
    }
    Ok(keys)
}

/// Hashes what is read through it.
struct Hashing<'a> {
    file: &'a File,
    hash: Sha256,
}

impl Read for Hashing<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        self.hash.update(&buffer[..count]);
        Ok(count)
    }
}
