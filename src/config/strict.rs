//! The settings that `consistency=strict` rules out.

use super::{Config, Consistency, FanOut, ReadRule, WriteRule};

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
}

impl Config {
    /// Checks the settings of a node with or without a data directory against its consistency mode.
    ///
    /// # Errors
    /// The first conflict.
    pub fn check_consistency(&self, has_data: bool) -> Result<(), StrictConflict> {
        match self.consistency {
            Consistency::Available => Ok(()),
            Consistency::Strict if !has_data => Err(StrictConflict::NoData),
            Consistency::Strict if self.write_rule != WriteRule::AllLive => Err(StrictConflict::WriteRule),
            Consistency::Strict if self.read_rule != ReadRule::First => Err(StrictConflict::ReadRule),
            Consistency::Strict if self.fan_out != FanOut::Adaptive => Err(StrictConflict::FanOut),
            Consistency::Strict => Ok(()),
        }
    }
}
