//! Sends the batch datagrams that [`SentBatches`] packs and unpacks their replies. Each reply in a batch is handled as
//! if it had arrived alone.

use std::net::SocketAddr;

use violet_client::wire::batch;
use violet_client::wire::decode_response;
use violet_client::wire::protobuf::Envelope;
use violet_client::{Format, MessageId, Response, Status};

use super::super::Nanos;
use super::super::ports::BATCH;
use super::super::sent_batches::SentBatch;
use super::super::slot::State;
use super::super::transport::Transport;
use super::Engine;

impl Engine<'_> {
    /// Sends the requests queued for one socket, packed into batch datagrams.
    pub(super) fn flush_batched(&mut self, port: usize, ports: &mut Transport) {
        let Some(mut sent_batches) = self.sent_batches.take() else { return };
        let mut leaving = std::mem::take(&mut self.leaving[port]);
        // A request that was queued because one batch reply omitted it may have been answered by a later reply.
        leaving.retain(|&(index, number)| self.is_waiting(index, number));
        sent_batches.sort(&self.slots, &mut leaving);
        let mut rest = &leaving[..];
        while !rest.is_empty() {
            let count = sent_batches.pack(&self.slots, rest, self.config.format, &self.ids);
            let (aboard, later) = rest.split_at(count);
            rest = later;
            let now = self.now();
            aboard.iter().for_each(|&(index, number)| self.note_sending(index as usize, number, now));
            let mut datagrams = [(&[][..], 0); BATCH];
            let ready = sent_batches.ready();
            let datagrams = &mut datagrams[..ready.len()];
            datagrams.iter_mut().zip(ready).for_each(|(place, datagram)| *place = datagram);
            let failed = ports.send(port, datagrams) as u64;
            if self.counts_from <= now {
                self.tally.shared_datagrams += datagrams.len() as u64;
                self.tally.send_failures += failed;
            }
        }
        leaving.clear();
        self.leaving[port] = leaving;
        self.sent_batches = Some(sent_batches);
    }

    /// Handles a datagram that may be a batch reply. Requests that a partial reply omits are retried at once.
    pub(super) fn on_batch_reply(&mut self, datagram: &[u8], from: Option<SocketAddr>, now: Nanos) {
        let format = self.config.format;
        let id = match format {
            Format::Raw => datagram.first_chunk().map(|id| MessageId(*id)),
            Format::Protobuf => Envelope::parse(datagram).map(|envelope| envelope.id),
        };
        let Some(sent_batch) = id.and_then(|id| self.ids.read(id)).and_then(SentBatch::of_id) else {
            return self.on_datagram(datagram, from, now);
        };
        let Ok(response) = decode_response(format, batch::COMMAND, datagram) else {
            return self.count_unmatched(from, now, |counts| counts.undecodable += 1);
        };
        if response.status != Status::Success {
            return self.on_refusal(sent_batch, response, now);
        }
        let waiting = self.waiting(sent_batch).count();
        let replies = batch::replies(response.value.map_or(&[], |value| value.bytes));
        for reply in replies.filter_map(|(_, reply)| reply) {
            self.on_datagram(reply, from, now);
        }
        let missing: Vec<usize> = self.waiting(sent_batch).collect();
        // If the reply answered none of the requests, immediate retries could loop forever, so they wait for their
        // timeout.
        if missing.len() < waiting {
            for index in missing {
                let slot = &self.slots[index];
                self.leaving[slot.port as usize].push((index as u32, slot.number));
            }
        }
    }

    /// Applies the server's refusal of a whole batch to each unanswered request in it.
    fn on_refusal(&mut self, sent_batch: SentBatch, response: Response<'_>, now: Nanos) {
        for index in self.waiting(sent_batch).collect::<Vec<_>>() {
            let slot = &mut self.slots[index];
            if slot.was_retried() {
                // An earlier attempt may have been executed, and a restart under a new ID would execute the request
                // again.
                slot.restarts = self.config.overload_restarts_max;
            }
            self.on_reply(index, response, now);
        }
    }

    /// The slots of those requests in a batch that have no answer.
    fn waiting(&self, sent_batch: SentBatch) -> impl Iterator<Item = usize> {
        let request_refs =
            sent_batch.places().filter_map(|place| self.sent_batches.as_ref()?.request_ref(place));
        request_refs
            .filter(|&(index, number)| self.is_waiting(index, number))
            .map(|(index, _)| index as usize)
    }

    fn is_waiting(&self, index: u32, number: u64) -> bool {
        let slot = &self.slots[index as usize];
        slot.number == number && slot.state == State::Waiting
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::{Ask, Call, End, EngineConfig, Pace, Signals, Verdict, Workload};
    use crate::tally::Tally;
    use std::collections::BTreeSet;
    use std::net::UdpSocket;
    use std::thread;
    use std::time::Duration;
    use violet_cli_support::signals::uninterrupted;
    use violet_client::wire::{Accept, decode_request, encode_response};
    use violet_client::wire::{VALUE_BYTES_MAX, batch};
    use violet_client::{Format, Key, Operation, Response, Status, Value};

    const CLIENTS: usize = 8;
    const REQUESTS: u32 = 80;

    /// Reads keys of which each has its own name as its value.
    struct Names {
        asked: u32,
        under_way: [u32; CLIENTS],
        statuses: Vec<Option<Status>>,
    }

    impl Workload for Names {
        fn next(&mut self, client: usize, _value: &mut Vec<u8>) -> Option<Call> {
            self.asked = Some(self.asked + 1).filter(|&asked| asked <= REQUESTS)?;
            self.under_way[client] = self.asked;
            Some(Call { server: 0, ask: Ask::Get { key: Key::parse(&self.asked.to_le_bytes()).unwrap() } })
        }

        fn on_end(&mut self, client: usize, end: End<'_>) -> Verdict {
            self.statuses.push(end.status());
            match end {
                End::Answered(Response { value: Some(value), .. })
                    if value.bytes != self.under_way[client].to_le_bytes() =>
                {
                    Verdict::Wrong
                }
                _ => end.verdict(),
            }
        }
    }

    /// A reply with the place of its request; an empty one names what is left out.
    type Placed = (u8, Vec<u8>);

    /// Eight clients ask a server that is told what to answer: it gets each datagram with the right replies. The requests that reached the server are counted by their bytes.
    fn run_against(
        format: Format,
        waits: &[Duration],
        mut answer: impl FnMut(&[u8], &mut Vec<Placed>) -> Option<Status> + Send + 'static,
    ) -> (Tally, Vec<Option<Status>>, usize) {
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = server.local_addr().unwrap();
        let serving = thread::spawn(move || {
            let (mut buffer, mut requests) = (vec![0; 1 << 16], BTreeSet::new());
            loop {
                let (bytes, client) = uninterrupted(|| server.recv_from(&mut buffer)).unwrap();
                let datagram = &buffer[..bytes];
                if bytes == 0 {
                    break;
                }
                let reply_to = |datagram: &[u8]| {
                    let request = decode_request(datagram, Accept::Auto).unwrap();
                    let Operation::Get { key } = request.operation else { panic!("{request:?}") };
                    let name = &key.as_bytes()[..4];
                    let value = Some(Value { bytes: name, version: 0 });
                    let mut reply = Vec::new();
                    let response = Response { value, ..Response::of_status(request.id, Status::Success) };
                    encode_response(format, &response, &mut reply);
                    reply
                };
                let outer = decode_request(datagram, Accept::Auto).unwrap();
                if outer.operation != Operation::Unknown(batch::COMMAND) {
                    requests.insert(datagram.to_vec());
                    server.send_to(&reply_to(datagram), client).unwrap();
                    continue;
                }
                let all = batch::requests(format, datagram).unwrap();
                requests.extend(all.clone().map(<[u8]>::to_vec));
                let mut replies = (0..).zip(all.map(reply_to)).collect();
                let Some(status) = answer(datagram, &mut replies) else { continue };
                let mut value = Vec::new();
                for (place, reply) in replies {
                    value.push(place);
                    value.extend((reply.len() as u16).to_le_bytes());
                    value.extend(reply);
                }
                let value = Some(Value { bytes: &value, version: 0 }).filter(|_| status == Status::Success);
                let mut reply = Vec::new();
                encode_response(
                    format,
                    &Response { value, ..Response::of_status(outer.id, status) },
                    &mut reply,
                );
                server.send_to(&reply, client).unwrap();
            }
            requests.len()
        });
        let config = EngineConfig {
            servers: vec![address],
            others: Vec::new(),
            format,
            waits: waits.to_vec(),
            pace: Pace::Closed { clients: CLIENTS, rest: Duration::ZERO },
            warm_up: Duration::ZERO,
            window: None,
            overload_restarts_max: 1,
            redraw_server: false,
            fails_over: false,
            batch: CLIENTS,
            plain_sockets: None,
            memcached_connections: None,
            ids: crate::load::IdKind::Course,
            seed: 0,
            reply_bytes_max: VALUE_BYTES_MAX,
        };
        let mut names = Names { asked: 0, under_way: [0; CLIENTS], statuses: Vec::new() };
        let tally = super::super::run_engine(&config, &mut names, &Signals::default(), &mut |_| {}).unwrap();
        UdpSocket::bind("127.0.0.1:0").unwrap().send_to(&[], address).unwrap();
        (tally, names.statuses, serving.join().expect("the server's own assertions hold"))
    }

    const FORMATS: [Format; 2] = [Format::Raw, Format::Protobuf];

    #[test]
    fn replies_find_their_requests_in_any_order() {
        for format in FORMATS {
            let (tally, _, requests) = run_against(format, &[Duration::from_secs(9)], |_, replies| {
                replies.reverse();
                Some(Status::Success)
            });
            let counts = tally.counts();
            assert_eq!((counts.good, counts.datagrams, requests), (80, 80, 80));
            assert_eq!((tally.batch, tally.shared_datagrams), (8, 10));
        }
    }

    #[test]
    fn what_is_left_out_or_missing_goes_again_at_once_as_the_same_request() {
        for format in FORMATS {
            let (tally, _, requests) = run_against(format, &[Duration::from_secs(9)], |_, replies| {
                if 2 < replies.len() {
                    replies[0].1.clear();
                    replies.pop();
                }
                Some(Status::Success)
            });
            let counts = tally.counts();
            assert_eq!((counts.good, requests), (80, 80));
            assert!(80 < counts.datagrams && tally.latency_ms(100.0) < 5_000.0, "{counts:?}");
            assert_eq!((counts.duplicates, counts.late, counts.foreign), (0, 0, 0));
        }
    }

    /// Answers a datagram only when it has come before, byte for byte.
    fn second_time(status: Status) -> impl FnMut(&[u8], &mut Vec<Placed>) -> Option<Status> + Send {
        let mut seen = BTreeSet::new();
        move |datagram, _| (!seen.insert(datagram.to_vec())).then_some(status)
    }

    #[test]
    fn a_lost_datagram_is_sent_again_as_it_was() {
        for format in FORMATS {
            let patience = [Duration::from_millis(200); 4];
            let (tally, _, requests) = run_against(format, &patience, second_time(Status::Success));
            assert_eq!((tally.counts().good, requests), (80, 80));
            assert!(20 <= tally.shared_datagrams, "{}", tally.shared_datagrams);
        }
    }

    #[test]
    fn nothing_is_asked_without_end() {
        let (tally, statuses, requests) =
            run_against(Format::Raw, &[Duration::from_millis(20)], |_, replies| {
                replies.clear();
                Some(Status::Success)
            });
        assert_eq!((statuses, requests), (vec![None; 80], 80));
        assert_eq!(tally.counts().datagrams, 80);
    }

    #[test]
    fn a_refused_datagram_is_a_refusal_of_each_request() {
        let refuse = |status| move |_: &[u8], _: &mut Vec<Placed>| Some(status);
        let patience = [Duration::from_secs(9)];
        let (_, statuses, _) = run_against(Format::Protobuf, &patience, refuse(Status::UnknownCommand));
        assert_eq!(statuses, [Some(Status::UnknownCommand); 80]);
        // They are asked once more, under new ids.
        let (_, statuses, requests) = run_against(Format::Protobuf, &patience, refuse(Status::Overload));
        assert_eq!((statuses, requests), (vec![Some(Status::Overload); 80], 160));
    }

    #[test]
    fn a_retry_that_is_refused_is_not_asked_under_a_new_id() {
        let patience = [Duration::from_millis(200); 4];
        let (_, statuses, requests) = run_against(Format::Protobuf, &patience, second_time(Status::Overload));
        assert_eq!((statuses, requests), (vec![Some(Status::Overload); 80], 80));
    }
}
