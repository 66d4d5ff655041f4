//! `violet-client hot`, `slow` and `follow`: what clients ask the cluster for just now.
//!
//! Every member tells what it has seen to whoever has the cluster's key; this program asks all of them, each second, and puts
//! it together. What members watch for it costs them something, so they stop when it is gone.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::dump::{KeyFile, not_reached};
use super::report::Failure;
use violet_cli_support::text;
use violet_client::Client;
use violet_client::members::line::Line;
use violet_client::members::questions::WATCH;

const ASK_EVERY: Duration = Duration::from_secs(1);
/// Steps of a key's requests are told after this: by then all members have said what came before.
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

/// A connection to each living member.
struct Watchers {
    lines: Vec<(SocketAddr, Line)>,
    cluster_key: [u8; 32],
}

impl Watchers {
    fn open(client: &mut Client, list: &str, key_file: &KeyFile) -> Result<Self, Failure> {
        let cluster_key = key_file.read(list)?;
        let server = client.random_server();
        let placement = client.fetch_placement(server)?;
        let alive = placement.members().iter().filter(|member| member.is_alive);
        let open = |address| Line::open(address, &cluster_key).map(|line| (address, line));
        let lines: io::Result<Vec<_>> = alive.map(|member| open(member.address)).collect();
        let lines = lines.map_err(|error| not_reached(&error, &cluster_key))?;
        Ok(Self { lines, cluster_key })
    }

    /// Asks all; one that has gone is left out from then on.
    fn ask(&mut self, question: &Value) -> Result<Vec<(SocketAddr, Value)>, Failure> {
        let question = [&[WATCH], question.to_string().as_bytes()].concat();
        let mut answers = Vec::new();
        let mut failure = None;
        self.lines.retain_mut(|(address, line)| match line.ask(&question) {
            Ok(answer) => {
                answers.push((*address, serde_json::from_slice(&answer).unwrap_or_default()));
                true
            }
            Err(error) => {
                failure = Some(error);
                false
            }
        });
        match failure {
            Some(error) if answers.is_empty() => Err(not_reached(&error, &self.cluster_key)),
            _ => Ok(answers),
        }
    }
}

/// A key as people read it; one that is no text in hex.
fn shown(hex: &Value) -> String {
    let hex = hex.as_str().unwrap_or_default();
    let digits = |place| u8::from_str_radix(hex.get(place..place + 2).unwrap_or_default(), 16).ok();
    let mut bytes: Vec<u8> = (0..hex.len()).step_by(2).filter_map(digits).collect();
    // The raw format fills keys up.
    let length = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    bytes.truncate(length);
    match String::from_utf8(bytes) {
        Ok(key) if !key.is_empty() && !key.contains(char::is_control) => text::shown(&key),
        _ => format!("0x{hex}"),
    }
}

/// Prints a line; whether somebody still reads it.
fn say(line: &str) -> Result<bool, Failure> {
    let mut out = io::stdout().lock();
    is_read(writeln!(out, "{line}").and_then(|()| out.flush()))
}

/// A reader that has gone away wants no more, which is no failure. A full disk is one: what is in the file is not all.
fn is_read(written: io::Result<()>) -> Result<bool, Failure> {
    match written {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::Usage(format!("cannot write to standard output: {error}"))),
    }
}

