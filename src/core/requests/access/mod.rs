//! Client access control: an allow-list, return-routability cookies (DTLS, QUIC), and per-request MACs or encryption.
//!
//! [`Access::admit`] runs at the front end, before a datagram is decoded. Members trust each other, so a forwarded request is
//! not checked again. [`violet_client::wire::access`] has the wire format.
//!
//! Invariant: a refused datagram changes no data, is counted once, and draws at most three times its size.

mod audit;
mod budget;
mod cookies;
mod echoes;
mod encrypted;
mod replay;

use crate::config::{AdminCommands, ClientEncryption, Config, Consistency, Networks, Switch};
use crate::ids::OwnAddress;
use crate::inject::Bugs;
use crate::metrics::Metric;
use crate::outbox::{Datagram, Outbox};
use crate::time::{Duration, Instant};
use audit::{Audit, Incident};
use budget::{Allowance, ReplyBudget};
use cookies::Cookies;
use echoes::Echoes;
use replay::{Freshness, ReplayWindows};
use std::net::SocketAddr;
use std::sync::OnceLock;
use violet_client::wire::access::{Proof, RefusalReply, Sealed};
use violet_client::wire::encryption::{HELLO_COMMAND, Hello, KeyKind};
use violet_client::wire::{self, Accept, Rejected, batch};
use violet_client::{AccessKey, Format, Keys, MessageId, Operation, Refusal};

/// How far a client datagram is trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// Its source address may be forged. The reply must pass through this node, which limits its size.
    Unverified,
    /// Its sender has a key that permits only reads.
    Reader,
    /// It passed all checks that are configured.
    Client,
    /// Its sender has the cluster key.
    Operator,
}

/// What the seal of a datagram has proven.
#[derive(Clone, Copy)]
enum Proven {
    Nothing,
    Address,
    Key(Trust),
}

/// The keys that a node accepts: of each kind the current one, and a second during rotation.
#[derive(Clone, Debug)]
pub struct AccessKeys {
    /// Empty if clients need no key.
    pub client: Vec<AccessKey>,
    /// The read-only keys and the backup keys.
    pub readers: Vec<AccessKey>,
    /// Derived from the cluster keys.
    pub cluster: Vec<AccessKey>,
    /// Authenticates cookies. It must be new at every start.
    pub cookie_secret: [u8; 16],
}

/// The access control of one node.
#[derive(Debug)]
pub struct Access {
    /// Whether datagrams must pass [`Self::admit`].
    is_restricted: bool,
    requires_encryption: bool,
    admin_commands: AdminCommands,
    is_strict: bool,
    allowed: Networks,
    accept: Accept,
    /// A sealed request that was delayed for longer is refused, so that it cannot outlast deduplication.
    delay_max: Duration,
    keys: AccessKeys,
    cookies: Cookies,
    windows: ReplayWindows,
    /// Present if unverified sources are served under `verify-source`.
    budget: Option<Box<ReplyBudget>>,
    echoes: Echoes,
    audit: Audit,
    pub(crate) bugs: OnceLock<Bugs>,
}

impl Access {
    /// Creates the checks that the settings ask for.
    #[must_use]
    pub fn new(config: &Config, accept: Accept, keys: AccessKeys, seed: u64) -> Self {
        let admits_anyone = config.allow_clients.is_empty() && keys.client.is_empty();
        let verifies = config.verify_source == Switch::On;
        Self {
            is_restricted: !admits_anyone || verifies || config.admin_commands == AdminCommands::Key,
            requires_encryption: config.client_encryption == ClientEncryption::Require,
            admin_commands: config.admin_commands,
            is_strict: config.consistency == Consistency::Strict,
            allowed: config.allow_clients.clone(),
            accept,
            delay_max: Duration::from_millis(config.patience_ms),
            cookies: Cookies::new(&keys.cookie_secret),
            windows: ReplayWindows::default(),
            budget: (admits_anyone && verifies).then(|| Box::new(ReplyBudget::new(seed))),
            echoes: Echoes::default(),
            audit: Audit::default(),
            keys,
            bugs: OnceLock::new(),
        }
    }

    #[inline]
    pub(crate) fn injected(&self) -> Bugs {
        if crate::inject::IS_ENABLED { self.bugs.get().copied().unwrap_or_default() } else { Bugs::default() }
    }

