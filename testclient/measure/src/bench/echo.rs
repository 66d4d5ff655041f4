//! The baseline for any UDP server: a single-threaded process that returns every datagram.
//!
//! Like Violet, it uses `recvmmsg` with GRO and `sendmmsg` with GSO. Without the offloads it is the baseline for
//! `send-segments=off`.

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::AsRawFd;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrIn, recvmmsg, setsockopt, sockopt};

use crate::sockets::{self, BATCH, Outbox};

/// Fits any GRO message. The extra bytes spread the slots over cache sets.
const SLOT_BYTES: usize = (64 << 10) + 320;
/// How often an idle server checks whether its parent process is still alive.
const PARENT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Serves until the parent process is gone.
///
/// # Errors
/// If the port cannot be bound or the socket fails.
pub fn serve(port: u16, offload: bool) -> Result<bool> {
    let opened = sockets::open(port).with_context(|| format!("echo: port {port}"))?;
    let socket = opened.socket;
    // The time-out applies to the first datagram of a batch; the others are taken without waiting.
    socket.set_read_timeout(Some(PARENT_CHECK_INTERVAL)).context("echo")?;
    let parent = std::os::unix::process::parent_id();
    // Every kernel with GRO also has GSO.
    let offload = offload && setsockopt(&socket, sockopt::UdpGroSegment, &true).is_ok();
    let mut memory = vec![0; BATCH * SLOT_BYTES];
    let mut outbox = Outbox::allocate();
    loop {
        match echo_batch(&socket, &mut memory, &mut outbox, offload) {
            Ok(0) if std::os::unix::process::parent_id() != parent => return Ok(true),
            Ok(_) => {}
            // A client that has gone makes its last replies fail; that is no reason to stop.
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {}
            Err(error) => return Err(error).context("echo"),
        }
    }
}

/// One datagram, or several that GRO coalesced.
struct Message {
    slot: usize,
    bytes: usize,
    segment_bytes: usize,
    from: Option<SockaddrIn>,
}

fn receive(socket: &impl AsRawFd, memory: &mut [u8]) -> io::Result<Vec<Message>> {
    // The kernel shrinks a header's control length and nix does not restore it, so headers cannot be reused.
    let mut headers = MultiHeaders::preallocate(BATCH, Some(nix::cmsg_space!(i32)));
    let mut slots: Vec<_> = memory.chunks_mut(SLOT_BYTES).map(|slot| [IoSliceMut::new(slot)]).collect();
    let received =
        match recvmmsg(socket.as_raw_fd(), &mut headers, &mut slots, MsgFlags::MSG_WAITFORONE, None) {
            Err(Errno::EAGAIN | Errno::EINTR) => return Ok(Vec::new()),
            result => result?,
        };
    let messages = received.enumerate().map(|(slot, message)| Message {
        slot,
        bytes: message.bytes,
        segment_bytes: sockets::segment_bytes(&message),
        from: message.address,
    });
    Ok(messages.collect())
}

/// Returns the number of bytes echoed.
fn echo_batch(
    socket: &impl AsRawFd,
    memory: &mut [u8],
    outbox: &mut Outbox<SockaddrIn>,
    offload: bool,
) -> io::Result<usize> {
    let mut messages = receive(socket, memory)?;
    if offload {
        messages.sort_by_key(|message| (message.segment_bytes, message.from.map(|from| from.port())));
    }
    let slice = |message: &Message| IoSlice::new(&memory[message.slot * SLOT_BYTES..][..message.bytes]);
    let slices: Vec<_> = messages.iter().map(slice).collect();
    let mut unsent = &slices[..];
    let can_merge = |a: &Message, b: &Message| {
        offload && a.from == b.from && a.bytes == a.segment_bytes && b.bytes == b.segment_bytes
    };
    // One `sendmmsg` has one segment size.
    for group in messages.chunk_by(|a, b| !offload || a.segment_bytes == b.segment_bytes) {
        let segment_bytes = group[0].segment_bytes;
        let runs = group.chunk_by(can_merge).flat_map(|run| run.chunks(sockets::segments_max(segment_bytes)));
        let (replies, addresses): (Vec<_>, Vec<_>) = runs
            .map(|run| (unsent.split_off(..run.len()).expect("one slice per message"), run[0].from))
            .unzip();
        if offload {
            outbox.send_packed(socket.as_raw_fd(), &replies, &addresses, segment_bytes as u16)?;
        } else {
            outbox.send_some(socket.as_raw_fd(), &replies, &addresses)?;
        }
    }
    Ok(messages.iter().map(|message| message.bytes).sum())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sockets::Packing;
    use violet_cli_support::signals::uninterrupted;

    #[test]
    fn datagrams_return_to_their_senders_with_their_boundaries() {
        for offload in [false, true] {
            let server = sockets::open(0).unwrap().socket;
            setsockopt(&server, sockopt::UdpGroSegment, &offload).unwrap();
            let (mut memory, mut outbox) = (vec![0; BATCH * SLOT_BYTES], Outbox::allocate());
            for (packing, bytes) in [(Packing::Single, 10_051), (Packing::Segments, 49)] {
                let clients = [1, 2].map(|byte| (byte, sockets::open(0).unwrap().socket));
                for (byte, client) in &clients {
                    client.connect(server.local_addr().unwrap()).unwrap();
                    client.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
                    sockets::send_run(
                        &mut Outbox::allocate(),
                        client,
                        &vec![*byte; 3 * bytes],
                        bytes,
                        packing,
                    )
                    .unwrap();
                }
                let mut echoed = 0;
                while echoed < 6 * bytes {
                    echoed += echo_batch(&server, &mut memory, &mut outbox, offload).unwrap();
                }
                for (byte, client) in clients.iter().cycle().take(6) {
                    let length = uninterrupted(|| client.recv(&mut memory)).unwrap();
                    assert_eq!(memory[..length], vec![*byte; bytes]);
                }
            }
        }
    }
}
