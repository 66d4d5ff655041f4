//! Reads and writes. Their latencies differ by round trips, so a percentile of both together is that of neither.

use crate::result::{Percentiles, Phase, Second};

/// Some or all of a load's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// All requests.
    All,
    /// GETs.
    Reads,
    /// PUTs and REMOVEs.
    Writes,
}

impl Access {
    /// Reads and writes if these phases have both, and otherwise only [`Self::All`].
    pub fn parts<'a>(phases: impl IntoIterator<Item = &'a Phase> + Clone) -> &'static [Self] {
        let has = |part: Self| {
            let mut operations = phases.clone().into_iter().flat_map(|phase| &phase.operations);
            operations.any(|(name, operation)| part.includes(name) && 0 < operation.counts.sent)
        };
        if has(Self::Reads) && has(Self::Writes) { &[Self::Reads, Self::Writes] } else { &[Self::All] }
    }

    /// Whether it includes the operation of this name.
    pub fn includes(self, operation: &str) -> bool {
        match self {
            Self::All => true,
            Self::Reads => operation == "get",
            Self::Writes => matches!(operation, "put" | "remove"),
        }
    }

    /// The name of a figure of these requests, such as `read p99`.
    pub fn figure(self, name: &str) -> String {
        match self {
            Self::All => name.to_owned(),
            Self::Reads => format!("read {name}"),
            Self::Writes => format!("write {name}"),
        }
    }

    /// The name of these requests of a load, such as `mixed, reads`.
    pub fn of_load(self, name: &str) -> String {
        match self {
            Self::All => name.to_owned(),
            Self::Reads => format!("{name}, reads"),
            Self::Writes => format!("{name}, writes"),
        }
    }

    /// Their latency in one second; zero if there were none.
    pub fn in_second(self, second: &Second) -> Percentiles {
        match self {
            Self::All => Percentiles { p50_ms: second.p50_ms, p99_ms: second.p99_ms },
            Self::Reads => second.reads,
            Self::Writes => second.writes,
        }
    }
}
