//! Pipelines as Violet batches. Each socket is one session, and each pipeline acknowledges the previous one.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt};
use violet_client::wire::batch::{self, Batch};
use violet_client::wire::decode_response;
use violet_client::wire::session::{NOT_PROTOBUF, SessionId};
use violet_client::{Format, MessageId, Status};

use super::super::codec::{Answer, Asked, Codec, Kind};
use super::super::contents::Contents;
use super::super::generator::PATIENCE;
use super::super::relay::{GET_REPLY_BYTES, PUT_REPLY_BYTES};
use super::{Operation, Transport};
use crate::load::IdKind;
use crate::sockets;
use crate::values::Random;

/// A raw batch's header (ID, command, key, length) plus the length prefix of one more entry.
const BATCH_OVERHEAD_BYTES: usize = 16 + 1 + 32 + 2 + 2;

pub struct Udp {
    socket: UdpSocket,
    servers: Vec<SocketAddr>,
    codec: Codec,
    format: Format,
    ids: IdKind,
    is_relay: bool,
    datagram_bytes_max: Option<u16>,
    session: u64,
    /// The sequence numbers of the current pipeline.
    sequences: Range<u32>,
    /// Its batches and the operations in each.
    batches: Vec<(MessageId, Range<usize>)>,
    request: Vec<u8>,
    control: Vec<u8>,
}

impl Udp {
    pub fn open(
        servers: &[SocketAddr],
        contents: &Contents,
        format: Format,
        ids: IdKind,
        datagram_bytes_max: Option<u16>,
    ) -> io::Result<Self> {
        let socket = sockets::open(0)?.socket;
        if datagram_bytes_max.is_some() {
            setsockopt(&socket, sockopt::UdpGroSegment, &true)?;
        }
        Ok(Self {
            session: Random::new(Random::fresh_seed()).next() << 16
                | NOT_PROTOBUF
                | u64::from(socket.local_addr()?.port()),
            socket,
            servers: servers.to_vec(),
            codec: Codec::new(format.into(), contents.clone(), 0),
            format,
            ids,
            is_relay: false,
            datagram_bytes_max,
            sequences: 0..0,
            batches: Vec::new(),
            request: Vec::new(),
            control: nix::cmsg_space!(i32),
        })
    }

    pub fn for_relay(self) -> Self {
        Self { is_relay: true, ..self }
    }

    fn id(&self, index: usize) -> MessageId {
        let sequence = self.sequences.start + index as u32;
        let mut id = SessionId { session: self.session, sequence, lag: index as u16 }.encode();
        if self.ids == IdKind::Course {
            // Without its magic prefix, the ID is merely unique.
            id.0[0] = b'v';
        }
        id
    }

    fn encode(&mut self, operations: &[Operation], out: &mut Vec<u8>) {
        self.sequences = self.sequences.end..self.sequences.end + operations.len() as u32;
        self.batches.clear();
        if let [only] = operations {
            return self.codec.write_with_id(only.kind, only.key, self.id(0), self.sequences.start, out);
        }
        let limit = self.datagram_bytes_max.map_or(usize::MAX, usize::from);
        let mut batch = Batch::default();
        for (index, operation) in operations.iter().enumerate() {
            self.request.clear();
            let (id, sequence) = (self.id(index), self.sequences.start + index as u32);
            self.codec.write_with_id(operation.kind, operation.key, id, sequence, &mut self.request);
            if limit < BATCH_OVERHEAD_BYTES + batch.bytes() + self.request.len() {
                self.seal(&std::mem::take(&mut batch), index, out);
                // GSO needs equal lengths, and the raw format allows trailing bytes.
                out.resize(self.batches.len() * limit, 0);
            }
            assert!(batch.push(&self.request), "a pipeline fits in a batch");
        }
        self.seal(&batch, operations.len(), out);
    }

    /// Appends the batch of the operations before `end`.
    fn seal(&mut self, batch: &Batch, end: usize, out: &mut Vec<u8>) {
        let number = self.session << 32 | u64::from(self.sequences.start + end as u32);
        let id = match self.datagram_bytes_max {
            Some(bytes) => batch::split_reply_id(bytes, number),
            None => MessageId((u128::from(b'v') << 120 | u128::from(number)).to_be_bytes()),
        };
        batch.encode(self.format, id, out);
        self.batches.push((id, end - batch.len()..end));
    }

    /// Ignores late replies to abandoned pipelines.
    fn on_datagram(&self, datagram: &[u8], operations: &mut [Operation]) {
        let id = self.codec.id_of(datagram);
        if let [only] = operations
            && id == Some(self.id(0))
        {
            only.answer = Some(self.check(0, only, datagram));
            return;
        }
        let Some((_, range)) = self.batches.iter().find(|(batch, _)| Some(*batch) == id) else { return };
        let Some(operations) = operations.get_mut(range.clone()) else { return };
        let response = decode_response(self.format, batch::COMMAND, datagram);
        let answer = match response.map(|response| (response.status, response.value)) {
            Ok((Status::Success, Some(value))) => {
                for (place, reply) in batch::replies(value.bytes) {
                    let Some(operation) = operations.get_mut(place) else { continue };
                    let answer = reply.map(|reply| self.check(range.start + place, operation, reply));
                    operation.answer = answer.or(Some(Answer::Partial));
                }
                return;
            }
            Ok((Status::Overload, _)) => Answer::Refused,
            _ => Answer::Wrong,
        };
        operations.iter_mut().for_each(|operation| operation.answer = Some(answer));
    }

