//! Single operations for etcd's JSON gateway, which costs etcd more than gRPC. Each client connects to one member.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::super::codec::{Answer, Kind};
use super::super::contents::Contents;
use super::resp::{TIMEOUT, connect};
use super::{Operation, Transport};

pub struct Etcd {
    stream: TcpStream,
    contents: Contents,
    puts: u32,
    received: Vec<u8>,
}

impl Etcd {
    pub fn connect(member: SocketAddr, contents: &Contents) -> io::Result<Self> {
        Ok(Self { stream: connect(&member)?, contents: contents.clone(), puts: 0, received: Vec::new() })
    }

    fn is_right(&self, operation: &Operation, body: &[u8]) -> bool {
        let text = String::from_utf8_lossy(body);
        match operation.kind {
            Kind::Put => text.contains("\"revision\""),
            Kind::Get => {
                let value = text.split("\"value\":\"").nth(1).and_then(|rest| rest.split('"').next());
                let value = value.and_then(|text| BASE64.decode(text).ok());
                value.is_some_and(|value| self.contents.is_value(operation.key, &value))
            }
        }
    }
}

impl Transport for Etcd {
    fn sockets(&self) -> Vec<BorrowedFd<'_>> {
        vec![self.stream.as_fd()]
    }

    fn send(&mut self, _: usize, operations: &[Operation], buffer: &mut Vec<u8>) -> io::Result<()> {
        let [operation] = operations else { return Err(io::Error::other("etcd needs a depth of 1")) };
        let key = BASE64.encode(self.contents.key(operation.key));
        let (path, body) = match operation.kind {
            Kind::Get => ("range", format!(r#"{{"key":"{key}"}}"#)),
            Kind::Put => {
                self.puts = self.puts.wrapping_add(1);
                let value = BASE64.encode(self.contents.value(operation.key, self.puts));
                ("put", format!(r#"{{"key":"{key}","value":"{value}"}}"#))
            }
        };
        let length = body.len();
        write!(
            buffer,
            "POST /v3/kv/{path} HTTP/1.1\r\nHost: etcd\r\nContent-Length: {length}\r\n\r\n{body}"
        )?;
        self.stream.write_all(buffer)
    }

    fn receive(&mut self, _: usize, operations: &mut [Operation], buffer: &mut [u8]) -> io::Result<bool> {
        match self.stream.read(buffer)? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            bytes => self.received.extend_from_slice(&buffer[..bytes]),
        }
        let Some((body, bytes)) = response(&self.received)? else { return Ok(false) };
        let [operation] = operations else { return Err(io::Error::other("a reply without a request")) };
        operation.answer = Some(if self.is_right(operation, body) { Answer::Right } else { Answer::Wrong });
        self.received.drain(..bytes);
        Ok(true)
    }

    fn has_timed_out(&self, age: Duration) -> io::Result<bool> {
        if TIMEOUT < age { Err(ErrorKind::TimedOut.into()) } else { Ok(false) }
    }

    fn udp_port(&self) -> Option<u16> {
        None
    }
}

/// The body and total length of the first HTTP/1.1 response, once it is complete.
fn response(bytes: &[u8]) -> Result<Option<(&[u8], usize)>, ErrorKind> {
    let Some(end) = bytes.windows(4).position(|window| window == b"\r\n\r\n") else { return Ok(None) };
    let head = std::str::from_utf8(&bytes[..end]).map_err(|_| ErrorKind::InvalidData)?.to_ascii_lowercase();
    let length =
        head.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse::<usize>().ok());
    let all = end + 4 + length.ok_or(ErrorKind::InvalidData)?;
    Ok((all <= bytes.len()).then(|| (&bytes[end + 4..all], all)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_taken_whole() {
        let text = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}HTTP";
        assert_eq!(response(text), Ok(Some((&b"{}"[..], text.len() - 4))));
        assert_eq!(response(&text[..text.len() - 5]), Ok(None));
        assert_eq!(response(&text[..20]), Ok(None));
        assert!(response(b"HTTP/1.1 200 OK\r\n\r\n").is_err(), "no length");
    }
}
