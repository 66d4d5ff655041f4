//! Answers hellos, and counts, logs and answers refused datagrams.
//!
//! Invariant: the refusal of a request that was decrypted is encrypted too, because its client believes no other.

use super::audit::Incident;
use super::{Access, admin_command_name};
use crate::outbox::{Datagram, Outbox};
use crate::requests::op::ReplyTo;
use std::net::SocketAddr;
use violet_base::ids::OwnAddress;
use violet_base::metrics::Metric;
use violet_base::time::Instant;
use violet_wire::access::RefusalReply;
use violet_wire::encryption::{HELLO_COMMAND, Hello, KeyKind};
use violet_wire::{Format, MessageId, Operation, Refusal};

impl Access {
    /// Answers the hello of an encrypting client with a cookie, or says why its key cannot be used.
    #[cold]
    pub(crate) fn answer_hello(
        &self,
        now: Instant,
        request: &Datagram<'_>,
        (format, id): (Format, MessageId),
        hello: Hello,
        outbox: &mut Outbox,
    ) {
        let refusal = if self.has_key_of(hello) {
            outbox.count(Metric::Answered);
            Refusal::EncryptionRequired
        } else {
            let is_keyless = hello.kind == KeyKind::Client && !self.admission.requires_key();
            let refusal = if is_keyless { Refusal::EncryptionUnavailable } else { hello.kind.mismatch() };
            outbox.count(Metric::RefusedWrongKey);
            self.audit.log(now, Incident::Refused(None, refusal), request.from, outbox);
            refusal
        };
        self.send_refusal(now, (request.to, request.from), (format, id), refusal, outbox);
    }

    fn has_key_of(&self, hello: Hello) -> bool {
        self.keys.of_kind(hello.kind).any(|(_, it)| it.key.id() == hello.key)
    }

    /// Refuses a request that was not encrypted. It may be a hello.
    #[cold]
    pub(super) fn refuse(
        &self,
        now: Instant,
        request: &Datagram<'_>,
        mut refusal: Refusal,
        outbox: &mut Outbox,
    ) {
        if let Some((format, id, Some(Operation::Unknown(HELLO_COMMAND)))) = self.identify(request.bytes) {
            if let Some(hello) = Hello::decode(format, request.bytes) {
                return self.answer_hello(now, request, (format, id), hello, outbox);
            }
            if let Some(hello) = Hello::decode_for_sealing(format, request.bytes)
                && refusal == Refusal::ClientKeyRequired
                && !self.has_key_of(hello)
            {
                refusal = hello.kind.mismatch();
            }
        }
        self.refuse_via(now, request, ReplyTo::Datagram(request.from), refusal, outbox);
    }

    #[cold]
    pub(super) fn refuse_via(
        &self,
        now: Instant,
        request: &Datagram<'_>,
        reply_to: ReplyTo,
        refusal: Refusal,
        outbox: &mut Outbox,
    ) {
        let identity = self.identify(request.bytes);
        outbox.count_many(Metric::RefusedPrivilege, (refusal == Refusal::ReadOnly).into());
        outbox.count(match refusal {
            Refusal::EncryptionRequired => Metric::RefusedPlaintext,
            Refusal::SourceUnverified => Metric::RefusedUnverified,
            Refusal::ClientKeyRequired => Metric::RefusedNoKey,
            Refusal::SourceNotAllowed => Metric::RefusedNotAllowed,
            Refusal::WrongClientKey | Refusal::WrongClusterKey => Metric::RefusedWrongKey,
            _ => Metric::RefusedAdmin,
        });
        let operation = identity.and_then(|(_, _, operation)| operation);
        let command = operation.as_ref().and_then(admin_command_name);
        // Every well-behaved client gets one of these two refusals first, so they are logged only for admin commands.
        if command.is_some() || !matches!(refusal, Refusal::SourceUnverified | Refusal::ClientKeyRequired) {
            self.audit.log(now, Incident::Refused(command, refusal), request.from, outbox);
        }
        // Two nodes must not refuse each other's refusals forever.
        let is_refusal = operation.is_some_and(|operation| Refusal::from_code(operation.command()).is_some());
        if let Some((format, id, _)) = identity.filter(|_| !is_refusal) {
            let write = |out: &mut Vec<u8>| self.reply_of(now, request.from, id, refusal).encode(format, out);
            match reply_to {
                ReplyTo::Encrypted(session) => self.reply_encrypted(session, request.to, outbox, write),
                _ => outbox.reply(request.to, request.from, write),
            }
        }
    }

    pub(super) fn send_refusal(
        &self,
        now: Instant,
        (asked, client): (OwnAddress, SocketAddr),
        (format, id): (Format, MessageId),
        refusal: Refusal,
        outbox: &mut Outbox,
    ) {
        outbox.reply(asked, client, |out| self.reply_of(now, client, id, refusal).encode(format, out));
    }

    fn reply_of(&self, now: Instant, client: SocketAddr, id: MessageId, refusal: Refusal) -> RefusalReply {
        let is_final = matches!(
            refusal,
            Refusal::WrongClientKey
                | Refusal::WrongClusterKey
                | Refusal::CommandDisabled
                | Refusal::ReadOnly
                | Refusal::EncryptionUnavailable
        );
        RefusalReply { id, refusal, cookie: (!is_final).then(|| self.cookies.issue(now, client.ip())) }
    }
}
