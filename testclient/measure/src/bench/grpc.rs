//! A closed-loop load on etcd's gRPC API: `Put`, and `Range` with its default of linearizable reads.
//!
//! Like etcd's own client, it multiplexes calls over one HTTP/2 connection per member, indexes its headers, and writes
//! all pending frames at once. It implements only what unary calls need. Response headers are not decoded, because a
//! call succeeded exactly if it returned a message.

use std::collections::HashMap;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::codec::Kind;
use super::contents::Contents;
use super::load::{Mix, Stream, Tally};
use super::pipelined::Workload;
use crate::values::Random;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
/// Frame types and flags of RFC 9113.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
/// The initial flow-control window of both sides.
const WINDOW_BYTES: usize = 65_535;
/// What each update adds to the server's window. It is large, so that the server never waits for one.
const WINDOW_GRANT_BYTES: u32 = 1 << 28;
/// A request must fit in one frame of the default size.
const VALUE_BYTES_MAX: usize = 16_000;
/// The first index of HPACK's dynamic table, which holds the newest entry.
const DYNAMIC_INDEX: u8 = 62;
/// The compression flag and the length before a gRPC message.
const MESSAGE_PREFIX_BYTES: usize = 5;
/// A member that sends nothing for this long fails the load.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// A running load.
pub struct EtcdLoad {
    connections: Vec<Connection>,
    contents: Contents,
    /// Calls in flight on each connection.
    calls_max: usize,
    /// `None` while draining.
    mix: Option<Mix>,
    random: Random,
    buffer: Vec<u8>,
    tally: Tally,
}

struct Connection {
    socket: TcpStream,
    input: Vec<u8>,
    output: Vec<u8>,
    /// The calls in flight, by stream ID.
    calls: HashMap<u32, Call>,
    next_stream: u32,
    /// The headers in HPACK's dynamic table, oldest first. They are too few to be evicted.
    indexed: Vec<(&'static str, &'static str)>,
    send_window: usize,
    /// Bytes received since the last window update.
    received_bytes: usize,
}

struct Call {
    kind: Kind,
    key: u32,
    sent_at: Instant,
    response: Vec<u8>,
}

impl EtcdLoad {
    /// Connects to each member, and spreads `workload.clients` calls over them. `run` varies the random draws.
    ///
    /// # Errors
    /// If a member refuses the connection.
    ///
    /// # Panics
    /// If there is no member, or the values exceed 16,000 bytes.
    pub fn new(members: &[SocketAddr], workload: Workload, run: u32) -> io::Result<Self> {
        assert!(workload.value_bytes <= VALUE_BYTES_MAX);
        Ok(Self {
            connections: members.iter().copied().map(Connection::open).collect::<io::Result<_>>()?,
            contents: Contents::new(workload.seed, workload.value_bytes),
            calls_max: workload.clients.div_ceil(members.len()),
            mix: Some(Mix::Random { keys: workload.keys, get_percent: workload.get_percent }),
            random: Random::new(workload.seed.wrapping_add(run.into())),
            buffer: vec![0; 256 << 10],
            tally: Tally::new(),
        })
    }

    /// Writes every key of the workload.
    ///
    /// # Errors
    /// If a write fails.
    pub fn preload(members: &[SocketAddr], workload: Workload) -> io::Result<()> {
        let mut load = Self { mix: Some(Mix::fill(workload.keys)), ..Self::new(members, workload, 0)? };
        while load.tally.answered < workload.keys.into() {
            load.turn()?;
            if 0 < load.tally.refused + load.tally.wrong {
                return Err(io::Error::other("a PUT of the preload failed"));
            }
        }
        Ok(())
    }

