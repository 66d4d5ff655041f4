//! What is measured: the cells of a run, in groups that can be chosen.
//!
//! A *cell* is one server under one load. Cells of one value size form a block, since they share started and filled
//! servers; in every round all cells of a block are measured once, one after the other, in an order that rotates with
//! each round. So whatever disturbs the machine disturbs the servers alike, and ratios are taken within a round.
//! Deliberately not here: how a cell is run and the analysis of the samples.

use anyhow::{Result, anyhow, bail};
use serde::Serialize;

use super::codec::Dialect;
use super::processors::Pinning;
use super::subjects::Subject;
use crate::sockets::Packing;

/// The data set must fit a node on default settings.
const DATA_BYTES_MAX: usize = 50_000_000;
/// Keys in every server, unless the values are large; see [`keys`].
pub const KEYS: u32 = 100_000;
/// Sockets, or connections, of the generator.
pub const SOCKETS: usize = 4;
/// The value sizes.
pub const VALUE_SIZES: [usize; 4] = [8, 100, 1_000, 10_000];
/// The value size for everything that is measured at one size only.
pub const MAIN_VALUE_BYTES: usize = 100;
/// The batch size and pipeline depth of [`Group::Batches`].
const BATCH: usize = 16;
/// The offered rate of the overload cells, as a multiple of the saturation throughput.
pub const OVERLOAD_FACTOR: f64 = 4.0;

/// A benchmark scenario, whose cells `--only` selects together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Group {
    /// A closed loop with GSO and 50 % GETs.
    Saturation,
    /// Like `Saturation`, with a window that fits the kernel's default receive buffer.
    SmallWindow,
    /// A closed loop with the small window and 95 % GETs.
    MostlyGet,
    /// A closed loop with the small window and 50 % GETs, sent without GSO.
    PlainClient,
    /// Open loops at 50, 80 and 95 % of the saturation throughput.
    OpenLoop,
    /// One request at a time.
    Unloaded,
    /// An open loop at four times the saturation throughput.
    Overload,
    /// One worker against four, without CPU pinning.
    Workers,
    /// Batch datagrams, compared with pipelines to Redis and Valkey.
    Batches,
    /// Only PUTs, with and without persistence.
    Disk,
}

impl Group {
    /// All groups, in the order in which a round runs them.
    pub const ALL: [Self; 10] = [
        Self::Saturation,
        Self::SmallWindow,
        Self::MostlyGet,
        Self::PlainClient,
        Self::OpenLoop,
        Self::Unloaded,
        Self::Overload,
        Self::Workers,
        Self::Batches,
        Self::Disk,
    ];

    /// The groups that run without `--only`.
    fn all_but_disk() -> Vec<Self> {
        Self::ALL.into_iter().filter(|group| *group != Self::Disk).collect()
    }

    /// The group's name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Saturation => "saturation",
            Self::SmallWindow => "small-window",
            Self::MostlyGet => "mostly-get",
            Self::PlainClient => "plain-client",
            Self::OpenLoop => "open-loop",
            Self::Unloaded => "unloaded",
            Self::Overload => "overload",
            Self::Workers => "workers",
            Self::Batches => "batches",
            Self::Disk => "disk",
        }
    }

    /// A one-line description of the group.
    pub fn describe(self) -> &'static str {
        match self {
            Self::Saturation => "closed loop, bursts packed (UDP_SEGMENT), 50 % GET",
            Self::SmallWindow => {
                "closed loop, small window (fits default receive buffers), bursts packed, 50 % GET, up to 100 B"
            }
            Self::MostlyGet => "closed loop, small window, bursts packed, 95 % GET",
            Self::PlainClient => "closed loop, small window, no burst packing, 50 % GET, 100 B",
            Self::OpenLoop => "open loop at 50, 80 and 95 % of each server's saturated rate, 50 % GET",
            Self::Unloaded => "one request at a time, client and server on one CPU, 100 B",
            Self::Overload => "open loop at four times the saturated rate, 250 ms reply deadline, 100 B",
            Self::Workers => "closed loop, Violet with 1 and 4 workers, no CPU pinning, 100 B",
            Self::Batches => "closed loop, batches (session IDs) or pipelines of 16, 50 % GET, 100 B",
            Self::Disk => {
                "closed loop, 100 % PUT, with and without a log (durability=buffered), 100 B and 1,000 B; needs --only"
            }
        }
    }

    /// Whether the group's offered rates are relative to the measured saturation throughput.
    fn needs_rate(self) -> bool {
        matches!(self, Self::OpenLoop | Self::Overload)
    }
}

