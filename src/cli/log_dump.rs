//! `violet log --dump`: writes the keys of a stopped node's directory as a dump.
//!
//! The log is read twice: once to verify it and find each key's last entry, and once to write those. A damaged log thus
//! produces no output, and only the keys have to fit into memory.

use super::log_command::DAMAGED_STATUS;
use crate::Failure;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::Path;
use std::process::ExitCode;
use violet::log::{Damage, Entry, Loaded, Log, load};
use violet::server::persistence::data::Files;
use violet_cli_support::usage::CLOSED_PIPE;
use violet_client::members::dump_writer;
use violet_client::members::questions::Copied;
use violet_client::members::snapshot::Index;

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
    each_entry(slots, |number, entry| {
        entry.change(number).into_iter().for_each(|change| index.apply(change))
    })?;
    let mut wanted: Vec<u64> = index.into_records().map(|(_, record)| record.locator).collect();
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
