//! Receives the messages of the [relay](crate::cluster::link).
//!
//! Invariant: a relayed frame passes the same checks as a direct one, and cannot carry another.

use super::Node;
use crate::cluster::Turn;
use crate::outbox::Datagram;
use violet_base::ids::OwnAddress;
use violet_base::metrics::Metric;
use violet_base::peer::Message;
use violet_base::time::Instant;

impl Node {
    /// Handles [`Message::Relay`] and [`Message::Relayed`].
    #[cold]
    #[inline(never)]
    pub(super) fn on_wrapper(
        &self,
        turn: &mut Turn<'_>,
        sender: u16,
        message: &Message<'_>,
        received_at: Instant,
    ) {
        let (view, sender) = (turn.view, turn.view.member(sender));
        match *message {
            Message::Relay { to, is_search, frame } if !turn.outbox.is_unwrapping => {
                self.link.pass_on(turn, sender, to, is_search, frame)
            }
            Message::Relayed { from, is_search, frame }
                if !turn.outbox.is_unwrapping && from != sender.id =>
            {
                let Some(origin) = view.index_of(from).filter(|it| *it != view.me()) else {
                    return turn.outbox.count(Metric::PeerUnknown);
                };
                let origin = view.member(origin);
                self.link.on_relayed(turn, origin, sender, is_search);
                // The relay has checked that the frame came from the origin's address.
                let to = OwnAddress::default();
                turn.outbox.is_unwrapping = true;
                self.on_frame(turn, &Datagram { from: origin.address, to, received_at, bytes: frame });
                turn.outbox.is_unwrapping = false;
            }
            _ => turn.outbox.count(Metric::PeerMalformed),
        }
    }
}
