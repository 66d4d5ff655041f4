//! The members whose TCP port does not answer this node, as the bulk transport's background probes find them.
//!
//! They are only reported. The [watchdog](super::watchdog) acts on a link once some traffic needs it.

use super::Node;
use super::watchdog::PROBE;
use crate::ids::MemberId;
use crate::peer::PROGRESS_SINCE;
use std::net::SocketAddr;

impl Node {
    /// The bulk request of a probe.
    pub const TCP_PROBE: &[u8] = PROBE;

    /// The members that answer over UDP and know the probe. They begin after this node, so that nodes that start together do
    /// not all connect to the same one.
    #[must_use]
    pub fn members_to_probe(&self) -> Vec<(MemberId, SocketAddr)> {
        if !self.states.condition().has_joined() {
            return Vec::new();
        }
        let view = self.view.load();
        let count = view.members().len() as u16;
        let others =
            (view.me() + 1..count).chain(0..view.me()).filter(|index| self.is_reachable(&view, *index));
        others
            .map(|index| view.member(index))
            .filter(|member| self.link.speaks(&member.peer, PROGRESS_SINCE))
            .map(|member| (member.id, member.address))
            .collect()
    }

    /// Takes the verdict of the probes.
    pub fn note_tcp_unreachable(&self, members: Vec<MemberId>) {
        *self.tcp_unreachable.lock() = members;
    }

    /// The addresses of the members that answer over UDP but not over TCP.
    #[must_use]
    pub fn tcp_unreachable(&self) -> Vec<SocketAddr> {
        let (view, members) = (self.view.load(), self.tcp_unreachable.lock().clone());
        members.into_iter().filter_map(|id| Some(view.member(view.index_of(id)?).address)).collect()
    }

    /// The same as a sentence.
    pub(crate) fn tcp_warning(&self) -> Option<String> {
        let members = self.tcp_unreachable();
        let more = if members.len() < 2 { String::new() } else { format!(" and {} more", members.len() - 1) };
        Some(format!("no answer over TCP from {}{more}, although UDP passes", members.first()?))
    }
}
