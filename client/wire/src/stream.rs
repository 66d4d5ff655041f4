//! Client streams: [item commands](super::item) over TCP, for values that do not fit a packet.
//!
//! ```text
//! client   "VltS"
//! node     "VltS" code(1) longest value(4) nonce(16)
//! request  length(4) mac(16) id(16) start by(4) command       length counts from the ID
//! reply    length(4) id(16) code(1) [item reply, or the cause of an item refusal]
//! ```
//!
//! Integers are little-endian, and codes are those of the protobuf format. Replies come in the order of the requests. A node
//! without streams closes the connection after the first four bytes.
//!
//! A client encrypts by sending an opening in place of its proof. The reply to that is the last plaintext:
//!
//! ```text
//! opening  ff ff ff ff  tag(16) random(16)
//! message  length(4) tag(16) ciphertext       a request or reply from its ID on
//! ```

use super::access::{AccessKey, MAC_BYTES};
use super::cipher::{Cipher, TAG_BYTES};
use super::item::{Command, Reply};
use super::{Format, MESSAGE_ID_BYTES, MessageId, Status, Value};
use std::time::Duration;

/// The first bytes in both directions.
pub const MAGIC: [u8; 4] = *b"VltS";
/// The length of an encoded [`Greeting`].
pub const GREETING_BYTES: usize = MAGIC.len() + 1 + 4 + size_of::<Nonce>();
/// The length field of a request or reply.
pub const LENGTH_BYTES: usize = 4;
/// The bytes of a request that its length does not count.
pub const REQUEST_HEAD_BYTES: usize = LENGTH_BYTES + MAC_BYTES;
/// The length of an opening.
pub const OPENING_BYTES: usize = REQUEST_HEAD_BYTES + size_of::<Nonce>();
/// The length field of an opening.
pub const OPENING_LENGTH: u32 = u32::MAX;
/// The most that the length of a request or reply adds to its value.
pub const OVERHEAD_BYTES_MAX: usize = 320;
/// A node closes an authenticated stream that has been idle for this long, or earlier to make room for another.
pub const KEPT_MAX: Duration = Duration::from_secs(120);
/// A node closes a stream after one of its keys has encrypted this much, a quarter of what TLS libraries allow.
pub const KEY_BYTES_MAX: u64 = 64 << 30;
/// A node closes a stream whose handshake, request or reply makes no progress for this long.
pub const IDLE_MAX: Duration = Duration::from_secs(10);
/// A write executes at most once if all its attempts must start within this time after the first was sent. The node retries too,
/// which uses the rest of the reply window.
pub const START_WITHIN: Duration = Duration::from_secs(5);
/// The request could not start in time, and this attempt was not executed.
pub const TOO_LATE: Status = Status::Other(0x44);

/// Ties the MACs of a stream to that stream.
pub type Nonce = [u8; 16];

/// A node's first message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Greeting {
    /// Success, or [`ClientKeyRequired`](crate::Refusal::ClientKeyRequired) if requests need a [`Signer`]. After any other
    /// status the node closes the stream.
    pub status: Status,
    /// The longest value that the node stores.
    pub value_bytes_max: u32,
    /// A random value that ties the MACs and encryption keys to this stream.
    pub nonce: Nonce,
}

impl Greeting {
    /// Appends the greeting.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&MAGIC);
        out.push(self.status.code(Format::Protobuf) as u8);
        out.extend_from_slice(&self.value_bytes_max.to_le_bytes());
        out.extend_from_slice(&self.nonce);
    }

    /// Decodes a greeting; `None` if the bytes are another program's.
    #[must_use]
    pub fn decode(bytes: &[u8; GREETING_BYTES]) -> Option<Self> {
        let (code, rest) = bytes.strip_prefix(&MAGIC)?.split_first()?;
        let (limit, nonce) = rest.split_first_chunk()?;
        Some(Self {
            status: status_of(*code),
            value_bytes_max: u32::from_le_bytes(*limit),
            nonce: nonce.try_into().ok()?,
        })
    }
}

/// Computes or checks the MACs of one stream. Each covers the nonce and the number of its request, which prevents replays.
#[derive(Clone, Debug)]
pub struct Signer {
    key: AccessKey,
    nonce: Nonce,
    requests: u64,
}

impl Signer {
    /// Creates the signer for the stream whose greeting had this nonce.
    #[must_use]
    pub fn new(key: AccessKey, nonce: Nonce) -> Self {
        Self { key, nonce, requests: 0 }
    }

