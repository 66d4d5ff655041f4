//! Results as an HdrHistogram interval log, which that project's own tools read and plot.
//!
//! Each second of a measured load has an interval without a tag, with the corrected latencies of all operations, and one each
//! with the tags `reads` and `writes`. The tags `get`, `get.raw`, `get.last-try` … cover a whole load. All tags of an
//! unmeasured phase begin with `unmeasured`. Values are nanoseconds; the column of the longest is in milliseconds.

use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, ensure};
use hdrhistogram::serialization::V2DeflateSerializer;
use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, Tag};

use super::digest::{self, Kind};
use crate::access::Access;
use crate::result::{Latency, RunResult};

/// The divisor that converts the log's maximum-latency column to milliseconds.
const NS_PER_MS: f64 = 1e6;

/// Writes the log.
///
/// # Errors
/// If a file cannot be written.
pub fn write(path: &Path, result: &RunResult) -> Result<()> {
    let bytes = log(result).with_context(|| format!("cannot write {}", path.display()))?;
    fs::write(path, bytes).with_context(|| format!("cannot write {}", path.display()))
}

fn log(result: &RunResult) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut serializer = V2DeflateSerializer::new();
    let started = UNIX_EPOCH + Duration::from_secs(result.started_unix_seconds);
    let describe = |error: &dyn std::fmt::Debug| anyhow!("{error:?}");
    let mut builder = IntervalLogWriterBuilder::new();
    builder.with_start_time(started).with_base_time(started).with_max_value_divisor(NS_PER_MS);
    builder.add_comment(&one_line(&format!("violet-testclient {}: {}", result.version, result.name)));
    if let Some(why) = &result.incomplete {
        builder.add_comment(&one_line(&format!("incomplete: {why}")));
    }
    let mut writer = builder.begin_log_with(&mut bytes, &mut serializer).map_err(|error| describe(&error))?;
    for phase in &result.phases {
        ensure!(!phase.is_summary(), "the result has no histograms: it is from an older version of grid");
        let comment = one_line(&format!("phase {} of group {}", phase.name, phase.group));
        writer.write_comment(&comment).map_err(|error| describe(&error))?;
        let mut put = |latency: &Latency, (start, length), tag: &str| {
            let tag = Tag::new(tag).filter(|_| !tag.is_empty());
            let (start, length) = (duration(phase.at_seconds + start), duration(length));
            writer.write_histogram(&latency.0, start, length, tag).map_err(|error| describe(&error))
        };
        let is_measured = result.measured_phases().any(|it| std::ptr::eq(it, phase));
        let (whole, prefix) = ((0.0, phase.window_seconds), if is_measured { "" } else { "unmeasured." });
        for name in phase.operations.keys() {
            let tag: String = name.chars().filter(|letter| letter.is_ascii_alphanumeric()).collect();
            for (kind, suffix) in [(Kind::Corrected, ""), (Kind::Raw, ".raw"), (Kind::LastTry, ".last-try")] {
                put(
                    digest::latency(phase, Some(name), kind).all(),
                    whole,
                    &format!("{prefix}{tag}{suffix}"),
                )?;
            }
        }
        if !is_measured || phase.histograms_by_start.is_empty() {
            put(digest::latency(phase, None, Kind::Corrected).all(), whole, prefix.trim_end_matches('.'))?;
            continue;
        }
        for at in 0..phase.histograms_by_start.len() as u64 {
            for (part, tag) in [(Access::All, ""), (Access::Reads, "reads"), (Access::Writes, "writes")] {
                put(&phase.latency_in(at..at + 1, part), (at as f64, 1.0), tag)?;
            }
        }
    }
    drop(writer);
    Ok(bytes)
}

fn duration(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds).unwrap_or(Duration::ZERO)
}

fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};

    use super::super::samples;
    use super::*;
    use crate::packed::Packed;

    #[test]
    fn each_second_has_an_interval() {
        let mut result = samples::grid();
        result.phases.truncate(1);
        result.phases[0].histograms_by_start = vec![Default::default(); 5];
        let bytes = log(&result).unwrap();
        let untagged = IntervalLogIterator::new(&bytes).filter_map(|entry| match entry.unwrap() {
            LogEntry::Interval(it) if it.tag().is_none() => Some(it.duration().as_secs()),
            _ => None,
        });
        assert_eq!(Vec::from_iter(untagged), [1; 5]);
    }

    #[test]
    fn a_log_comes_back_as_it_was() {
        let result = samples::grid();
        let bytes = log(&result).unwrap();
        let entries: Vec<LogEntry> = IntervalLogIterator::new(&bytes).map(|entry| entry.unwrap()).collect();
        let started = Duration::from_secs(result.started_unix_seconds);
        assert!(entries.iter().any(|entry| matches!(entry, LogEntry::StartTime(at) if *at == started)));
        let intervals: Vec<_> = entries
            .iter()
            .filter_map(|entry| match entry {
                LogEntry::Interval(interval) => Some(interval),
                _ => None,
            })
            .collect();
        // All, and three kinds for each of two operations.
        assert_eq!(intervals.len(), 15 * 7);
        let second = intervals.iter().filter(|interval| interval.tag().is_none()).nth(1).unwrap();
        assert_eq!((second.start_timestamp(), second.duration()), (duration(6.0), duration(5.0)));
        let raw =
            intervals.iter().find(|interval| interval.tag().is_some_and(|tag| tag.as_str() == "put.raw"));
        let read = Packed::parse(raw.unwrap().encoded_histogram()).unwrap().open();
        let wrote = result.phases[0].operations["put"].raw.open();
        assert_eq!(read.0, wrote.0);
        assert!((raw.unwrap().max() - wrote.ms(100.0)).abs() < 0.001 * wrote.ms(100.0));
    }
}
