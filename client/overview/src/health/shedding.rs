//! Members that report sustained load shedding. They still serve, so this is a note and not a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::Health;

impl Health {
    /// The members with sustained shedding, each with the counter of its main reason, such as `shed_disk`.
    #[must_use]
    pub fn shedding(&self) -> BTreeMap<SocketAddr, &str> {
        self.reports
            .iter()
            .filter_map(|(address, report)| Some((*address, report.shedding.as_ref()?.reason.as_str())))
            .collect()
    }

    /// One note for each reason in [`Self::shedding`].
    #[must_use]
    pub fn shedding_notes(&self) -> Vec<String> {
        let reported = self.reports.values().filter_map(|report| report.shedding.as_ref());
        let reasons: BTreeSet<_> = reported.map(|it| (&it.reason, &it.text)).collect();
        let note = |(reason, text): (&String, &String)| {
            let members = self.affected(|report| {
                let shedding =
                    report.shedding.as_ref().filter(|it| it.reason == *reason && it.text == *text)?;
                Some(format!(" (for {} s)", shedding.seconds))
            })?;
            Some(format!("shedding load on {members}: {text} [{reason}]"))
        };
        reasons.into_iter().filter_map(note).collect()
    }
}