    /// Whether datagrams must pass [`Self::admit`].
    #[inline]
    pub(crate) fn is_restricted(&self) -> bool {
        self.is_restricted
    }

    /// Whether plaintext requests are refused.
    pub(crate) fn requires_encryption(&self) -> bool {
        self.requires_encryption
    }

    /// The keys with which this node queries other members, which have its settings.
    pub(crate) fn own_keys(&self) -> Keys {
        let mut keys = Keys::default();
        (keys.cluster, keys.encrypts) = (self.keys.cluster.first().cloned(), self.requires_encryption);
        keys
    }

    /// The keys that may open a client stream; none if streams need no key.
    pub(crate) fn stream_keys(&self) -> impl Iterator<Item = (&AccessKey, Trust)> {
        let keys = self.keys_of(KeyKind::Client).chain(self.keys_of(KeyKind::Cluster));
        keys.filter(|_| !self.keys.client.is_empty())
    }

    /// Counts and logs a refused stream.
    pub(crate) fn refuse_stream(
        &self,
        now: Instant,
        from: SocketAddr,
        refusal: Refusal,
        outbox: &mut Outbox,
    ) {
        outbox.count(Metric::StreamsRefused);
        self.audit.log(now, Incident::Refused(None, refusal), from, outbox);
    }

    /// Counts and logs a write with a read-only key. The caller answers it.
    #[cold]
    pub(crate) fn note_read_only(&self, now: Instant, from: SocketAddr, outbox: &mut Outbox) {
        outbox.count(Metric::RefusedPrivilege);
        self.audit.log(now, Incident::Refused(None, Refusal::ReadOnly), from, outbox);
    }

    /// Logs a member's frame that `peer-encryption=require` has refused.
    pub(crate) fn log_plaintext_frame(&self, now: Instant, from: SocketAddr, outbox: &mut Outbox) {
        self.audit.log(now, Incident::PlaintextFrame, from, outbox);
    }

    fn allows(&self, client: SocketAddr) -> bool {
        self.allowed.is_empty() || self.allowed.contains(client.ip())
    }

