//! Notes on the members' fallbacks: settings that they changed because a self-test failed, and missing receipts.

use super::Health;

/// Each setting as a member reports it, and what that member has found.
const FALLBACKS: [(&str, &str); 3] = [
    ("lanes=shared", "socket steering does not work"),
    ("cut-frames=always", "loopback drops large datagrams"),
    ("send-segments=off", "UDP GSO bursts are lost"),
];

/// Those of a member's fallbacks that this release knows.
pub(super) fn known(reported: &[String]) -> Vec<&'static str> {
    let is_reported = |setting: &&str| reported.iter().any(|it| it == setting);
    FALLBACKS.iter().map(|(setting, _)| *setting).filter(is_reported).collect()
}

impl Health {
    /// One note for each fallback in use. The members work, only slower, so these are not among the warnings.
    #[must_use]
    pub fn fallback_notes(&self) -> Vec<String> {
        let note = |(setting, finding): &(&str, &str)| {
            let members = self.affected(|report| report.fallbacks.contains(setting).then(String::new))?;
            Some(format!("{finding} on {members}; the fallback {setting} is in use, which is slower"))
        };
        FALLBACKS.iter().filter_map(note).collect()
    }

    /// A note if a returning member may be refused for lack of receipts.
    #[must_use]
    pub fn pruning_note(&self) -> Option<String> {
        let members = self.affected(|report| report.lacks_receipts.then(String::new))?;
        Some(format!(
            "receipts are missing on {members}, because a member has data of 0.3.0 or older, or they were dropped for \
             their age; a member that returns from a long absence may be refused"
        ))
    }
}
