//! Describes a load's anomalies: extra replies, error codes, and timeouts with the servers that caused them. The text
//! depends only on the result, so the load command, plans and reports all agree.
//!
//! Deliberately not here: wrong values, which the workload reports.

use std::collections::BTreeMap;

use violet_client::{Format, Status};

use crate::result::{Counts, Oddities, Phase};
use crate::words;

/// The fewest timeouts for which the responsible servers are named.
const BLAME_TIMEOUTS_MIN: u64 = 10;
/// The fraction of all timeouts that the named servers must account for.
const BLAME_SHARE: f64 = 0.8;
/// Up to this fraction of the requests, retries and second replies occur in a healthy cluster.
pub const ROUTINE_SHARE_MAX: f64 = 0.01;

/// One sentence for each notable observation in `phases`, which are repetitions of one load.
pub fn of(phases: &[&Phase]) -> Vec<String> {
    describe(phases, true)
}

/// Like [`of`], but without routine retries and their surplus replies.
pub fn warnings(phases: &[&Phase]) -> Vec<String> {
    describe(phases, false)
}

fn describe(phases: &[&Phase], with_routine: bool) -> Vec<String> {
    let (mut counts, mut odd, mut skipped_late) = (Counts::default(), Oddities::default(), 0);
    let (mut batch, mut datagrams_sent) = (1, 0);
    for phase in phases {
        counts.add(&phase.counts);
        batch = batch.max(phase.batch);
        datagrams_sent += phase.datagrams_sent.unwrap_or(0);
        odd.add(&phase.odd);
        skipped_late += phase.generator.skipped_late;
    }
    let mut lines = Vec::new();
    let (mut again, mut why) = ("datagrams were retransmitted", "lost or late");
    if 1 < batch {
        let each = counts.datagrams as f64 / datagrams_sent.max(1) as f64;
        let sent = words::several(datagrams_sent, "datagram was sent", "datagrams were sent");
        lines.push(format!("{sent} with up to {batch} requests in each, {each:.1} on average"));
        (again, why) = ("requests were retried", "lost, late or omitted");
    }
    lines.extend(refusals(phases, odd.overload_wait_ms_max));
    let retries = counts.datagrams.saturating_sub(counts.sent);
    let lost = words::percent(retries as f64 / counts.datagrams.max(1) as f64);
    let stranger = odd.stranger.as_ref().map_or(String::new(), |from| format!(" (one from {from})"));
    let notable =
        |count: u64| if ROUTINE_SHARE_MAX * (counts.sent as f64) < count as f64 { count } else { 0 };
    let (retries, surplus) = if with_routine { (retries, odd.surplus) } else { (notable(retries), 0) };
    for (count, what) in [
        (counts.timed_out, "requests timed out"),
        (retries, &format!("{again} ({lost} of the total): requests or replies were {why}")),
        (
            counts.skipped.saturating_sub(skipped_late),
            "slots were skipped because too many requests were in flight",
        ),
        (skipped_late, "slots were skipped because the generator fell behind schedule"),
        (surplus, "surplus replies to retried requests, which is normal"),
        (counts.late, "replies arrived after the request timed out"),
        (
            notable(counts.duplicates),
            "surplus replies to requests sent once: duplicated, or with another request's ID",
        ),
        (counts.foreign, "replies carried an unknown request ID"),
        (odd.elsewhere, &format!("replies came from an unlisted address{stranger}, which is allowed")),
        (counts.undecodable, "datagrams could not be decoded in this wire format"),
        (odd.without_code, "replies omitted errCode 0, which breaks clients from before 2021"),
        (odd.without_version, "replies had the correct value but a missing or wrong version"),
        (odd.send_failures, "requests were not sent: the local kernel refused, or no connection was open"),
    ] {
        if 0 < count {
            lines.push(format!(
                "{} {}",
                words::count(count),
                if count == 1 { singular(what) } else { what.to_owned() }
            ));
        }
    }
    lines.extend(blame(phases));
    lines
}

/// Turns a plural phrase such as "slots were skipped" into the singular.
fn singular(what: &str) -> String {
    let (first, rest) = match what.strip_prefix("surplus ") {
        Some(rest) => ("surplus ", rest),
        None => ("", what),
    };
    let (noun, rest) = rest.split_once(' ').unwrap_or((rest, ""));
    let noun = noun
        .strip_suffix("ies")
        .map_or_else(|| noun.trim_end_matches('s').to_owned(), |stem| format!("{stem}y"));
    let (verb, rest) = rest.split_once(' ').unwrap_or((rest, ""));
    let verb = if verb == "were" { "was" } else { verb };
    format!("{first}{noun} {verb} {rest}")
}

/// One line for each error status in the replies, with its count.
fn refusals(phases: &[&Phase], wait_ms: i32) -> Vec<String> {
    let mut statuses: BTreeMap<Status, u64> = BTreeMap::new();
    for phase in phases {
        let format = if phase.format == "raw" { Format::Raw } else { Format::Protobuf };
        for (&code, count) in phase.operations.values().flat_map(|operation| &operation.codes) {
            *statuses.entry(Status::from_code(code, format)).or_default() += count;
        }
    }
    let line = |(status, count): (Status, u64)| {
        let wait = match status {
            Status::Success | Status::NoSuchKey => return None,
            Status::Overload if 0 < wait_ms => format!(", requested backoff up to {wait_ms} ms"),
            _ => String::new(),
        };
        Some(format!("{}: {status}{wait}", words::several(count, "answer", "answers")))
    };
    statuses.into_iter().filter_map(line).collect()
}