/// Prints the keys that are asked for most.
pub fn hot(client: &mut Client, list: &str, is_json: bool, arguments: &HotArguments) -> Result<(), Failure> {
    let mut watchers = Watchers::open(client, list, &arguments.key_file)?;
    watchers.ask(&json!({ "fresh": true }))?;
    let begun = Instant::now();
    let mut answers = Vec::new();
    while begun.elapsed() < Duration::from_secs(arguments.seconds) {
        std::thread::sleep(ASK_EVERY);
        answers = watchers.ask(&json!({}))?;
    }
    let seconds = begun.elapsed().as_secs_f64();
    let mut keys: BTreeMap<String, [u64; 2]> = BTreeMap::new();
    let mut requests = 0;
    for (_, answer) in &answers {
        requests += answer["requests"].as_u64().unwrap_or_default();
        for key in answer["hot"].as_array().into_iter().flatten() {
            let counts = keys.entry(key["key"].as_str().unwrap_or_default().to_owned()).or_default();
            counts[0] += key["reads"].as_u64().unwrap_or_default();
            counts[1] += key["writes"].as_u64().unwrap_or_default();
        }
    }
    let mut keys: Vec<(String, [u64; 2])> = keys.into_iter().collect();
    keys.sort_by_key(|(_, [reads, writes])| std::cmp::Reverse(reads + writes));
    if !is_json && !say(&format!("{:.0} requests/s for keys", requests as f64 / seconds))? {
        return Ok(());
    }
    for (key, [reads, writes]) in keys.into_iter().take(arguments.keys.into()) {
        let (all, rate) = (reads + writes, (reads + writes) as f64 / seconds);
        let share = 100.0 * all as f64 / requests.max(1) as f64;
        let line = if is_json {
            json!({ "key_hex": key, "per_second": rate, "reads": reads, "writes": writes, "share_percent": share }).to_string()
        } else {
            let reads = 100.0 * reads as f64 / all.max(1) as f64;
            format!("{rate:10.0}/s {share:5.1} %  {reads:3.0} % read  {}", shown(&key.into()))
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
    let mut watchers = Watchers::open(client, list, &arguments.key_file)?;
    let question = json!({ "over_ms": arguments.over_ms });
    watch(&mut watchers, arguments.seconds, &question, |member, answer| {
        for slow in answer["slow"].as_array().into_iter().flatten() {
            let line = if is_json {
                let mut slow = slow.clone();
                slow["member"] = member.to_string().into();
                slow.to_string()
            } else {
                let (took, what) = (slow["took_ms"].as_f64().unwrap_or_default(), &slow["request"]);
                let how = text::shown(slow["how"].as_str().unwrap_or_default());
                let what = what.as_str().unwrap_or_default();
                format!("{took:8.1} ms  {what:8} {}  {member}: {how}", shown(&slow["key"]))
            };
            if !say(&line)? {
                return Ok(false);
            }
        }
        Ok(true)
    })
}

/// Asks once a second until the time is over, Ctrl-C, or nobody reads any more.
fn watch(
    watchers: &mut Watchers,
    seconds: Option<u64>,
    question: &Value,
    mut each: impl FnMut(SocketAddr, &Value) -> Result<bool, Failure>,
) -> Result<(), Failure> {
    let begun = Instant::now();
    while seconds.is_none_or(|seconds| begun.elapsed() < Duration::from_secs(seconds)) {
        for (member, answer) in watchers.ask(question)? {
            if !each(member, &answer)? {
                return Ok(());
            }
        }
        std::thread::sleep(ASK_EVERY);
    }
    Ok(())
}

/// Prints what becomes of the requests for a key, in the order of the members' clocks.
pub fn follow(
    client: &mut Client,
    list: &str,
    is_json: bool,
    key: &[u8],
    arguments: &FollowArguments,
) -> Result<(), Failure> {
    let mut watchers = Watchers::open(client, list, &arguments.key_file)?;
    let hex: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    let question = json!({ "key": hex });
    let begun = Instant::now();
    let is_over = || arguments.seconds.is_some_and(|end| Duration::from_secs(end) <= begun.elapsed());
    let mut steps: Vec<(u64, SocketAddr, String, Instant)> = Vec::new();
    loop {
        let is_last = is_over();
        for (member, answer) in watchers.ask(&question)? {
            steps.extend(answer["steps"].as_array().into_iter().flatten().map(|step| {
                let what = step["what"].as_str().unwrap_or_default().to_owned();
                (step["at_us"].as_u64().unwrap_or_default(), member, what, Instant::now())
            }));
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
                return Ok(());
            }
        }
        if is_last {
            return Ok(());
        }
        std::thread::sleep(ASK_EVERY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_text_where_they_are_and_hex_elsewhere() {
        let shown = |hex: &str| shown(&hex.into());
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
