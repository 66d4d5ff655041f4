//! The settings that `consistency=strict` and `backups` rule out.

use super::{Config, Consistency, Durability, FanOut, ReadRule, Values, WriteRule};

/// A setting that conflicts with `consistency=strict`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum StrictConflict {
    #[error("consistency: strict needs a data directory, because votes must survive a restart; pass --data")]
    NoData,
    #[error(
        "write-rule: consistency=strict allows only all-live, because every write passes the whole chain"
    )]
    WriteRule,
    #[error(
        "read-rule: consistency=strict allows only first, because the chain determines the value of a read"
    )]
    ReadRule,
    #[error("fan-out: consistency=strict allows only adaptive, because a read does not choose its replicas")]
    FanOut,
    #[error("backups: only consistency=strict can fence a master; remove the consistency setting")]
    BackupsAvailable,
    #[error("backups: they need a data directory for other members' segments; pass --data")]
    BackupsWithoutData,
    #[error("backups={0} needs more than {0} nodes, because a node never backs up its own log")]
    TooFewNodes(usize),
    #[error("backups: they take the place of copies in memory; also set replicas=1")]
    BackupsWithReplicas,
    #[error(
        "backups: values=disk reads from a node's own log, which is on other members then; use values=memory"
    )]
    BackupsWithColdValues,
}

impl Config {
    /// A warning if a crash of the whole cluster would need an operator.
    #[must_use]
    pub fn durability_warning(&self) -> Option<String> {
        let holders = if 0 < self.backups { "a key's master and backups" } else { "all replicas of a key" };
        (self.consistency == Consistency::Strict && self.durability == Durability::Buffered).then(|| {
            format!(
                "warning: durability=buffered: if {holders} crash or lose power, even when idle, the key is down until \
                 `violet-client recover --accept-loss` (set durability=sync)"
            )
        })
    }

    /// Checks the settings of a node with or without a data directory against its consistency mode.
    ///
    /// # Errors
    /// The first conflict.
    pub fn check_consistency(&self, has_data: bool) -> Result<(), StrictConflict> {
        let has_backups = 0 < self.backups;
        match self.consistency {
            Consistency::Available if has_backups => Err(StrictConflict::BackupsAvailable),
            Consistency::Strict if has_backups && !has_data => Err(StrictConflict::BackupsWithoutData),
            Consistency::Strict if has_backups && self.replicas != 1 => {
                Err(StrictConflict::BackupsWithReplicas)
            }
            Consistency::Strict if has_backups && self.values == Values::Disk => {
                Err(StrictConflict::BackupsWithColdValues)
            }
            Consistency::Available => Ok(()),
            Consistency::Strict if !has_data => Err(StrictConflict::NoData),
            Consistency::Strict if self.write_rule != WriteRule::AllLive => Err(StrictConflict::WriteRule),
            Consistency::Strict if self.read_rule != ReadRule::First => Err(StrictConflict::ReadRule),
            Consistency::Strict if self.fan_out != FanOut::Adaptive => Err(StrictConflict::FanOut),
            Consistency::Strict => Ok(()),
        }
    }
}
