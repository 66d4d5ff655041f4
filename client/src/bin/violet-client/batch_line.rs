//! Parses an input line of `violet-client batch`: a JSON object with an `op` and its arguments.
//!
//! A field that the operation does not use is an error, so that a misspelled TTL or a misplaced token cannot go unnoticed.

use std::str::FromStr;
use std::time::Duration;

use serde_json::{Map, Value};

use super::dump_line::{EXPECTED_VERSION, from_hex, version_of};
use violet_cli_support::json;
use violet_client::{Command, Counter, Entry, Format};

/// A valid operation.
pub struct BatchLine {
    op: Op,
    pub key: Vec<u8>,
    value: Vec<u8>,
    version: i32,
    ttl: Option<Duration>,
    delta: u64,
    initial: Option<u64>,
}

#[derive(Clone, Copy)]
enum Op {
    Get,
    GetItem,
    Remove,
    Touch,
    Set,
    Add,
    Replace,
    Cas(u64),
    Increment,
    Decrement,
}

/// The fields that have not been taken yet.
struct Fields(Map<String, Value>);

impl BatchLine {
    pub fn parse(text: &str, format: Format) -> Result<Self, String> {
        let invalid = |error| format!("expected a JSON object: {error}");
        let value =
            json::parse(text).map_err(|error| json::conflict(&error).unwrap_or_else(|| invalid(error)))?;
        let mut fields = Fields(serde_json::from_value(value).map_err(invalid)?);
        fields.0.retain(|_, value| !value.is_null());
        let (op, key) = (fields.op()?, fields.bytes("key")?);
        let mut line = Self { op, key, value: Vec::new(), version: 0, ttl: None, delta: 0, initial: None };
        match op {
            Op::Get | Op::GetItem | Op::Remove => {}
            Op::Touch => line.ttl = fields.ttl()?,
            Op::Set | Op::Add | Op::Replace | Op::Cas(_) => {
                line.value = fields.bytes("value")?;
                line.version = version_of(fields.number("version")?.unwrap_or(0)).ok_or(EXPECTED_VERSION)?;
                line.ttl = fields.ttl()?;
            }
            Op::Increment | Op::Decrement => {
                line.delta = fields.number("delta")?.unwrap_or(1);
                line.initial = fields.number("initial")?;
                line.ttl = fields.ttl()?;
            }
        }
        if let Some(name) = fields.0.keys().next() {
            return Err(format!("this operation has no field \"{name}\""));
        }
        if line.version != 0 && format == Format::Raw {
            return Err("the raw format has no versions".into());
        }
        line.command().check().map_err(|error| error.to_string())?;
        Ok(line)
    }

    pub fn command(&self) -> Command<'_> {
        let Self { op, ref key, ref value, version, ttl, delta, initial } = *self;
        let entry = Entry { key, value, flags: version.cast_unsigned(), ttl };
        let counter = Counter { key, delta, initial, ttl };
        match op {
            Op::Get => Command::Get(key),
            Op::GetItem => Command::GetItem(key),
            Op::Remove => Command::Remove(key),
            Op::Touch => Command::Touch { key, ttl },
            Op::Set => Command::Set(entry),
            Op::Add => Command::Add(entry),
            Op::Replace => Command::Replace(entry),
            Op::Cas(token) => Command::Cas { entry, token },
            Op::Increment => Command::Increment(counter),
            Op::Decrement => Command::Decrement(counter),
        }
    }
}

impl Fields {
    fn op(&mut self) -> Result<Op, String> {
        const NAMES: &str = "get, get_item, set, add, replace, cas, touch, increment, decrement or remove";
        Ok(match self.0.remove("op").as_ref().and_then(Value::as_str) {
            Some("get") => Op::Get,
            Some("get_item") => Op::GetItem,
            Some("remove") => Op::Remove,
            Some("touch") => Op::Touch,
            Some("set") => Op::Set,
            Some("add") => Op::Add,
            Some("replace") => Op::Replace,
            Some("cas") => Op::Cas(self.number("token")?.ok_or("cas needs a token")?),
            Some("increment" | "incr") => Op::Increment,
            Some("decrement" | "decr") => Op::Decrement,
            _ => return Err(format!("op must be {NAMES}")),
        })
    }

    fn bytes(&mut self, name: &str) -> Result<Vec<u8>, String> {
        match (self.0.remove(name), self.0.remove(&format!("{name}_hex"))) {
            (Some(Value::String(text)), None) => Ok(text.into_bytes()),
            (None, Some(Value::String(hex))) => {
                from_hex(hex.as_bytes()).ok_or_else(|| format!("{name}_hex is not valid hex"))
            }
            _ => Err(format!("expected a string in either {name} or {name}_hex")),
        }
    }

    /// A number may be quoted, because many JSON libraries round those above 2^53.
    fn number<T: FromStr>(&mut self, name: &str) -> Result<Option<T>, String> {
        let Some(value) = self.0.remove(name) else { return Ok(None) };
        let text = value.as_str().map_or_else(|| value.to_string(), String::from);
        text.parse().map(Some).map_err(|_| format!("{name} is not a whole number, or is out of range"))
    }

    fn ttl(&mut self) -> Result<Option<Duration>, String> {
        Ok(self.number("ttl_ms")?.map(Duration::from_millis))
    }
}
