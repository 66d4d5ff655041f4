//! Builds the layers below the components: storage, links, repair and the request path.

use super::boot::Boot;
use super::current_view::CurrentView;
use super::memory::{self, RECORDS_SHARE};
use crate::cluster::ClusterView;
use crate::cluster::link::Link;
use crate::replica::Replica;
use crate::replica::anti_entropy::AntiEntropy;
use crate::replica::eviction::Eviction;
use crate::replica::expiry::Expiry;
use crate::replica::hint::Hints;
use crate::replica::journal::Journal;
use crate::replica::numbers::Numbers;
use crate::replica::proofs::Proofs;
use crate::replica::reconcile::Reconciler;
use crate::replica::state::timeouts::suspect_after;
use crate::replica::state::{ReplicaStates, Rules};
use crate::replica::witness::Witnesses;
use crate::requests::access::{Access, AccessKeys};
use crate::requests::pieces::PartialBatches;
use crate::requests::scan::Scans;
use crate::requests::strict::Strict;
use crate::requests::strict::ramcloud::RamCloud;
use crate::requests::{Parts, Protocol, RequestContext, Requests, Settings};
use std::sync::Arc;
use violet_base::clock::HybridClock;
use violet_base::config::{Config, Consistency, WhenFull};
use violet_base::events::Recent;
use violet_base::ids::MemberId;
use violet_base::metrics::Metrics;
use violet_base::peer::FrameKey;
use violet_base::sync::Mutex;
use violet_base::time::Duration;
use violet_store::backup::Buffers;
use violet_store::log::Log;
use violet_store::storage::chunks::Chunks;
use violet_store::storage::ram::{Ram, Tiered};
use violet_store::storage::{Budget, Engine};

/// The handles from which each component clones those that it needs. It exists only while a node is built.
pub(super) struct Foundation {
    pub(super) me: MemberId,
    pub(super) view: Arc<CurrentView>,
    pub(super) link: Arc<Link>,
    pub(super) clock: Arc<HybridClock>,
    pub(super) states: Arc<ReplicaStates>,
    pub(super) replica: Arc<Replica>,
    pub(super) budget: Arc<Budget>,
    pub(super) anti_entropy: Arc<AntiEntropy>,
    pub(super) reconciler: Arc<Reconciler>,
    pub(super) requests: Arc<Requests>,
    pub(super) strict: Option<Arc<Strict>>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) events: Arc<Recent>,
}

impl Foundation {
    pub(super) fn new(config: &Config, boot: &Boot, view: ClusterView, metrics: Arc<Metrics>) -> Self {
        let me = boot.id(config);
        let memory_bytes = config.memory_mib as usize * 1024 * 1024;
        let log_bytes = boot.log.as_ref().map_or(0, |log| log.limit_bytes());
        let overhead_bytes = memory::overhead_bytes(config);
        let budget = Arc::new(Budget::new(memory_bytes.saturating_sub(overhead_bytes + log_bytes)));
        let share = |mib: u64, part: usize| (mib as usize * 1024 * 1024).min(memory_bytes / part);
        let hints = Hints::new(Arc::clone(&budget), share(config.hints_mib, 4));
        let chunks = Chunks::new(Arc::clone(&budget), memory_bytes / RECORDS_SHARE, boot.huge_pages);
        let buffers = Buffers::of(log_bytes);
        let geometry = boot.log.as_ref().map(|log| log.geometry()).unwrap_or_default();
        let remote_log = (0 < config.backups)
            .then(|| Arc::new(Log::remote(geometry, buffers.log_bytes, config.partitions_log2)));
        let log = remote_log.clone().or_else(|| boot.log.clone());
        let engine = Ram::with_workers(chunks, boot.seed, log.clone(), config.workers);
        let engine: Arc<dyn Engine> = match boot.log.as_ref().and_then(|log| log.space()) {
            Some(space) => Arc::new(Tiered::new(engine, space)),
            None => Arc::new(engine),
        };
        let witnesses = Witnesses::new(Arc::clone(&budget), boot.seed);
        let window = Duration::from_millis(config.reply_window_ms);
        let mut replica = Replica::new(engine, Journal::new(log, boot.log.clone()), hints, witnesses)
            .with_items(
                Expiry::new(config.consistency == Consistency::Available),
                Eviction::new(view.partitions(), config.when_full == WhenFull::Evict),
                Numbers::new(Arc::clone(&budget), window),
            );
        replica.proofs = Proofs::new(view.partitions());
        if config.consistency == Consistency::Available {
            replica = replica.with_receipts(view.partitions(), boot.seed);
        }
        let replica = Arc::new(replica);
        let states = Arc::new(ReplicaStates::new(
            view.partitions(),
            Duration::from_millis(config.fence_after_ms),
            boot.now,
        ));
        let link = Link::new(
            me,
            boot.generation(),
            FrameKey::peer(&boot.cluster_config),
            config,
            suspect_after(config.suspect_after_ms),
        );
        let stale_after = Duration::from_millis(config.stale_after_ms);
        let clock = Arc::new(HybridClock::new(boot.seed, Duration::from_millis(config.max_clock_offset_ms)));
        let await_for = Duration::from_secs(config.await_members_s);
        let rules = Rules::new(Arc::clone(&states), Arc::clone(&replica), Arc::clone(&clock), await_for);
        let anti_entropy = AntiEntropy::new(
            Arc::clone(&replica),
            Arc::clone(&states),
            link.clone(),
            Arc::clone(&clock),
            rules.clone(),
            stale_after,
        );
        anti_entropy.adopt(&view, &view);
        let reconciler = Reconciler::new(
            Arc::clone(&replica),
            Arc::clone(&states),
            link.clone(),
            Arc::clone(&clock),
            config,
        );
        let settings = Settings::new(config);
        let cluster_config = &boot.cluster_config;
        let keys = AccessKeys::new(
            &boot.client_keys,
            &boot.read_only_keys,
            cluster_config.backup_keys(),
            &cluster_config.request_keys(),
        );
        let parts = Parts {
            access: Access::new(
                config,
                settings.accept,
                keys,
                &cluster_config.cookie_secret(boot.seed),
                boot.seed,
            ),
            settings,
            link: link.clone(),
            clock,
            rules,
            replica: Arc::clone(&replica),
            states: Arc::clone(&states),
            seed: boot.seed,
        };
        let shared = Arc::new(RequestContext::new(parts));
        let ramcloud = remote_log.map(|log| RamCloud::new(config, log, buffers));
        let protocol = Protocol::new(
            Arc::clone(&shared),
            config,
            Arc::clone(&budget),
            ramcloud,
            me,
            boot.seed,
            boot.now,
        );
        let pieces = Mutex::new(PartialBatches::new(Arc::clone(&budget)));
        let requests =
            Requests { shared, protocol, pieces, scans: Box::new(Scans::new(boot.seed)), pid: boot.pid };
        Self {
            me,
            view: Arc::new(CurrentView::new(view, suspect_after(config.suspect_after_ms))),
            link: Arc::new(link),
            clock: Arc::clone(&requests.shared.clock),
            states,
            replica,
            budget,
            anti_entropy: Arc::new(anti_entropy),
            reconciler: Arc::new(reconciler),
            strict: requests.protocol.share_strict(),
            requests: Arc::new(requests),
            metrics,
            events: Arc::default(),
        }
    }
}
