//! Host time zones. Most hosts are set to UTC wherever they are, so the zone comes from an inventory label such as
//! `tz=Europe/Berlin`. It is an IANA name, which also covers daylight saving time.

use anyhow::{Result, anyhow};
use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::inventory::Host;

/// The prefix of the time zone label.
pub const LABEL: &str = "tz=";

/// The host's time zone; nothing if it names none.
///
/// # Errors
/// The label names an unknown time zone.
pub fn of(host: &Host) -> Result<Option<TimeZone>> {
    let Some(name) = host.labels.iter().find_map(|label| label.strip_prefix(LABEL)) else { return Ok(None) };
    TimeZone::get(name).map(Some).map_err(|_| {
        anyhow!(
            "{}: label '{LABEL}{name}': unknown time zone; use a name such as '{LABEL}Europe/Berlin'",
            host.name
        )
    })
}

/// Minutes that local time is ahead of UTC at that moment.
pub fn minutes_ahead(zone: &TimeZone, unix_seconds: u64) -> i32 {
    let moment = Timestamp::from_second(i64::try_from(unix_seconds).unwrap_or(0)).unwrap_or_default();
    zone.to_offset(moment).seconds() / 60
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summer_time_is_known_and_a_wrong_name_is_named() {
        let mut host = Host::new("fra", "127.0.0.1");
        assert!(of(&host).unwrap().is_none());
        host.labels = vec!["fast".to_owned(), "tz=Europe/Berlin".to_owned()];
        let zone = of(&host).unwrap().unwrap();
        // 1 January and 1 July 2026.
        assert_eq!((minutes_ahead(&zone, 1_767_225_600), minutes_ahead(&zone, 1_782_864_000)), (60, 120));
        host.labels = vec!["tz=Berlin".to_owned()];
        assert!(format!("{:#}", of(&host).unwrap_err()).starts_with("fra: label 'tz=Berlin'"));
    }
}