    fn turn(&mut self) -> io::Result<()> {
        for index in 0..self.connections.len() {
            self.start_calls(index);
            self.connections[index].flush()?;
        }
        let mut sockets: Vec<PollFd<'_>> = self.connections.iter().map(Connection::interest).collect();
        match poll(&mut sockets, Some(&Timespec::try_from(SILENCE_MAX).expect("a few seconds"))) {
            Ok(0) => return Err(io::Error::other(format!("no reply for {} s", SILENCE_MAX.as_secs()))),
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        for connection in &mut self.connections {
            for call in connection.receive(&mut self.buffer)? {
                match call.response.get(MESSAGE_PREFIX_BYTES..) {
                    None => self.tally.refused += 1,
                    Some(message) if call.is_right(message, &self.contents) => {
                        self.tally.answer(call.sent_at.elapsed().as_nanos() as u64);
                    }
                    Some(_) => self.tally.wrong += 1,
                }
            }
        }
        Ok(())
    }

    fn start_calls(&mut self, index: usize) {
        let connection = &mut self.connections[index];
        // The key and the framing take under 100 bytes.
        let request_bytes_max = self.contents.value_bytes() + 100;
        while connection.calls.len() < self.calls_max && request_bytes_max <= connection.send_window {
            let Some((kind, key)) = self.mix.as_mut().and_then(|mix| mix.draw(&mut self.random)) else {
                return;
            };
            let mut message = Vec::with_capacity(request_bytes_max);
            push_field(&mut message, 1, &self.contents.key(key));
            if kind == Kind::Put {
                push_field(&mut message, 2, &self.contents.value(key, connection.next_stream));
            }
            connection.start(Call { kind, key, sent_at: Instant::now(), response: Vec::new() }, &message);
            self.tally.sent += 1;
        }
    }
}

impl Stream for EtcdLoad {
    fn run(&mut self, duration: Duration) -> io::Result<()> {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            self.turn()?;
        }
        Ok(())
    }

    fn drain(&mut self) -> io::Result<()> {
        self.mix = None;
        while self.connections.iter().any(|connection| !connection.calls.is_empty()) {
            self.turn()?;
        }
        Ok(())
    }

    fn tally(&mut self) -> &mut Tally {
        &mut self.tally
    }
}

impl Connection {
    fn open(member: SocketAddr) -> io::Result<Self> {
        let socket = TcpStream::connect(member)?;
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        let mut output = PREFACE.to_vec();
        push_frame(&mut output, SETTINGS, 0, 0, &[]);
        push_frame(&mut output, WINDOW_UPDATE, 0, 0, &(2 * WINDOW_GRANT_BYTES).to_be_bytes());
        Ok(Self {
            socket,
            input: Vec::new(),
            output,
            calls: HashMap::new(),
            next_stream: 1,
            indexed: Vec::new(),
            send_window: WINDOW_BYTES,
            received_bytes: 0,
        })
    }

    fn interest(&self) -> PollFd<'_> {
        let write = if self.output.is_empty() { PollFlags::empty() } else { PollFlags::OUT };
        PollFd::new(&self.socket, PollFlags::IN | write)
    }

    fn start(&mut self, call: Call, message: &[u8]) {
        let path = match call.kind {
            Kind::Get => "/etcdserverpb.KV/Range",
            Kind::Put => "/etcdserverpb.KV/Put",
        };
        // `:method: POST` and `:scheme: http` from the static table.
        let mut block = vec![0x83, 0x86];
        for header in [
            (":path", path),
            (":authority", "etcd"),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
        ] {
            self.push_header(&mut block, header);
        }
        let data = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
        push_frame(&mut self.output, HEADERS, END_HEADERS, self.next_stream, &block);
        push_frame(&mut self.output, DATA, END_STREAM, self.next_stream, &data);
        self.send_window -= data.len();
        self.calls.insert(self.next_stream, call);
        self.next_stream += 2;
    }

    /// Appends the header's index, or at its first use a literal that adds it to the table (RFC 7541, section 6).
    fn push_header(&mut self, block: &mut Vec<u8>, header: (&'static str, &'static str)) {
        if let Some(age) = self.indexed.iter().rev().position(|known| *known == header) {
            return block.push(0x80 | (DYNAMIC_INDEX + age as u8));
        }
        block.push(0x40);
        for text in [header.0, header.1] {
            block.push(text.len() as u8);
            block.extend_from_slice(text.as_bytes());
        }
        self.indexed.push(header);
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.output.is_empty() {
            return Ok(());
        }
        match self.socket.write(&self.output) {
            Ok(bytes) => drop(self.output.drain(..bytes)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Reads what has arrived, and returns the calls that ended.
    fn receive(&mut self, buffer: &mut [u8]) -> io::Result<Vec<Call>> {
        match self.socket.read(buffer) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(bytes) => self.input.extend_from_slice(&buffer[..bytes]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        let (mut input, mut at, mut ended) = (std::mem::take(&mut self.input), 0, Vec::new());
        while let Some(frame) = Frame::parse(&input[at..]) {
            at += FRAME_HEADER_BYTES + frame.payload.len();
            ended.extend(self.on_frame(&frame)?);
        }
        input.drain(..at);
        self.input = input;
        if let Some(rest) = self.received_bytes.checked_sub(WINDOW_GRANT_BYTES as usize) {
            self.received_bytes = rest;
            push_frame(&mut self.output, WINDOW_UPDATE, 0, 0, &WINDOW_GRANT_BYTES.to_be_bytes());
        }
        Ok(ended)
    }

    /// Returns the call that the frame ends.
    fn on_frame(&mut self, &Frame { kind, flags, stream, payload }: &Frame<'_>) -> io::Result<Option<Call>> {
        match kind {
            DATA => {
                self.received_bytes += payload.len();
                self.calls.entry(stream).and_modify(|call| call.response.extend_from_slice(payload));
            }
            HEADERS if flags & END_STREAM != 0 => return Ok(self.calls.remove(&stream)),
            RST_STREAM => return Ok(self.calls.remove(&stream)),
            SETTINGS if flags & ACK == 0 => push_frame(&mut self.output, SETTINGS, ACK, 0, &[]),
            PING if flags & ACK == 0 => push_frame(&mut self.output, PING, ACK, 0, payload),
            GOAWAY => return Err(io::Error::other("the member closed the HTTP/2 connection")),
            WINDOW_UPDATE if stream == 0 => {
                let bytes = payload.try_into().map_err(|_| ErrorKind::InvalidData)?;
                self.send_window += u32::from_be_bytes(bytes) as usize;
            }
            _ => {}
        }
        Ok(None)
    }
}

impl Call {
    fn is_right(&self, message: &[u8], contents: &Contents) -> bool {
        match self.kind {
            // `PutResponse.header`
            Kind::Put => field(message, 1).is_some(),
            // `RangeResponse.kvs[0].value`
            Kind::Get => field(message, 2)
                .and_then(|pair| field(pair, 5))
                .is_some_and(|value| contents.is_value(self.key, value)),
        }
    }
}

struct Frame<'a> {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// `None` until the whole frame has arrived.
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (&[high, middle, low, kind, flags, stream @ ..], rest) =
            bytes.split_first_chunk::<FRAME_HEADER_BYTES>()?;
        let payload = rest.get(..u32::from_be_bytes([0, high, middle, low]) as usize)?;
        Some(Self { kind, flags, stream: u32::from_be_bytes(stream), payload })
    }
}

fn push_frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    out.extend_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    out.extend_from_slice(payload);
}

