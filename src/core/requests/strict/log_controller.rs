//! The controller's work with `backups`.
//!
//! | Module | Job |
//! |---|---|
//! | `upkeep`, `copies` | Cleaning, audits and re-replication |
//! | `admission` | Disk space |
//! | `inventory`, `recovery`, `replay` | Fencing, proving, dividing and replaying dead logs |
//! | `report` | What operators see |

mod admission;
mod asks;
mod copies;
mod inventory;
mod recovery;
mod replay;
mod report;
mod upkeep;

use super::backup_node::BackupNode;
use super::bundles::Outbound;
use super::chains::{Chains, Id};
use super::handles::Handles;
use super::local_copy::LocalCopy;
use super::log_master::LogMaster;
use super::pacing::Pacing;
use super::published::Published;
use super::ramcloud::RamCloud;
use super::register::Consensus;
use super::retries::Dedup;
use super::slots::Slots;
use super::space::Space;
use super::wakeups::Wakeups;
use crate::cluster::Turn;
use crate::requests::shared::RequestContext;
use asks::{Answer, Ask, Asks, Purpose, TICKET_BIT};
use std::sync::Arc;
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};
use violet_store::backup::message::Response;

/// The controller's state.
#[derive(Debug, Default)]
struct ControllerState {
    /// Whether the data of an ended log is still being freed.
    is_resetting: bool,
    asks: Asks,
    /// Set while this node has a log.
    upkeep: Option<upkeep::Upkeep>,
    recovery: recovery::Recovery,
    /// The register's epoch and the time of the last review.
    reviewed: (u64, Instant),
    space: admission::Reported,
    /// When masters were last told of quarantined copies, while there are any.
    damage_told_at: Option<Instant>,
}

/// Cleans and repairs this node's log, and recovers dead ones. Only the controller calls it.
#[derive(Debug)]
pub struct LogController {
    shared: Arc<RequestContext>,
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
    controller: Mutex<ControllerState>,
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
            controller: Mutex::default(),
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
        let controller = &mut *self.controller.lock();
        if cloud.master.lock().take_reset() {
            self.reset_data(turn, controller, abandon_copies);
        }
        controller.is_resetting = controller.is_resetting && self.continue_reset(cloud);
        if controller.upkeep.is_none() && !controller.is_resetting {
            controller.upkeep = self.begin_log(turn, cloud);
        }
        // A request to a member that has failed may take long to time out.
        let has_failed = |id: Id, ask: &Ask| {
            !chains.is_active(id) && (ask.was_active || !self.consensus.can_read_from(turn, chains, id))
        };
        let failed: Vec<_> = controller
            .asks
            .open
            .iter()
            .filter(|(id, ask)| has_failed(**id, ask))
            .map(|(_, ask)| ask.ticket)
            .collect();
        failed.into_iter().for_each(|ticket| self.take_answer(turn, cloud, controller, ticket, None));
        let is_due =
            controller.reviewed.0 != chains.epoch || REVIEW_EVERY <= turn.now.since(controller.reviewed.1);
        if is_due {
            controller.reviewed = (chains.epoch, turn.now);
            self.review_recovery(turn, cloud, controller, chains);
            self.exchange_space_reports(turn, cloud, &mut controller.space, chains);
            self.backup.report_damage(turn, cloud, &mut controller.damage_told_at);
        }
        controller.recovery.replay.iter_mut().for_each(|replay| self.apply_fetched(turn, cloud, replay));
        let is_busy = self.continue_backups(turn, cloud, controller, chains);
        if is_due {
            self.publish_report(turn, cloud, controller, chains);
        }
        // The register's changes do not wake the controller, so it polls when one is likely.
        is_busy || controller.is_resetting || self.space.is_anyone_overdue()
    }

    fn continue_backups(
        &self,
        turn: &mut Turn<'_>,
        cloud: &RamCloud,
        controller: &mut ControllerState,
        chains: &Chains,
    ) -> bool {
        let is_recovering = self.continue_recovery(turn, cloud, controller, chains);
        let is_busy = self.continue_upkeep(turn, cloud, controller, chains);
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
        let controller = &mut *self.controller.lock();
        self.take_answer(turn, cloud, controller, ticket, response.and_then(Response::decode));
        self.continue_backups(turn, cloud, controller, &chains);
        true
    }

    fn take_answer(
        &self,
        turn: &mut Turn<'_>,
        cloud: &RamCloud,
        controller: &mut ControllerState,
        ticket: u64,
        answer: Answer<'_>,
    ) {
        let Some((from, Ask { purpose, .. })) =
            controller.asks.open.extract_if(|_, ask| ask.ticket == ticket).next()
        else {
            return;
        };
        match purpose {
            Purpose::Upkeep => controller
                .upkeep
                .iter_mut()
                .for_each(|it| it.copies.on_answer(turn, cloud, ticket, answer.clone())),
            Purpose::Inventory(log) => controller.recovery.on_inventory(turn.now, (log, from), answer),
            Purpose::Replay => controller.recovery.on_entries(turn.now, (ticket, from), answer),
        }
    }
}
