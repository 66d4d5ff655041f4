//! A profile without names: a call tree of file offsets, as `format=raw` returns it.
//!
//! ```text
//! violet-profile 1                      the version of this text format
//! omitted SAMPLES                       those in shared libraries, with system=off
//! time PERIOD DURATION                  optional: a sample's CPU time and the profile's length, in nanoseconds
//! object BUILD_ID PATH                  the first is the program; "-" is an unknown build ID
//! thread SAMPLES NAME
//! frame SAMPLES CALLER OBJECT OFFSET    CALLER counts thread and frame lines from 0, and OBJECT object lines
//! ```

use super::objects::{Map, Object, PROGRAM};
use super::stack::DEPTH_MAX;
use super::tree::{NODES_MAX, NONE, ThreadName, Tree};
use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

const FIRST_LINE: &str = "violet-profile 1";
/// Fewer samples cause a warning: the 95% confidence interval of a frame with half of them is then wider than ±7 points.
const SAMPLES_MIN: u64 = 200;
/// The samples from which their period can be measured.
const SAMPLES_TO_MEASURE: u64 = 20;
/// The most ELF objects in a parsed profile. A node has fewer than ten.
const OBJECTS_MAX: usize = 256;

/// The samples of one profile.
#[derive(Debug, PartialEq, Eq)]
pub struct Raw {
    /// What was profiled, for the title of a flame graph. It is not part of the text.
    pub subject: Option<String>,
    omitted: u64,
    pub(super) time: Option<Time>,
    pub(super) objects: Vec<Object>,
    /// Each caller precedes its callees.
    pub(super) nodes: Vec<Node>,
}

/// What turns samples into time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Time {
    /// The CPU time that one sample stands for.
    pub(super) period_nanos: u64,
    pub(super) duration_nanos: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Node {
    /// Samples that ended here.
    pub(super) samples: u32,
    pub(super) place: Place,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Place {
    Thread(String),
    Frame { caller: usize, object: usize, offset: u64 },
}

/// Why a text is not a raw profile.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum RawError {
    #[error("not a raw profile of this release; record one with --format raw")]
    Unknown,
    #[error("line {0} of the raw profile is invalid")]
    Line(usize),
}

impl Raw {
    /// The longest text. A full tree takes about 2 MiB.
    pub const BYTES_MAX: usize = 8 << 20;

    pub(super) fn new(tree: &Tree, map: Map, with_system: bool) -> Self {
        let (mut nodes, mut omitted) = (Vec::<Node>::new(), 0);
        let mut indexes: Vec<usize> = Vec::with_capacity(tree.nodes().len());
        for node in tree.nodes() {
            let place = if node.parent == NONE {
                Place::Thread(thread_name(&tree.threads()[node.key as usize]))
            } else if let Some((object, offset)) = map.locate(node.key) {
                Place::Frame { caller: indexes[node.parent as usize], object, offset }
            } else {
                // A register that was not a frame pointer led to this address.
                let caller = indexes[node.parent as usize];
                nodes[caller].samples += node.samples;
                indexes.push(caller);
                continue;
            };
            let is_omitted =
                !with_system && matches!(place, Place::Frame { object, .. } if object != PROGRAM);
            omitted += if is_omitted { u64::from(node.samples) } else { 0 };
            indexes.push(nodes.len());
            nodes.push(Node { samples: if is_omitted { 0 } else { node.samples }, place });
        }
        Self { subject: None, omitted, time: None, objects: map.objects, nodes }
    }

    /// Adds the time of a profile at `hz`, during which the process used this much `cpu`. If there are clearly fewer samples
    /// than that predicts, the kernel's tick has capped the rate, and the period is the measured one.
    pub(super) fn with_time(self, hz: u64, duration: Duration, cpu: Duration) -> Self {
        let (samples, nominal) = (self.samples() + self.omitted, 1_000_000_000 / hz);
        let measured = cpu.as_nanos() as u64 / samples.max(1);
        let is_capped = SAMPLES_TO_MEASURE <= samples && nominal + nominal / 5 < measured;
        let period_nanos = if is_capped { measured } else { nominal };
        Self { time: Some(Time { period_nanos, duration_nanos: duration.as_nanos() as u64 }), ..self }
    }

    /// Reads the text that [`fmt::Display`] writes.
    ///
    /// # Errors
    /// [`RawError`] if it is malformed or exceeds the sampler's limits.
    pub fn parse(text: &str) -> Result<Self, RawError> {
        let mut lines = text.lines();
        if lines.next() != Some(FIRST_LINE) {
            return Err(RawError::Unknown);
        }
        let mut raw = Self { subject: None, omitted: 0, time: None, objects: Vec::new(), nodes: Vec::new() };
        let mut depths = Vec::new();
        for (number, line) in (2..).zip(lines) {
            raw.parse_line(line, &mut depths).ok_or(RawError::Line(number))?;
        }
        if raw.objects.is_empty() { Err(RawError::Unknown) } else { Ok(raw) }
    }