/// How a cell is loaded.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case", tag = "kind")]
pub enum Shape {
    /// A closed loop with a fixed number of requests in flight.
    Closed {
        /// The number of requests in flight across all sockets.
        window: usize,
    },
    /// An open loop at a constant rate.
    Open {
        /// The offered rate as a multiple of the saturation throughput.
        share: f64,
    },
    /// One request at a time.
    Ping,
}

/// A server under test and the protocol used with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Target {
    /// The server.
    pub subject: Subject,
    /// The dialect; `None` for Redis, which is not on UDP.
    pub dialect: Option<Dialect>,
}

impl Target {
    /// The echo server.
    pub const ECHO: Self = Self { subject: Subject::Echo, dialect: Some(Dialect::Echo) };
    /// Violet without GSO for replies, in the raw format.
    pub const RAW_SINGLE: Self = Self { subject: Subject::VioletSingle, dialect: Some(Dialect::Raw) };
    /// Violet without GSO for replies, in the protobuf format.
    pub const PROTOBUF_SINGLE: Self =
        Self { subject: Subject::VioletSingle, dialect: Some(Dialect::Protobuf) };
    /// Violet, raw.
    pub const RAW: Self = Self { subject: Subject::Violet, dialect: Some(Dialect::Raw) };
    /// Violet, protobuf.
    pub const PROTOBUF: Self = Self { subject: Subject::Violet, dialect: Some(Dialect::Protobuf) };
    /// Violet with four workers, raw.
    pub const RAW_FOUR: Self = Self { subject: Subject::VioletFour, dialect: Some(Dialect::Raw) };
    /// memcached.
    pub const MEMCACHED: Self = Self { subject: Subject::Memcached, dialect: Some(Dialect::Memcached) };
    /// Redis.
    pub const REDIS: Self = Self { subject: Subject::Redis, dialect: None };
    /// Valkey.
    pub const VALKEY: Self = Self { subject: Subject::Valkey, dialect: None };
    /// The echo server without GRO and GSO.
    pub const ECHO_SINGLE: Self = Self { subject: Subject::EchoSingle, dialect: Some(Dialect::Echo) };
    /// Violet with its data on a disk, raw.
    pub const RAW_DISK: Self = Self { subject: Subject::VioletDisk, dialect: Some(Dialect::Raw) };
    /// Redis with its data on a disk.
    pub const REDIS_DISK: Self = Self { subject: Subject::RedisDisk, dialect: None };

    /// The target's label in tables.
    pub fn name(self) -> String {
        let layout = match self.dialect {
            Some(Dialect::Raw) => " raw",
            Some(Dialect::Protobuf) => " protobuf",
            Some(Dialect::Echo | Dialect::Memcached) | None => "",
        };
        let settings = match self.subject {
            Subject::VioletSingle | Subject::EchoSingle => ", replies single",
            Subject::VioletFour => ", 4 workers",
            Subject::VioletDisk => ", data on disk",
            Subject::RedisDisk => ", appendfsync everysec",
            Subject::Echo | Subject::Violet | Subject::Memcached | Subject::Redis | Subject::Valkey => "",
        };
        let server = match self.subject {
            Subject::Echo | Subject::EchoSingle => "echo",
            Subject::Valkey => "valkey TCP",
            Subject::VioletSingle | Subject::Violet | Subject::VioletFour | Subject::VioletDisk => "violet",
            Subject::Memcached => "memcached UDP",
            Subject::Redis | Subject::RedisDisk => "redis TCP",
        };
        format!("{server}{layout}{settings}")
    }
}

/// One server under one load.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Cell {
    /// The scenario that the cell belongs to.
    pub group: Group,
    /// The server.
    pub target: Target,
    /// Bytes of a value.
    pub value_bytes: usize,
    /// The percentage of GETs; the rest are PUTs.
    pub get_percent: u32,
    /// How requests are paced.
    pub shape: Shape,
    /// Whether requests are sent with GSO.
    pub packing: Packing,
    /// Requests per batch or pipeline; 1 if only the window limits them.
    pub batch: usize,
    /// How server and generator use the processors.
    pub pinning: Pinning,
}

impl Cell {
    /// A name that no other cell has.
    pub fn id(&self) -> String {
        let share = match self.shape {
            Shape::Open { share } => format!("{:.0}%/", share * 100.0),
            Shape::Closed { .. } | Shape::Ping => String::new(),
        };
        format!("{}/{}B/{share}{}", self.group.name(), self.value_bytes, self.target.name())
    }
}

