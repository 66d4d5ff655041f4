//! Client streams: [item commands](super::item) over TCP, for values that do not fit a packet.
//!
//! ```text
//! client   "VltS"
//! node     "VltS" code(1) longest value(4) nonce(16)
//! request  length(4) mac(16) id(16) start by(4) command       length counts from the ID
//! reply    length(4) id(16) code(1) [item reply]
//! ```
//!
//! Integers are little-endian, and codes are those of the protobuf format. Replies come in the order of the requests. A node
//! without streams closes the connection after the first four bytes.

use super::access::{AccessKey, MAC_BYTES};
use super::item::{Command, Reply};
use super::{Format, MESSAGE_ID_BYTES, MessageId, Status, Value};
use hmac::Mac;
use std::time::Duration;

/// The first bytes in both directions.
pub const MAGIC: [u8; 4] = *b"VltS";
/// The length of an encoded [`Greeting`].
pub const GREETING_BYTES: usize = MAGIC.len() + 1 + 4 + size_of::<Nonce>();
/// The length field of a request or reply.
pub const LENGTH_BYTES: usize = 4;
/// The bytes of a request that its length does not count.
pub const REQUEST_HEAD_BYTES: usize = LENGTH_BYTES + MAC_BYTES;
/// The most that the length of a request or reply adds to its value.
pub const OVERHEAD_BYTES_MAX: usize = 320;
/// A node closes a stream that has been idle for this long.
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
    /// Random.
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
    /// For the stream that was greeted with this nonce.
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
        let mac = self.next_mac(request).finalize().into_bytes();
        request[LENGTH_BYTES..REQUEST_HEAD_BYTES].copy_from_slice(&mac[..MAC_BYTES]);
    }

    /// Checks the MAC of the next request.
    pub fn verify(&mut self, request: &[u8]) -> bool {
        self.next_mac(request).verify_truncated_left(&request[LENGTH_BYTES..REQUEST_HEAD_BYTES]).is_ok()
    }

    fn next_mac(&mut self, request: &[u8]) -> hmac::Hmac<sha2::Sha256> {
        let header = [&MAGIC[..], &self.nonce, &self.requests.to_le_bytes()].concat();
        self.requests += 1;
        self.key.mac(&header, &request[REQUEST_HEAD_BYTES..])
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

fn status_of(code: u8) -> Status {
    Status::from_code(code.into(), Format::Protobuf)
}
