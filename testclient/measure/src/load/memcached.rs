//! Carries the engine's raw item commands over memcached's text protocol, and turns the replies back into raw ones.
//!
//! A request takes the connection to its server that has the fewest replies outstanding, so requests are pipelined only if all are
//! busy. The requests of a broken connection time out, and it is opened again.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use violet_client::wire::encode_response;
use violet_client::wire::item::{Command, Expiry, Reply, Verb};
use violet_client::{Format, MessageId, Response, Status, Value};

use super::ports::Leaving;

const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// A later connection attempt blocks the load, so it is short.
const RECONNECT_WITHIN: Duration = Duration::from_millis(20);
/// The pause after an attempt is this many times its duration. A refusal is quick, so the load notices a restart soon.
const PAUSE_PER_ATTEMPT: u32 = 50;
const READ_BYTES: usize = 256 << 10;
/// No reply has a longer first line.
const LINE_BYTES_MAX: usize = 1_024;
/// A connection with more unsent bytes takes no further request.
const UNSENT_BYTES_MAX: usize = 16 << 20;

/// Checks that a server speaks memcached's text protocol, without TLS or a login.
///
/// # Errors
/// Why it does not.
pub fn answers_memcached(server: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&server, CONNECT_WITHIN)?;
    stream.set_read_timeout(Some(CONNECT_WITHIN))?;
    stream.write_all(b"get violet:load\r\n")?;
    let mut reply = [0; 80];
    match stream.read(&mut reply).map(|bytes| &reply[..bytes]) {
        Ok(b"END\r\n") => Ok(()),
        Ok(line @ [b'A'..=b'Z', ..]) => {
            Err(io::Error::other(format!("it answered {}", line.trim_ascii().escape_ascii())))
        }
        _ => Err(io::Error::other("it is no memcached port")),
    }
}

struct Connection {
    stream: TcpStream,
    unsent: Vec<u8>,
    unparsed: Vec<u8>,
    outstanding: VecDeque<MessageId>,
}

/// The connections to one server.
struct Pool {
    server: SocketAddr,
    connections: Vec<Connection>,
    reconnects_at: Instant,
}

/// The connections of one thread.
pub struct Connections {
    pools: Vec<Pool>,
    per_server: usize,
    buffer: Vec<u8>,
    /// The raw replies of the last call of [`Self::receive`], and where each lies.
    replies: Vec<u8>,
    places: Vec<Range<usize>>,
}

impl Pool {
    /// Opens the missing connections, until one fails.
    fn fill(&mut self, count: usize, within: Duration) {
        let connect = || -> io::Result<Connection> {
            let stream = TcpStream::connect_timeout(&self.server, within)?;
            stream.set_nodelay(true)?;
            stream.set_nonblocking(true)?;
            Ok(Connection { stream, unsent: Vec::new(), unparsed: Vec::new(), outstanding: VecDeque::new() })
        };
        let begun = Instant::now();
        let opened = Vec::from_iter((self.connections.len()..count).map_while(|_| connect().ok()));
        self.connections.extend(opened);
        self.reconnects_at = Instant::now() + PAUSE_PER_ATTEMPT * begun.elapsed().min(RECONNECT_WITHIN);
    }
}

impl Connections {
    pub fn open(servers: &[SocketAddr], per_server: usize) -> Self {
        let pool = |&server| {
            let mut pool = Pool { server, connections: Vec::new(), reconnects_at: Instant::now() };
            pool.fill(per_server, CONNECT_WITHIN);
            pool
        };
        let pools = servers.iter().map(pool).collect();
        Self { pools, per_server, buffer: vec![0; READ_BYTES], replies: Vec::new(), places: Vec::new() }
    }

