//! Measures the servers' resource usage during a load: CPU time and RSS from `/proc`, and datagrams and bytes from the
//! servers' statistics (Violet only).
//!
//! A PID is known if the plan started the server, or if a server on this host reports a PID that owns its port. Violet
//! also reports both figures itself, which serves for other hosts. If a figure is missing for one server, its total is unknown.
//! A restart resets a server's counters, and makes all figures unknown.

use std::net::SocketAddr;

use anyhow::Result;
use violet_cli_support::process;
use violet_client::blocking::Polled;
use violet_client::{Client, Format, Operation, overview};
use violet_stats::Stats;

use violet_measure::machine;
use violet_results::result::Cost;

/// Samples the resource usage of a set of servers.
#[derive(Debug)]
pub struct Meter {
    servers: Vec<SocketAddr>,
    pids: Option<Vec<u32>>,
    client: Client,
}

/// One sample of resource usage.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Reading {
    /// The CPU time and the RSS of each known PID; `None` once that process has ended.
    processes: Option<Vec<Option<(u64, u64)>>>,
    /// Each server's statistics; the default if it has none.
    statistics: Vec<Stats>,
}

impl Meter {
    /// Creates a meter. Without `pids`, it asks the servers for theirs.
    ///
    /// # Errors
    /// No socket can be opened.
    pub fn new(servers: &[SocketAddr], format: Format, pids: Option<Vec<u32>>) -> Result<Self> {
        let mut client = Client::new(servers.to_vec())?.with_format(format);
        let pids = pids.or_else(|| reported_pids(&mut client, servers));
        Ok(Self { servers: servers.to_vec(), pids, client })
    }

    /// Takes a sample.
    pub fn read(&mut self) -> Reading {
        let answers = overview::ask(&mut self.client, &self.servers);
        let usage = |pid: &u32| process::cpu_nanos(&[*pid]).zip(process::rss_bytes(*pid));
        Reading {
            processes: self.pids.as_ref().map(|pids| pids.iter().map(usage).collect()),
            statistics: answers
                .into_iter()
                .map(|it| it.and_then(|it| it.parse()).unwrap_or_default())
                .collect(),
        }
    }
}

impl Reading {
    /// The usage since the sample `before`; `None` if CPU time or RSS is unknown, or a server has restarted.
    pub fn cost_since(&self, before: &Self) -> Option<Cost> {
        let servers = || self.statistics.iter().zip(&before.statistics);
        let instance = |stats: &Stats| stats.process.as_ref()?.instance;
        let has_restarted =
            |(after, before)| instance(after).zip(instance(before)).is_some_and(|(new, old)| new != old);
        if servers().any(has_restarted) {
            return None;
        }
        let growth = |number: fn(&Stats) -> Option<u64>| -> Option<u64> {
            servers().map(|(after, before)| number(after)?.checked_sub(number(before)?)).sum()
        };
        let (processor_nanos, resident_bytes) = match self.processes.as_ref().zip(before.processes.as_ref()) {
            Some((after, before)) => {
                let cpu =
                    after.iter().zip(before).map(|(after, before)| (*after)?.0.checked_sub((*before)?.0));
                (cpu.sum(), after.iter().map(|usage| Some((*usage)?.1)).sum::<Option<u64>>())
            }
            None => {
                let resident = self.statistics.iter().map(|it| it.process.as_ref()?.resident_bytes);
                (growth(|it| Some(it.process.as_ref()?.cpu_ns)), resident.sum())
            }
        };
        Some(Cost {
            processor_seconds: processor_nanos? as f64 / 1e9,
            resident_bytes: resident_bytes?,
            datagrams_sent: growth(|it| it.counter("send_datagrams")),
            bytes_sent: growth(|it| it.counter("send_bytes")),
            retransmissions: growth(|it| it.counter("retransmissions")),
        })
    }
}