    fn parse_line(&mut self, line: &str, depths: &mut Vec<usize>) -> Option<()> {
        let (samples, place, depth) = match line.splitn(3, ' ').collect::<Vec<_>>()[..] {
            ["omitted", samples] => {
                self.omitted = samples.parse().ok()?;
                return Some(());
            }
            ["time", period, duration] => {
                self.time =
                    Some(Time { period_nanos: period.parse().ok()?, duration_nanos: duration.parse().ok()? });
                return Some(());
            }
            ["object", id, path] if self.objects.len() < OBJECTS_MAX => {
                self.objects.push(Object { build_id: (id != "-").then(|| id.into()), path: path.into() });
                return Some(());
            }
            ["thread", samples, name] => (samples, Place::Thread(thread_name(name.as_bytes())), 0),
            ["frame", samples, rest] => {
                let [caller, object, offset] = rest.split(' ').collect::<Vec<_>>()[..] else { return None };
                let caller: usize = caller.parse().ok()?;
                let object = object.parse().ok().filter(|object| *object < self.objects.len())?;
                let offset = u64::from_str_radix(offset, 16).ok()?;
                (samples, Place::Frame { caller, object, offset }, depths.get(caller)? + 1)
            }
            _ => return None,
        };
        depths.push(depth);
        self.nodes.push(Node { samples: samples.parse().ok()?, place });
        (depth <= DEPTH_MAX && self.nodes.len() <= NODES_MAX).then_some(())
    }

    /// Adds the samples of another process of the same build. Beyond the sampler's limits, they count for their caller.
    pub fn merge(&mut self, other: &Self) {
        let share = other.samples() as f64 / (self.samples() + other.samples()).max(1) as f64;
        self.time = self.time.zip(other.time).map(|(own, other)| Time {
            period_nanos: ((1.0 - share) * own.period_nanos as f64 + share * other.period_nanos as f64)
                .round() as u64,
            duration_nanos: own.duration_nanos.max(other.duration_nanos),
        });
        let mut place_of = |(index, object): (usize, &Object)| {
            let is_same = |known: &Object| (&known.build_id, &known.path) == (&object.build_id, &object.path);
            let known = if index == PROGRAM { Some(PROGRAM) } else { self.objects.iter().position(is_same) };
            known.unwrap_or_else(|| {
                self.objects.push(Object { build_id: object.build_id.clone(), path: object.path.clone() });
                self.objects.len() - 1
            })
        };
        let objects: Vec<usize> = other.objects.iter().enumerate().map(&mut place_of).collect();
        let mut known: HashMap<Place, usize> =
            self.nodes.iter().map(|node| node.place.clone()).zip(0..).collect();
        let mut indexes = Vec::with_capacity(other.nodes.len());
        for node in &other.nodes {
            let (place, caller) = match node.place {
                Place::Thread(_) => (node.place.clone(), 0),
                Place::Frame { caller, object, offset } => (
                    Place::Frame { caller: indexes[caller], object: objects[object], offset },
                    indexes[caller],
                ),
            };
            if !known.contains_key(&place) && self.nodes.len() < NODES_MAX {
                known.insert(place.clone(), self.nodes.len());
                self.nodes.push(Node { samples: 0, place: place.clone() });
            }
            let index = known.get(&place).copied().unwrap_or(caller);
            self.nodes[index].samples = self.nodes[index].samples.saturating_add(node.samples);
            indexes.push(index);
        }
        self.omitted += other.omitted;
    }

    /// The build ID of the profiled program.
    #[must_use]
    pub fn build_id(&self) -> Option<&str> {
        self.objects[PROGRAM].build_id.as_deref()
    }

    pub(super) fn samples(&self) -> u64 {
        self.nodes.iter().map(|node| u64::from(node.samples)).sum()
    }

    /// What to do, if there are too few samples.
    pub(super) fn warning(&self) -> Option<String> {
        let samples = self.samples();
        let system = match self.omitted {
            0 => String::new(),
            omitted => format!(", or keep the {omitted} in system libraries with system=on"),
        };
        (samples < SAMPLES_MIN).then(|| {
            format!("Too few samples: {samples} of the {SAMPLES_MIN} needed. Raise the load, seconds or hz{system}.")
        })
    }
}

impl fmt::Display for Raw {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "{FIRST_LINE}\nomitted {}", self.omitted)?;
        if let Some(Time { period_nanos, duration_nanos }) = self.time {
            writeln!(out, "time {period_nanos} {duration_nanos}")?;
        }
        for Object { build_id, path } in &self.objects {
            writeln!(out, "object {} {path}", build_id.as_deref().unwrap_or("-"))?;
        }
        self.nodes.iter().try_for_each(|Node { samples, place }| match place {
            Place::Thread(name) => writeln!(out, "thread {samples} {name}"),
            Place::Frame { caller, object, offset } => {
                writeln!(out, "frame {samples} {caller} {object} {offset:x}")
            }
        })
    }
}