    /// Returns the number of requests that no connection could take.
    pub fn send(&mut self, batch: &[Leaving<'_>]) -> usize {
        let mut failed = 0;
        for &(datagram, server) in batch {
            let pool = &mut self.pools[server];
            if pool.connections.len() < self.per_server && pool.reconnects_at <= Instant::now() {
                pool.fill(self.per_server, RECONNECT_WITHIN);
            }
            let open = pool.connections.iter_mut().filter(|it| it.unsent.len() < UNSENT_BYTES_MAX);
            match open.min_by_key(|it| it.outstanding.len()) {
                Some(connection) => connection.push(datagram),
                None => failed += 1,
            }
        }
        self.pools.iter_mut().for_each(|pool| pool.connections.retain_mut(|it| it.flush().is_ok()));
        failed
    }

    /// Waits until a busy connection is ready. Returns for each busy one, in order, whether it is.
    pub fn poll(&self, limit: Duration) -> io::Result<Vec<bool>> {
        let busy =
            self.pools.iter().flat_map(|pool| &pool.connections).filter(|it| !it.outstanding.is_empty());
        let events = |it: &Connection| {
            if it.unsent.is_empty() { PollFlags::IN } else { PollFlags::IN | PollFlags::OUT }
        };
        let mut sockets = Vec::from_iter(busy.map(|it| PollFd::new(&it.stream, events(it))));
        let limit = Timespec { tv_sec: limit.as_secs() as i64, tv_nsec: limit.subsec_nanos().into() };
        match poll(&mut sockets, Some(&limit)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {
                Ok(sockets.iter().map(|it| !it.revents().is_empty()).collect())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Reads what has arrived, without blocking. Returns the number of replies.
    pub fn receive(&mut self) -> io::Result<usize> {
        let mut ready = self.poll(Duration::ZERO)?.into_iter();
        let Self { pools, buffer, replies, places, .. } = self;
        replies.clear();
        places.clear();
        let mut on_reply = |id, status, value: Value<'_>| {
            let start = replies.len();
            match status {
                Status::Success => {
                    Reply { value, ..Reply::default() }.encode_response(Format::Raw, id, replies)
                }
                status => encode_response(Format::Raw, &Response::of_status(id, status), replies),
            }
            places.push(start..replies.len());
        };
        for pool in pools {
            pool.connections.retain_mut(|it| {
                let is_ready = !it.outstanding.is_empty() && ready.next() == Some(true);
                !is_ready || it.flush().and_then(|()| it.read(buffer, &mut on_reply)).is_ok()
            });
        }
        Ok(self.places.len())
    }

    pub fn replies(&self) -> impl Iterator<Item = &[u8]> {
        self.places.iter().map(|place| &self.replies[place.clone()])
    }
}

impl Connection {
    fn push(&mut self, datagram: &[u8]) {
        let (_, command) = Command::decode(Format::Raw, datagram).expect("the load sends raw item commands");
        self.outstanding
            .push_back(MessageId(*datagram.first_chunk().expect("a raw request begins with its ID")));
        let (out, Value { bytes, version }) = (&mut self.unsent, command.value);
        out.extend_from_slice(match command.verb {
            Verb::Set => b"set ",
            Verb::Remove => b"delete ",
            _ => b"get ",
        });
        out.extend_from_slice(command.name);
        if let Expiry::AfterMs(ttl_ms) = command.expiry {
            let _ = write!(out, " {} {} {}\r\n", version as u32, ttl_ms / 1_000, bytes.len());
            out.extend_from_slice(bytes);
        }
        out.extend_from_slice(b"\r\n");
    }

    fn flush(&mut self) -> io::Result<()> {
        if !self.unsent.is_empty() {
            let sent = or_nothing(self.stream.write(&self.unsent))?;
            self.unsent.drain(..sent);
        }
        Ok(())
    }

    fn read(
        &mut self,
        buffer: &mut [u8],
        on_reply: &mut impl FnMut(MessageId, Status, Value<'_>),
    ) -> io::Result<()> {
        let read = self
            .stream
            .read(buffer)
            .and_then(|bytes| if bytes == 0 { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(bytes) });
        self.unparsed.extend_from_slice(&buffer[..or_nothing(read)?]);
        let mut parsed = 0;
        while let Some((status, value, bytes)) = parse(&self.unparsed[parsed..])? {
            on_reply(self.outstanding.pop_front().ok_or(ErrorKind::InvalidData)?, status, value);
            parsed += bytes;
        }
        self.unparsed.drain(..parsed);
        Ok(())
    }
}

fn or_nothing(moved: io::Result<usize>) -> io::Result<usize> {
    moved.or_else(|error| {
        if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) {
            Ok(0)
        } else {
            Err(error)
        }
    })
}

/// The first reply's status, value and length; `None` if it is incomplete.
fn parse(input: &[u8]) -> io::Result<Option<(Status, Value<'_>, usize)>> {
    const END: &[u8] = b"\r\nEND\r\n";
    let Some(end) = input.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n') else {
        return if input.len() < LINE_BYTES_MAX { Ok(None) } else { Err(ErrorKind::InvalidData.into()) };
    };
    let (line, rest) = input.split_at(end + 1);
    let status = match line.trim_ascii_end() {
        b"STORED" | b"DELETED" => Status::Success,
        b"END" | b"NOT_FOUND" => Status::NoSuchKey,
        head if head.starts_with(b"VALUE ") => {
            let mut numbers =
                head.rsplit(|byte| *byte == b' ').map(|it| str::from_utf8(it).ok()?.parse::<u32>().ok());
            let (length, flags) =
                numbers.next().flatten().zip(numbers.next().flatten()).ok_or(ErrorKind::InvalidData)?;
            let Some(body) = rest.get(..length as usize + END.len()) else { return Ok(None) };
            let bytes = body.strip_suffix(END).ok_or(ErrorKind::InvalidData)?;
            return Ok(Some((
                Status::Success,
                Value { bytes, version: flags as i32 },
                line.len() + body.len(),
            )));
        }
        error if error.starts_with(b"SERVER_ERROR out of memory") => Status::OutOfSpace,
        _ => Status::InternalFailure,
    };
    Ok(Some((status, Value::default(), line.len())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_parsed_only_when_it_is_whole() {
        let hit = b"VALUE k 7 4\r\na\r\nb\r\nEND\r\n";
        assert!((0..hit.len()).all(|bytes| parse(&hit[..bytes]).unwrap().is_none()));
        let value = Value { bytes: b"a\r\nb", version: 7 };
        assert_eq!(parse(hit).unwrap(), Some((Status::Success, value, hit.len())));
        let status = |line: &str| parse(line.as_bytes()).unwrap().unwrap().0;
        let expected = [Status::NoSuchKey, Status::Success, Status::InternalFailure];
        assert_eq!(["END\r\n", "STORED\r\nEND", "SERVER_ERROR busy\r\n"].map(status), expected);
        assert!(parse(b"VALUE k 7 1\r\nab\r\nEND\r\n").is_err() && parse(&[b'x'; LINE_BYTES_MAX]).is_err());
    }
}
