//! A model of the nodes' access control, in front of the model cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::wire::access::{Cookie, RefusalReply, Sealed};
use crate::wire::{self, Accept};
use crate::{AccessKey, Refusal};

#[derive(Default)]
pub(super) struct Guard {
    /// Without a key, the nodes do not support seals.
    pub(super) key: Option<AccessKey>,
    /// The valid cookies. Clearing it models a restart.
    pub(super) cookies: BTreeSet<(SocketAddr, Cookie)>,
    pub(super) rejects_cookies: bool,
    pub(super) refusals: u128,
    counters: BTreeSet<(Cookie, u32)>,
}

impl Guard {
    /// The request to execute, or the replies that refuse it.
    pub(super) fn admit<'a>(
        &mut self,
        node: SocketAddr,
        datagram: &'a [u8],
    ) -> Result<&'a [u8], Vec<Vec<u8>>> {
        let sealed = Sealed::decode(datagram);
        let Some(key) = &self.key else {
            return sealed.map_or(Ok(datagram), |_| Err(vec![[&datagram[..16], &[5]].concat()]));
        };
        let refusal = match sealed {
            Some(sealed) if !sealed.is_signed_with(key) => Refusal::WrongClientKey,
            Some(Sealed { seal, request, .. })
                if !self.rejects_cookies && self.cookies.contains(&(node, seal.cookie)) =>
            {
                return if self.counters.insert((seal.cookie, seal.counter)) {
                    Ok(request)
                } else {
                    Err(Vec::new())
                };
            }
            _ => Refusal::ClientKeyRequired,
        };
        self.refusals += 1;
        let cookie = (refusal == Refusal::ClientKeyRequired).then(|| self.refusals.to_be_bytes());
        self.cookies.extend(cookie.map(|cookie| (node, cookie)));
        let request = sealed.map_or(datagram, |sealed| sealed.request);
        let (request, mut reply) = (wire::decode_request(request, Accept::Auto).unwrap(), Vec::new());
        RefusalReply { id: request.id, refusal, cookie }.encode(request.format, &mut reply);
        Err(vec![reply])
    }
}
