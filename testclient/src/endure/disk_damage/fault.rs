//! Draws and applies one fault. The seed fixes its kind and relative place; the byte depends on what the node has written.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::files::{self, CHUNK_HEAD_BYTES};
use violet_measure::values::Random;

/// The state of the cluster when the file changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    Running,
    Killed,
    AllKilled,
    AllTerminated,
}

impl Moment {
    pub fn text(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Killed => "killed",
            Self::AllKilled => "all nodes killed",
            Self::AllTerminated => "all nodes stopped",
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Harm {
    /// Inverts these bits of a byte.
    Flip(u8),
    Truncate,
    /// Truncates at the start of a batch or chunk, which leaves no bad checksum.
    TruncateAtBoundary,
    Delete,
}

#[derive(Clone, Copy, Debug)]
enum Aim {
    Header,
    BatchHead,
    Batch,
    /// The last batch or chunk of the newest file.
    LastBatch,
    /// Also free slots, padding and the lock file.
    AnyByte,
}

/// A position in a list of any length.
#[derive(Clone, Copy, Debug)]
struct Fraction(u64);

impl Fraction {
    fn of(self, length: usize) -> usize {
        ((u128::from(self.0) * length as u128) >> u64::BITS) as usize
    }
}

/// What one round does.
#[derive(Debug)]
pub struct Fault {
    pub victim: usize,
    pub moment: Moment,
    /// A load runs while the cluster heals.
    pub is_under_load: bool,
    harm: Harm,
    aim: Aim,
    /// Whether to damage a backup segment instead of the log, if the node has any.
    prefers_segment: bool,
    file: Fraction,
    part: Fraction,
    byte: Fraction,
}

/// The byte that a fault hits.
#[derive(Debug)]
pub struct Place {
    pub path: PathBuf,
    /// The start of the header, batch or chunk that holds it.
    boundary: usize,
    at: usize,
}

impl Fault {
    pub fn draw(random: &mut Random, nodes: usize) -> Self {
        use {Aim::*, Harm::*, Moment::*};
        let flip = Flip(1 + random.below(u8::MAX.into()) as u8);
        Self {
            victim: random.below(nodes),
            moment: weighted(random, &[(Running, 3), (Killed, 3), (AllKilled, 3), (AllTerminated, 1)]),
            is_under_load: weighted(random, &[(true, 2), (false, 1)]),
            harm: weighted(random, &[(flip, 4), (Truncate, 1), (TruncateAtBoundary, 1), (Delete, 2)]),
            aim: weighted(random, &[(Header, 2), (BatchHead, 1), (Batch, 3), (LastBatch, 3), (AnyByte, 1)]),
            prefers_segment: weighted(random, &[(true, 3), (false, 1)]),
            file: Fraction(random.next()),
            part: Fraction(random.next()),
            byte: Fraction(random.next()),
        }
    }

    /// Chooses the byte in the victim's data directory.
    pub fn locate(&self, directory: &Path) -> Result<Place> {
        let segments = Some(files::segments(directory)).filter(|all| self.prefers_segment && !all.is_empty());
        let used = segments.unwrap_or_else(|| files::slots(directory));
        let newest = used.last().with_context(|| format!("{} has no log", directory.display()))?;
        let file = &used[self.file.of(used.len())];
        let batch = file.parts[self.part.of(file.parts.len())].clone();
        let (path, part) = match self.aim {
            Aim::Header => (file.path.clone(), file.parts[0].clone()),
            Aim::BatchHead => {
                (file.path.clone(), batch.start..batch.end.min(batch.start + 2 * CHUNK_HEAD_BYTES))
            }
            Aim::Batch => (file.path.clone(), batch),
            Aim::LastBatch => (newest.path.clone(), newest.last_write()),
            Aim::AnyByte => {
                let mut all = files::list(directory);
                let path = all.swap_remove(self.file.of(all.len()));
                let length = path.metadata().map_or(0, |file| file.len() as usize);
                (path, 0..length)
            }
        };
        Ok(Place { path, boundary: part.start, at: part.start + self.byte.of(part.len()) })
    }

    /// Damages the file, and describes how.
    pub fn apply(&self, place: &Place) -> Result<String> {
        let name = place.path.file_name().unwrap_or_default().display();
        match self.harm.apply(place) {
            Ok(what) => Ok(format!("{name} {what}, aimed at {}", self.aim.text())),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Ok(format!("the node has just removed {name}"))
            }
            Err(error) => Err(error).with_context(|| format!("cannot damage {}", place.path.display())),
        }
    }
}

impl Harm {
    fn apply(self, &Place { ref path, boundary, at }: &Place) -> io::Result<String> {
        let file = File::options().read(true).write(true).open(path)?;
        let truncate = |at: usize| file.set_len(at as u64).map(|()| format!("truncated to {at} bytes"));
        match self {
            Self::Flip(bits) => {
                let mut byte = [0];
                file.read_at(&mut byte, at as u64)?;
                file.write_all_at(&[byte[0] ^ bits], at as u64).map(|()| format!("corrupted at byte {at}"))
            }
            Self::Truncate => truncate(at),
            Self::TruncateAtBoundary => truncate(boundary),
            Self::Delete => fs::remove_file(path).map(|()| "deleted".to_owned()),
        }
    }
}

impl Aim {
    fn text(self) -> &'static str {
        match self {
            Self::Header => "a header",
            Self::BatchHead => "the start of a batch",
            Self::Batch => "a batch",
            Self::LastBatch => "the last batch",
            Self::AnyByte => "any byte",
        }
    }
}

fn weighted<T: Copy>(random: &mut Random, choices: &[(T, usize)]) -> T {
    let all: Vec<T> =
        choices.iter().flat_map(|&(choice, weight)| std::iter::repeat_n(choice, weight)).collect();
    all[random.below(all.len())]
}
