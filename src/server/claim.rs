//! Runs a [`Claim`] on the node's UDP address, before the real sockets and the data directory are opened.
//!
//! Invariant: nothing in the data directory is modified.

use super::clock::Clock;
use super::data;
use crate::config::Config;
use crate::control::claim::{ASK_EVERY, Claim, Refusal};
use crate::control::heartbeat::Heartbeat;
use crate::node::Boot;
use crate::node::persisted_state::PersistedState;
use crate::peer::JOINED_BYTES_MAX;
use std::net::UdpSocket;

/// Fills in the identity of `boot`. Returns the heartbeat for the replay, if the directory belongs to a cluster.
///
/// # Errors
/// The node must not start.
pub(super) fn run(config: &Config, boot: &mut Boot, clock: Clock) -> Result<Option<Heartbeat>, Refusal> {
    // A directory that cannot be read, or a port that is taken, fails the next step with a better message.
    let files = config.data.as_deref().filter(|path| data::has_log(path)).map(data::files);
    let Ok(mut files) = files.transpose() else { return Ok(None) };
    let Ok(stored) = files.as_mut().map_or(Ok(None), |files| PersistedState::peek(files)) else {
        return Ok(None);
    };
    let socket = UdpSocket::bind(config.listen).and_then(|socket| {
        socket.set_read_timeout(Some(ASK_EVERY / 2))?;
        Ok(socket)
    });
    let mut claim = Claim::new(config, boot, stored.clone(), clock.now())?;
    let (mut sends, mut datagram) = (Vec::new(), [0; JOINED_BYTES_MAX]);
    loop {
        let result = claim.tick(clock.now(), &mut sends);
        for (to, bytes) in sends.drain(..) {
            // An unreachable address is the same as a silent one.
            let _ = socket.as_ref().map(|socket| socket.send_to(&bytes, to));
        }
        if let Some(identity) = result {
            boot.set_identity(identity?);
            return Ok(stored.and_then(|(state, _)| Heartbeat::new(config, boot, &state)));
        }
        match socket.as_ref().map(|socket| socket.recv_from(&mut datagram)) {
            Ok(Ok((length, from))) => claim.handle(clock.now(), from, &datagram[..length], &mut sends),
            Ok(Err(_)) => {}
            Err(_) => std::thread::sleep(ASK_EVERY),
        }
    }
}