    fn check(&self, index: usize, operation: &Operation, reply: &[u8]) -> Answer {
        if self.codec.id_of(reply) != Some(self.id(index)) {
            return Answer::Wrong;
        }
        if self.is_relay {
            let expected = if operation.kind == Kind::Get { GET_REPLY_BYTES } else { PUT_REPLY_BYTES };
            return if reply.len() == expected { Answer::Right } else { Answer::Wrong };
        }
        self.codec.check(&mut Asked { kind: operation.kind, key: operation.key, pieces_seen: 0 }, reply)
    }
}

impl Transport for Udp {
    fn sockets(&self) -> Vec<BorrowedFd<'_>> {
        vec![self.socket.as_fd()]
    }

    fn send(&mut self, server: usize, operations: &[Operation], buffer: &mut Vec<u8>) -> io::Result<()> {
        self.encode(operations, buffer);
        let gso = self.datagram_bytes_max.as_ref().map(ControlMessage::UdpGsoSegments);
        let to = SockaddrStorage::from(self.servers[server]);
        sendmsg(
            self.socket.as_raw_fd(),
            &[IoSlice::new(buffer)],
            gso.as_slice(),
            MsgFlags::empty(),
            Some(&to),
        )?;
        Ok(())
    }

    fn receive(&mut self, _: usize, operations: &mut [Operation], buffer: &mut [u8]) -> io::Result<bool> {
        loop {
            let (socket, mut parts) = (self.socket.as_raw_fd(), [IoSliceMut::new(buffer)]);
            let (bytes, segment_bytes) =
                match recvmsg::<()>(socket, &mut parts, Some(&mut self.control), MsgFlags::MSG_DONTWAIT) {
                    Ok(message) => (message.bytes, sockets::segment_bytes(&message)),
                    Err(Errno::EAGAIN | Errno::EINTR) => return Ok(false),
                    Err(error) => return Err(error.into()),
                };
            for datagram in buffer[..bytes].chunks(segment_bytes) {
                self.on_datagram(datagram, operations);
            }
            if operations.iter().all(|operation| operation.answer.is_some()) {
                return Ok(true);
            }
        }
    }

    fn has_timed_out(&self, age: Duration) -> io::Result<bool> {
        Ok(PATIENCE < age)
    }

    fn udp_port(&self) -> Option<u16> {
        self.socket.local_addr().ok().map(|address| address.port())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_client::wire::{Accept, decode_request, encode_response};
    use violet_client::{Response, Value};

    fn open(ids: IdKind) -> Udp {
        Udp::open(&[], &Contents::new(1, 100), Format::Raw, ids, Some(1_472)).unwrap()
    }

    fn pipeline(kind: Kind, depth: u32) -> Vec<Operation> {
        (0..depth).map(|key| Operation { kind, key, answer: None }).collect()
    }

    fn reply(id: MessageId, status: Status, bytes: &[u8]) -> Vec<u8> {
        let (mut out, value) = (Vec::new(), Some(Value { bytes, version: 0 }));
        encode_response(Format::Raw, &Response { value, ..Response::of_status(id, status) }, &mut out);
        out
    }

    #[test]
    fn a_pipeline_is_split_at_the_mtu_and_acknowledges_the_previous_one() {
        let (mut udp, mut out) = (open(IdKind::Session), Vec::new());
        udp.encode(&pipeline(Kind::Put, 64), &mut Vec::new());
        udp.encode(&pipeline(Kind::Put, 64), &mut out);
        let requests = out.chunks(1_472).flat_map(|datagram| batch::requests(Format::Raw, datagram).unwrap());
        let ids =
            requests.map(|request| SessionId::of(decode_request(request, Accept::Auto).unwrap().id).unwrap());
        assert!(
            ids.map(|id| (id.sequence, id.first_incomplete())).eq((64..128).map(|sequence| (sequence, 64)))
        );
        assert_eq!(SessionId::of(open(IdKind::Course).id(0)), None);
    }

    #[test]
    fn split_replies_are_checked_and_late_ones_are_ignored() {
        let (mut udp, mut operations) = (open(IdKind::Session), pipeline(Kind::Get, 5));
        udp.encode(&operations, &mut Vec::new());
        let (batch_id, value) = (udp.batches[0].0, |key| Contents::new(1, 100).value(key, 0));
        let entries = [
            (reply(udp.id(0), Status::Success, &value(0)), Answer::Right),
            (reply(udp.id(1), Status::Success, &value(0)), Answer::Wrong),
            (reply(udp.id(0), Status::Success, &value(2)), Answer::Wrong),
            (reply(udp.id(3), Status::Overload, &[]), Answer::Refused),
            (Vec::new(), Answer::Partial),
        ];
        for (place, (entry, expected)) in entries.into_iter().enumerate() {
            let value = [&[place as u8, entry.len() as u8, 0][..], &entry, &[batch::PADDING; 9]].concat();
            udp.on_datagram(&reply(batch_id, Status::Success, &value), &mut operations);
            assert_eq!(operations[place].answer, Some(expected), "{place}");
        }
        let mut operations = pipeline(Kind::Get, 5);
        udp.encode(&operations, &mut Vec::new());
        for (id, expected) in [(batch_id, None), (udp.batches[0].0, Some(Answer::Refused))] {
            udp.on_datagram(&reply(id, Status::Overload, &[]), &mut operations);
            assert!(operations.iter().all(|operation| operation.answer == expected));
        }
    }
}
