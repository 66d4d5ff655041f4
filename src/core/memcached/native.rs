//! The dialect of [client streams](violet_client::wire::stream): native item commands, with an optional MAC.
//!
//! Invariant: a write keeps its client's ID and starts only before its deadline, so a retry on another stream or node executes at most once.

use super::{Action, Options, Outcome, Parsed, State, Step, Style};
use crate::cluster::Turn;
use crate::requests::access::Access;
use crate::requests::op::is_extended;
use crate::time::{Duration, Instant};
use std::net::SocketAddr;
use violet_client::wire::MESSAGE_ID_BYTES;
use violet_client::wire::item::Command;
use violet_client::wire::stream::{self, Greeting, Nonce, OVERHEAD_BYTES_MAX, REQUEST_HEAD_BYTES, Signer};
use violet_client::{MessageId, Refusal, Status};

/// The state of one stream.
#[derive(Debug)]
pub(super) struct Stream {
    from: SocketAddr,
    greeted_at: Instant,
    authentication: Authentication,
    /// The MAC of the next request was checked. That request is parsed again until it can start.
    is_verified: bool,
}

#[derive(Debug)]
enum Authentication {
    NotRequired,
    /// The client must prove that it has the key of one of these.
    AwaitingProof(Vec<Signer>),
    Proven(Signer),
    Failed,
}

impl Stream {
    /// Appends the greeting to `out`.
    pub(super) fn open(
        now: Instant,
        from: SocketAddr,
        nonce: Nonce,
        access: &Access,
        options: &Options,
        out: &mut Vec<u8>,
    ) -> Self {
        let signers: Vec<_> = access.stream_keys().map(|key| Signer::new(key.clone(), nonce)).collect();
        let (status, authentication) = if signers.is_empty() {
            (Status::Success, Authentication::NotRequired)
        } else {
            (Refusal::ClientKeyRequired.status(), Authentication::AwaitingProof(signers))
        };
        Greeting { status, value_bytes_max: options.value_bytes_max as u32, nonce }.encode(out);
        Self { from, greeted_at: now, authentication, is_verified: false }
    }

    /// Parses and authenticates the next request.
    pub(super) fn parse<'a>(&mut self, now: Instant, input: &'a [u8], options: &Options) -> Parsed<'a> {
        let length = u32::from_le_bytes(*input.first_chunk().ok_or(REQUEST_HEAD_BYTES)?) as usize;
        let last =
            |status| Ok(Step { next: State::Closed, ..Step::new(Action::Answer(status), Style::Native, 0) });
        if length != 0
            && matches!(self.authentication, Authentication::AwaitingProof(_) | Authentication::Failed)
        {
            self.authentication = Authentication::Failed;
            return last(Refusal::WrongClientKey.status());
        }
        if options.value_bytes_max + OVERHEAD_BYTES_MAX < length {
            return last(Status::InvalidValue);
        }
        let request = input.get(..REQUEST_HEAD_BYTES + length).ok_or(REQUEST_HEAD_BYTES + length)?;
        self.is_verified = self.is_verified || self.authentication.verify(request);
        if !self.is_verified {
            return last(Refusal::WrongClientKey.status());
        }
        let (id, rest) = request[REQUEST_HEAD_BYTES..].split_at(MESSAGE_ID_BYTES.min(length));
        let (start_by, command) = rest.split_first_chunk().unwrap_or((&[0; 4], &[]));
        let is_late =
            Duration::from_millis(u32::from_le_bytes(*start_by).into()) < now.since(self.greeted_at);
        let action = match Command::decode_value(command) {
            _ if length == 0 => Action::Answer(Status::Success),
            Ok((_, command)) if is_extended(command.verb) => Action::Answer(Status::UnknownCommand),
            Ok(_) if is_late => Action::Answer(stream::TOO_LATE),
            Ok((_, command)) if command.value.bytes.len() <= options.value_bytes_max => Action::Item(command),
            Ok(_) => Action::Answer(Status::InvalidValue),
            Err(status) => Action::Answer(status),
        };
        Ok(Step { echo: id, ..Step::new(action, Style::Native, request.len()) })
    }

    /// The step of the last [`Stream::parse`] has started.
    pub(super) fn on_started(&mut self, access: &Access, turn: &mut Turn<'_>) {
        self.is_verified = false;
        if matches!(self.authentication, Authentication::Failed) {
            access.refuse_stream(turn.now, self.from, turn.outbox);
        }
    }
}

impl Authentication {
    fn verify(&mut self, request: &[u8]) -> bool {
        let check = |mut signer: Signer| signer.verify(request).then_some(Self::Proven(signer));
        let next = match std::mem::replace(self, Self::Failed) {
            Self::NotRequired => Some(Self::NotRequired),
            Self::AwaitingProof(signers) => signers.into_iter().find_map(check),
            Self::Proven(signer) => check(signer),
            Self::Failed => None,
        };
        *self = next.unwrap_or(Self::Failed);
        !matches!(self, Self::Failed)
    }
}

/// The ID in the echo of a step; zeros if its request had none.
pub(super) fn id_of(echo: &[u8]) -> MessageId {
    MessageId(echo.try_into().unwrap_or_default())
}

pub(super) fn format(
    echo: &[u8],
    outcome: &Outcome<'_>,
    out: &mut Vec<u8>,
    push_value: impl FnOnce(&mut Vec<u8>, &[u8]),
) {
    stream::encode_reply_head(id_of(echo), outcome.status, &outcome.reply, out);
    if outcome.status == Status::Success {
        push_value(out, outcome.reply.value.bytes);
    }
}
