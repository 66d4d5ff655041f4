//! Sends a stage's datagrams and waits for replies. Tells valid replies, invalid replies and silence apart.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use violet_client::wire::{DATAGRAM_BYTES_MAX, decode_response};
use violet_client::{Reply, Status};

use super::{Cluster, Finding, Packet, StageResult, fail};
use crate::session::watch::{self, BadReply};

/// How long a request without retries waits for its first reply.
const FIRST_REPLY: Duration = Duration::from_secs(2);
/// Unanswered attempts of a request after which the servers are probed.
const ATTEMPTS_BEFORE_PROBE: usize = 2;
/// How long an attempt still waits after an invalid reply. The 2019 clients do not wait at all.
const AFTER_BAD_REPLY: Duration = Duration::from_millis(200);
/// The smallest receive buffer that servers commonly have.
const SMALL_BUFFER_BYTES: usize = 1_024;

impl Cluster {
    /// Sends a packet and its retries from this socket and returns the first valid reply to its id.
    pub fn deliver(&self, socket: &UdpSocket, server: usize, packet: &Packet) -> Result<Reply, Finding> {
        let address = self.servers[server];
        let waits = self.waits();
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        let mut bad_reply = None;
        let ticket = self.watch.sent(server, self.format, &packet.what, &packet.bytes);
        self.trail.borrow_mut().push(packet.key, &packet.what, address);
        for (attempt, wait) in waits.iter().enumerate() {
            if self.stop.is_set() {
                return Err(Finding::Undecided("interrupted".to_owned()));
            }
            let should_probe = attempt == ATTEMPTS_BEFORE_PROBE && bad_reply.is_none();
            if self.watch.has_deaths() || (should_probe && !self.watch.confirm(&self.live())) {
                return dead();
            }
            // What cannot be sent is lost; the retry deals with it.
            let _ = socket.send_to(&packet.bytes, address);
            let mut deadline = Instant::now() + *wait;
            while let Some((datagram, from)) = receive(socket, deadline, &mut buffer) {
                let diagnose = || BadReply::new(&self.awaited(packet), Some(from), datagram);
                match decode_response(self.format, packet.command, datagram) {
                    Ok(response) if response.id == packet.id => {
                        self.watch.answered(ticket);
                        self.admitted(&packet.what, server, response.status)?;
                        return Ok(Reply::from(&response));
                    }
                    // It may be a second reply to an earlier request from this socket.
                    Ok(_) => {}
                    Err(_) => self.watch.bad_reply(diagnose),
                }
                bad_reply.get_or_insert_with(diagnose);
                deadline = deadline.min(Instant::now() + AFTER_BAD_REPLY);
            }
        }
        let what = format!("{} via {address}", packet.what);
        if let Some(reply) = bad_reply {
            self.watch.answered(ticket);
            return Err(Finding::BadReply(what, Box::new(reply)));
        }
        let seconds = waits.iter().sum::<Duration>().as_secs_f64();
        let mut text = format!("{what}: no reply to {} datagrams in {seconds:.2} s", waits.len());
        if self.watch.has_replied(server) {
            text += ", although the server answers other requests";
        }
        if let bytes @ SMALL_BUFFER_BYTES.. = packet.bytes.len() {
            text += &format!("; is its receive buffer smaller than this datagram of {bytes} bytes?");
        }
        Err(Finding::Undecided(text))
    }

    /// Sends one datagram and does not wait for a reply.
    pub fn send(&self, socket: &UdpSocket, server: usize, bytes: &[u8], what: &str) {
        self.watch.sent(server, self.format, what, bytes);
        let _ = socket.send_to(bytes, self.servers[server]);
    }

    /// Fails if the server has died.
    pub fn still_alive(&self, server: usize) -> StageResult {
        if self.watch.confirm(&[server]) { Ok(()) } else { dead() }
    }

    /// Sends one datagram from a fresh socket and collects what comes back, with its sources: waits `patience` for a first
    /// reply and `linger` more for others.
    pub fn listen(
        &self,
        server: usize,
        bytes: &[u8],
        what: &str,
        patience: Duration,
        linger: Duration,
    ) -> Result<Vec<(SocketAddr, Vec<u8>)>, Finding> {
        let socket = self.socket()?;
        self.send(&socket, server, bytes, what);
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        let mut replies = Vec::new();
        let mut deadline = Instant::now() + patience;
        while let Some((datagram, from)) = receive(&socket, deadline, &mut buffer) {
            if replies.is_empty() {
                deadline = Instant::now() + linger;
            }
            replies.push((from, datagram.to_vec()));
        }
        self.still_alive(server)?;
        Ok(replies)
    }

    /// Sends one packet to several servers at the same moment and returns the statuses of the replies to
    /// it: until there are as many as servers, or one at least and `patience` has passed since.
    pub fn listen_to_all(
        &self,
        socket: &UdpSocket,
        servers: &[usize],
        packet: &Packet,
        patience: Duration,
    ) -> Result<Vec<Status>, Finding> {
        for &server in servers {
            self.send(socket, server, &packet.bytes, &packet.what);
            self.trail.borrow_mut().push(packet.key, &packet.what, self.servers[server]);
        }
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        let mut statuses = Vec::new();
        let mut deadline = Instant::now() + FIRST_REPLY;
        let mut bad_reply = None;
        while statuses.len() < servers.len() {
            let Some((datagram, from)) = receive(socket, deadline, &mut buffer) else { break };
            match decode_response(self.format, packet.command, datagram) {
                Ok(response) if response.id == packet.id => {
                    statuses.push(response.status);
                    deadline = Instant::now() + patience;
                }
                _ => bad_reply = Some(BadReply::new(&self.awaited(packet), Some(from), datagram)),
            }
        }
        if statuses.is_empty() {
            if let Some(reply) = bad_reply {
                return Err(Finding::BadReply(packet.what.clone(), Box::new(reply)));
            }
            let seconds = FIRST_REPLY.as_secs();
            return Err(Finding::Undecided(format!("{}: no reply in {seconds} s", packet.what)));
        }
        Ok(statuses)
    }

    /// A socket on a port of its own.
    pub fn socket(&self) -> Result<UdpSocket, Finding> {
        watch::socket_for(self.servers[0])
            .map_err(|error| Finding::Undecided(format!("cannot open a socket: {error}")))
    }
}

/// Ends a stage because a server has died. The stage runner replaces this text with the full report.
fn dead<T>() -> Result<T, Finding> {
    fail("a server is dead")
}

/// The next datagram and its source, or `None` at the deadline.
fn receive<'a>(
    socket: &UdpSocket,
    deadline: Instant,
    buffer: &'a mut [u8],
) -> Option<(&'a [u8], SocketAddr)> {
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() || socket.set_read_timeout(Some(left)).is_err() {
            return None;
        }
        match socket.recv_from(buffer) {
            Ok((bytes, from)) => return Some((&buffer[..bytes], from)),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => return None,
            // A signal, or an ICMP error for an earlier datagram: keep waiting until the deadline.
            Err(_) => {}
        }
    }
}
