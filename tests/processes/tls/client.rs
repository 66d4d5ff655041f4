//! A client of the memcached or admin port, with or without TLS. A failed connection reads as an empty reply.

use crate::fixture::TIMEOUT;
use rustls::{ClientConfig, ClientConnection};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

pub struct Client {
    pub socket: TcpStream,
    tls: Option<ClientConnection>,
}

impl Client {
    pub fn plain(port: u16) -> Self {
        let socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.set_nodelay(true).unwrap();
        Self { socket, tls: None }
    }

    pub fn tls(port: u16, config: &Arc<ClientConfig>) -> Self {
        let tls = ClientConnection::new(Arc::clone(config), "localhost".try_into().unwrap()).unwrap();
        Self { tls: Some(tls), ..Self::plain(port) }
    }

    pub fn send(&mut self, bytes: impl AsRef<[u8]>) -> &mut Self {
        let _ = match &mut self.tls {
            Some(tls) => {
                let mut stream = rustls::Stream::new(tls, &mut self.socket);
                stream.write_all(bytes.as_ref()).and_then(|()| stream.flush())
            }
            None => self.socket.write_all(bytes.as_ref()),
        };
        self
    }

    /// The records for this plaintext, which the caller must send. The handshake must be complete.
    pub fn seal(&mut self, plaintext: &str) -> Vec<u8> {
        let (tls, mut records) = (self.tls.as_mut().unwrap(), Vec::new());
        tls.writer().write_all(plaintext.as_bytes()).unwrap();
        while tls.wants_write() {
            tls.write_tls(&mut records).unwrap();
        }
        records
    }

    pub fn send_close_notify(&mut self) -> &mut Self {
        self.tls.as_mut().unwrap().send_close_notify();
        self.send("")
    }

    pub fn line(&mut self) -> String {
        let (mut line, mut byte) = (String::new(), [0]);
        while self.read_exact(&mut byte).is_ok() && byte != *b"\n" {
            line.push(byte[0].into());
        }
        line.trim_end().to_owned()
    }

    /// Sends a command, and returns the first line of its reply.
    pub fn ask(&mut self, command: &str) -> String {
        self.send(format!("{command}\r\n")).line()
    }

    pub fn set(&mut self, key: &str, value: &str) -> String {
        self.ask(&format!("set {key} 0 0 {}\r\n{value}", value.len()))
    }

    pub fn log_in(&mut self, credentials: &str) -> String {
        self.set("login", credentials)
    }

    /// The values in the reply to a `get`.
    pub fn values(&mut self) -> Vec<String> {
        let mut values = Vec::new();
        loop {
            let line = self.line();
            if line == "END" {
                return values;
            }
            let mut value = vec![0; line.rsplit(' ').next().unwrap().parse().expect(&line)];
            self.read_exact(&mut value).unwrap();
            assert_eq!(self.line(), "");
            values.push(String::from_utf8(value).unwrap());
        }
    }

    pub fn get(&mut self, keys: &str) -> Vec<String> {
        self.send(format!("get {keys}\r\n")).values()
    }

    /// Sends a binary request, and returns the status and the body of its reply.
    pub fn binary(&mut self, opcode: u8, extra_bytes: u8, key: &str, value: &str) -> (u8, String) {
        self.try_binary(opcode, &vec![0; extra_bytes.into()], key, value).unwrap()
    }

    pub fn try_binary(&mut self, opcode: u8, extras: &[u8], key: &str, value: &str) -> Option<(u8, String)> {
        let body = [extras, key.as_bytes(), value.as_bytes()].concat();
        let start = [0x80, opcode, 0, key.len() as u8, extras.len() as u8, 0, 0, 0];
        let mut header = [0; 24];
        self.send([&start[..], &(body.len() as u32).to_be_bytes(), &[0; 12], &body].concat());
        self.read_exact(&mut header).ok()?;
        let mut body = vec![0; header[11].into()];
        self.read_exact(&mut body).ok()?;
        Some((header[7], String::from_utf8_lossy(&body[header[4].into()..]).into_owned()))
    }

    /// Returns the status, or 0 without a response, and the body.
    pub fn http(&mut self, target: &str, token: &str) -> (u16, String) {
        let mut response = String::new();
        self.send(format!("GET {target} HTTP/1.1\r\nAuthorization: Bearer {token}\r\n\r\n"));
        // With TLS, this fails unless the response ends with `close_notify`.
        let Ok(1..) = self.read_to_string(&mut response) else { return (0, response) };
        (response[9..12].parse().unwrap(), response.split_once("\r\n\r\n").unwrap().1.to_owned())
    }

    /// Waits until the node closes the socket.
    #[track_caller]
    pub fn await_close(&mut self) {
        let error = self.socket.read_to_end(&mut Vec::new()).err().map(|error| error.kind());
        assert!(matches!(error, None | Some(io::ErrorKind::ConnectionReset)), "{error:?}");
    }
}

impl Read for Client {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.tls {
            Some(tls) => rustls::Stream::new(tls, &mut self.socket).read(buffer),
            None => self.socket.read(buffer),
        }
    }
}
