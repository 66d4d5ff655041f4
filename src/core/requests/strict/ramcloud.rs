//! `backups`: every chain has one member, which replicates its log to the disks of others. This drives [`crate::backup`] with
//! the layout register as its coordinator. See "RAMCloud mode" in docs/internals/strict.md.
//!
//! | Driver | Thread | Job |
//! |---|---|---|
//! | `master`, `replies` | workers | Rounds, and the replies that wait for them |
//! | `backup` | workers, bulk, disk | Other masters' segments |
//! | `upkeep`, `copies` | controller | Cleaning, audits and re-replication |
//! | `admission` | controller | Disk space |
//! | `survey`, `recovery`, `replay` | controller | Fencing, proving, dividing and replaying dead logs |
//!
//! Invariant: a reply that depends on a partition leaves only after a round that began later.

mod admission;
mod backlog;
mod backup;
mod copies;
mod master;
mod recovery;
mod replay;
mod replies;
mod report;
mod survey;
mod upkeep;

pub(super) use backlog::Admission as RoundAdmission;

use super::bundles::Outbound;
use super::chains::{Chains, Id, Process};
use super::handles::Handles;
use super::local_copy::LocalCopy;
use super::pacing::Pacing;
use super::published::Published;
use super::register::Consensus;
use super::retries::Dedup;
use super::slots::Slots;
use super::space::Space;
use super::wakeups::Wakeups;
use crate::backup::message::{Request, Response};
use crate::backup::scatter::Candidate;
use crate::backup::split::Cache;
use crate::backup::store::Store;
use crate::backup::{Backup, Buffers, LogId};
use crate::cluster::{ClusterView, Turn};
use crate::config::{Config, Durability};
use crate::ids::MemberId;
use crate::log::Log;
use crate::requests::shared::Shared;
use crate::requests::shared::deadline::Deadline;
use crate::sorted::VecMap;
use crate::sync::Mutex;
use crate::time::{Duration, Instant};
use std::sync::Arc;

/// The tickets of this module's bulk requests have this bit.
const TICKET_BIT: u64 = 1 << 63;
/// The most bulk requests in flight: as many as the transport has connections.
const ASKS_MAX: usize = 16;

/// The state that `backups` adds to strict mode.
///
/// Lock order: `control`, the register, `master`, one slot, and then any other lock here.
#[derive(Debug)]
pub struct RamCloud {
    backups: usize,
    is_sync: bool,
    buffers: Buffers,
    /// `scrub-mib-per-s`, in bytes.
    pub scrub_bytes_per_s: u64,
    /// `disk-mib`, in bytes.
    pub disk_bytes_max: u64,
    log: Arc<Log>,
    admission: admission::Admission,
    backlog: backlog::Backlog,
    master: Mutex<master::Master>,
    replies: Mutex<replies::Replies>,
    /// Other masters' segments. The disk threads take their tasks from it.
    pub store: Mutex<Store>,
    /// Locked before `store`.
    cache: Mutex<Cache>,
    control: Mutex<Control>,
    report: Mutex<report::Report>,
}

/// The controller's state.
#[derive(Debug, Default)]
struct Control {
    /// Whether the data of an ended log is still being freed.
    is_resetting: bool,
    asks: Asks,
    /// Set while this node has a log.
    upkeep: Option<upkeep::Upkeep>,
    recovery: recovery::Recovery,
    /// The register's epoch and the time of the last review.
    reviewed: (u64, Instant),
    room: admission::Reported,
    /// When masters were last told of quarantined copies, while there are any.
    damage_told_at: Option<Instant>,
}

/// Why a bulk request was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Upkeep,
    Survey(LogId),
    Replay,
}

/// The bulk requests in flight: at most one per member, because each has one connection.
#[derive(Debug, Default)]
struct Asks {
    open: VecMap<Id, Ask>,
    tickets: u64,
}

#[derive(Debug)]
struct Ask {
    ticket: u64,
    purpose: Purpose,
    /// Whether the request went to an active member. If so, it fails when that member is deactivated.
    was_active: bool,
}

/// A decoded response and the bytes after it; `None` if the request has failed.
type Answer<'a> = Option<(Response, &'a [u8])>;

impl Asks {
    fn is_free(&self, member: Id) -> bool {
        self.open.len() < ASKS_MAX && !self.open.contains_key(&member)
    }

    /// Records that the request just sent to `member` does not require that member to be active.
    fn note_inactive(&mut self, member: Id) {
        self.open.entry(member).and_modify(|ask| ask.was_active = false);
    }

