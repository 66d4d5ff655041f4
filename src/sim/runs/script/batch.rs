//! The script command that sends a native batch. The history does not record its requests.

use super::{Output, PATIENCE, Script, key_named, short, value_of};
use crate::world::client::ClientProfile;
use violet_base::sorted::CompactSort;
use violet_base::time::Duration;
use violet_client::{RetryPolicy, wire};
use violet_wire::batch::{self, Batch};
use violet_wire::{Format, MessageId, Operation, Request, Status, Value};

const FORMAT: Format = Format::Protobuf;
const PORT: u16 = 7_000;

impl Script {
    /// `k=v k … via NODE`: PUTs and GETs in one datagram, which is sent once.
    pub(super) fn batch(&mut self, rest: &str) -> Output {
        let (words, node) = rest.split_once(" via ").ok_or("expected 'batch k=v k … via NODE'")?;
        let node = self.node(node)?;
        let client = self.add_client(ClientProfile {
            format: FORMAT,
            needs_front_end: false,
            policy: RetryPolicy::default(),
        })?;
        let (datagram, world) = (encode(words, client)?, self.world()?);
        world.send_by_hand(client, PORT, node, datagram);
        let deadline = world.now + PATIENCE;
        while world.clients[client].last_heard.is_none() && world.now < deadline {
            world.run_for(Duration::from_millis(1));
        }
        let reply = world.clients[client].last_heard.as_deref();
        Ok(vec![reply.and_then(describe).unwrap_or_else(|| "no answer".into())])
    }
}

fn encode(words: &str, client: usize) -> Result<Vec<u8>, String> {
    let id = |number: u128| MessageId(((client as u128) << 8 | number).to_be_bytes());
    let (mut batch, mut datagram) = (Batch::default(), Vec::new());
    for (number, word) in (1..).zip(words.split(' ')) {
        let value;
        let operation = match word.split_once('=') {
            Some((key, _)) => {
                value = value_of(word)?;
                Operation::Put { key: key_named(key)?, value: Value { bytes: &value, version: 0 } }
            }
            None => Operation::Get { key: key_named(word)? },
        };
        let mut request = Vec::new();
        wire::encode_request(&Request { format: FORMAT, id: id(number), operation }, &mut request);
        if !batch.push(&request) {
            return Err("the requests do not fit into one batch".into());
        }
    }
    batch.encode(FORMAT, id(0), &mut datagram);
    Ok(datagram)
}

/// The replies, in the order of their requests.
fn describe(datagram: &[u8]) -> Option<String> {
    let decode = |bytes| wire::decode_response(FORMAT, batch::COMMAND, bytes).ok();
    let mut replies: Vec<_> = batch::replies(decode(datagram)?.value?.bytes).collect();
    replies.compact_sort();
    let texts = replies.iter().map(|(_, reply)| match reply.and_then(decode) {
        Some(response) if response.status != Status::Success => response.status.to_string(),
        Some(response) => {
            response.value.filter(|it| !it.bytes.is_empty()).map_or("ok".into(), |it| short(it.bytes))
        }
        None => "omitted".into(),
    });
    Some(texts.collect::<Vec<_>>().join("; "))
}
