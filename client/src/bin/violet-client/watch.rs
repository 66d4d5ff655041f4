//! `violet-client hot`, `slow` and `follow`: live diagnostics, merged from all members.
//!
//! They need the cluster key. Except for the slow log, members collect data only while a command polls them.

mod hot;
mod slow;
mod subscription;

pub use hot::{HotArguments, hot};
pub use slow::{SlowArguments, slow};

use std::io::{self, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::json;

use super::dump::KeyFile;
use super::report::Failure;
use subscription::Subscription;
use violet_cli_support::text;
use violet_client::Client;
use violet_stats::watch::Question;

/// Trace steps are held back this long, so that earlier steps on other members can be sorted in.
const SETTLE: Duration = Duration::from_secs(2);

/// What becomes of the requests for a key.
#[derive(Debug, clap::Args)]
pub struct FollowArguments {
    /// Watch for this many seconds instead of until Ctrl-C
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: Option<u64>,
    #[command(flatten)]
    key_file: KeyFile,
}

/// Formats a hex-encoded key as text if it is printable, and otherwise as `0x` and hex.
fn shown(hex: &str) -> String {
    let digits = |place| u8::from_str_radix(hex.get(place..place + 2).unwrap_or_default(), 16).ok();
    let mut bytes: Vec<u8> = (0..hex.len()).step_by(2).filter_map(digits).collect();
    // The raw format pads keys with zeros.
    let length = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    bytes.truncate(length);
    match String::from_utf8(bytes) {
        Ok(key) if !key.is_empty() && !key.contains(char::is_control) => text::shown(&key),
        _ => format!("0x{}", text::shown(hex)),
    }
}

/// Formats the name of an item, or its key if the name is unknown.
fn named(key: &str, name: &str) -> String {
    shown(if name.is_empty() { key } else { name })
}

/// Prints a line. Returns false if the pipe is closed.
fn say(line: &str) -> Result<bool, Failure> {
    let mut out = io::stdout().lock();
    is_read(writeln!(out, "{}", violet_cli_support::text::json_shown(line)).and_then(|()| out.flush()))
}

/// Maps a closed pipe to `Ok(false)`. Any other write error, such as a full disk, fails because the output is incomplete.
fn is_read(written: io::Result<()>) -> Result<bool, Failure> {
    match written {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::Usage(format!("cannot write to standard output: {error}"))),
    }
}

/// Prints a trace of the requests for a key, ordered by the members' timestamps.
pub fn follow(
    client: &mut Client,
    list: &str,
    is_json: bool,
    key: &[u8],
    arguments: &FollowArguments,
) -> Result<(), Failure> {
    let hex: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    let question = Question { key: Some(hex), ..Question::default() };
    let subscription = Subscription::open(client, list, &arguments.key_file, question)?;
    let mut steps: Vec<(u64, SocketAddr, String, Instant)> = Vec::new();
    subscription.run(arguments.seconds, |answers, is_last| {
        for (member, answer) in answers {
            steps
                .extend(answer.steps.into_iter().map(|step| (step.at_us, member, step.what, Instant::now())));
        }
        steps.sort_by_key(|(at, ..)| *at);
        let is_settled = |heard_at: &Instant| is_last || SETTLE <= heard_at.elapsed();
        let told = steps.iter().take_while(|(.., heard_at)| is_settled(heard_at)).count();
        for (at_us, member, what, _) in steps.drain(..told) {
            let line = if is_json {
                json!({ "at_us": at_us, "member": member.to_string(), "what": what }).to_string()
            } else {
                let (seconds, micros) = (at_us / 1_000_000 % 86_400, at_us % 1_000_000);
                let (hours, minutes) = (seconds / 3_600, seconds / 60 % 60);
                let time = format!("{hours:02}:{minutes:02}:{:02}.{micros:06}", seconds % 60);
                format!("{time}  {member}  {}", text::shown(&what))
            };
            if !say(&line)? {
                return Ok(false);
            }
        }
        Ok(true)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_text_where_they_are_and_hex_elsewhere() {
        assert_eq!(shown("636172743a31"), "cart:1");
        assert_eq!(shown(&format!("6b31{}", "00".repeat(30))), "k1");
        assert_eq!(
            (shown("1b5b"), shown("00ff"), shown("00")),
            ("0x1b5b".into(), "0x00ff".into(), "0x00".into())
        );
    }

    #[test]
    fn a_reader_may_go_but_a_full_disk_is_told() {
        assert!(matches!(is_read(Ok(())), Ok(true)));
        assert!(matches!(is_read(Err(io::ErrorKind::BrokenPipe.into())), Ok(false)));
        assert!(matches!(is_read(Err(io::ErrorKind::StorageFull.into())), Err(Failure::Usage(_))));
    }
}
