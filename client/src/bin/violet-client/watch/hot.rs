//! `violet-client hot`: the busiest keys and clients.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Instant;

use serde_json::{Value, json};

use super::subscription::{Answers, Subscription};
use super::{named, say};
use crate::dump::KeyFile;
use crate::report::Failure;
use violet_client::Client;
use violet_stats::watch::Question;

/// The clients that the text lists by default, and the ports that it lists for each.
const CLIENTS: u16 = 5;
const PORTS: usize = 3;

/// For which keys clients ask most.
#[derive(Debug, clap::Args)]
pub struct HotArguments {
    /// Count for this many seconds
    #[arg(long, default_value_t = 10, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Number of keys to print
    #[arg(long, default_value_t = 10, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    keys: u16,
    /// Number of client hosts to print [default: 5, or 0 with --json]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(0..=256))]
    clients: Option<u16>,
    #[command(flatten)]
    key_file: KeyFile,
}

/// Prints the keys that are asked for most, and the clients that ask most.
pub fn hot(client: &mut Client, list: &str, is_json: bool, arguments: &HotArguments) -> Result<(), Failure> {
    let subscription = Subscription::open(client, list, &arguments.key_file, Question::default())?;
    let clients = arguments.clients.unwrap_or(if is_json { 0 } else { CLIENTS });
    let begun = Instant::now();
    subscription.run(Some(arguments.seconds), |answers, is_last| {
        if is_last && !answers.is_empty() {
            let totals = Totals::of(&answers, begun.elapsed().as_secs_f64());
            for line in totals.lines(is_json, arguments.keys.into(), clients.into()) {
                if !say(&line)? {
                    break;
                }
            }
        }
        Ok(true)
    })
}

/// Reads and writes.
type Counts = [u64; 2];

/// The sums of all members.
#[derive(Debug, Default)]
struct Totals<'a> {
    seconds: f64,
    requests: u64,
    keys: BTreeMap<&'a str, Counts>,
    names: BTreeMap<&'a str, &'a str>,
    hosts: BTreeMap<IpAddr, Counts>,
    ports: BTreeMap<IpAddr, BTreeMap<u16, Counts>>,
}

impl<'a> Totals<'a> {
    fn of(answers: &'a Answers, seconds: f64) -> Self {
        let add = |sum: &mut Counts, reads, writes| *sum = [sum[0] + reads, sum[1] + writes];
        let mut totals = Self { seconds, ..Self::default() };
        for (_, answer) in answers {
            totals.requests += answer.requests;
            for key in &answer.hot {
                add(totals.keys.entry(&key.key).or_default(), key.reads, key.writes);
                totals.names.extend((!key.name.is_empty()).then_some((&*key.key, &*key.name)));
            }
            for client in &answer.clients {
                let sum = match client.port {
                    Some(port) => totals.ports.entry(client.host).or_default().entry(port).or_default(),
                    None => totals.hosts.entry(client.host).or_default(),
                };
                add(sum, client.reads, client.writes);
            }
        }
        totals
    }

    fn lines(&self, is_json: bool, keys: usize, clients: usize) -> Vec<String> {
        let mut lines = Vec::new();
        lines.extend(
            (!is_json).then(|| format!("{:.0} requests/s for keys", self.requests as f64 / self.seconds)),
        );
        for (key, counts) in busiest(&self.keys, keys) {
            let name = self.names.get(key).copied().unwrap_or_default();
            let mut fields = json!({ "key_hex": key });
            if !name.is_empty() {
                fields["name_hex"] = name.into();
            }
            lines.push(if is_json { self.json(fields, counts) } else { self.row(counts, &named(key, name)) });
        }
        let hosts = busiest(&self.hosts, clients);
        lines.extend((!is_json && !hosts.is_empty()).then(|| "Busiest clients".to_owned()));
        for (host, counts) in hosts {
            let ports = self.ports.get(&host).map(|ports| busiest(ports, PORTS)).unwrap_or_default();
            let shares = ports.into_iter().map(|(port, counts)| (port, self.share(counts)));
            lines.push(if is_json {
                let ports = shares.map(|(port, share)| json!({ "port": port, "share_percent": share }));
                self.json(json!({ "client": host, "ports": Vec::from_iter(ports) }), counts)
            } else {
                let ports = Vec::from_iter(shares.map(|(port, share)| format!("{port} ({share:.1} %)")));
                self.row(counts, &format!("{host}, busiest ports: {}", ports.join(", ")))
            });
        }
        lines
    }

    fn rate(&self, [reads, writes]: Counts) -> f64 {
        (reads + writes) as f64 / self.seconds
    }

    fn share(&self, [reads, writes]: Counts) -> f64 {
        100.0 * (reads + writes) as f64 / self.requests.max(1) as f64
    }

    fn row(&self, counts @ [reads, writes]: Counts, subject: &str) -> String {
        let read = 100.0 * reads as f64 / (reads + writes).max(1) as f64;
        format!("{:10.0}/s {:5.1} %  {read:3.0} % read  {subject}", self.rate(counts), self.share(counts))
    }

    fn json(&self, mut fields: Value, counts @ [reads, writes]: Counts) -> String {
        (fields["reads"], fields["writes"]) = (reads.into(), writes.into());
        (fields["per_second"], fields["share_percent"]) =
            (self.rate(counts).into(), self.share(counts).into());
        fields.to_string()
    }
}

/// The entries with the most requests, the busiest first.
fn busiest<K: Copy>(counts: &BTreeMap<K, Counts>, entries: usize) -> Vec<(K, Counts)> {
    let mut all = Vec::from_iter(counts.iter().map(|(entry, counts)| (*entry, *counts)));
    all.sort_by_key(|(_, [reads, writes])| Reverse(reads + writes));
    all.truncate(entries);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_summed_and_one_member_suffices_for_a_name() {
        let answer = |name| {
            let client = |port: Option<u16>, reads| json!({ "host": "10.0.0.1", "port": port, "reads": reads, "writes": 0 });
            let answer = json!({
                "requests": 100,
                "hot": [{ "key": "ff", "name": name, "reads": 30, "writes": 10 }],
                "clients": [client(None, 100), client(Some(1), 10), client(Some(2), 90)],
            });
            (([127, 0, 0, 1], 1).into(), serde_json::from_value(answer).unwrap())
        };
        let answers = vec![answer("6162"), answer("")];
        let expected = [
            "100 requests/s for keys",
            "        40/s  40.0 %   75 % read  ab",
            "Busiest clients",
            "       100/s 100.0 %  100 % read  10.0.0.1, busiest ports: 2 (90.0 %), 1 (10.0 %)",
        ];
        assert_eq!(Totals::of(&answers, 2.0).lines(false, 10, 5), expected);
    }
}
