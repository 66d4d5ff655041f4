//! The protocol between pool and agent: JSON messages, each with a four-byte big-endian length prefix.

use std::io::{self, ErrorKind, Read, Write};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::plan::orders::{CheckOrder, Checked, Order};
use violet_measure::load::PhaseProgress;
use violet_results::result::{Machine, Phase};

/// The version of the agent protocol. Pool and agent must have the same one.
pub const PROTOCOL: u32 = 3;
/// The size limit of a message. The result of a day-long phase with 100 servers takes a hundredth of it.
const MESSAGE_BYTES_MAX: u32 = 256 << 20;

/// A message from the pool to an agent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub enum ToAgent {
    /// Opens the handshake.
    Hello {
        /// The pool's [`PROTOCOL`] version.
        protocol: u32,
        /// The pool's release version.
        version: String,
        /// The shared secret, which must match the agent's token if it has one.
        token: Option<String>,
    },
    /// Requests the agent's wall-clock time.
    Clock,
    /// Runs a load phase at a given time.
    Run {
        /// This agent's share of the phase.
        order: Box<Order>,
        /// The start time, by the agent's clock.
        at_unix_nanos: u64,
    },
    /// Run these stages of `check`.
    Check {
        /// The stages and the servers to test.
        order: Box<CheckOrder>,
    },
    /// Requests the load average, and the CPU steal since the handshake.
    Machine,
    /// Discards the expected values of all keys, because the servers may no longer have them.
    Forget,
    /// End the phase early.
    Stop,
}

/// A message from an agent to the pool.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub enum FromAgent {
    /// Accepts the handshake.
    Welcome {
        /// The agent's [`PROTOCOL`] version.
        protocol: u32,
        /// The agent's release version.
        version: String,
        /// The agent's host.
        machine: Machine,
        /// Always true: the agent applies [`CheckOrder::overrides`]. A pool of 0.7.0 warns without it.
        applies_overrides: bool,
    },
    /// Rejects the handshake.
    Refused {
        /// The reason, for the user.
        why: String,
    },
    /// The answer to [`ToAgent::Clock`], in nanoseconds from 1970.
    Clock {
        /// The agent's wall-clock time.
        unix_nanos: u64,
    },
    /// A periodic report on the running phase.
    #[serde(rename = "glimpse")]
    Progress {
        /// The current counts and latencies.
        #[serde(rename = "glimpse")]
        progress: PhaseProgress,
    },
    /// The phase is over.
    Done {
        /// The phase's measurements.
        phase: Box<Phase>,
        /// What was wrong with answers, one sentence each.
        faults: Vec<String>,
    },
    /// Progress of the running `check` stages.
    Stage {
        /// The start or result of a stage.
        checked: Checked,
    },
    /// The stages are over.
    StagesDone {
        /// The error that ended the stages early, if any.
        why: Option<String>,
    },
    /// The answer to [`ToAgent::Machine`].
    Machine {
        /// Its one-minute load average now.
        load_average: Option<f64>,
        /// The fraction of CPU time that the hypervisor stole since the handshake.
        steal_share: Option<f64>,
    },
    /// The phase could not be run.
    Failed {
        /// The error message.
        why: String,
    },
}

/// Sends a message.
///
/// # Errors
/// An I/O error, or the message is too long.
pub fn send(stream: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    let bytes = serde_json::to_vec(message)?;
    let length = u32::try_from(bytes.len()).ok().filter(|&length| length <= MESSAGE_BYTES_MAX);
    let length = length.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "message too long"))?;
    // Use one write: a second small one could wait for the ACK of the first.
    let framed = [length.to_be_bytes().as_slice(), &bytes].concat();
    stream.write_all(&framed)?;
    stream.flush()
}

/// Receives a message.
///
/// # Errors
/// An I/O error, a closed connection, or an oversized or malformed message.
pub fn receive<T: DeserializeOwned>(stream: &mut impl Read) -> io::Result<T> {
    receive_up_to(stream, MESSAGE_BYTES_MAX)
}

/// Receives a message of at most `bytes_max`, which bounds the memory that an unauthenticated peer can claim.
///
/// # Errors
/// As [`receive`].
pub fn receive_up_to<T: DeserializeOwned>(stream: &mut impl Read, bytes_max: u32) -> io::Result<T> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).map_err(plain_end)?;
    let length = u32::from_be_bytes(length);
    if bytes_max < length {
        return Err(io::Error::new(ErrorKind::InvalidData, format!("message too long: {length} bytes")));
    }
    // Grows with what arrives, so a length alone takes no memory.
    let mut bytes = Vec::new();
    stream.take(u64::from(length)).read_to_end(&mut bytes)?;
    if bytes.len() < length as usize {
        return Err(plain_end(ErrorKind::UnexpectedEof.into()));
    }
    serde_json::from_slice(&bytes).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
}

/// Rewords an unexpected EOF as "connection closed".
fn plain_end(error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::UnexpectedEof => io::Error::new(ErrorKind::UnexpectedEof, "connection closed"),
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_come_back_and_long_or_cut_ones_are_refused() {
        let mut wire = Vec::new();
        let hello = ToAgent::Hello { protocol: 1, version: "0".to_owned(), token: Some("t".to_owned()) };
        send(&mut wire, &hello).unwrap();
        send(&mut wire, &ToAgent::Stop).unwrap();
        let mut reader = wire.as_slice();
        assert_eq!(receive::<ToAgent>(&mut reader).unwrap(), hello);
        assert_eq!(receive::<ToAgent>(&mut reader).unwrap(), ToAgent::Stop);
        let ended = receive::<ToAgent>(&mut reader).unwrap_err();
        assert_eq!(
            (ended.kind(), ended.to_string().as_str()),
            (ErrorKind::UnexpectedEof, "connection closed")
        );
        assert_eq!(
            receive::<ToAgent>(&mut &wire[..wire.len() / 4]).unwrap_err().kind(),
            ErrorKind::UnexpectedEof
        );
        assert!(receive_up_to::<ToAgent>(&mut wire.as_slice(), 5).unwrap_err().to_string().contains("bytes"));
        let no_json = [0, 0, 0, 2, b'h', b'i'];
        assert_eq!(receive::<ToAgent>(&mut no_json.as_slice()).unwrap_err().kind(), ErrorKind::InvalidData);
        let mut other = Vec::new();
        send(&mut other, &"fetch").unwrap();
        assert!(receive::<ToAgent>(&mut other.as_slice()).unwrap_err().to_string().contains("fetch"));
    }
}
