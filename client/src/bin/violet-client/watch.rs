//! `violet-client hot`, `slow` and `follow`: live diagnostics, merged from all members.
//!
//! Members collect data only while a command polls them, and require the cluster key.

mod subscription;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::json;

use super::dump::KeyFile;
use super::report::Failure;
use subscription::{Answers, Subscription};
use violet_cli_support::text;
use violet_client::Client;
use violet_stats::watch::{Question, SlowRequest};

/// Trace steps are held back this long, so that earlier steps on other members can be sorted in.
const SETTLE: Duration = Duration::from_secs(2);

/// For which keys clients ask most.
#[derive(Debug, clap::Args)]
pub struct HotArguments {
    /// Count for this many seconds
    #[arg(long, default_value_t = 10, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Number of keys to print
    #[arg(long, default_value_t = 10, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    keys: u16,
    #[command(flatten)]
    key_file: KeyFile,
}

/// Which requests take long.
#[derive(Debug, clap::Args)]
pub struct SlowArguments {
    /// Show requests that take at least this many milliseconds
    #[arg(long, default_value_t = 50, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=600_000))]
    over_ms: u64,
    /// Watch for this many seconds instead of until Ctrl-C
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: Option<u64>,
    #[command(flatten)]
    key_file: KeyFile,
}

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

/// Prints the keys that are asked for most.
pub fn hot(client: &mut Client, list: &str, is_json: bool, arguments: &HotArguments) -> Result<(), Failure> {
    let subscription = Subscription::open(client, list, &arguments.key_file, Question::default())?;
    let begun = Instant::now();
    subscription.run(Some(arguments.seconds), |answers, is_last| {
        if is_last && !answers.is_empty() {
            print_hot(&answers, begun.elapsed().as_secs_f64(), is_json, arguments.keys.into())?;
        }
        Ok(true)
    })
}

fn print_hot(answers: &Answers, seconds: f64, is_json: bool, keys_max: usize) -> Result<(), Failure> {
    let mut keys: BTreeMap<String, [u64; 2]> = BTreeMap::new();
    let mut requests = 0;
    for (_, answer) in answers {
        requests += answer.requests;
        for key in &answer.hot {
            let counts = keys.entry(key.key.clone()).or_default();
            counts[0] += key.reads;
            counts[1] += key.writes;
        }
    }
    let mut keys: Vec<(String, [u64; 2])> = keys.into_iter().collect();
    keys.sort_by_key(|(_, [reads, writes])| std::cmp::Reverse(reads + writes));
    if !is_json && !say(&format!("{:.0} requests/s for keys", requests as f64 / seconds))? {
        return Ok(());
    }
    for (key, [reads, writes]) in keys.into_iter().take(keys_max) {
        let (all, rate) = (reads + writes, (reads + writes) as f64 / seconds);
        let share = 100.0 * all as f64 / requests.max(1) as f64;
        let line = if is_json {
            json!({ "key_hex": key, "per_second": rate, "reads": reads, "writes": writes, "share_percent": share }).to_string()
        } else {
            let reads = 100.0 * reads as f64 / all.max(1) as f64;
            format!("{rate:10.0}/s {share:5.1} %  {reads:3.0} % read  {}", shown(&key))
        };
        if !say(&line)? {
            break;
        }
    }
    Ok(())
}

/// Prints requests that take long, as they come.
pub fn slow(
    client: &mut Client,
    list: &str,
    is_json: bool,
    arguments: &SlowArguments,
) -> Result<(), Failure> {
    let question = Question { over_ms: Some(arguments.over_ms), ..Question::default() };
    Subscription::open(client, list, &arguments.key_file, question)?.run(arguments.seconds, |answers, _| {
        for (member, answer) in answers {
            for slow in &answer.slow {
                if !say(&slow_line(member, slow, is_json))? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    })
}

fn slow_line(member: SocketAddr, slow: &SlowRequest, is_json: bool) -> String {
    if is_json {
        let mut slow = json!(slow);
        slow["member"] = member.to_string().into();
        return slow.to_string();
    }
    let took = slow.took_ms;
    let [what, how] = [&slow.request, &slow.how].map(|it| text::shown(it));
    format!("{took:8.1} ms  {what:8} {}  {member}: {how}", shown(&slow.key))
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
    fn no_field_of_a_slow_request_reaches_the_terminal_with_control_characters() {
        for key in ["611b5b", "c29b", "e280ae", "\u{1b}["] {
            let slow = SlowRequest {
                key: key.into(),
                request: "\u{1b}[2J".into(),
                how: "\r\u{9b}".into(),
                ..SlowRequest::default()
            };
            let line = slow_line(([127, 0, 0, 1], 1).into(), &slow, false);
            assert!(line.chars().all(|character| matches!(character, ' '..='~')), "{line:?}");
        }
    }

    #[test]
    fn a_reader_may_go_but_a_full_disk_is_told() {
        assert!(matches!(is_read(Ok(())), Ok(true)));
        assert!(matches!(is_read(Err(io::ErrorKind::BrokenPipe.into())), Ok(false)));
        assert!(matches!(is_read(Err(io::ErrorKind::StorageFull.into())), Err(Failure::Usage(_))));
    }
}