/// The number of keys at a value size.
pub fn keys(value_bytes: usize) -> u32 {
    KEYS.min((DATA_BYTES_MAX / value_bytes) as u32)
}

/// The number of requests in flight at a value size. The small window fits the kernel's default receive buffer, which
/// holds 92 datagrams of 1 KB, 12 of 10 KB, and between 128 and 192 of 100 bytes sent with GSO (memcached lost some
/// at 192). Values above 100 bytes always use the small window.
pub fn window(value_bytes: usize, is_small: bool) -> usize {
    match (value_bytes, is_small) {
        (..=100, false) => 256,
        (..=100, true) => 128,
        (..=1_000, _) => 64,
        _ => 8,
    }
}

impl Cell {
    /// Whether this cell measures the saturation throughput on which its server's open loops are based.
    pub fn measures_saturation(&self) -> bool {
        let needs_small_window = self.target == Target::MEMCACHED;
        self.group == Group::Saturation || (self.group == Group::SmallWindow && needs_small_window)
    }

    /// Overrides a closed loop's window if `window` is set, and disables GSO unless `may_pack`.
    pub fn adapted(self, window: Option<usize>, may_pack: bool) -> Self {
        let shape = match (self.shape, window) {
            (Shape::Closed { .. }, Some(window)) => Shape::Closed { window },
            (shape, _) => shape,
        };
        let packing = if may_pack { self.packing } else { Packing::Single };
        Self { shape, packing, ..self }
    }
}

/// All cells of one value size, in order.
pub fn block(value_bytes: usize) -> Vec<Cell> {
    Group::ALL.iter().flat_map(|&group| cells(group, value_bytes)).collect()
}

fn cells(group: Group, value_bytes: usize) -> Vec<Cell> {
    let is_main = value_bytes == MAIN_VALUE_BYTES;
    let is_small = matches!(group, Group::SmallWindow | Group::MostlyGet | Group::PlainClient);
    let has_small_window = window(value_bytes, true) < window(value_bytes, false);
    let violet = [Target::ECHO, Target::RAW, Target::PROTOBUF];
    let peers = [Target::ECHO, Target::RAW, Target::PROTOBUF, Target::MEMCACHED];
    let cell = |target: Target| Cell {
        group,
        target,
        value_bytes,
        get_percent: 50,
        shape: Shape::Closed { window: window(value_bytes, is_small) },
        packing: Packing::Segments,
        batch: 1,
        pinning: Pinning::Apart,
    };
    let all = |targets: &[Target]| targets.iter().map(|&target| cell(target)).collect::<Vec<_>>();
    let with_redis = [&peers[..], &[Target::REDIS, Target::VALKEY]].concat();
    match group {
        Group::Saturation if is_main => {
            let singly = [
                Target::REDIS,
                Target::VALKEY,
                Target::ECHO_SINGLE,
                Target::RAW_SINGLE,
                Target::PROTOBUF_SINGLE,
            ];
            all(&[&violet[..], &singly].concat())
        }
        Group::Saturation if has_small_window => {
            all(&[&violet[..], &[Target::REDIS, Target::VALKEY]].concat())
        }
        Group::Saturation => all(&with_redis),
        Group::SmallWindow if has_small_window => all(&peers),
        Group::SmallWindow => Vec::new(),
        Group::MostlyGet => {
            all(&with_redis).into_iter().map(|cell| Cell { get_percent: 95, ..cell }).collect()
        }
        Group::OpenLoop => {
            let at = |share| peers.map(|target| Cell { shape: Shape::Open { share }, ..cell(target) });
            [0.5, 0.8, 0.95].into_iter().flat_map(at).collect()
        }
        Group::Disk if [MAIN_VALUE_BYTES, 1_000].contains(&value_bytes) => {
            let targets = [Target::RAW, Target::RAW_DISK, Target::REDIS, Target::REDIS_DISK];
            all(&targets).into_iter().map(|cell| Cell { get_percent: 0, ..cell }).collect()
        }
        Group::Disk => Vec::new(),
        _ if !is_main => Vec::new(),
        Group::PlainClient => {
            let targets = [&peers[..], &[Target::RAW_SINGLE]].concat();
            all(&targets).into_iter().map(|cell| Cell { packing: Packing::Single, ..cell }).collect()
        }
        Group::Unloaded => {
            let ping = |cell| Cell { shape: Shape::Ping, pinning: Pinning::Together, ..cell };
            all(&with_redis).into_iter().map(ping).collect()
        }
        Group::Overload => {
            let shape = Shape::Open { share: OVERLOAD_FACTOR };
            all(&peers).into_iter().map(|cell| Cell { shape, ..cell }).collect()
        }
        Group::Batches => {
            let batched = |target| Cell { batch: BATCH, ..cell(target) };
            [Target::RAW, Target::PROTOBUF, Target::REDIS, Target::VALKEY].map(batched).to_vec()
        }
        Group::Workers => {
            let targets = [Target::RAW, Target::RAW_FOUR];
            all(&targets).into_iter().map(|cell| Cell { pinning: Pinning::Free, ..cell }).collect()
        }
    }
}

