//! The report on a server that died: which requests may have killed it, with their bytes.

use std::net::SocketAddr;
use std::sync::Arc;

use serde::Serialize;
use violet_client::wire::{Accept, decode_request};
use violet_client::{Format, Operation};

use super::hex;
use violet_measure::load::phase::format_name;
use violet_results::result::Check;

/// Bytes of a datagram that are printed. The JSON result has all of them.
const BYTES_SHOWN_MAX: usize = 160;

/// A datagram that was sent to a server.
#[derive(Debug)]
pub struct Sent {
    /// Its position among all datagrams of the run.
    pub number: u64,
    /// Its destination.
    pub address: SocketAddr,
    /// The format of the stage that sent it.
    pub format: Format,
    /// A short description, such as "PUT of 8 bytes".
    pub what: String,
    /// The datagram.
    pub bytes: Vec<u8>,
}

impl Sent {
    /// One line with everything needed to send it again.
    fn line(&self) -> String {
        let accept = if self.format == Format::Raw { Accept::Raw } else { Accept::Protobuf };
        let mut line = format!("{} to {}, {} format", self.what, self.address, format_name(self.format));
        if let Ok(request) = decode_request(&self.bytes, accept) {
            line += &format!(", command {:#04x}", request.operation.command());
            if let Some(key) = request.operation.key() {
                line += &format!(", key {} ({} bytes)", hex(key.as_bytes()), key.as_bytes().len());
            }
            if let Operation::Put { value, .. } = request.operation {
                line += &format!(", value of {} bytes, version {}", value.bytes.len(), value.version);
            }
        }
        let shown = hex(&self.bytes[..self.bytes.len().min(BYTES_SHOWN_MAX)]);
        let more =
            if BYTES_SHOWN_MAX < self.bytes.len() { "… (--json FILE records all bytes)" } else { "" };
        format!("{line}; datagram of {} bytes: {shown}{more}", self.bytes.len())
    }
}

/// A request in the JSON result that may have killed a server.
#[derive(Clone, Debug, Serialize)]
pub struct Suspect {
    server: String,
    format: &'static str,
    request: String,
    hex: String,
}

/// A server that stopped responding although nobody asked it to.
#[derive(Clone, Debug)]
pub struct Death {
    /// Its index in the server list.
    pub server: usize,
    /// Its address.
    pub address: SocketAddr,
    /// The symptom, such as a closed port.
    pub evidence: String,
    /// What it was sent after the last request that it answered, oldest first.
    pub unanswered: Vec<Arc<Sent>>,
    /// The last request before `unanswered`, other than a probe. A server may crash after it has replied.
    pub previous: Option<Arc<Sent>>,
    /// The last request to another server, which may have forwarded it.
    pub elsewhere: Option<Arc<Sent>>,
}

impl Death {
    /// The report, on several lines.
    pub fn text(&self) -> String {
        let mut lines = Vec::new();
        let first = self.unanswered.first();
        let after = first.or(self.elsewhere.as_ref()).or(self.previous.as_ref());
        let after = after.map_or(String::new(), |sent| format!(" after {}", sent.what));
        lines.push(format!("{}{}{after}: {}", self.address, Check::IS_DEAD, self.evidence));
        lines.extend(first.map(|sent| format!("first unanswered request: {}", sent.line())));
        if let more @ 1.. = self.unanswered.len().saturating_sub(1) {
            lines.push(format!("later unanswered requests: {more} (--json FILE records them)"));
        }
        let previous = self.previous.as_ref();
        lines.extend(previous.map(|sent| format!("last request that it received earlier: {}", sent.line())));
        let elsewhere = self.elsewhere.as_ref();
        lines.extend(elsewhere.map(|sent| format!("last request to another server: {}", sent.line())));
        lines.join("\n")
    }

    /// All requests of the report, the most likely cause first.
    pub fn suspects(&self) -> impl Iterator<Item = Suspect> {
        self.unanswered.iter().chain(&self.elsewhere).chain(&self.previous).map(|sent| Suspect {
            server: sent.address.to_string(),
            format: format_name(sent.format),
            request: sent.what.clone(),
            hex: hex(&sent.bytes),
        })
    }
}

/// A short description of a request, for messages.
pub fn describe(operation: &Operation<'_>) -> String {
    match operation {
        Operation::Put { value, .. } => format!("PUT of {} bytes", value.bytes.len()),
        Operation::Get { .. } => "GET".to_owned(),
        Operation::Remove { .. } => "REMOVE".to_owned(),
        Operation::Shutdown => "SHUTDOWN".to_owned(),
        Operation::Wipeout => "WIPEOUT".to_owned(),
        Operation::IsAlive => "ISALIVE".to_owned(),
        Operation::GetPid => "GETPID".to_owned(),
        Operation::GetMembershipCount => "GETMEMBERSHIPCOUNT".to_owned(),
        Operation::GetMembershipList => "the member list (0x22)".to_owned(),
        Operation::GetStats => "the statistics (0x23)".to_owned(),
        Operation::Leave => "LEAVE (0x24)".to_owned(),
        Operation::PutWithContext { value, .. } => {
            format!("PUT of {} bytes with a context", value.bytes.len())
        }
        Operation::GetSiblings { .. } => "GET of siblings (0x26)".to_owned(),
        Operation::Locate { .. } => "the replica lookup (0x27)".to_owned(),
        Operation::GetPlacement { .. } => "the routing table (0x28)".to_owned(),
        Operation::Unknown(command) => format!("command {command}"),
    }
}
