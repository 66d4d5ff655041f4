//! Members that run different versions. That is normal during a rolling upgrade, so it is a note and not a warning.

use std::collections::BTreeSet;

use super::Health;

impl Health {
    /// Names the members of each version, if there are several.
    #[must_use]
    pub fn version_note(&self) -> Option<String> {
        let versions: BTreeSet<&str> =
            self.reports.values().filter_map(|report| report.version.as_deref()).collect();
        let group = |version: &str| {
            let members =
                self.affected(|report| (report.version.as_deref()? == version).then(String::new))?;
            Some(format!("{version} on {members}"))
        };
        let groups: Vec<String> = versions.into_iter().filter_map(group).collect();
        (1 < groups.len()).then(|| format!("mixed versions: {}", groups.join("; ")))
    }
}
