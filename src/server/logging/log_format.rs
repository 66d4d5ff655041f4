//! Event formatting: timestamped text, text with a syslog priority for journald (which adds the time), or JSON lines.
//!
//! Invariant: an event is exactly one line, whatever its text contains.

use super::stderr;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::SystemTime;
use violet_base::config::LogFormat;
use violet_base::events::{Event, Level};

/// The most verbose enabled level, as an index into [`Level::ALL`].
static LEVEL: AtomicU8 = AtomicU8::new(Level::Info as u8);
static STYLE: AtomicU8 = AtomicU8::new(Style::Timed as u8);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Style {
    Timed,
    Prioritised,
    Json,
}

/// Sets the format and the minimum level.
pub fn set(format: LogFormat, level: Level) {
    let style = match format {
        LogFormat::Json => Style::Json,
        LogFormat::Text if is_journal() => Style::Prioritised,
        LogFormat::Text => Style::Timed,
    };
    STYLE.store(style as u8, Ordering::Relaxed);
    LEVEL.store(level as u8, Ordering::Relaxed);
}

/// Queues an event if its level is enabled. Returns its Unix time in milliseconds.
pub(crate) fn tell(event: &Event) -> u64 {
    let now = SystemTime::now();
    if event.level as u8 <= LEVEL.load(Ordering::Relaxed) {
        let style = match STYLE.load(Ordering::Relaxed) {
            style if style == Style::Json as u8 => Style::Json,
            style if style == Style::Prioritised as u8 => Style::Prioritised,
            _ => Style::Timed,
        };
        stderr::write(line(event, style, now));
    }
    now.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

fn line(event: &Event, style: Style, now: SystemTime) -> String {
    let time = || humantime::format_rfc3339_millis(now);
    let Event { level, name, text } = event;
    // Sites and addresses come from peers; escaping prevents log injection.
    let shown = violet_cli_support::text::shown(text);
    match style {
        // Scripts wait for this line in its original format.
        Style::Timed if *name == "refused" => format!("violet: {shown}\n"),
        Style::Timed => format!("{} {:5} {shown}\n", time(), level.name()),
        Style::Prioritised => {
            let priority = match level {
                Level::Error => 3,
                Level::Warn => 4,
                Level::Info => 6,
                Level::Debug => 7,
            };
            format!("<{priority}>{shown}\n")
        }
        Style::Json => {
            let time = time().to_string();
            let object =
                serde_json::json!({ "time": time, "level": level.name(), "event": name, "text": text });
            format!("{object}\n")
        }
    }
}

/// Whether systemd connected stderr to the journal.
fn is_journal() -> bool {
    let Ok(named) = std::env::var("JOURNAL_STREAM") else { return false };
    rustix::fs::fstat(std::io::stderr().as_fd())
        .is_ok_and(|status| named == format!("{}:{}", status.st_dev, status.st_ino))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn an_event_is_one_line_in_every_style() {
        let text = "member 10.0.0.4:4410 (a\nb\u{1b}[31m) is down".to_owned();
        let event = Event { level: Level::Warn, name: "member-down", text };
        let now = SystemTime::UNIX_EPOCH + Duration::from_millis(1_766_222_042_118);
        let written = [Style::Timed, Style::Prioritised, Style::Json].map(|style| line(&event, style, now));
        assert!(
            written[0].starts_with("2025-12-20T09:14:02.118Z warn  member 10.0.0.4:4410 (a"),
            "{written:?}"
        );
        assert!(written[1].starts_with("<4>member "), "{written:?}");
        let object: serde_json::Value = serde_json::from_str(&written[2]).expect("an object");
        assert_eq!((&object["event"], &object["text"]), (&"member-down".into(), &event.text.as_str().into()));
        for line in written {
            assert!(line.ends_with('\n') && line.trim_end().lines().count() == 1 && !line.contains('\u{1b}'));
        }
    }
}
