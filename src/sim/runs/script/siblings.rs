//! Script commands for keys with siblings.

use super::{Output, Script, key_named, short, value_of};
use violet_client::wire::{self, Context};
use violet_wire::{Format, MessageId, Operation, Request, Status, Value};

impl Script {
    /// `k=v via NODE` adds a value with an empty context, and `k via NODE` lists the values, newest first.
    pub(super) fn siblings(&mut self, rest: &str) -> Output {
        let (what, node) = rest.split_once(" via ").ok_or("expected 'siblings k[=v] via NODE'")?;
        let (key, node) = (key_named(what.split('=').next().unwrap_or(what))?, self.node(node)?);
        let bytes = what.contains('=').then(|| value_of(what)).transpose()?;
        let operation = match &bytes {
            Some(bytes) => {
                let context = Context::parse(&[]).expect("a context may be empty");
                Operation::PutWithContext { key, context, value: Value { bytes, version: 0 } }
            }
            None => Operation::GetSiblings { key },
        };
        let (id, mut datagram) = (MessageId((self.world()?.clients.len() as u128).to_be_bytes()), Vec::new());
        wire::encode_request(&Request { format: Format::Protobuf, id, operation }, &mut datagram);
        let reply = self.exchange(node, &datagram, true)?.unwrap_or_default();
        Ok(vec![match wire::decode_response(Format::Protobuf, operation.command(), &reply) {
            Err(_) => "no answer".into(),
            Ok(response) if response.status != Status::Success => response.status.to_string(),
            Ok(_) if bytes.is_some() => "ok".into(),
            Ok(response) => {
                let set = wire::Siblings::decode(response.value.unwrap_or_default().bytes);
                let values = set.iter().flat_map(|set| &set.values);
                values.map(|value| short(value.bytes)).collect::<Vec<_>>().join(" ")
            }
        }])
    }
}
