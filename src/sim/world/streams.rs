//! The driver of the frame streams between nodes.
//!
//! Invariant: a connection delivers in order. While its path is cut or an end is paused, it loses nothing and waits.

use super::bulk::{BULK_RESEND, bulk_time};
use super::tcp::{Direction, Transmission};
use super::{Event, World};
use crate::report::trace;
use crate::world::host::{Host, Plane, State};
use crate::world::network::Place;
use std::collections::{BTreeMap, VecDeque};
use violet_base::ids::MemberId;
use violet_base::time::Duration;
use violet_core::cluster::link::{StreamEvent, StreamStep};
use xxhash_rust::xxh3::xxh3_64;

/// A node, and the member that it streams to.
pub(super) type Ends = (usize, MemberId);

#[derive(Debug)]
pub(super) struct Connection {
    direction: Direction,
    /// The processes at its ends.
    boots: (u32, u32),
    is_writable: bool,
    /// The frames that were written and not delivered.
    frames: VecDeque<Vec<u8>>,
}

pub(super) type Connections = BTreeMap<Ends, Connection>;

/// What happens to a connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Happening {
    /// The hello or the oldest frame reaches the receiver.
    Arrival,
    /// The sender's kernel has transmitted the last frame.
    Writable,
    /// The sender learns something.
    Report(StreamEvent),
}

impl World {
    /// Does what a node's link asks.
    pub(super) fn poll_stream(&mut self, ends @ (node, member): Ends) {
        let (host, mut frame) = (&self.hosts[node], Vec::new());
        let Some(process) = &host.process else { return };
        let buffer = self.streams.get(&ends).is_some_and(|it| it.is_writable).then_some(&mut frame);
        match process.node.poll_stream(host.local(self.now), member, buffer, &process.outbox) {
            StreamStep::Wait => {}
            StreamStep::Close => drop(self.streams.remove(&ends)),
            StreamStep::Connect { to, .. } => {
                // A connection to an address that no machine has fails like one to the wrong member.
                let to = Host::at(&self.hosts, to).unwrap_or(node);
                let (direction, boots) = (
                    Direction { from: node, to, connection: self.sequence + 1 },
                    (host.boots, self.hosts[to].boots),
                );
                self.streams.insert(
                    ends,
                    Connection { direction, boots, is_writable: false, frames: VecDeque::new() },
                );
                let at = self.now + 3 * self.way(node, to, 0);
                self.push(at, Event::Connection(ends, direction.connection, Happening::Arrival));
            }
            StreamStep::Write => {
                let connection = self.streams.get_mut(&ends).expect("it was writable");
                let (direction, bytes) = (connection.direction, frame.len());
                connection.is_writable = false;
                connection.frames.push_back(frame);
                let event = |happening| Event::Connection(ends, direction.connection, happening);
                let then = vec![
                    (Duration::ZERO, event(Happening::Writable)),
                    (self.way(node, direction.to, bytes), event(Happening::Arrival)),
                ];
                self.transmit(direction, Transmission { bytes, then });
            }
        }
    }

    pub(super) fn step_connection(&mut self, ends @ (node, member): Ends, number: u64, happening: Happening) {
        let Some(connection) = self.streams.get(&ends).filter(|it| it.direction.connection == number) else {
            return;
        };
        let (to, boots) = (connection.direction.to, connection.boots);
        let runs = |host: &Host, boot| host.boots == boot && host.state != State::Down;
        let (has_sender, has_receiver) =
            (runs(&self.hosts[node], boots.0), runs(&self.hosts[to], boots.1) && self.hosts[to].id == member);
        let acting = if matches!(happening, Happening::Arrival) { to } else { node };
        if self.is_tcp_cut(node, to) || self.hosts[acting].state == State::Paused {
            return match has_sender {
                true => self.push(self.now + BULK_RESEND / 2, Event::Connection(ends, number, happening)),
                false => drop(self.streams.remove(&ends)),
            };
        }
        match happening {
            Happening::Arrival => {
                let (report, took) =
                    if has_receiver { self.deliver(ends, to) } else { (StreamEvent::Closed, Duration::ZERO) };
                let at = self.now + took + self.way(to, node, 0);
                self.push(at, Event::Connection(ends, number, Happening::Report(report)));
            }
            _ if !has_sender => {}
            Happening::Writable | Happening::Report(_) => {
                if let (Happening::Report(event), host @ Host { process: Some(process), .. }) =
                    (happening, &self.hosts[node])
                {
                    process.node.on_stream_event(host.local(self.now), member, event, &process.outbox);
                }
                let is_writable =
                    matches!(happening, Happening::Writable | Happening::Report(StreamEvent::Opened));
                self.streams.entry(ends).and_modify(|it| it.is_writable |= is_writable);
                self.poll_stream(ends);
            }
        }
    }

    /// Lets the receiver handle the oldest frame, or the hello. Returns the response, and how long that takes.
    fn deliver(&mut self, ends @ (node, _): Ends, to: usize) -> (StreamEvent, Duration) {
        let Some(frame) = self.streams.get_mut(&ends).and_then(|it| it.frames.pop_front()) else {
            return (StreamEvent::Opened, Duration::ZERO);
        };
        self.mix(xxh3_64(&frame));
        let (from, now) = (self.hosts[node].id, self.hosts[to].local(self.now));
        if self.is_traced {
            let [from, to] = [node, to].map(|end| self.hosts[end].address);
            println!(
                "{:?} TCP {}",
                self.now,
                trace::datagram(from, to, &super::revealed(&self.hosts, to, &frame))
            );
        }
        let process = self.hosts[to].process.as_mut().expect("it runs");
        process.node.handle_streamed(now, from, &frame, &mut process.outbox);
        let deadline = self.now + process.node.next_deadline().since(now);
        let done_at = self.use_cpu(to, Some(frame.len() as u64)).unwrap_or(self.now);
        self.dispatch(to, done_at);
        self.wake(to, Plane::Data, deadline);
        self.wake_disks(to, done_at);
        (StreamEvent::Acknowledged, done_at.since(self.now))
    }

    fn way(&mut self, from: usize, to: usize, bytes: usize) -> Duration {
        bulk_time(&mut self.bulk_rng, &self.network.settings(Place::Node(from), Place::Node(to)), bytes)
    }
}