    /// Sends a request if the member is known and idle, and returns its ticket. Tickets increase.
    fn ask(
        &mut self,
        turn: &mut Turn<'_>,
        member: Id,
        purpose: Purpose,
        (request, bytes): (&Request, &[u8]),
    ) -> Option<u64> {
        let address =
            turn.view.member(turn.view.index_of(MemberId(member)).filter(|_| self.is_free(member))?).address;
        self.tickets += 1;
        self.open.insert(member, Ask { ticket: self.tickets | TICKET_BIT, purpose, was_active: true });
        turn.outbox.ask_bulk(
            address,
            MemberId(member),
            self.tickets | TICKET_BIT,
            &[&request.encode(), bytes].concat(),
        );
        Some(self.tickets | TICKET_BIT)
    }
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
            control: Mutex::default(),
            report: Mutex::default(),
        }
    }

    /// The configured number of copies of each segment.
    #[must_use]
    pub fn backups(&self) -> usize {
        self.backups
    }

    /// Whether backups acknowledge only after their fsync.
    pub(super) fn is_sync(&self) -> bool {
        self.is_sync
    }
}

fn backup_of(id: Id, Process { incarnation, directory, starts, .. }: Process) -> Backup {
    Backup { id, incarnation, directory, starts }
}

/// A member's address for messages, or its ID if gossip does not know it.
fn name_of(view: &ClusterView, id: Id) -> String {
    view.index_of(MemberId(id))
        .map_or_else(|| MemberId(id).to_string(), |index| view.member(index).address.to_string())
}

/// Replicates this node's log in rounds, and releases the replies that wait for them.
#[derive(Debug)]
pub struct LogMaster {
    shared: Arc<Shared>,
    me: Id,
    due: Arc<Deadline>,
    ramcloud: Option<Arc<RamCloud>>,
    published: Arc<Published>,
    outbound: Arc<Outbound>,
    consensus: Arc<Consensus>,
}

impl LogMaster {
    pub(super) fn new(
        base: &Handles,
        published: &Arc<Published>,
        outbound: &Arc<Outbound>,
        consensus: &Arc<Consensus>,
    ) -> Self {
        Self {
            shared: Arc::clone(&base.shared),
            me: base.me,
            due: Arc::clone(&base.due),
            ramcloud: base.ramcloud.clone(),
            published: Arc::clone(published),
            outbound: Arc::clone(outbound),
            consensus: Arc::clone(consensus),
        }
    }

    /// The members that can back up this node's log.
    fn candidates(&self, view: &ClusterView, chains: &Chains) -> Vec<Candidate> {
        let others = chains.members.iter().filter(|(id, member)| member.is_active && **id != self.me);
        let candidate = |(&id, member): (&Id, &super::chains::Member)| Candidate {
            backup: backup_of(id, member.process),
            site: view.current().site_of(MemberId(id)),
            is_leaving: view
                .index_of(MemberId(id))
                .is_some_and(|index| view.member(index).peer.member_status().leaving),
            room: self.room_of(id),
        };
        others.filter(|(id, _)| !super::withdrawal::has_withdrawn(view, **id)).map(candidate).collect()
    }
}

/// Stores and serves the segments of other masters.
#[derive(Debug)]
pub struct BackupNode {
    shared: Arc<Shared>,
    me: Id,
    space: Arc<Space>,
    ramcloud: Option<Arc<RamCloud>>,
    published: Arc<Published>,
    outbound: Arc<Outbound>,
}

impl BackupNode {
    pub(super) fn new(base: &Handles, published: &Arc<Published>, outbound: &Arc<Outbound>) -> Self {
        Self {
            shared: Arc::clone(&base.shared),
            me: base.me,
            space: Arc::clone(&base.space),
            ramcloud: base.ramcloud.clone(),
            published: Arc::clone(published),
            outbound: Arc::clone(outbound),
        }
    }
}

/// Cleans and repairs this node's log, and recovers dead ones. Only the controller calls it.
#[derive(Debug)]
pub struct LogController {
    shared: Arc<Shared>,
    me: Id,
    slots: Arc<Slots>,
    space: Arc<Space>,
    pacing: Arc<Pacing>,
    ramcloud: Option<Arc<RamCloud>>,
    published: Arc<Published>,
    wakeups: Arc<Wakeups>,
    outbound: Arc<Outbound>,
    dedup: Arc<Dedup>,
    local_copy: Arc<LocalCopy>,
    consensus: Arc<Consensus>,
    master: Arc<LogMaster>,
    backup: Arc<BackupNode>,
}