/// The groups and value sizes selected for a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The groups.
    pub groups: Vec<Group>,
    /// The value sizes.
    pub value_sizes: Vec<usize>,
}

impl Choice {
    /// Parses group names and value sizes. An empty list selects all sizes, or all groups except `disk`.
    ///
    /// # Errors
    /// If a group or size is unknown. The message lists the valid ones.
    pub fn parse(names: &[String], value_sizes: &[usize]) -> Result<Self> {
        let known = |name: &String| {
            let found = Group::ALL.into_iter().find(|group| group.name() == name);
            found.ok_or_else(|| {
                let names: Vec<_> = Group::ALL.iter().map(|group| group.name()).collect();
                anyhow!("unknown group \"{name}\"; choose from {}", names.join(", "))
            })
        };
        let groups = names.iter().map(known).collect::<Result<Vec<_>, _>>()?;
        if let Some(size) = value_sizes.iter().find(|size| !VALUE_SIZES.contains(size)) {
            bail!("unsupported value size {size}; choose from {VALUE_SIZES:?}");
        }
        Ok(Self {
            groups: if groups.is_empty() { Group::all_but_disk() } else { groups },
            value_sizes: if value_sizes.is_empty() { VALUE_SIZES.to_vec() } else { value_sizes.to_vec() },
        })
    }

    /// The selected cells of one value size whose servers are available. Selecting an open loop adds the closed loops
    /// that measure saturation throughput.
    pub fn cells(&self, value_bytes: usize, is_present: impl Fn(Subject) -> bool) -> Vec<Cell> {
        let needs_rate = self.groups.iter().any(|group| group.needs_rate());
        let is_chosen =
            |cell: &Cell| self.groups.contains(&cell.group) || (needs_rate && cell.measures_saturation());
        let cells = block(value_bytes).into_iter();
        cells.filter(|cell| is_chosen(cell) && is_present(cell.target.subject)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_cell_has_an_id_of_its_own() {
        let mut ids: Vec<String> =
            VALUE_SIZES.iter().flat_map(|&bytes| block(bytes)).map(|cell| cell.id()).collect();
        let count = ids.len();
        ids.sort();
        ids.dedup();
        assert_eq!(ids.len(), count);
        assert!(ids.contains(&"open-loop/100B/95%/violet raw".to_owned()), "{ids:?}");
    }

    #[test]
    fn unknown_names_are_refused_with_what_is_known() {
        let check = |names: &[&str], sizes: &[usize], expected: &str| {
            let names: Vec<String> = names.iter().map(ToString::to_string).collect();
            let error = format!("{:#}", Choice::parse(&names, sizes).unwrap_err());
            assert!(error.contains(expected) && error.lines().count() == 1, "{error}");
        };
        check(&["saturation", "speed"], &[], "unknown group \"speed\"; choose from saturation, ");
        check(&[], &[8, 9], "unsupported value size 9");
    }

    #[test]
    fn open_loads_bring_the_closed_ones_they_depend_on() {
        let choice = Choice::parse(&["overload".to_owned()], &[]).unwrap();
        let without = choice.cells(100, |subject| subject != Subject::Memcached);
        assert!(without.iter().all(|cell| cell.target.subject != Subject::Memcached));
        let cells = choice.cells(100, |_| true);
        assert!(without.len() < cells.len());
        for cell in cells.iter().filter(|cell| cell.group == Group::Overload) {
            assert!(cells.iter().any(|other| other.measures_saturation() && other.target == cell.target));
        }
        assert!(Choice::parse(&["unloaded".to_owned()], &[]).unwrap().cells(8, |_| true).is_empty());
    }

    #[test]
    fn saturation_is_measured_first() {
        assert_eq!(Group::ALL[0], Group::Saturation, "open loops need its rates");
    }
}