/// A name that is safe in folded stacks.
fn thread_name(bytes: &[u8]) -> String {
    let name = bytes.iter().take(size_of::<ThreadName>()).take_while(|byte| **byte != 0);
    let safe = |byte: &u8| if byte.is_ascii_graphic() && *byte != b';' { char::from(*byte) } else { '_' };
    if name.clone().next().is_some() { name.map(safe).collect() } else { "unnamed".to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    const MAPS: &str = "1000-2000 r-xp 00000500 08:01 7      /lib/libc.so.6\n\
        3000-4000 r--p 00000000 08:01 8      /my bin/violet (deleted)\n\
        4000-5000 r-xp 00001000 08:01 8      /my bin/violet (deleted)\n";

    fn sampled(with_system: bool) -> Raw {
        let mut tree = Tree::new();
        tree.add(*b"v-listener\0\0\0\0\0\0", &[0x4010, 0x4020]);
        tree.add(*b"v-listener\0\0\0\0\0\0", &[0x1001, 0x4020]);
        tree.add(*b"a; b\0\0\0\0\0\0\0\0\0\0\0\0", &[0x4010, 0x3000]);
        Raw::new(&tree, Map::parse(MAPS, 0x4000).unwrap(), with_system)
    }

    #[test]
    fn addresses_become_file_offsets_and_survive_as_text() {
        let raw = sampled(false);
        expect![[r"
            violet-profile 1
            omitted 1
            object - /my bin/violet (deleted)
            object - /lib/libc.so.6
            thread 0 v-listener
            frame 0 0 0 1020
            frame 1 1 0 1010
            frame 0 1 1 501
            thread 0 a__b
            frame 1 4 0 1010
        "]]
        .assert_eq(&raw.to_string());
        assert_eq!(Raw::parse(&raw.to_string()), Ok(raw));
    }

    #[test]
    fn the_period_is_measured_only_if_the_kernel_has_capped_the_rate() {
        let timed = |hz| {
            let mut raw = sampled(true);
            raw.nodes[0].samples = 250 - raw.samples() as u32;
            raw.with_time(hz, Duration::from_secs(2), Duration::from_secs(1))
        };
        assert_eq!([240, 1_000].map(|hz| timed(hz).time.unwrap().period_nanos), [4_166_666, 4_000_000]);
        let mut merged = Raw::parse(&timed(50).to_string()).unwrap();
        merged.merge(&timed(250));
        assert_eq!(merged.time, Some(Time { period_nanos: 12_000_000, duration_nanos: 2_000_000_000 }));
    }

    #[test]
    fn too_few_samples_give_a_warning_with_the_remedy() {
        expect!["Too few samples: 2 of the 200 needed. Raise the load, seconds or hz, or keep the 1 in system libraries with system=on."]
            .assert_eq(&sampled(false).warning().unwrap());
        let mut raw = sampled(true);
        raw.nodes[0].samples = 196;
        expect!["Too few samples: 199 of the 200 needed. Raise the load, seconds or hz."]
            .assert_eq(&raw.warning().unwrap());
        raw.nodes[0].samples += 1;
        assert_eq!(raw.warning(), None);
    }

    #[test]
    fn malformed_and_oversized_texts_are_refused() {
        let error = |lines: &str| Raw::parse(&format!("{FIRST_LINE}\nobject - p\nthread 0 t\n{lines}")).err();
        assert_eq!(error("frame 1 0 0 ff"), None);
        for line in ["frame 1 1 0 ff", "frame 1 0 1 ff", "frame 1 0 0", "frame -1 0 0 ff", "thread 1", "x"] {
            assert_eq!(error(line), Some(RawError::Line(4)), "{line}");
        }
        let deep: String = (0..=DEPTH_MAX).map(|caller| format!("frame 0 {caller} 0 1\n")).collect();
        assert_eq!(error(&deep), Some(RawError::Line(4 + DEPTH_MAX)));
        assert_eq!(error(&"thread 0 t\n".repeat(NODES_MAX)), Some(RawError::Line(3 + NODES_MAX)));
        assert_eq!(error(&"object - p\n".repeat(OBJECTS_MAX)), Some(RawError::Line(3 + OBJECTS_MAX)));
        assert_eq!(
            [Raw::parse("<svg"), Raw::parse(FIRST_LINE)],
            [Err(RawError::Unknown), Err(RawError::Unknown)]
        );
    }

    #[test]
    fn merging_adds_up_equal_stacks_whatever_the_order_of_the_libraries() {
        let parse =
            |lines: &str| Raw::parse(&format!("{FIRST_LINE}\n{}", lines.replace("; ", "\n"))).unwrap();
        let mut raw = parse("object a /v; object c /libc; thread 0 t; frame 2 0 1 f");
        raw.merge(&parse("object a /w; object m /libm; object c /libc; thread 1 u; thread 0 t; frame 3 1 2 f; frame 4 2 1 f"));
        let expected = "object a /v; object c /libc; object m /libm; thread 0 t; frame 5 0 1 f; thread 1 u; frame 4 1 2 f";
        assert_eq!(raw.to_string(), parse(expected).to_string());
    }
}
