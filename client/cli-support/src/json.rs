//! Parses JSON input. Where `serde_json` keeps the last of two fields with one name, this refuses them unless they are equal.

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use std::fmt;

/// Parses one value.
///
/// # Errors
/// Invalid syntax, or a [`conflict`].
pub fn parse(text: &str) -> serde_json::Result<Value> {
    serde_json::from_str(text).map(|Unambiguous(value)| value)
}

/// The message without its position, if [`parse`] has failed for conflicting fields.
#[must_use]
pub fn conflict(error: &serde_json::Error) -> Option<String> {
    let position = format!(" at line {} column {}", error.line(), error.column());
    error.is_data().then(|| error.to_string().trim_end_matches(&position).to_owned())
}

struct Unambiguous(Value);

impl<'de> Deserialize<'de> for Unambiguous {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Builder).map(Self)
    }
}

struct Builder;

impl<'de> Visitor<'de> for Builder {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut input: A) -> Result<Value, A::Error> {
        let mut values = Vec::new();
        while let Some(Unambiguous(value)) = input.next_element()? {
            values.push(value);
        }
        Ok(values.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut input: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        while let Some((name, Unambiguous(value))) = input.next_entry::<String, _>()? {
            if fields.get(&name).is_some_and(|earlier| *earlier != value) {
                return Err(Error::custom(format!("the field {name:?} appears twice with different values")));
            }
            fields.insert(name, value);
        }
        Ok(fields.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_duplicates_that_differ_are_refused() {
        let valid = r#"{"a":[null,true,-1,18446744073709551615,0.5,"\n"],"b":{"a":1},"b":{"a":1}}"#;
        assert_eq!(parse(valid).unwrap(), serde_json::from_str::<Value>(valid).unwrap());
        for text in [r#"{"a":1,"a":null}"#, r#"[{"b":{"a":1,"\u0061":2}}]"#] {
            let message = conflict(&parse(text).unwrap_err()).unwrap();
            assert_eq!(message, r#"the field "a" appears twice with different values"#);
        }
        assert_eq!(conflict(&parse("{1}").unwrap_err()), None);
    }
}
