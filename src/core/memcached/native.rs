//! The dialect of [client streams](violet_wire::stream): native item commands, with optional MACs or encryption.
//!
//! Invariant: a write keeps its client's ID and starts only before its deadline, so a retry on another stream or node executes at most once.

use super::pipeline::Pipeline;
use super::{Action, Options, Outcome, Parsed, State, Step, Style};
use crate::cluster::Turn;
use crate::requests::access::{AcceptedKey, Access, Credential, Permission};
use crate::requests::op::is_extended;
use std::net::SocketAddr;
use std::sync::Arc;
use violet_base::metrics::Metric;
use violet_base::time::{Duration, Instant};
use violet_wire::MESSAGE_ID_BYTES;
use violet_wire::cipher::TAG_BYTES;
use violet_wire::item::{Command, Verb};
use violet_wire::stream::{
    self, Direction, Encryption, Greeting, Nonce, OPENING_BYTES, OPENING_LENGTH, OVERHEAD_BYTES_MAX,
    REQUEST_HEAD_BYTES, Signer,
};
use violet_wire::{MessageId, Refusal, Status};

/// The state of one stream.
#[derive(Debug)]
pub(super) struct Stream {
    from: SocketAddr,
    greeted_at: Instant,
    authentication: Authentication,
    key: Option<Arc<AcceptedKey>>,
    pub(super) permission: Permission,
    /// The next request was verified or decrypted. That request is parsed again until it can start.
    is_verified: bool,
    /// What [`Stream::on_started`] must do when the next request starts.
    pending: Option<Pending>,
}

#[derive(Debug)]
enum Authentication {
    NotRequired,
    /// The client must prove that it has a key.
    AwaitingProof(Greeting),
    Signed(Signer),
    Encrypted(Box<Direction>),
}