/// The servers' PIDs from GETPID; `None` unless each is a local process that owns its server's port.
pub fn reported_pids(client: &mut Client, servers: &[SocketAddr]) -> Option<Vec<u32>> {
    let replies = client.poll(servers, Operation::GetPid);
    let pid = |(server, reply): (&SocketAddr, Result<Polled, _>)| {
        let pid = reply.ok()?.reply.pid?;
        if machine::owns_udp_port(pid, *server) { u32::try_from(pid).ok() } else { None }
    };
    servers.iter().zip(replies).map(pid).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::UdpSocket;
    use std::thread;
    use violet_cli_support::signals::uninterrupted;
    use violet_client::wire::{Accept, decode_request, encode_response};
    use violet_client::{Response, Status};

    /// Servers on other hosts, each with its instance and the value of all its counters.
    fn reading(servers: &[(Option<u64>, u64)]) -> Reading {
        let statistics = servers.iter().map(|(instance, count)| {
            serde_json::json!({
                "process": {"instance": instance, "cpu_ns": count * 1_000_000_000, "resident_bytes": 7},
                "counters": {"send_datagrams": count},
            })
        });
        Reading {
            processes: None,
            statistics: statistics.map(|it| Stats::parse(&it.to_string()).unwrap()).collect(),
        }
    }

    #[test]
    fn a_cost_is_a_difference_and_what_is_unknown_stays_so() {
        let before = reading(&[(Some(1), 10), (None, 20)]);
        let cost = reading(&[(Some(1), 12), (None, 23)]).cost_since(&before).unwrap();
        assert_eq!((cost.processor_seconds, cost.resident_bytes), (5.0, 14));
        assert_eq!((cost.datagrams_sent, cost.bytes_sent), (Some(5), None));
        assert_eq!(
            Reading { processes: None, statistics: vec![Stats::default(); 2] }.cost_since(&before),
            None
        );
    }

    #[test]
    fn a_restart_makes_the_cost_unknown_although_the_sums_have_grown() {
        let before = reading(&[(Some(1), 10), (None, 20)]);
        assert_eq!(reading(&[(Some(2), 11), (None, 90)]).cost_since(&before), None, "another instance");
        assert_eq!(reading(&[(Some(1), 90), (None, 19)]).cost_since(&before), None, "no instance");
        let local = |usage| Reading { processes: Some(vec![usage]), ..before.clone() };
        assert!(local(Some((2, 1))).cost_since(&local(Some((1, 1)))).is_some());
        assert_eq!(local(None).cost_since(&local(Some((1, 1)))), None, "the process has ended");
    }

    /// A server that answers every question with this text, or that it does not know the command.
    fn server(account: Option<&'static str>) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        thread::spawn(move || {
            let mut buffer = [0; 2_000];
            while let Ok((bytes, client)) = uninterrupted(|| socket.recv_from(&mut buffer)) {
                let request = decode_request(&buffer[..bytes], Accept::Auto).unwrap();
                let mut response = Response::of_status(request.id, Status::UnknownCommand);
                if let Some(text) = account.filter(|_| request.operation == Operation::GetStats) {
                    response.status = Status::Success;
                    response.value = Some(violet_client::Value { bytes: text.as_bytes(), version: 0 });
                }
                let mut reply = Vec::new();
                encode_response(request.format, &response, &mut reply);
                socket.send_to(&reply, client).unwrap();
            }
        });
        address
    }

    #[test]
    fn servers_that_do_not_count_retries_are_not_taken_for_servers_without_any() {
        let violet = r#"{"counters": {"send_datagrams": 9, "retransmissions": 4}}"#;
        let older = r#"{"counters": {"send_datagrams": 9}}"#;
        let read = |accounts: &[Option<&'static str>]| {
            let servers: Vec<SocketAddr> = accounts.iter().map(|account| server(*account)).collect();
            let reading = Meter::new(&servers, Format::Protobuf, Some(Vec::new())).unwrap().read();
            let cost = reading.cost_since(&reading).unwrap();
            (cost.datagrams_sent, cost.retransmissions)
        };
        assert_eq!(read(&[Some(violet), Some(violet)]), (Some(0), Some(0)));
        assert_eq!(read(&[Some(violet), Some(older)]), (Some(0), None));
        assert_eq!(read(&[Some(violet), None]), (None, None));
    }

    #[test]
    fn servers_on_other_hosts_report_their_own_usage() {
        let servers = [(); 2].map(|()| server(Some(r#"{"process": {"cpu_ns": 7, "resident_bytes": 20}}"#)));
        let reading = Meter::new(&servers, Format::Protobuf, None).unwrap().read();
        assert_eq!(reading.cost_since(&reading).unwrap().resident_bytes, 40);
    }

    #[test]
    fn memory_of_processes_can_be_read() {
        let pids = Some(vec![std::process::id(), u32::MAX]);
        let reading = Meter::new(&[server(None)], Format::Protobuf, pids).unwrap().read();
        assert!(matches!(reading.processes.unwrap()[..], [Some((_, 1..)), None]));
    }
}
