//! What judges a run. The [`checker`] judges the [`history`] of a seed's requests, and the [`oracle`] the reads of a
//! script. The other checks inspect the state of the nodes.

pub mod checker;
pub mod convergence;
pub mod failover;
pub mod floors;
pub mod history;
pub mod idle;
pub mod linear;
pub mod oracle;
pub mod prune_audit;
