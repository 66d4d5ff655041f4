//! Each node's resident memory over time, and its owners. The node's supervisor samples `/proc` into a file on the host.
//! `run`, `latency` and `logs` copy a summary to `DIR/memory/`, for the report.
//!
//! Only the node knows the owners. Its replies count as its traffic, so the supervisor asks only when the memory has changed.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use violet_client::overview::MemoryOwners;

use crate::inventory::Host;
use crate::remote::Fleet;
use crate::{files, when};

/// The time between two samples.
pub const INTERVAL: Duration = Duration::from_secs(2);
/// The node is asked for the owners when its resident memory has changed by this share, and at least every so many samples.
const CHANGE_SHARE: f64 = 0.02;
const SAMPLES_PER_QUESTION_MAX: u32 = 30;
/// A summary has at most this many samples, which is more than a chart has pixels.
pub const SAMPLES_MAX: usize = 600;
/// The name of the subdirectory for samples (on a host) and for summaries (locally).
pub const DIRECTORY: &str = "memory";
/// The size at which the sample file is rotated, after more than a day. One previous file is kept.
const FILE_BYTES_MAX: u64 = 2 << 20;
const FILES: [&str; 2] = ["previous", "current"];

/// The summaries, by host.
pub type Traces = BTreeMap<String, Vec<Sample>>;

/// One reading.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// When it was taken.
    pub unix_seconds: u64,
    /// The node's PID, whose changes reveal restarts.
    pub pid: i32,
    /// The resident set size.
    pub mib: f64,
    /// The MiB of each of [`MemoryOwners::NAMES`], as the node has last reported them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owners: Option<[f64; 3]>,
}

/// What `on-host memory` prints.
#[derive(Debug, Serialize, Deserialize)]
pub struct Summary {
    /// The host's clock, to correct the samples' times.
    now_unix_seconds: u64,
    samples: Vec<Sample>,
}

/// The memory that a process holds, or `None` if it has ended.
pub fn resident_mib(pid: i32) -> Option<f64> {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = text.lines().find(|line| line.starts_with("VmRSS:"))?;
    let kib: f64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kib / 1024.0)
}

/// Samples a node until it ends. `ask` asks it for the owners.
pub fn record(node_dir: &Path, pid: i32, mut ask: impl FnMut() -> Option<MemoryOwners>) {
    let (mut owners, mut asked_at_mib) = (None, 0.0);
    for number in (0..SAMPLES_PER_QUESTION_MAX).cycle() {
        std::thread::sleep(INTERVAL);
        let Some(mib) = resident_mib(pid) else { return };
        let unix_seconds = when::now_unix_seconds();
        if (number == 0 || CHANGE_SHARE * mib < (mib - asked_at_mib).abs())
            && let Some(MemoryOwners(bytes)) = ask()
        {
            (owners, asked_at_mib) = (Some(bytes.map(|bytes| bytes as f64 / 1_048_576.0)), mib);
        }
        // On a full disk the sample is lost, and the node goes on.
        drop(append(node_dir, Sample { unix_seconds, pid, mib, owners }));
    }
}

fn append(node_dir: &Path, Sample { unix_seconds, pid, mib, owners }: Sample) -> io::Result<()> {
    let directory = node_dir.join(DIRECTORY);
    fs::create_dir_all(&directory)?;
    let [previous, current] = FILES.map(|name| directory.join(name));
    let mut file = fs::OpenOptions::new().append(true).create(true).open(&current)?;
    let owners: String = owners.into_iter().flatten().map(|mib| format!(" {mib:.2}")).collect();
    file.write_all(format!("{unix_seconds} {pid} {mib:.2}{owners}\n").as_bytes())?;
    if file.metadata()?.len() < FILE_BYTES_MAX { Ok(()) } else { fs::rename(current, previous) }
}

/// Reads a node's samples, and downsamples them to at most [`SAMPLES_MAX`] by keeping the peak of each interval.
pub fn summary(node_dir: &Path) -> Summary {
    let text = FILES
        .map(|name| fs::read_to_string(node_dir.join(DIRECTORY).join(name)).unwrap_or_default())
        .concat();
    let parse = |line: &str| {
        let words: Vec<&str> = line.strip_suffix('\n')?.split(' ').collect();
        let ([time, pid, mib], owners) = words.split_first_chunk()?;
        let owners: Vec<f64> = owners.iter().map(|mib| mib.parse().ok()).collect::<Option<_>>()?;
        let owners = owners.try_into().ok();
        Some(Sample {
            unix_seconds: time.parse().ok()?,
            pid: pid.parse().ok()?,
            mib: mib.parse().ok()?,
            owners,
        })
    };
    let all: Vec<Sample> = text.split_inclusive('\n').filter_map(parse).collect();
    let stretches = all.chunks(all.len().div_ceil(SAMPLES_MAX).max(1));
    let peaks = stretches.filter_map(|stretch| stretch.iter().max_by(|a, b| a.mib.total_cmp(&b.mib)));
    Summary { now_unix_seconds: when::now_unix_seconds(), samples: peaks.copied().collect() }
}

/// Replaces the local summaries of those hosts that answer.
pub fn fetch(fleet: &Fleet, hosts: &[&Host], at_once: usize, directory: &Path) -> Result<()> {
    let answers = fleet.on_all(hosts, at_once, |host| {
        let Summary { now_unix_seconds, mut samples } = fleet.query(host, "memory")?;
        let here = when::now_unix_seconds();
        for sample in &mut samples {
            sample.unix_seconds = here.saturating_sub(now_unix_seconds.saturating_sub(sample.unix_seconds));
        }
        Ok(samples)
    });
    for (host, samples) in answers.into_iter().filter_map(|(host, answer)| Some((host, answer.ok()?))) {
        files::write(
            &directory.join(DIRECTORY).join(format!("{}.json", host.name)),
            &serde_json::to_vec(&samples)?,
        )?;
    }
    Ok(())
}

/// The local summaries.
pub fn load(directory: &Path) -> Result<Traces> {
    let entries = fs::read_dir(directory.join(DIRECTORY)).into_iter().flatten().flatten();
    let named = entries
        .filter_map(|it| Some((it.file_name().to_str()?.strip_suffix(".json")?.to_owned(), it.path())));
    named.map(|(host, path)| Ok((host, files::read_json(&path)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_trace_is_rotated_and_its_summary_keeps_the_peak() {
        let node = tempfile::tempdir().unwrap();
        assert_eq!(summary(node.path()).samples, []);
        let (current, line) = (node.path().join("memory/current"), "1796096700 1234567 20.00\n");
        files::write(&current, line.repeat(FILE_BYTES_MAX as usize / line.len()).as_bytes()).unwrap();
        let peak =
            Sample { unix_seconds: 1_796_096_702, pid: 1_234_567, mib: 90.0, owners: Some([70.0, 7.5, 0.0]) };
        append(node.path(), peak).unwrap();
        append(node.path(), Sample { mib: 20.0, owners: None, ..peak }).unwrap();
        assert_eq!(fs::read(current).unwrap().len(), line.len());
        let samples = summary(node.path()).samples;
        assert!(samples.len() <= SAMPLES_MAX && samples.contains(&peak));
    }
}
