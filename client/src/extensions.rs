//! Violet-specific [`Client`] methods: siblings with causal contexts, and decommissioning.
//!
//! A plain PUT overwrites the key. [`Client::put_with_context`] replaces only the values that its context
//! covers, and concurrent writes remain as siblings. To resolve them, read them with
//! [`Client::get_siblings`], merge them in the application, and write the result with the returned context.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use crate::blocking::{Client, Error, Stored, parse_key, succeed};
use crate::exchange::{Reply, RetryPolicy};
use crate::wire::siblings::{PUT_WITH_CONTEXT_BYTES_MAX, put_with_context_bytes};
use crate::wire::{Context, Operation, Siblings, Status, Value};

/// The pause between probes of a leaving node.
const PROBE_PAUSE: Duration = Duration::from_millis(500);
/// How long a probe must go unanswered before the node counts as gone.
const GONE_AFTER: Duration = Duration::from_millis(1_400);

/// The concurrent values of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiblingValues {
    /// The values.
    pub values: Vec<Stored>,
    /// The causal context. Pass it to [`Client::put_with_context`] to replace all of these values.
    pub context: Vec<u8>,
}

impl Client {
    /// Stores a value, replacing only the siblings that `context` covers. The context comes from
    /// [`Self::get_siblings`] or an earlier call of this method; an empty one replaces nothing. Returns a
    /// context that covers the new value. The raw format cannot carry a version.
    ///
    /// # Errors
    /// Any [`Error`]. [`Error::Refused`] has the status [`CONFLICT`](crate::wire::item::CONFLICT) if the key has no room for
    /// another sibling.
    pub fn put_with_context(
        &mut self,
        key: &[u8],
        value: &[u8],
        version: i32,
        context: &[u8],
    ) -> Result<Vec<u8>, Error> {
        let key = parse_key(key)?;
        let context = Context::parse(context).map_err(|_| Error::ContextLength(context.len()))?;
        let bytes = put_with_context_bytes(&context, value);
        if PUT_WITH_CONTEXT_BYTES_MAX < bytes {
            return Err(Error::ValueWithContextLength(bytes));
        }
        let value = Value { bytes: value, version };
        let (server, reply) = self.ask_any(Operation::PutWithContext { key, context, value })?;
        Ok(sibling_values(server, &reply)?.context)
    }

    /// Returns a key's siblings and causal context, or `None` if the key does not exist.
    ///
    /// # Errors
    /// Any [`Error`].
    pub fn get_siblings(&mut self, key: &[u8]) -> Result<Option<SiblingValues>, Error> {
        let (server, reply) = self.ask_any(Operation::GetSiblings { key: parse_key(key)? })?;
        if reply.status == Status::NoSuchKey {
            return Ok(None);
        }
        sibling_values(server, &reply).map(Some)
    }

    /// Starts decommissioning a server. It keeps serving while it hands off its data, then exits; see
    /// [`Self::wait_until_gone`].
    ///
    /// # Errors
    /// Any [`Error`].
    pub fn leave(&mut self, server: SocketAddr) -> Result<(), Error> {
        succeed(server, &self.ask(server, Operation::Leave)?)
    }

    /// Polls a server until it stops responding (`true`) or about `limit` has elapsed (`false`). Calls
    /// `on_answer` with the elapsed time after each reply.
    ///
    /// # Errors
    /// [`Error::Io`] if a socket operation fails. The server's state is then unknown.
    pub fn wait_until_gone(
        &mut self,
        server: SocketAddr,
        limit: Duration,
        mut on_answer: impl FnMut(Duration),
    ) -> Result<bool, Error> {
        let policy = RetryPolicy { overload_rounds_max: 0, ..RetryPolicy::polling().lasting(GONE_AFTER) };
        let started = Instant::now();
        loop {
            match self.ask_patiently(server, Operation::IsAlive, &policy) {
                Err(Error::TimedOut { .. }) => return Ok(true),
                Err(error @ Error::Io { .. }) => return Err(error),
                // Any answer is a sign of life.
                _ => {}
            }
            let waited = started.elapsed();
            on_answer(waited);
            if limit <= waited {
                return Ok(false);
            }
            thread::sleep(PROBE_PAUSE.min(limit - waited));
        }
    }
}

fn sibling_values(server: SocketAddr, reply: &Reply) -> Result<SiblingValues, Error> {
    succeed(server, reply)?;
    let field = reply.value.as_deref().unwrap_or_default();
    let siblings = Siblings::decode(field).map_err(|_| Error::Incomplete(server))?;
    let stored = |value: &Value<'_>| Stored { bytes: value.bytes.to_vec(), version: value.version };
    Ok(SiblingValues {
        values: siblings.values.iter().map(stored).collect(),
        context: siblings.context.as_bytes().to_vec(),
    })
}
