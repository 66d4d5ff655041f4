//! Remembers silent servers, so that exchanges ask them last.
//!
//! Calls send probes along with their own requests and never wait for them. Any datagram from a suspect clears it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::Client;
use super::calls::Call;
use crate::exchange::is_write;
use crate::ids::MessageIds;
use crate::wire::{self, Format, Operation, Request};

/// The interval between probes to one suspect.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Suspects(BTreeMap<SocketAddr, Suspect>);

#[derive(Debug)]
struct Suspect {
    probe_at: Duration,
    last_probe: Option<Request<'static>>,
}

impl Suspects {
    /// The next probe that is due, and its destination.
    pub(super) fn next_probe(
        &mut self,
        now: Duration,
        format: Format,
        ids: &mut MessageIds,
    ) -> Option<(SocketAddr, Vec<u8>)> {
        let (&server, suspect) = self.0.iter_mut().find(|(_, suspect)| suspect.probe_at <= now)?;
        let (probe, mut datagram) =
            (Request { format, id: ids.draw(), operation: Operation::IsAlive }, Vec::new());
        *suspect = Suspect { probe_at: now + PROBE_INTERVAL, last_probe: Some(probe) };
        wire::encode_request(&probe, &mut datagram);
        Some((server, datagram))
    }

    pub(super) fn on_datagram(&mut self, from: SocketAddr, datagram: &[u8]) {
        // A host with several addresses may reply from another one.
        let answers = |probe: Request<'_>| {
            wire::decode_response(probe.format, probe.operation.command(), datagram)
                .is_ok_and(|reply| reply.id == probe.id)
        };
        self.0.retain(|&server, suspect| server != from && !suspect.last_probe.is_some_and(answers));
    }
}

impl Client {
    pub(crate) fn is_suspect(&self, server: SocketAddr) -> bool {
        self.sockets.suspects.0.contains_key(&server)
    }

    pub(crate) fn suspects(&self) -> impl Iterator<Item = SocketAddr> {
        self.sockets.suspects.0.keys().copied()
    }

    /// Records a silent server, if this client may prefer another.
    pub(crate) fn suspect(&mut self, server: SocketAddr) {
        let has_choice = 1 < self.servers.len() || !self.learned.is_empty() || self.placement().is_some();
        // Under any policy, a dead server must not attract all calls by being the nearest.
        if (self.options.adaptive && self.options.failover && has_choice) || self.sockets.distances.differ() {
            let suspect = Suspect { probe_at: self.now() + PROBE_INTERVAL, last_probe: None };
            self.sockets.suspects.0.entry(server).or_insert_with(|| {
                log::info!("server {server} is suspected");
                suspect
            });
        }
    }

    /// Updates the RTT, the distances and the suspects after a call.
    pub(super) fn learn_from(&mut self, call: &Call, operation: &Operation<'_>) {
        let asked = call.asked();
        let is_from_first = asked.len() == 1 || asked.first() == call.answered_by.as_ref();
        // Requests without a key, such as scans, take longer.
        if let Some(took) =
            call.took.filter(|_| is_from_first && !call.is_retry_answered && operation.key().is_some())
        {
            self.rtt.record(took);
        }
        if let (Some(took), Some(&first)) = (call.took, asked.first()) {
            self.sockets.distances.on_answer(
                self.now(),
                first,
                took,
                is_write(operation) && !call.is_retry_answered,
                asked.len() == 1,
            );
        }
        // Do not suspect the last server asked: it may have forwarded the request to the node that replied.
        let silent = asked
            .into_iter()
            .rev()
            .skip_while(|&server| call.answered_by.is_some() && server == call.server());
        silent.filter(|&server| Some(server) != call.answered_by).for_each(|server| self.suspect(server));
        // An address that has left the list and the placement needs no more probes.
        let members =
            self.zero_hop.iter().filter_map(|known| known.placement()).flat_map(|table| table.members());
        let known =
            self.servers.iter().chain(&self.learned).copied().chain(members.map(|member| member.address));
        self.sockets.suspects.0.retain(|&server, _| known.clone().any(|address| address == server));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Accept, Response, Status};

    #[test]
    fn a_suspect_is_asked_last_until_it_answers_a_probe() {
        let [dead, live, alias] = [1, 2, 3].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let mut client = Client::new(vec![dead, live]).unwrap();
        client.suspect(dead);
        let due = client.now() + PROBE_INTERVAL;
        let mut probe_at = |now| client.sockets.suspects.next_probe(now, Format::Raw, &mut client.ids);
        assert_eq!(probe_at(Duration::ZERO), None);
        let (to, probe) = probe_at(due).unwrap();
        assert_eq!((to, probe_at(due)), (dead, None));
        assert!((0..50).all(|_| client.turns() == [live, dead]));
        let (id, mut reply) = (wire::decode_request(&probe, Accept::Raw).unwrap().id, Vec::new());
        wire::encode_response(Format::Raw, &Response::of_status(id, Status::Success), &mut reply);
        client.sockets.suspects.on_datagram(alias, &reply);
        assert!(!client.is_suspect(dead));
    }
}
