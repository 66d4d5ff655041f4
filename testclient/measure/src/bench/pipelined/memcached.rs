//! Pipelines for memcached over TCP. Reads can be one multi-key `get`, which lets extstore submit their I/O together.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use super::super::codec::{Answer, Kind};
use super::super::contents::{Contents, KEY_BYTES};
use super::resp::{TIMEOUT, connect};
use super::{Operation, Transport, write_decimal};

const REFUSAL: &[u8] = b"SERVER_ERROR ";

/// The command that a PUT becomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// `set` with the workload's TTL, if it has one.
    Set,
    /// `set` with a TTL of 1 s.
    SetForSecond,
    /// `set` of a counter to 0.
    SetZero,
    /// `incr` by 1.
    Increment,
}

impl Verb {
    fn encode(self, contents: &Contents, key: u32, out: &mut Vec<u8>) -> io::Result<()> {
        out.extend_from_slice(if self == Self::Increment { b"incr " } else { b"set " });
        contents.write_name(key, out);
        match self {
            Self::Set | Self::SetForSecond => {
                let ttl = if self == Self::SetForSecond { 1 } else { contents.ttl_seconds().unwrap_or(0) };
                out.extend_from_slice(b" 0 ");
                write_decimal(ttl as usize, out);
                out.push(b' ');
                write_decimal(contents.value_bytes_of(key), out);
                out.extend_from_slice(b"\r\n");
                contents.write_value(key, 0, out);
            }
            Self::SetZero => out.extend_from_slice(b" 0 0 1\r\n0"),
            Self::Increment => out.extend_from_slice(b" 1"),
        }
        out.write_all(b"\r\n")
    }

    /// `None` if the line is neither this command's success nor a refusal.
    fn answer(self, line: &[u8]) -> Option<Answer> {
        let is_right = match self {
            Self::Set | Self::SetForSecond | Self::SetZero => line == b"STORED\r\n",
            Self::Increment => {
                matches!(line, [b'1'..=b'9', rest @ .., b'\r', b'\n'] if rest.iter().all(u8::is_ascii_digit))
            }
        };
        if is_right { Some(Answer::Right) } else { line.starts_with(REFUSAL).then_some(Answer::Refused) }
    }
}

pub struct Memcached {
    stream: TcpStream,
    has_multi_key_gets: bool,
    replies: Replies,
}

/// Matches replies to the operations of one pipeline.
struct Replies {
    contents: Contents,
    verb: Verb,
    /// One `get` carries the whole pipeline, and its reply has not ended.
    is_multi_key: bool,
    /// The first operation that the next reply can belong to.
    next: usize,
    /// The start of an incomplete reply.
    unparsed: Vec<u8>,
}

impl Memcached {
    pub fn connect(server: SocketAddr, contents: &Contents, verb: Verb) -> io::Result<Self> {
        Ok(Self {
            stream: connect(&server)?,
            has_multi_key_gets: false,
            replies: Replies::new(contents, verb),
        })
    }

    pub fn with_multi_key_gets(self) -> Self {
        Self { has_multi_key_gets: true, ..self }
    }
}

impl Transport for Memcached {
    fn sockets(&self) -> Vec<BorrowedFd<'_>> {
        vec![self.stream.as_fd()]
    }

    fn send(&mut self, _: usize, operations: &[Operation], buffer: &mut Vec<u8>) -> io::Result<()> {
        let contents = &self.replies.contents;
        self.replies.is_multi_key =
            self.has_multi_key_gets && operations.iter().all(|operation| operation.kind == Kind::Get);
        if self.replies.is_multi_key {
            encode_get(contents, operations, buffer);
        } else {
            for operation in operations {
                match operation.kind {
                    Kind::Get => encode_get(contents, &[*operation], buffer),
                    Kind::Put => self.replies.verb.encode(contents, operation.key, buffer)?,
                }
            }
        }
        self.replies.next = 0;
        self.stream.write_all(buffer)
    }

    fn receive(&mut self, _: usize, operations: &mut [Operation], buffer: &mut [u8]) -> io::Result<bool> {
        match self.stream.read(buffer)? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            bytes => self.replies.on_bytes(&buffer[..bytes], operations),
        }
    }

    fn has_timed_out(&self, age: Duration) -> io::Result<bool> {
        if TIMEOUT < age { Err(ErrorKind::TimedOut.into()) } else { Ok(false) }
    }
}

impl Replies {
    fn new(contents: &Contents, verb: Verb) -> Self {
        Self { contents: contents.clone(), verb, is_multi_key: false, next: 0, unparsed: Vec::new() }
    }

    /// Returns whether the pipeline is complete. Whole replies are checked in place, because they can be large.
    fn on_bytes(&mut self, bytes: &[u8], operations: &mut [Operation]) -> io::Result<bool> {
        let mut unparsed = std::mem::take(&mut self.unparsed);
        if unparsed.is_empty() {
            unparsed.extend_from_slice(self.parse(bytes, operations)?);
        } else {
            unparsed.extend_from_slice(bytes);
            let parsed = unparsed.len() - self.parse(&unparsed, operations)?.len();
            unparsed.drain(..parsed);
        }
        self.unparsed = unparsed;
        Ok(self.next == operations.len() && !self.is_multi_key)
    }

