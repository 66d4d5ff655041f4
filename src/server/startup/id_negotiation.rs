//! Runs an [`IdNegotiation`] on the node's UDP address, before the real sockets and the data directory are opened.
//!
//! Invariant: nothing in the data directory is modified.

use super::heartbeat::HeartbeatSender;
use crate::persistence::data;
use crate::persistence::progress::ReportingSlots;
use crate::system::clock::Clock;
use std::cell::RefCell;
use std::net::UdpSocket;
use violet_base::config::Config;
use violet_base::peer::JOINED_BYTES_MAX;
use violet_cli_support::signals::uninterrupted;
use violet_core::control::id_negotiation::{ASK_EVERY, IdNegotiation, Refusal};
use violet_core::node::Boot;
use violet_core::node::metadata::persisted_state::PersistedState;

/// Fills in the identity of `boot` and of the heartbeats.
///
/// # Errors
/// The node must not start.
pub(crate) fn run(
    config: &Config,
    boot: &mut Boot,
    clock: Clock,
    sender: &RefCell<HeartbeatSender>,
) -> Result<(), Refusal> {
    // A directory that cannot be read, or a port that is taken, fails the next step with a better message.
    let files = config.data.as_deref().filter(|path| data::has_log(path)).map(data::files_to_peek);
    let Ok(mut files) = files.transpose() else { return Ok(()) };
    let socket = UdpSocket::bind(config.listen).and_then(|socket| {
        socket.set_read_timeout(Some(ASK_EVERY / 2))?;
        Ok(socket)
    });
    let on_read = &|| socket.iter().for_each(|socket| sender.borrow_mut().on_progress(socket));
    let stored = files.as_mut().map(|slots| PersistedState::peek(&mut ReportingSlots { slots, on_read }));
    let Ok(stored) = stored.unwrap_or(Ok(None)) else { return Ok(()) };
    let state = stored.as_ref().map(|(state, _)| state.clone()).unwrap_or_default();
    let mut negotiation = IdNegotiation::new(config, boot, stored, clock.now())?;
    let (mut sends, mut datagram) = (Vec::new(), [0; JOINED_BYTES_MAX]);
    loop {
        let result = negotiation.tick(clock.now(), &mut sends);
        for (to, bytes) in sends.drain(..) {
            // An unreachable address is the same as a silent one.
            let _ = socket.as_ref().map(|socket| socket.send_to(&bytes, to));
        }
        if let Some(identity) = result {
            boot.set_identity(identity?);
            sender.borrow_mut().heartbeat.identify(config, boot, &state);
            return Ok(());
        }
        match socket.as_ref().map(|socket| uninterrupted(|| socket.recv_from(&mut datagram))) {
            Ok(Ok((length, from))) => negotiation.handle(clock.now(), from, &datagram[..length], &mut sends),
            Ok(Err(_)) => {}
            Err(_) => std::thread::sleep(ASK_EVERY),
        }
    }
}
