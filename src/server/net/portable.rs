//! Receiving and sending with nothing but plain sockets: for systems without batched calls, and on
//! Linux with `lanes = shared`.
//!
//! A datagram's arrival time is when it is read, since there are no kernel timestamps. Kernel drops are not counted. On
//! the wildcard address, the route to the client determines a reply's source address.

use super::batch::{Batch, Received};
use super::moved::{Intake, Sent};
use crate::system::clock::Clock;
use mio::net::UdpSocket;
use std::io;
use violet_base::ids::OwnAddress;
use violet_core::outbox::{Lane, Outbox};

/// Fills an empty batch with what is waiting.
///
/// # Errors
/// `WouldBlock` when nothing is waiting, or any other error of the first read.
#[inline(never)]
pub(crate) fn receive(socket: &UdpSocket, clock: &Clock, batch: &mut Batch) -> io::Result<Intake> {
    for slot in 0..batch.slots() {
        let memory = batch.slot_mut(slot);
        let slot_bytes = memory.len();
        match socket.recv_from(memory) {
            Ok((bytes, from)) => {
                // A full slot is the only sign of a cut datagram; no legal one fills it.
                let truncated = bytes == slot_bytes;
                let (to, received_at) = (OwnAddress::default(), clock.now());
                batch.push(Received { from, to, received_at, slot, offset: 0, bytes, truncated });
            }
            Err(error) if slot == 0 => return Err(error),
            // More datagrams may wait behind an error other than `WouldBlock`.
            Err(error) => {
                return Ok(Intake { more: error.kind() != io::ErrorKind::WouldBlock, dropped: None });
            }
        }
    }
    Ok(Intake { more: true, dropped: None })
}

/// Sends all datagrams of these lanes, in their order.
#[inline(never)]
pub(crate) fn send(socket: &std::net::UdpSocket, lanes: &[Lane], outbox: &Outbox) -> Sent {
    let mut sent = Sent::default();
    for (to, send) in outbox.datagrams(lanes) {
        let bytes = outbox.bytes(send);
        // Retry once: a full buffer may have drained, and `ECONNREFUSED` is the ICMP error of an earlier datagram.
        match socket.send_to(bytes, to).or_else(|_| socket.send_to(bytes, to)) {
            Ok(_) => {
                sent.datagrams += 1;
                sent.bytes += bytes.len() as u64;
            }
            Err(_) => sent.failed += 1,
        }
    }
    sent
}