    /// Returns the start of an incomplete reply.
    fn parse<'a>(&mut self, mut rest: &'a [u8], operations: &mut [Operation]) -> io::Result<&'a [u8]> {
        while let Some(end) = rest.iter().position(|&byte| byte == b'\n') {
            let (line, after) = rest.split_at(end + 1);
            let unexpected = || io::Error::other(format!("unexpected reply: {}", line.escape_ascii()));
            let Some(head) = line.strip_prefix(b"VALUE ") else {
                self.on_last_line(line, operations).ok_or_else(unexpected)?;
                rest = after;
                continue;
            };
            let open = self.open(operations).ok_or_else(unexpected)?;
            let is_named = |read: &Operation| {
                head.starts_with(&self.contents.key(read.key))
                    && head[KEY_BYTES..].starts_with(self.contents.name_suffix(read.key))
            };
            let hit = open.iter().position(is_named).ok_or_else(unexpected)?;
            let key = open[hit].key;
            let Some((value, after)) = after.split_at_checked(self.contents.value_bytes_of(key) + 2) else {
                break;
            };
            let is_right =
                value.strip_suffix(b"\r\n").is_some_and(|value| self.contents.is_value(key, value));
            open[hit].answer = Some(if is_right { Answer::Right } else { Answer::Wrong });
            if self.is_multi_key {
                self.next += hit + 1;
            }
            rest = after;
        }
        Ok(rest)
    }

    /// The remaining operations of the command that is being answered.
    fn open<'a>(&self, operations: &'a mut [Operation]) -> Option<&'a mut [Operation]> {
        let end = if self.is_multi_key { operations.len() } else { self.next + 1 };
        operations.get_mut(self.next..end)
    }

    /// Ends a command, or returns `None` if the line cannot. A miss in a multi-key `get` keeps no answer, so it counts as
    /// lost: extstore may drop a read.
    fn on_last_line(&mut self, line: &[u8], operations: &mut [Operation]) -> Option<()> {
        let open = self.open(operations)?;
        self.next += open.len();
        let was_multi_key = std::mem::take(&mut self.is_multi_key);
        match open {
            [write] if write.kind == Kind::Put => write.answer = Some(self.verb.answer(line)?),
            reads if line.starts_with(REFUSAL) => {
                reads.iter_mut().for_each(|read| read.answer = Some(Answer::Refused))
            }
            _ if line != b"END\r\n" => return None,
            [miss] if !was_multi_key && miss.answer.is_none() => {
                miss.answer = Some(if Contents::is_absent(miss.key) { Answer::Right } else { Answer::Wrong });
            }
            _ => {}
        }
        Some(())
    }
}

fn encode_get(contents: &Contents, reads: &[Operation], out: &mut Vec<u8>) {
    out.extend_from_slice(b"get");
    for read in reads {
        out.push(b' ');
        contents.write_name(read.key, out);
    }
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::super::super::contents::{ABSENT, Shape};
    use super::*;

    #[test]
    fn only_an_absent_key_may_miss_among_mixed_commands() {
        let contents = Contents::new(1, 4_096).with_shape(Shape::MixedItems);
        let mut text = b"STORED\r\nEND\r\nEND\r\nSERVER_ERROR busy\r\nVALUE ".to_vec();
        contents.write_name(4, &mut text);
        write!(text, " 0 {}\r\n", contents.value_bytes_of(4)).unwrap();
        contents.write_value(4, 0, &mut text);
        text.extend_from_slice(b"\r\nEND\r\n");
        for size in [1, 7, text.len()] {
            let mut operations = [0, ABSENT, 2, 3, 4].map(|key| Operation::new(Kind::Get, key));
            operations[0].kind = Kind::Put;
            let mut replies = Replies::new(&contents, Verb::Set);
            let complete =
                text.chunks(size).position(|bytes| replies.on_bytes(bytes, &mut operations).unwrap());
            assert_eq!(complete, Some(text.chunks(size).count() - 1));
            let expected = [Answer::Right, Answer::Right, Answer::Wrong, Answer::Refused, Answer::Right];
            assert_eq!(operations.map(|operation| operation.answer), expected.map(Some));
            assert!(replies.on_bytes(b"END\r\n", &mut operations).is_err());
        }
    }

    #[test]
    fn only_a_number_answers_an_increment() {
        let answers = ["12\r\n", "SERVER_ERROR busy\r\n", "NOT_FOUND\r\n", "STORED\r\n"]
            .map(|line| Verb::Increment.answer(line.as_bytes()));
        assert_eq!(answers, [Some(Answer::Right), Some(Answer::Refused), None, None]);
    }

    #[test]
    fn only_a_hit_with_the_right_value_is_served() {
        let contents = Contents::new(1, 100);
        let hit = |key, value| {
            [b"VALUE ", &contents.key(key)[..], b" 0 100\r\n", &contents.value(value, 0), b"\r\n"].concat()
        };
        let text = [hit(0, 0), hit(2, 9), hit(0, 0), b"END\r\n".to_vec()].concat();
        let mut operations = [0, 1, 2, 0].map(|key| Operation::new(Kind::Get, key));
        let mut replies = Replies { is_multi_key: true, ..Replies::new(&contents, Verb::Set) };
        let complete = text.chunks(7).position(|bytes| replies.on_bytes(bytes, &mut operations).unwrap());
        assert_eq!(complete, Some(text.chunks(7).count() - 1));
        let expected = [Some(Answer::Right), None, Some(Answer::Wrong), Some(Answer::Right)];
        assert_eq!(operations.map(|operation| operation.answer), expected);
    }
}