#[derive(Debug)]
enum Pending {
    /// The request proves the client's key for an unencrypted stream.
    Signed,
    /// The request opens an encrypted stream, so later replies are encrypted.
    Encrypted(Box<Direction>),
    /// The request is a write with a read-only key.
    ReadOnly,
    /// The request is refused, which ends the stream.
    Refused(Refusal),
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
        let admitted = access.admission().admit(from.ip(), Credential::NoKey);
        let status = admitted.map_or(Refusal::ClientKeyRequired.status(), |_| Status::Success);
        let greeting = Greeting { status, value_bytes_max: options.value_bytes_max as u32, nonce };
        greeting.encode(out);
        let authentication =
            admitted.map_or(Authentication::AwaitingProof(greeting), |_| Authentication::NotRequired);
        Self {
            from,
            greeted_at: now,
            authentication,
            key: None,
            permission: admitted.unwrap_or_default(),
            is_verified: false,
            pending: None,
        }
    }

    /// Parses and authenticates the next request. An encrypted one is decrypted in place.
    pub(super) fn parse<'a>(
        &mut self,
        now: Instant,
        input: &'a mut [u8],
        access: &Access,
        options: &Options,
    ) -> Parsed<'a> {
        let length = u32::from_le_bytes(*input.first_chunk().ok_or(REQUEST_HEAD_BYTES)?);
        let answer = |status, consumed| Step::new(Action::Answer(status), Style::Native, consumed);
        let last = |status| Ok(Step { next: State::Closed, ..answer(status, 0) });
        if let Authentication::AwaitingProof(greeting) = self.authentication
            && self.pending.is_none()
        {
            self.pending = Some(self.authenticate(access, &greeting, length, input)?);
        }
        match self.pending {
            Some(Pending::Signed) => return Ok(answer(Status::Success, REQUEST_HEAD_BYTES)),
            Some(Pending::Encrypted(_)) => return Ok(answer(Status::Success, OPENING_BYTES)),
            Some(Pending::Refused(refusal)) => return last(refusal.status()),
            Some(Pending::ReadOnly) | None => {}
        }
        let length = length as usize;
        if options.value_bytes_max + OVERHEAD_BYTES_MAX < length {
            return last(Status::InvalidValue);
        }
        let request = input.get_mut(..REQUEST_HEAD_BYTES + length).ok_or(REQUEST_HEAD_BYTES + length)?;
        self.is_verified = self.is_verified || self.authentication.verify(request);
        if !self.is_verified {
            self.pending = Some(Pending::Refused(Refusal::WrongClientKey));
            return last(Refusal::WrongClientKey.status());
        }
        let request = &*request;
        let (id, rest) = request[REQUEST_HEAD_BYTES..].split_at(MESSAGE_ID_BYTES.min(length));
        let (start_by, command) = rest.split_first_chunk().unwrap_or((&[0; 4], &[]));
        let is_late =
            Duration::from_millis(u32::from_le_bytes(*start_by).into()) < now.since(self.greeted_at);
        let action = match Command::decode_value(command) {
            _ if length == 0 => Action::Answer(Status::Success),
            Ok((_, command)) if is_extended(command.verb) => Action::Answer(Status::UnknownCommand),
            Ok((_, command)) if !self.permission.allows(command.verb != Verb::Get) => {
                self.pending = Some(Pending::ReadOnly);
                Action::Answer(Refusal::ReadOnly.status())
            }
            Ok(_) if is_late => Action::Answer(stream::TOO_LATE),
            Ok((_, command)) if command.value.bytes.len() <= options.value_bytes_max => Action::Item(command),
            Ok(_) => Action::Answer(Status::InvalidValue),
            Err(status) => Action::Answer(status),
        };
        Ok(Step { echo: id, ..Step::new(action, Style::Native, request.len()) })
    }

    /// Checks the first request, which is a proof or an opening. Fails with the length that it needs.
    fn authenticate(
        &mut self,
        access: &Access,
        greeting: &Greeting,
        length: u32,
        input: &[u8],
    ) -> Result<Pending, usize> {
        let proven = match length {
            OPENING_LENGTH => {
                let opening = input.first_chunk().ok_or(OPENING_BYTES)?;
                access.keys().iter().find_map(|key| {
                    let Encryption { requests, replies } = Encryption::accept(&key.key, greeting, opening)?;
                    Some((
                        Authentication::Encrypted(requests.into()),
                        key,
                        Pending::Encrypted(replies.into()),
                    ))
                })
            }
            _ if access.requires_encryption() => return Ok(Pending::Refused(Refusal::EncryptionRequired)),
            0 => {
                let proof = input.get(..REQUEST_HEAD_BYTES).ok_or(REQUEST_HEAD_BYTES)?;
                access.keys().iter().find_map(|key| {
                    let mut signer = Signer::new(key.key.clone(), greeting.nonce);
                    signer.verify(proof).then_some((Authentication::Signed(signer), key, Pending::Signed))
                })
            }
            _ => None,
        };
        let Some((authentication, key, pending)) = proven else {
            return Ok(Pending::Refused(Refusal::WrongClientKey));
        };
        match access.admission().admit(self.from.ip(), key.credential) {
            Ok(permission) => self.permission = permission,
            Err(refusal) => return Ok(Pending::Refused(refusal)),
        }
        (self.authentication, self.key) = (authentication, Some(Arc::clone(key)));
        Ok(pending)
    }

    /// The step of the last [`Stream::parse`] has started. Returns `false` if a key has encrypted enough, so that the client
    /// must open another stream.
    pub(super) fn on_started(
        &mut self,
        access: &Access,
        options: &Options,
        turn: &mut Turn<'_>,
        pipeline: &mut Pipeline,
    ) -> bool {
        (self.is_verified, pipeline.permission) = (false, self.permission);
        match self.pending.take() {
            None => self.key.iter().for_each(|key| _ = key.on_request()),
            Some(Pending::Signed) => turn.outbox.count(Metric::ClientUnencrypted),
            Some(Pending::Encrypted(replies)) => pipeline.encryption = Some(replies),
            Some(Pending::ReadOnly) => access.note_read_only(turn.now, self.from, turn.outbox),
            Some(Pending::Refused(refusal)) => {
                access.refuse_stream(turn.now, self.from, refusal, turn.outbox)
            }
        }
        match (&self.authentication, &pipeline.encryption) {
            (Authentication::Encrypted(requests), Some(replies)) => {
                requests.bytes().max(replies.bytes()) < options.key_bytes_max
            }
            _ => true,
        }
    }
}

impl Authentication {
    fn verify(&mut self, request: &mut [u8]) -> bool {
        match self {
            Self::NotRequired => true,
            Self::AwaitingProof(_) => false,
            Self::Signed(signer) => signer.verify(request),
            Self::Encrypted(requests) => requests.decrypt(request),
        }
    }
}

/// Appends an encrypted reply, whose plaintext with its length `write` appends.
#[inline(never)]
pub(super) fn encrypt_reply(replies: &mut Direction, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; TAG_BYTES]);
    write(out);
    // The length comes before the tag.
    out[start..start + REQUEST_HEAD_BYTES].rotate_left(TAG_BYTES);
    replies.encrypt(&mut out[start..]);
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
    if outcome.status == Status::Overload {
        return stream::encode_item_refusal(id_of(echo), outcome.reply.value.bytes, out);
    }
    let status = if outcome.status == super::BUSY { stream::TOO_LATE } else { outcome.status };
    stream::encode_reply_head(id_of(echo), status, &outcome.reply, out);
    if outcome.status == Status::Success {
        push_value(out, outcome.reply.value.bytes);
    }
}