/// Appends a length-delimited protobuf field.
fn push_field(out: &mut Vec<u8>, number: u8, bytes: &[u8]) {
    out.push(number << 3 | 2);
    let mut length = bytes.len();
    while 0x80 <= length {
        out.push(length as u8 | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
    out.extend_from_slice(bytes);
}

/// The first length-delimited protobuf field with this number. All other fields of these responses are varints.
fn field(mut message: &[u8], number: u64) -> Option<&[u8]> {
    loop {
        let (tag, value) = (varint(&mut message)?, varint(&mut message)?);
        if tag & 7 == 2 {
            let bytes = message.split_off(..usize::try_from(value).ok()?)?;
            if tag >> 3 == number {
                return Some(bytes);
            }
        }
    }
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let length = bytes.iter().position(|byte| *byte < 0x80)? + 1;
    Some(bytes.split_off(..length)?.iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_response_needs_the_whole_value_of_its_key() {
        let contents = Contents::new(1, 200);
        // A revision as a two-byte varint precedes the value.
        let (mut pair, mut message) = (vec![2 << 3, 0x81, 0x01], Vec::new());
        push_field(&mut pair, 5, &contents.value(7, 0));
        push_field(&mut message, 1, b"header");
        push_field(&mut message, 2, &pair);
        let get = |key| Call { kind: Kind::Get, key, sent_at: Instant::now(), response: Vec::new() };
        assert!(get(7).is_right(&message, &contents) && !get(8).is_right(&message, &contents));
        assert!((0..message.len()).all(|length| !get(7).is_right(&message[..length], &contents)));
    }

    #[test]
    fn a_frame_is_parsed_only_when_complete() {
        let mut bytes = Vec::new();
        push_frame(&mut bytes, DATA, END_STREAM, 259, &[9; 300]);
        let Frame { kind, flags, stream, payload } = Frame::parse(&bytes).unwrap();
        assert_eq!((kind, flags, stream, payload), (DATA, END_STREAM, 259, &[9; 300][..]));
        assert!((0..bytes.len()).all(|length| Frame::parse(&bytes[..length]).is_none()));
    }
}
