//! `backups`: every chain has one member, which replicates its log to the disks of others. Three components drive
//! [`violet_store::backup`] with the layout register as its coordinator, and this module holds the state that they share with
//! the request path. See "RAMCloud mode" in docs/internals/strict.md.
//!
//! | Component | Thread | Job |
//! |---|---|---|
//! | `log_master` | workers | Rounds, and the replies that wait for them |
//! | `backup_node` | workers, bulk, disk | Other masters' segments |
//! | `log_controller` | controller | Cleaning, audits, re-replication, disk space and the recovery of dead logs |
//!
//! Invariant: a reply that depends on a partition leaves only after a round that began later.

pub(super) mod admission;
pub(super) mod backlog;
pub(super) mod master;
pub(super) mod replies;
pub(super) mod report;

use super::chains::{Id, Process};
use crate::cluster::ClusterView;
use std::sync::Arc;
use violet_base::config::{Config, Durability};
use violet_base::ids::MemberId;
use violet_base::inject::Bugs;
use violet_base::sync::Mutex;
use violet_base::time::Duration;
use violet_store::backup::split::Cache;
use violet_store::backup::store::{Owner, Store};
use violet_store::backup::{Backup, Buffers};
use violet_store::log::Log;

/// The state that `backups` adds to strict mode.
///
/// Lock order: the controller's `control`, the register, `master`, one slot, and then any other lock here.
#[derive(Debug)]
pub struct RamCloud {
    pub(super) backups: usize,
    pub(super) is_sync: bool,
    pub(super) buffers: Buffers,
    /// `scrub-mib-per-s`, in bytes.
    pub scrub_bytes_per_s: u64,
    /// `disk-mib`, in bytes.
    pub disk_bytes_max: u64,
    pub(super) log: Arc<Log>,
    pub(super) admission: admission::Admission,
    pub(super) backlog: backlog::Backlog,
    pub(super) master: Mutex<master::Master>,
    pub(super) replies: Mutex<replies::Replies>,
    /// Other masters' segments. The disk threads take their tasks from it.
    pub store: Mutex<Store>,
    /// Locked before `store`.
    pub(super) cache: Mutex<Cache>,
    pub(super) report: Mutex<report::Report>,
}

impl RamCloud {
    /// The state of a starting node whose engine appends to this log.
    #[must_use]
    pub fn new(config: &Config, log: Arc<Log>, buffers: Buffers) -> Self {
        Self {
            backups: config.backups,
            is_sync: config.durability == Durability::Sync,
            buffers,
            scrub_bytes_per_s: config.scrub_mib_per_s << 20,
            disk_bytes_max: if config.disk_mib == 0 { u64::MAX } else { config.disk_mib << 20 },
            log,
            admission: admission::Admission::default(),
            backlog: backlog::Backlog::default(),
            master: Mutex::default(),
            replies: Mutex::default(),
            store: Mutex::new(Store::new(buffers.store_bytes, Duration::from_millis(config.flush_ms))),
            cache: Mutex::default(),
            report: Mutex::default(),
        }
    }

    /// The configured number of copies of each segment.
    #[must_use]
    pub fn backups(&self) -> usize {
        self.backups
    }

    /// Tells the store which process runs it.
    pub(super) fn own_store(&self, me: Id, process: Process, bugs: Bugs) {
        self.store.lock().owner =
            Owner { backup: backup_of(me, process), intact_since: process.intact_since, bugs };
    }

    /// Whether backups acknowledge only after their fsync.
    pub(super) fn is_sync(&self) -> bool {
        self.is_sync
    }
}

pub(super) fn backup_of(id: Id, Process { incarnation, directory, starts, .. }: Process) -> Backup {
    Backup { id, incarnation, directory, starts }
}

/// A member's address for messages, or its ID if gossip does not know it.
pub(super) fn name_of(view: &ClusterView, id: Id) -> String {
    view.index_of(MemberId(id))
        .map_or_else(|| MemberId(id).to_string(), |index| view.member(index).address.to_string())
}