    /// The empty request that must come first, so that a node buffers nothing for a stranger. Its reply has an ID of zeros.
    pub fn proof(&mut self) -> [u8; REQUEST_HEAD_BYTES] {
        let mut request = [0; REQUEST_HEAD_BYTES];
        self.sign(&mut request);
        request
    }

    /// Fills in the MAC of the next request.
    pub fn sign(&mut self, request: &mut [u8]) {
        let header = self.next_header();
        let mac = self.key.mac(&header, &request[REQUEST_HEAD_BYTES..]);
        request[LENGTH_BYTES..REQUEST_HEAD_BYTES].copy_from_slice(&mac);
    }

    /// Checks the MAC of the next request.
    pub fn verify(&mut self, request: &[u8]) -> bool {
        let (header, (head, body)) = (self.next_header(), request.split_at(REQUEST_HEAD_BYTES));
        self.key.has_signed(&header, body, &head[LENGTH_BYTES..])
    }

    fn next_header(&mut self) -> Vec<u8> {
        self.requests += 1;
        [&MAGIC[..], &self.nonce, &(self.requests - 1).to_le_bytes()].concat()
    }
}

/// One direction of an encrypted stream. The nonce is the number of the message, which prevents replays and reordering.
#[derive(Debug)]
pub struct Direction {
    cipher: Cipher,
    messages: u64,
    bytes: u64,
}

impl Direction {
    /// How much its key has encrypted.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Encrypts the next message in place, and fills in its tag.
    pub fn encrypt(&mut self, message: &mut [u8]) {
        let (head, body) = message.split_at_mut(REQUEST_HEAD_BYTES);
        let tag = self.cipher.encrypt(self.messages, &head[..LENGTH_BYTES], body);
        head[LENGTH_BYTES..].copy_from_slice(&tag);
        self.messages += 1;
        self.bytes += body.len() as u64;
    }

    /// Decrypts the next message in place, and returns whether it is authentic.
    #[must_use]
    pub fn decrypt(&mut self, message: &mut [u8]) -> bool {
        let (head, body) = message.split_at_mut(REQUEST_HEAD_BYTES);
        let (length, tag) = head.split_last_chunk::<TAG_BYTES>().expect("a head ends with a tag");
        self.messages += 1;
        self.bytes += body.len() as u64;
        self.cipher.decrypt(self.messages - 1, length, tag, body)
    }
}

/// The keys of an encrypted stream. They derive from the whole greeting, and from random bytes of both sides.
#[derive(Debug)]
pub struct Encryption {
    /// From the client to the node.
    pub requests: Direction,
    /// From the node to the client.
    pub replies: Direction,
}

impl Encryption {
    /// The client's keys, and its opening. `random` must be new.
    #[must_use]
    pub fn open(key: &AccessKey, greeting: &Greeting, random: &Nonce) -> (Self, [u8; OPENING_BYTES]) {
        let (mut keys, mut opening) = (Self::derive(key, greeting, random), [0; OPENING_BYTES]);
        opening[..LENGTH_BYTES].copy_from_slice(&OPENING_LENGTH.to_le_bytes());
        keys.requests.encrypt(&mut opening[..REQUEST_HEAD_BYTES]);
        opening[REQUEST_HEAD_BYTES..].copy_from_slice(random);
        (keys, opening)
    }

    /// The node's keys, if the opening was made with this key.
    #[must_use]
    pub fn accept(key: &AccessKey, greeting: &Greeting, opening: &[u8; OPENING_BYTES]) -> Option<Self> {
        let mut keys = Self::derive(key, greeting, opening.last_chunk()?);
        keys.requests.decrypt(&mut opening[..REQUEST_HEAD_BYTES].to_vec()).then_some(keys)
    }

    fn derive(key: &AccessKey, greeting: &Greeting, random: &Nonce) -> Self {
        let mut greeted = Vec::new();
        greeting.encode(&mut greeted);
        let direction = |label: &[u8]| Direction {
            cipher: Cipher::new(&key.secret().derive(&[label, &greeted, random])),
            messages: 0,
            bytes: 0,
        };
        Self { requests: direction(b"stream request"), replies: direction(b"stream reply") }
    }
}

/// Appends a request with a MAC of zeros. `start_by` counts from the greeting: TCP can delay a request for any time.
pub fn encode_request(id: MessageId, start_by: Duration, command: &Command<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(
        &((MESSAGE_ID_BYTES + size_of::<u32>() + command.encoded_bytes()) as u32).to_le_bytes(),
    );
    out.extend_from_slice(&[0; MAC_BYTES]);
    out.extend_from_slice(&id.0);
    out.extend_from_slice(&u32::try_from(start_by.as_millis()).unwrap_or(u32::MAX).to_le_bytes());
    command.encode_value(out);
}

