//! `violet log --dump`: writes the keys of a stopped node's directory as a dump.
//!
//! The log is read twice: once to verify it and find each key's last entry, and once to write those. A damaged log thus
//! produces no output, and only the keys have to fit into memory.

use super::DAMAGED_STATUS;
use std::collections::BTreeMap;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::Path;
use std::process::ExitCode;
use violet_cli::Failure;
use violet_cli_support::usage::CLOSED_PIPE;
use violet_client::Key;
use violet_client::members::dump_writer;
use violet_client::members::questions::Copied;
use violet_core::cluster::placement::key_hash;
use violet_server::persistence::data::Files;
use violet_store::log::{Damage, Entry, Loaded, Log, load};

/// Dumps a directory: status 0 when the dump is complete, 1 when the log is damaged, 141 when the pipe was closed.
pub fn run(directory: &Path, slots: &mut Files) -> Result<ExitCode, Failure> {
    match dump(slots) {
        Ok(Err(error)) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::Stdout { reason: format!("cannot write to standard output: {error}") })
        }
        Ok(Err(_)) => Ok(ExitCode::from(CLOSED_PIPE)),
        Ok(Ok(())) => Ok(ExitCode::SUCCESS),
        Err(damage) => {
            eprintln!("violet: {}: {damage}; --accept-loss salvages the rest", directory.display());
            Ok(ExitCode::from(DAMAGED_STATUS))
        }
    }
}

fn dump(slots: &mut Files) -> Result<io::Result<()>, Damage> {
    let mut index = Index::default();
    each_entry(slots, |number, entry| index.apply(number, entry))?;
    let mut wanted: Vec<u64> = index.0.into_values().collect();
    wanted.sort_unstable();

    let (mut wanted, mut keys) = (wanted.into_iter().peekable(), 0);
    let (mut out, mut line, mut written) = (BufWriter::new(io::stdout().lock()), Vec::new(), Ok(()));
    dump_writer::begin(&mut line);
    each_entry(slots, |number, entry| {
        let Entry::Record { key, version, value, form, .. } = *entry else { return };
        let record = Copied { partition: 0, key, version, value, is_set: form.is_set_or_item() };
        if wanted.next_if_eq(&number).is_some() && dump_writer::has_value(&record) && written.is_ok() {
            dump_writer::push(&record, false, &mut line);
            written = out.write_all(&line);
            line.clear();
            keys += 1;
        }
    })?;
    dump_writer::end(keys, 0, &mut line);
    Ok(written.and_then(|()| out.write_all(&line)).and_then(|()| out.flush()))
}

/// Visits the entries in order, numbered from 0.
fn each_entry(slots: &mut Files, mut visit: impl FnMut(u64, &Entry<'_>)) -> Result<(), Damage> {
    let mut numbers = 0..;
    let loaded = load(slots, &Log::new(0, 0), &mut |entries| {
        entries.iter().zip(&mut numbers).for_each(|(entry, number)| visit(number, entry));
        Ok(())
    });
    loaded?.map(Loaded::unless_salvaged).transpose().map(drop)
}

/// The number of the entry that holds each key's record. It is ordered by key hash, so that a partition is a range.
#[derive(Default)]
struct Index(BTreeMap<(u64, Key), u64>);

impl Index {
    /// Replays the log's next entry.
    fn apply(&mut self, number: u64, entry: &Entry<'_>) {
        match *entry {
            Entry::Record { key, .. } => _ = self.0.insert((key_hash(key.as_bytes()), key), number),
            Entry::Gone { key } => _ = self.0.remove(&(key_hash(key.as_bytes()), key)),
            Entry::Forgotten { partitions_log2, partition } => {
                let shift = u64::BITS.saturating_sub(partitions_log2.into());
                let least_key = Key::parse(&[0]).expect("one byte is a key");
                let from = self.0.range((u64::from(partition).unbounded_shl(shift), least_key)..);
                let places = from.map(|(place, _)| *place);
                let dropped =
                    places.take_while(|(hash, _)| hash.unbounded_shr(shift) == u64::from(partition));
                for place in dropped.collect::<Vec<_>>() {
                    self.0.remove(&place);
                }
            }
            Entry::Done { .. }
            | Entry::Cluster { .. }
            | Entry::Strict { .. }
            | Entry::Floor { .. }
            | Entry::Unreplicated { .. }
            | Entry::Receipts { .. }
            | Entry::LateValue { .. }
            | Entry::StrictNote { .. }
            | Entry::Number { .. } => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dropped_partition_takes_exactly_its_keys() {
        for (partitions_log2, partition) in [(0, 0), (2, 0), (2, 1), (2, 3)] {
            let keys = (0..100_u8).map(|number| Key::parse(&[number]).unwrap());
            let mut index = Index(keys.clone().map(|key| ((key_hash(key.as_bytes()), key), 0)).collect());
            index.apply(1, &Entry::Forgotten { partitions_log2, partition });
            let mut left: Vec<Key> = index.0.into_keys().map(|(_, key)| key).collect();
            left.sort_unstable();
            let of = |key: &Key| key_hash(key.as_bytes()).unbounded_shr(64 - u32::from(partitions_log2));
            assert_eq!(left, Vec::from_iter(keys.filter(|key| of(key) != u64::from(partition))));
        }
    }
}
