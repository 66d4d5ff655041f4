//! Measures the servers' resource usage during a load: CPU time and RSS from `/proc`, and datagrams and bytes from the
//! servers' statistics (Violet only).
//!
//! A PID is known if the plan started the server, or if a server on this host reports a PID that owns its port. Violet
//! also reports both figures itself, which serves for other hosts. If a figure is missing for one server, its total is unknown.

use std::net::SocketAddr;

use anyhow::Result;
use serde_json::Value;
use violet_cli_support::process;
use violet_client::blocking::Polled;
use violet_client::{Client, Format, Operation, overview};

use crate::machine;
use violet_results::result::Cost;

/// Samples the resource usage of a set of servers.
#[derive(Debug)]
pub struct Meter {
    servers: Vec<SocketAddr>,
    pids: Option<Vec<u32>>,
    client: Client,
}

/// One sample of resource usage, summed over all servers.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Reading {
    processor_nanos: Option<u64>,
    resident_bytes: Option<u64>,
    datagrams_sent: Option<u64>,
    bytes_sent: Option<u64>,
    retransmissions: Option<u64>,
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
        let accounts: Vec<Option<Value>> =
            answers.into_iter().map(|answer| serde_json::from_str(&answer?.stats).ok()).collect();
        let total = |path: &str| -> Option<u64> {
            accounts.iter().map(|account| account.as_ref()?.pointer(path)?.as_u64()).sum()
        };
        Reading {
            processor_nanos: self
                .pids
                .as_deref()
                .and_then(process::cpu_nanos)
                .or_else(|| total("/process/cpu_ns")),
            resident_bytes: self
                .pids
                .as_deref()
                .and_then(resident_bytes)
                .or_else(|| total("/process/resident_bytes")),
            datagrams_sent: total("/counters/send_datagrams"),
            bytes_sent: total("/counters/send_bytes"),
            retransmissions: total("/counters/retransmissions"),
        }
    }
}

impl Reading {
    /// The usage since the sample `before`; `None` if CPU time or RSS is unknown.
    pub fn cost_since(&self, before: &Self) -> Option<Cost> {
        let since = |after: Option<u64>, before: Option<u64>| after?.checked_sub(before?);
        Some(Cost {
            processor_seconds: since(self.processor_nanos, before.processor_nanos)? as f64 / 1e9,
            resident_bytes: self.resident_bytes?,
            datagrams_sent: since(self.datagrams_sent, before.datagrams_sent),
            bytes_sent: since(self.bytes_sent, before.bytes_sent),
            retransmissions: since(self.retransmissions, before.retransmissions),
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

/// Resident memory of these processes together.
fn resident_bytes(pids: &[u32]) -> Option<u64> {
    pids.iter().copied().map(process::rss_bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::UdpSocket;
    use std::thread;
    use violet_cli_support::signals::uninterrupted;
    use violet_client::wire::{Accept, decode_request, encode_response};
    use violet_client::{Response, Status};

    #[test]
    fn a_cost_is_a_difference_and_what_is_unknown_stays_so() {
        let before = Reading {
            processor_nanos: Some(1_000_000_000),
            resident_bytes: Some(7),
            datagrams_sent: Some(10),
            bytes_sent: None,
            retransmissions: None,
        };
        let after = Reading { processor_nanos: Some(1_500_000_000), datagrams_sent: Some(25), ..before };
        let cost = after.cost_since(&before).unwrap();
        assert_eq!((cost.processor_seconds, cost.resident_bytes), (0.5, 7));
        assert_eq!((cost.datagrams_sent, cost.bytes_sent), (Some(15), None));
        assert_eq!(Reading::default().cost_since(&before), None);
        assert_eq!(before.cost_since(&after), None, "a server that was started anew in between");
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
            (reading.datagrams_sent, reading.retransmissions)
        };
        assert_eq!(read(&[Some(violet), Some(violet)]), (Some(18), Some(8)));
        assert_eq!(read(&[Some(violet), Some(older)]), (Some(18), None));
        assert_eq!(read(&[Some(violet), None]), (None, None));
    }

    #[test]
    fn servers_on_other_hosts_report_their_own_usage() {
        let servers = [(); 2].map(|()| server(Some(r#"{"process": {"cpu_ns": 7, "resident_bytes": 20}}"#)));
        let reading = Meter::new(&servers, Format::Protobuf, None).unwrap().read();
        assert_eq!((reading.processor_nanos, reading.resident_bytes), (Some(14), Some(40)));
    }

    #[test]
    fn memory_of_processes_can_be_read() {
        assert!(resident_bytes(&[std::process::id()]).is_some_and(|bytes| 0 < bytes));
        assert_eq!(resident_bytes(&[u32::MAX]), None);
    }
}
