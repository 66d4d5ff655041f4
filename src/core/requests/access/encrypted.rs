//! The node's side of [client encryption](violet_wire::encryption): sessions, requests and replies.
//!
//! The reply to an encrypted request goes to [`ReplyTo::Encrypted`], which names the session. Other members cannot resolve that
//! name, so they return the reply to the front end.
//!
//! Invariant: such a reply is encrypted under the session of its request, or dropped.

use super::audit::Incident;
use super::replay::{Freshness, id_of};
use super::{AcceptedKey, Access, Trust};
use crate::outbox::{Datagram, Outbox, Plaintext};
use crate::requests::op::ReplyTo;
use std::net::SocketAddr;
use violet_base::ids::OwnAddress;
use violet_base::metrics::Metric;
use violet_base::time::Instant;
use violet_wire::Refusal;
use violet_wire::access::RefusalReply;
use violet_wire::cipher::Cipher;
use violet_wire::encryption::{EncryptedRequest, Prefix, encrypt_reply};

/// One client's keys under one cookie. The ciphers are rebuilt for each datagram, so a session takes only a sixth of
/// the memory.
#[derive(Clone, Copy)]
pub(super) struct Session {
    prefix: Prefix,
    /// The index of the client's access key among the accepted keys.
    key: u8,
    /// The source of the session's first request. The client may use other ports too.
    client: SocketAddr,
    request_key: [u8; 32],
    reply_key: [u8; 32],
    replies: u32,
}

impl Session {
    pub(super) fn is_same(&self, other: &Self) -> bool {
        (self.prefix, self.key) == (other.prefix, other.key)
    }
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").field("client", &self.client).finish_non_exhaustive()
    }
}

impl Access {
    /// Decrypts a datagram into `buffer` and checks it. Returns `None` if it was refused or dropped.
    pub(crate) fn admit_encrypted<'a>(
        &self,
        now: Instant,
        datagram: &Datagram<'_>,
        buffer: &'a mut Vec<u8>,
        outbox: &mut Outbox,
    ) -> Option<(Datagram<'a>, Trust, ReplyTo)> {
        let Datagram { from, to, received_at, bytes } = *datagram;
        let Some(encrypted) = EncryptedRequest::decode(bytes) else {
            outbox.count(Metric::DroppedTooShort);
            return None;
        };
        let issued_at = self.cookies.issued_at(now, from.ip(), encrypted.prefix.cookie());
        let Some(session) = self.decrypt(issued_at, from, &encrypted, buffer) else {
            outbox.count(Metric::RefusedWrongKey);
            self.audit.log(now, Incident::Undecryptable, from, outbox);
            outbox.reply(to, from, |out| encrypted.prefix.encode_reset(out));
            return None;
        };
        let request = Datagram { from, to, received_at, bytes: buffer };
        let timely = issued_at.filter(|issued_at| self.is_timely(*issued_at, encrypted.age_ms, &request));
        let counter = encrypted.ciphertext.counter;
        let freshness =
            timely.map(|issued_at| self.windows.check_in_session(now, issued_at, counter, &session));
        if !self.is_fresh(now, freshness, from, outbox) {
            if let Some((format, id, _)) =
                self.identify(request.bytes).filter(|_| freshness != Some(Freshness::Seen))
            {
                let cookie = Some(self.cookies.issue(now, from.ip()));
                outbox.reply(to, from, |out| {
                    encrypted.prefix.encode_reset(out);
                    RefusalReply { id, refusal: Refusal::EncryptionRequired, cookie }.encode(format, out);
                });
            }
            return None;
        }
        outbox.note_plaintext(Plaintext::Request, from, request.bytes);
        let reply_to = ReplyTo::Encrypted(issued_at.map_or(0, id_of) << u16::BITS | u64::from(from.port()));
        let admitted = self.admission.admit(from.ip(), self.keys()[usize::from(session.key)].on_request());
        let permission =
            admitted.map_err(|refusal| self.refuse_via(now, &request, reply_to, refusal, outbox)).ok()?;
        outbox.count(Metric::ClientEncrypted);
        Some((request, Trust { permission, is_unverified: false, is_vouched: true }, reply_to))
    }

    /// Decrypts a request, and returns its session. That may be a new one.
    fn decrypt(
        &self,
        issued_at: Option<Instant>,
        client: SocketAddr,
        &EncryptedRequest { prefix, ciphertext, .. }: &EncryptedRequest<'_>,
        buffer: &mut Vec<u8>,
    ) -> Option<Session> {
        let mut decrypts = |key: &[u8; 32]| ciphertext.decrypt(&Cipher::new(key), buffer).is_some();
        let known =
            issued_at.and_then(|issued_at| self.windows.with_session(id_of(issued_at), |session| *session));
        if let Some(session) = known.filter(|session| session.prefix == prefix) {
            return decrypts(&session.request_key).then_some(session);
        }
        self.keys.of_kind(prefix.kind()).find_map(|(index, AcceptedKey { key, .. })| {
            let request_key = Some(prefix.request_key(key)).filter(&mut decrypts)?;
            Some(Session {
                prefix,
                key: index,
                client,
                request_key,
                reply_key: prefix.reply_key(key),
                replies: 0,
            })
        })
    }

    /// The address behind a [`ReplyTo::Encrypted`], while its session lasts.
    pub(crate) fn address_of_encrypted(&self, to: u64) -> Option<SocketAddr> {
        self.windows.with_session(to >> u16::BITS, |session| SocketAddr::new(session.client.ip(), to as u16))
    }

    /// Encrypts and sends the reply that `write` appends. If its session was evicted, the client's retry opens another.
    #[inline(never)]
    pub(crate) fn reply_encrypted(
        &self,
        to: u64,
        asked: OwnAddress,
        outbox: &mut Outbox,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let next = self.windows.with_session(to >> u16::BITS, |session| {
            session.replies = session.replies.checked_add(1)?;
            Some(*session)
        });
        let Some(Session { prefix, mut client, reply_key, replies, .. }) = next.flatten() else {
            return outbox.count(Metric::RepliesWithheld);
        };
        client.set_port(to as u16);
        if inject!(self, replies_are_not_encrypted) {
            return outbox.reply(asked, client, write);
        }
        let mut copy = outbox.keeps_plaintexts().then(Vec::new);
        let write = |out: &mut Vec<u8>| {
            let start = out.len();
            write(out);
            copy.iter_mut().for_each(|copy| copy.extend_from_slice(&out[start..]));
        };
        outbox.reply(asked, client, |out| {
            encrypt_reply(&Cipher::new(&reply_key), &prefix.session(), replies, out, write)
        });
        copy.iter().for_each(|copy| outbox.note_plaintext(Plaintext::Reply, client, copy));
    }
}