    /// Checks a datagram and removes its seal. Returns `None` if it was refused or dropped.
    pub(crate) fn admit<'a>(
        &self,
        now: Instant,
        datagram: &Datagram<'a>,
        outbox: &mut Outbox,
    ) -> Option<(Datagram<'a>, Trust)> {
        let sealed = Sealed::decode(datagram.bytes);
        let request = Datagram { bytes: sealed.map_or(datagram.bytes, |sealed| sealed.request), ..*datagram };
        let proven = match &sealed {
            Some(sealed) if !self.requires_encryption => self.verify(now, &request, sealed, outbox)?,
            _ => Proven::Nothing,
        };
        let refusal = match proven {
            _ if self.requires_encryption => Some(Refusal::EncryptionRequired),
            Proven::Key(Trust::Operator) => None,
            _ if !self.allows(request.from) => Some(Refusal::SourceNotAllowed),
            Proven::Nothing | Proven::Address if !self.keys.client.is_empty() => {
                Some(self.key_for(request.bytes))
            }
            _ => None,
        };
        if let Some(refusal) = refusal {
            self.refuse(now, &request, refusal, outbox);
            return None;
        }
        let trust = match (&self.budget, proven) {
            (Some(budget), Proven::Nothing) => return self.admit_unverified(now, budget, request, outbox),
            (_, Proven::Key(trust)) => {
                outbox.count(Metric::ClientUnencrypted);
                trust
            }
            _ => Trust::Client,
        };
        if let Some(budget) = &self.budget {
            budget.note_verified(now, request.from);
        }
        Some((request, trust))
    }

    /// Which key a node that requires one asks for.
    fn key_for(&self, request: &[u8]) -> Refusal {
        let command = self.identify(request).and_then(|(_, _, operation)| admin_command_name(&operation?));
        match command {
            Some(_) if self.admin_commands == AdminCommands::Key => Refusal::ClusterKeyRequired,
            _ => Refusal::ClientKeyRequired,
        }
    }

    /// Returns what a seal proves, or `None` if the request was refused or dropped.
    fn verify(
        &self,
        now: Instant,
        request: &Datagram<'_>,
        sealed: &Sealed<'_>,
        outbox: &mut Outbox,
    ) -> Option<Proven> {
        let seal = sealed.seal;
        let issued_at = self.cookies.issued_at(now, request.from.ip(), &seal.cookie);
        let (kind, required) = match seal.proof {
            Proof::ClusterKey => (KeyKind::Cluster, Refusal::ClusterKeyRequired),
            Proof::ClientKey if !self.keys.client.is_empty() => (KeyKind::Client, Refusal::ClientKeyRequired),
            Proof::ClientKey | Proof::Address => {
                return Some(issued_at.map_or(Proven::Nothing, |_| Proven::Address));
            }
        };
        let Some((_, trust)) = self.keys_of(kind).find(|(key, _)| sealed.is_signed_with(key)) else {
            self.refuse(now, request, kind.mismatch(), outbox);
            return None;
        };
        let timely = issued_at.filter(|issued_at| self.is_timely(*issued_at, seal.age_ms, request));
        let freshness = timely.map(|issued_at| self.windows.check(now, issued_at, seal.counter));
        if self.is_fresh(now, freshness, request.from, outbox) {
            return Some(Proven::Key(trust));
        }
        // A duplicate gets no reply, because its sender may be waiting for that of the original.
        if let Some((format, id, _)) =
            self.identify(request.bytes).filter(|_| freshness != Some(Freshness::Seen))
        {
            self.send_refusal(now, (request.to, request.from), (format, id), required, outbox);
        }
        None
    }

    /// Whether a request arrived soon after it was sent, which was `age_ms` after its cookie was issued.
    fn is_timely(&self, issued_at: Instant, age_ms: u32, request: &Datagram<'_>) -> bool {
        let sent_at = issued_at + Duration::from_millis(age_ms.into());
        request.received_at.since(sent_at) <= self.delay_max || inject!(self, withheld_requests_execute)
    }

    /// Whether an authentic request may run. Counts and logs it otherwise.
    fn is_fresh(
        &self,
        now: Instant,
        freshness: Option<Freshness>,
        from: SocketAddr,
        outbox: &mut Outbox,
    ) -> bool {
        let incident = match freshness {
            Some(Freshness::New) => return true,
            _ if inject!(self, replayed_requests_execute) => return true,
            Some(Freshness::Seen) => Incident::Replay,
            Some(Freshness::Unknown) | None => Incident::Stale,
        };
        outbox.count(Metric::DroppedReplayed);
        self.audit.log(now, incident, from, outbox);
        false
    }

    fn admit_unverified<'a>(
        &self,
        now: Instant,
        budget: &ReplyBudget,
        request: Datagram<'a>,
        outbox: &mut Outbox,
    ) -> Option<(Datagram<'a>, Trust)> {
        let Some((_, id, operation)) = self.identify(request.bytes) else {
            return Some((request, Trust::Unverified));
        };
        // These have large or split replies, and only clients that support cookies send them.
        let is_extension = matches!(
            operation,
            Some(
                Operation::GetStats
                    | Operation::GetPlacement { .. }
                    | Operation::GetSiblings { .. }
                    | Operation::PutWithContext { .. }
                    | Operation::Unknown(
                        batch::COMMAND | batch::request_pieces::COMMAND | wire::scan::COMMAND
                    )
            )
        );
        if is_extension
            || batch::reply_datagram_bytes(id).is_some()
            || batch::pieces::batch_id_of(id).is_some()
        {
            self.refuse(now, &request, Refusal::SourceUnverified, outbox);
            return None;
        }
        budget.note_unverified(now, request.from, id, request.bytes.len());
        let is_trusted = inject!(self, unverified_replies_bypass_the_front_end);
        Some((request, if is_trusted { Trust::Client } else { Trust::Unverified }))
    }

    /// Checks WIPEOUT, SHUTDOWN or Leave, and logs the decision. Returns whether to execute it.
    #[cold]
    pub(crate) fn admit_command(
        &self,
        now: Instant,
        request: &Datagram<'_>,
        command: &'static str,
        trust: Trust,
        outbox: &mut Outbox,
    ) -> bool {
        if self.echoes.contains(now, request.bytes) && !inject!(self, echoed_replies_execute) {
            outbox.count(Metric::DroppedEcho);
            self.audit.log(now, Incident::Echo(command), request.from, outbox);
            return false;
        }
        let refusal = match self.admin_commands {
            AdminCommands::Off => Refusal::CommandDisabled,
            _ if self.is_strict && admin_command_name(&Operation::Wipeout) == Some(command) => {
                Refusal::CommandDisabled
            }
            AdminCommands::Key if trust != Trust::Operator => Refusal::ClusterKeyRequired,
            AdminCommands::Open if trust == Trust::Reader => Refusal::ReadOnly,
            AdminCommands::Key | AdminCommands::Open => {
                outbox.count(Metric::AdminCommands);
                self.audit.log(now, Incident::Command(command), request.from, outbox);
                return true;
            }
        };
        self.refuse(now, request, refusal, outbox);
        false
    }

    /// Remembers an error reply that is also a valid WIPEOUT or SHUTDOWN request.
    pub(crate) fn note_ambiguous_reply(&self, now: Instant, reply: &[u8]) {
        self.echoes.insert(now, reply);
    }

    /// Withdraws the last reply in the outbox unless its request has paid for it, and sends a cookie instead if that fits.
    #[inline]
    pub(crate) fn limit_last_reply(&self, now: Instant, outbox: &mut Outbox) {
        if let Some(budget) = self.budget.as_ref().filter(|_| !inject!(self, replies_are_not_limited)) {
            self.charge_last_reply(now, budget, outbox);
        }
    }

    #[inline(never)]
    fn charge_last_reply(&self, now: Instant, budget: &ReplyBudget, outbox: &mut Outbox) {
        let Some(reply) = outbox.sends().last() else { return };
        let Some(to) = reply.address() else { return };
        let route = (reply.from, to);
        let allowance = budget.spend(now, to, outbox.bytes(reply));
        if allowance != Allowance::Sufficient {
            outbox.withdraw_last();
            outbox.count(Metric::RepliesWithheld);
        }
        if let Allowance::TooSmall(format, id) = allowance {
            self.send_refusal(now, route, (format, id), Refusal::SourceUnverified, outbox);
        }
    }

    /// The format and ID of a request that can be answered, and its operation if it is valid.
    fn identify<'a>(&self, request: &'a [u8]) -> Option<(Format, MessageId, Option<Operation<'a>>)> {
        match wire::decode_request(request, self.accept) {
            Ok(request) => Some((request.format, request.id, Some(request.operation))),
            Err(Rejected::Answer { format, id, .. }) => Some((format, id, None)),
            Err(Rejected::Drop(_)) => None,
        }
    }

    /// Counts, logs and answers a refusal.
    #[cold]
    fn refuse(&self, now: Instant, request: &Datagram<'_>, refusal: Refusal, outbox: &mut Outbox) {
        let identity = self.identify(request.bytes);
        if let Some((format, id, Some(Operation::Unknown(HELLO_COMMAND)))) = identity
            && let Some(hello) = Hello::decode(format, request.bytes)
        {
            return self.answer_hello(now, request, (format, id), hello, outbox);
        }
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
        // These two are the first step of every well-behaved client.
        if command.is_some() || !matches!(refusal, Refusal::SourceUnverified | Refusal::ClientKeyRequired) {
            self.audit.log(now, Incident::Refused(command, refusal), request.from, outbox);
        }
        // Two nodes must not refuse each other's refusals forever.
        let is_refusal = operation.is_some_and(|operation| Refusal::from_code(operation.command()).is_some());
        if let Some((format, id, _)) = identity.filter(|_| !is_refusal) {
            self.send_refusal(now, (request.to, request.from), (format, id), refusal, outbox);
        }
    }

    fn send_refusal(
        &self,
        now: Instant,
        (asked, client): (OwnAddress, SocketAddr),
        (format, id): (Format, MessageId),
        refusal: Refusal,
        outbox: &mut Outbox,
    ) {
        let is_final = matches!(
            refusal,
            Refusal::WrongClientKey
                | Refusal::WrongClusterKey
                | Refusal::CommandDisabled
                | Refusal::ReadOnly
                | Refusal::EncryptionUnavailable
        );
        let cookie = (!is_final).then(|| self.cookies.issue(now, client.ip()));
        outbox.reply(asked, client, |out| RefusalReply { id, refusal, cookie }.encode(format, out));
    }
}

/// The name of an operation that `admin-commands` guards.
#[inline]
pub(crate) fn admin_command_name(operation: &Operation<'_>) -> Option<&'static str> {
    match operation {
        Operation::Wipeout => Some("WIPEOUT"),
        Operation::Shutdown => Some("SHUTDOWN"),
        Operation::Leave => Some("Leave"),
        _ => None,
    }
}