impl LogController {
    #[expect(clippy::too_many_arguments, reason = "one for each component that it uses")]
    pub(super) fn new(
        base: &Handles,
        published: &Arc<Published>,
        wakeups: &Arc<Wakeups>,
        outbound: &Arc<Outbound>,
        dedup: &Arc<Dedup>,
        local_copy: &Arc<LocalCopy>,
        consensus: &Arc<Consensus>,
        master: &Arc<LogMaster>,
        backup: &Arc<BackupNode>,
    ) -> Self {
        Self {
            shared: Arc::clone(&base.shared),
            me: base.me,
            slots: Arc::clone(&base.slots),
            space: Arc::clone(&base.space),
            pacing: Arc::clone(&base.pacing),
            ramcloud: base.ramcloud.clone(),
            published: Arc::clone(published),
            wakeups: Arc::clone(wakeups),
            outbound: Arc::clone(outbound),
            dedup: Arc::clone(dedup),
            local_copy: Arc::clone(local_copy),
            consensus: Arc::clone(consensus),
            master: Arc::clone(master),
            backup: Arc::clone(backup),
        }
    }

    /// Runs the controller's work, and returns whether more is due within milliseconds.
    pub(super) fn tick_backups(
        &self,
        turn: &mut Turn<'_>,
        cloud: &RamCloud,
        chains: &Chains,
        abandon_copies: impl FnOnce(),
    ) -> bool {
        const REVIEW_EVERY: Duration = Duration::from_millis(50);
        let control = &mut *cloud.control.lock();
        if cloud.master.lock().take_reset() {
            self.reset_data(turn, control, abandon_copies);
        }
        control.is_resetting = control.is_resetting && self.continue_reset(cloud);
        if control.upkeep.is_none() && !control.is_resetting {
            control.upkeep = self.begin_log(turn, cloud);
        }
        // A request to a member that has failed may take long to time out.
        let has_failed = |id: Id, ask: &Ask| {
            !chains.is_active(id) && (ask.was_active || !self.consensus.can_read_from(turn, chains, id))
        };
        let failed: Vec<_> = control
            .asks
            .open
            .iter()
            .filter(|(id, ask)| has_failed(**id, ask))
            .map(|(_, ask)| ask.ticket)
            .collect();
        failed.into_iter().for_each(|ticket| self.take_answer(turn, cloud, control, ticket, None));
        let is_due = control.reviewed.0 != chains.epoch || REVIEW_EVERY <= turn.now.since(control.reviewed.1);
        if is_due {
            control.reviewed = (chains.epoch, turn.now);
            self.review_recovery(turn, cloud, control, chains);
            self.exchange_rooms(turn, cloud, &mut control.room, chains);
            self.backup.report_damage(turn, cloud, &mut control.damage_told_at);
        }
        control.recovery.replay.iter_mut().for_each(|replay| self.apply_fetched(turn, cloud, replay));
        let is_busy = self.continue_backups(turn, cloud, control, chains);
        if is_due {
            self.publish_report(turn, cloud, control, chains);
        }
        // The register's changes do not wake the controller, so it polls when one is likely.
        is_busy || control.is_resetting || self.space.is_anyone_overdue()
    }

    fn continue_backups(
        &self,
        turn: &mut Turn<'_>,
        cloud: &RamCloud,
        control: &mut Control,
        chains: &Chains,
    ) -> bool {
        let is_recovering = self.continue_recovery(turn, cloud, control, chains);
        let is_busy = self.continue_upkeep(turn, cloud, control, chains);
        self.master.pump(turn, cloud);
        is_recovering || is_busy
    }

    /// Handles the result of a bulk request, and returns whether it was one of this module.
    pub(super) fn on_backup_bulk(&self, turn: &mut Turn<'_>, ticket: u64, response: Option<&[u8]>) -> bool {
        let Some((cloud, chains)) =
            self.ramcloud.as_deref().zip(self.published.chains()).filter(|_| ticket & TICKET_BIT != 0)
        else {
            return false;
        };
        let control = &mut *cloud.control.lock();
        self.take_answer(turn, cloud, control, ticket, response.and_then(Response::decode));
        self.continue_backups(turn, cloud, control, &chains);
        true
    }

    fn take_answer(
        &self,
        turn: &mut Turn<'_>,
        cloud: &RamCloud,
        control: &mut Control,
        ticket: u64,
        answer: Answer<'_>,
    ) {
        let Some((from, Ask { purpose, .. })) =
            control.asks.open.extract_if(|_, ask| ask.ticket == ticket).next()
        else {
            return;
        };
        match purpose {
            Purpose::Upkeep => control
                .upkeep
                .iter_mut()
                .for_each(|it| it.copies.on_answer(turn, cloud, ticket, answer.clone())),
            Purpose::Survey(log) => control.recovery.on_inventory(turn.now, (log, from), answer),
            Purpose::Replay => control.recovery.on_entries(turn.now, (ticket, from), answer),
        }
    }
}