/// Appends a reply without the bytes of its value, which the caller must append to a success.
pub fn encode_reply_head(id: MessageId, status: Status, reply: &Reply<'_>, out: &mut Vec<u8>) {
    let (start, mut value_bytes) = (out.len(), 0);
    out.extend_from_slice(&[0; LENGTH_BYTES]);
    out.extend_from_slice(&id.0);
    out.push(status.code(Format::Protobuf) as u8);
    if status == Status::Success {
        Reply { value: Value { bytes: &[], ..reply.value }, ..*reply }.encode(out);
        value_bytes = reply.value.bytes.len();
    }
    let length = (out.len() - start - LENGTH_BYTES + value_bytes) as u32;
    out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
}

/// Decodes what follows the length of a reply. [`Status::Overload`] means that the command may have been executed.
#[must_use]
pub fn decode_reply(body: &[u8]) -> Option<(MessageId, Result<Reply<'_>, Status>)> {
    let (id, rest) = body.split_first_chunk()?;
    let (code, rest) = rest.split_first()?;
    let result = match status_of(*code) {
        Status::Success => Ok(Reply::decode(rest)?),
        status => Err(status),
    };
    Some((MessageId(*id), result))
}

/// Appends a reply with [`Status::Overload`] and a text that says which members the node lacks.
pub fn encode_item_refusal(id: MessageId, cause: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&((MESSAGE_ID_BYTES + 1 + cause.len()) as u32).to_le_bytes());
    out.extend_from_slice(&id.0);
    out.push(Status::Overload.code(Format::Protobuf) as u8);
    out.extend_from_slice(cause);
}

/// The text of [`encode_item_refusal`] in what follows the length of a reply. Any other reply has an empty one.
#[must_use]
pub fn decode_item_refusal(body: &[u8]) -> &[u8] {
    match body.get(MESSAGE_ID_BYTES..) {
        Some([code, cause @ ..]) if status_of(*code) == Status::Overload => cause,
        Some(_) | None => &[],
    }
}

fn status_of(code: u8) -> Status {
    Status::from_code(code.into(), Format::Protobuf)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Refusal;

    fn greeting() -> Greeting {
        Greeting { status: Refusal::ClientKeyRequired.status(), value_bytes_max: 1 << 20, nonce: [3; 16] }
    }

    fn opened(key: &[u8]) -> (Encryption, [u8; OPENING_BYTES]) {
        let random = std::array::from_fn(|index| 0x10 + index as u8);
        Encryption::open(&AccessKey::client(key).unwrap(), &greeting(), &random)
    }

    fn encrypted_reply(keys: &mut Encryption) -> Vec<u8> {
        let mut message = [&5_u32.to_le_bytes()[..], &[0; TAG_BYTES], b"reply"].concat();
        keys.replies.encrypt(&mut message);
        message
    }

    /// Computed with Python's `cryptography`. docs/reference/extensions.md has the same example.
    #[test]
    fn the_encrypted_bytes_are_those_of_the_reference() {
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let (mut keys, opening) = opened(b"0123456789abcdef");
        assert_eq!(hex(&opening), "ffffffffab7a0f600c5413fc8bec89f0e796c8fc101112131415161718191a1b1c1d1e1f");
        assert_eq!(hex(&encrypted_reply(&mut keys)), "05000000efe17cad9d766dbb0d32be7f5a33939d36e18d1826");
    }

    #[test]
    fn an_opening_is_valid_for_one_key_and_greeting() {
        let (key, (_, opening)) =
            (AccessKey::client(b"0123456789abcdef").unwrap(), opened(b"0123456789abcdef"));
        assert!(Encryption::accept(&key, &greeting(), &opening).is_some());
        assert!(Encryption::accept(&key, &greeting(), &opened(b"0123456789abcdeg").1).is_none());
        for other in
            [Greeting { nonce: [4; 16], ..greeting() }, Greeting { value_bytes_max: 1, ..greeting() }]
        {
            assert!(Encryption::accept(&key, &other, &opening).is_none());
        }
    }

    #[test]
    fn a_message_is_valid_for_one_position_and_direction() {
        let keys = || opened(b"0123456789abcdef").0;
        let (message, mut receiver) = (encrypted_reply(&mut keys()), keys());
        assert!(!receiver.requests.decrypt(&mut message.clone()));
        assert!(receiver.replies.decrypt(&mut message.clone()));
        assert!(!receiver.replies.decrypt(&mut message.clone()));
        for bit in 0..message.len() * 8 {
            let mut changed = message.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(!keys().replies.decrypt(&mut changed), "{bit}");
        }
    }
}
