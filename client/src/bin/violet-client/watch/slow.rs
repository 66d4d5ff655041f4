//! `violet-client slow`: the slow requests that the members have kept, and then new ones as they come.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::json;

use super::subscription::{Answers, Subscription};
use super::{named, say};
use crate::dump::KeyFile;
use crate::report::Failure;
use violet_cli_support::text;
use violet_client::Client;
use violet_stats::watch::{Question, SlowRequest};

const OVER_MS_MAX: f64 = 600_000.0;

/// Which requests take long.
#[derive(Debug, clap::Args)]
pub struct SlowArguments {
    /// Show requests that take at least this many milliseconds, such as 0.5. Past requests are kept from 10 ms on
    #[arg(long, default_value = "10", value_name = "MS", value_parser = parse_threshold)]
    over_ms: Duration,
    /// Watch for this many seconds instead of until Ctrl-C; 0 prints only past requests
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(0..=86_400))]
    seconds: Option<u64>,
    #[command(flatten)]
    key_file: KeyFile,
}

fn parse_threshold(text: &str) -> Result<Duration, String> {
    let millis = text.parse().ok().filter(|millis: &f64| (0.001..=OVER_MS_MAX).contains(millis));
    let millis = millis.ok_or_else(|| format!("expected a number from 0.001 to {OVER_MS_MAX}"))?;
    Ok(Duration::from_micros((1e3 * millis).round() as u64))
}

/// Prints requests that take long.
pub fn slow(
    client: &mut Client,
    list: &str,
    is_json: bool,
    arguments: &SlowArguments,
) -> Result<(), Failure> {
    let over_us = arguments.over_ms.as_micros() as u64;
    let question =
        Question { over_ms: Some(over_us.div_ceil(1_000)), over_us: Some(over_us), ..Question::default() };
    Subscription::open(client, list, &arguments.key_file, question)?.run(arguments.seconds, |answers, _| {
        for (member, slow) in merged(answers) {
            if !say(&line(member, slow, is_json))? {
                return Ok(false);
            }
        }
        Ok(true)
    })
}

/// One entry per request, in the order of time, each with the member that knows its cause best.
fn merged(answers: Answers) -> Vec<(SocketAddr, SlowRequest)> {
    let (mut requests, mut names) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
    let entries =
        answers.into_iter().flat_map(|(member, it)| it.slow.into_iter().map(move |slow| (member, slow)));
    for (serial, (member, slow)) in (1..).zip(entries) {
        names.extend((!slow.name.is_empty()).then(|| (slow.key.clone(), slow.name.clone())));
        let request = (slow.id, if slow.id == 0 { serial } else { 0 }, slow.key.clone());
        requests.entry(request).or_default().push((member, slow));
    }
    let mut all = Vec::from_iter(requests.into_values().filter_map(|entries| merge(&entries)));
    for (_, slow) in &mut all {
        slow.name = names.get(&slow.key).cloned().unwrap_or_default();
    }
    all.sort_by_key(|(_, slow)| slow.at_ms);
    all
}

fn merge(entries: &[(SocketAddr, SlowRequest)]) -> Option<(SocketAddr, SlowRequest)> {
    let by =
        |figure: fn(&SlowRequest) -> f64| entries.iter().max_by(|a, b| figure(&a.1).total_cmp(&figure(&b.1)));
    let longest = by(|slow| slow.took_ms)?;
    let SlowRequest { at_ms, took_ms, .. } = longest.1;
    let (member, cause) =
        by(|slow| slow.explained_ms).filter(|it| took_ms <= 2.0 * it.1.explained_ms).unwrap_or(longest);
    let clients = entries.iter().map(|(_, slow)| &slow.client);
    let client = clients.max_by_key(|it| (it.parse::<SocketAddr>().is_ok(), !it.is_empty()))?.clone();
    Some((*member, SlowRequest { at_ms, took_ms, client, id: 0, explained_ms: 0.0, ..cause.clone() }))
}

fn line(member: SocketAddr, slow: SlowRequest, is_json: bool) -> String {
    if is_json {
        let mut slow = json!(slow);
        slow["member"] = member.to_string().into();
        return slow.to_string();
    }
    // The formatter takes no time after the year 9999.
    let time = UNIX_EPOCH + Duration::from_millis(slow.at_ms.min(253_402_300_799_999));
    let (time, took) = (humantime::format_rfc3339_millis(time), slow.took_ms);
    let [what, how] = [&slow.request, &slow.how].map(|it| text::shown(it));
    let key = if slow.key.is_empty() { String::new() } else { named(&slow.key, &slow.name) + "  " };
    let client = if slow.client.is_empty() {
        String::new()
    } else {
        format!("client {}  ", text::shown(&slow.client))
    };
    format!("{time} {took:9.2} ms  {what:6} {key}{client}node {member}: {how}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_stats::watch::Collected;

    #[test]
    fn no_field_of_a_slow_request_reaches_the_terminal_with_control_characters() {
        for key in ["611b5b", "c29b", "e280ae", "\u{1b}["] {
            let slow = SlowRequest {
                at_ms: u64::MAX,
                key: key.into(),
                client: "\u{1b}".into(),
                request: "\u{1b}[2J".into(),
                how: "\r\u{9b}".into(),
                ..SlowRequest::default()
            };
            let line = line(([127, 0, 0, 1], 1).into(), slow, false);
            assert!(line.chars().all(|character| matches!(character, ' '..='~')), "{line:?}");
        }
    }

    #[test]
    fn a_request_is_listed_once_with_its_client_its_name_and_its_real_cause() {
        let answer = |port, slow| {
            let answer: Collected = serde_json::from_value(json!({ "slow": [slow] })).unwrap();
            (([127, 0, 0, 1], port).into(), answer)
        };
        let lines = |explained_ms| {
            let front = json!({ "id": 5, "key": "ff", "name": "61", "client": "10.0.0.1:9", "took_ms": 151, "how": "coordinator", "request": "put" });
            let back = json!({ "id": 5, "key": "ff", "client": "via 127.0.0.1:1", "took_ms": 150, "explained_ms": explained_ms, "how": "replica", "request": "put" });
            let all = merged(vec![answer(1, front), answer(2, back)]);
            Vec::from_iter(all.into_iter().map(|(member, slow)| line(member, slow, false)))
        };
        let start = "1970-01-01T00:00:00.000Z    151.00 ms  put    a  client 10.0.0.1:9  node 127.0.0.1";
        assert_eq!(
            [149, 20].map(lines),
            [[format!("{start}:2: replica")], [format!("{start}:1: coordinator")]]
        );
    }

    #[test]
    fn a_threshold_may_be_a_fraction() {
        assert_eq!(parse_threshold("0.25"), Ok(Duration::from_micros(250)));
        assert!(["0", "nan", "600001", "1ms"].iter().all(|text| parse_threshold(text).is_err()));
    }
}