/// Names the [`silent_servers`]. The totals alone would not show which server failed.
fn blame(phases: &[&Phase]) -> Option<String> {
    let (names, blamed) = silent_servers(phases)?;
    let shares = phases.iter().flat_map(|phase| &phase.by_server);
    Some(format!(
        "{} of {} unanswered requests were sent to {}, which answered {} of {}",
        words::count(blamed.timed_out),
        words::count(shares.map(|share| share.counts.timed_out).sum()),
        names.join(", "),
        words::count(blamed.answered),
        words::count(blamed.sent)
    ))
}

/// The servers that account for most timeouts, with their counts, if they are at most half of those that got requests.
pub(crate) fn silent_servers<'a>(phases: &[&'a Phase]) -> Option<(Vec<&'a str>, Counts)> {
    let mut servers: BTreeMap<&str, Counts> = BTreeMap::new();
    for share in phases.iter().flat_map(|phase| &phase.by_server) {
        servers.entry(&share.server).or_default().add(&share.counts);
    }
    servers.retain(|_, counts| 0 < counts.sent + counts.timed_out);
    let lost: u64 = servers.values().map(|counts| counts.timed_out).sum();
    if lost < BLAME_TIMEOUTS_MIN {
        return None;
    }
    let count = servers.len();
    let mut worst: Vec<(&str, Counts)> = servers.into_iter().collect();
    worst.sort_by_key(|(_, counts)| std::cmp::Reverse(counts.timed_out));
    let mut blamed = Counts::default();
    let mut names = Vec::new();
    for (name, counts) in worst {
        if BLAME_SHARE * lost as f64 <= blamed.timed_out as f64 {
            break;
        }
        blamed.add(&counts);
        names.push(name);
    }
    (2 * names.len() <= count).then_some((names, blamed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake;
    use crate::packed::Packed;
    use crate::result::ServerShare;

    fn share(server: &str, sent: u64, answered: u64) -> ServerShare {
        let counts = Counts { sent, answered, timed_out: sent - answered, ..Counts::default() };
        ServerShare { server: server.to_owned(), counts, latency: Packed::default() }
    }

    #[test]
    fn a_healthy_load_says_nothing() {
        assert_eq!(of(&[&fake::phase(100.0, 100, 0)]), Vec::<String>::new());
    }

    #[test]
    fn silence_has_the_names_of_those_it_comes_from() {
        let mut phase = fake::phase(100.0, 99, 0);
        let mut check = |shares: &[(&str, u64, u64)], expected: Option<&str>| {
            phase.by_server =
                shares.iter().map(|&(server, sent, answered)| share(server, sent, answered)).collect();
            assert_eq!(blame(&[&phase]).as_deref(), expected);
        };
        check(
            &[("a:1", 50, 50), ("b:2", 50, 5), ("c:3", 2, 0)],
            Some("45 of 47 unanswered requests were sent to b:2, which answered 5 of 50"),
        );
        check(
            &[("a:1", 50, 50), ("b:2", 50, 0), ("c:3", 50, 50), ("d:4", 50, 10)],
            Some("90 of 90 unanswered requests were sent to b:2, d:4, which answered 10 of 100"),
        );
        check(&[("a:1", 50, 40), ("b:2", 50, 38)], None);
        check(&[("a:1", 50, 45)], None);
        check(&[("a:1", 50, 5), ("b:2", 0, 0)], None);
    }

    #[test]
    fn requests_that_share_datagrams_are_told_with_both_numbers() {
        let mut phase = fake::phase(100.0, 90, 0);
        (phase.batch, phase.datagrams_sent, phase.counts.datagrams) = (16, Some(10), 92);
        assert_eq!(
            of(&[&phase]),
            [
                "10 datagrams were sent with up to 16 requests in each, 9.2 on average",
                "2 requests were retried (2.17 % of the total): requests or replies were lost, late or omitted",
            ]
        );
    }

    #[test]
    fn every_oddity_of_a_phase_is_told() {
        let mut phase = fake::phase(100.0, 80, 0);
        phase
            .operations
            .values_mut()
            .for_each(|operation| operation.codes = BTreeMap::from([(0, 80), (3, 9)]));
        phase.counts = Counts { datagrams: 100, skipped: 7, foreign: 1, duplicates: 2, ..phase.counts };
        phase.generator.skipped_late = 3;
        phase.odd = Oddities {
            overload_wait_ms_max: 40,
            without_code: 4,
            without_version: 5,
            surplus: 6,
            elsewhere: 7,
            stranger: Some("x:1".to_owned()),
            send_failures: 8,
        };
        assert_eq!(
            of(&[&phase]),
            [
                "9 answers: overloaded, requested backoff up to 40 ms",
                "20 datagrams were retransmitted (20.0 % of the total): requests or replies were lost or late",
                "4 slots were skipped because too many requests were in flight",
                "3 slots were skipped because the generator fell behind schedule",
                "6 surplus replies to retried requests, which is normal",
                "2 surplus replies to requests sent once: duplicated, or with another request's ID",
                "1 reply carried an unknown request ID",
                "7 replies came from an unlisted address (one from x:1), which is allowed",
                "4 replies omitted errCode 0, which breaks clients from before 2021",
                "5 replies had the correct value but a missing or wrong version",
                "8 requests were not sent: the local kernel refused, or no connection was open",
            ]
        );
    }

    #[test]
    fn rare_retries_and_second_replies_are_no_warning() {
        for (extra, expected) in [(10, 0), (11, 2)] {
            let mut phase = fake::phase(1_000.0, 1_000, 0);
            (phase.counts.duplicates, phase.odd.surplus) = (extra, extra);
            phase.counts.datagrams += extra;
            assert_eq!(warnings(&[&phase]).len(), expected);
        }
    }
}
