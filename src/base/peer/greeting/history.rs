//! The lines of a greeting by which the members of two clusters decide whether the clusters may merge.

use crate::ids::Generation;
use std::fmt::Write as _;

/// Whether a cluster has values or tombstones, as far as one member knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Holdings {
    /// It has none.
    #[default]
    Empty,
    /// Some members have yet to report.
    Unknown,
    /// It has some, or a member that is down may have some.
    Data,
}

/// Why the sender's cluster may be only a part of the receiver's, which it could not reach when it chose its ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Claim {
    /// There is no such reason.
    #[default]
    None,
    /// The sender founded its cluster, and has the receiver as a seed that it has never met.
    AwaitsReceiver,
    /// The sender started empty, and has reached too few of its seeds to found a cluster.
    Joins,
}

/// What a member tells one of another cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The generation that this is meant for. Any other ignores it, because it may be a replay.
    pub receiver: Generation,
    /// The sender's cluster ID; 0 if it has none.
    pub cluster: u64,
    /// The ID that `cluster` has replaced; 0 = none.
    pub former_cluster: u64,
    /// Whether the sender's cluster holds data.
    pub holdings: Holdings,
    /// The sender's generation that started empty and took part in choosing the cluster ID; 0 if it joined an existing cluster.
    pub founded_by: Generation,
    /// See [`Claim`].
    pub claim: Claim,
    /// The latest generation at the receiver's address that was a member of the sender's cluster; 0 = none.
    pub met: Generation,
    /// The sender has `merge-clusters=on`, or has already admitted the receiver's cluster.
    pub agrees: bool,
    /// The receiver must answer with its own history.
    pub wants_answer: bool,
}

impl History {
    pub(super) fn write(&self, text: &mut String) {
        let numbers = [
            ("for", self.receiver),
            ("cluster", self.cluster),
            ("former", self.former_cluster),
            ("holdings", self.holdings as u64),
            ("founded-by", self.founded_by),
            ("claim", self.claim as u64),
            ("met", self.met),
            ("agrees", self.agrees.into()),
            ("asks", self.wants_answer.into()),
        ];
        for (name, number) in numbers {
            writeln!(text, "history.{name} {number}").expect("a string takes any text");
        }
    }

    pub(super) fn read(number: impl Fn(&str) -> Option<u64>) -> Option<Self> {
        Some(Self {
            receiver: number("history.for")?,
            cluster: number("history.cluster")?,
            former_cluster: number("history.former")?,
            holdings: match number("history.holdings")? {
                0 => Holdings::Empty,
                1 => Holdings::Unknown,
                _ => Holdings::Data,
            },
            founded_by: number("history.founded-by")?,
            claim: match number("history.claim")? {
                1 => Claim::AwaitsReceiver,
                2 => Claim::Joins,
                _ => Claim::None,
            },
            met: number("history.met")?,
            agrees: number("history.agrees")? != 0,
            wants_answer: number("history.asks")? != 0,
        })
    }
}
