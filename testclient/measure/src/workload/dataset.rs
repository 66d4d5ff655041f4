//! A large set of small records in the text format of `violet-client load`, and the check of a dump against it.
//!
//! Keys and values are functions of the record number, so verification needs only one flag per key.

use std::io::{self, BufRead, Write};

use anyhow::{Context, Result, anyhow, bail};
use serde::Deserialize;

use crate::values::Random;

/// The length of every key.
const KEY_BYTES: usize = 32;
/// The length of every value.
const VALUE_BYTES: usize = 30;
/// Key and value bytes of one record.
pub const PAYLOAD_BYTES: u64 = (KEY_BYTES + VALUE_BYTES) as u64;

/// Records numbered from zero.
#[derive(Clone, Copy, Debug)]
pub struct Dataset {
    /// The number of records.
    pub keys: u64,
    /// Determines the values.
    pub seed: u64,
}

/// A header, record or trailer.
#[derive(Deserialize)]
struct Line<'a> {
    violet_dump: Option<u64>,
    key: Option<&'a str>,
    value: Option<&'a str>,
    keys: Option<u64>,
    unread_partitions: Option<u64>,
}

// The streams are trait objects because generic code would be compiled in the unoptimised calling crate.
impl Dataset {
    /// Writes one JSON line per record.
    ///
    /// # Errors
    /// The output cannot be written.
    pub fn write(&self, output: &mut dyn Write) -> io::Result<()> {
        let mut output = io::BufWriter::new(output);
        for number in 0..self.keys {
            let value = self.value(number);
            writeln!(output, r#"{{"key":"{number:0KEY_BYTES$}","value":"{value:0VALUE_BYTES$}"}}"#)?;
        }
        output.flush()
    }

    /// Checks that a dump has a header, every record exactly once with its value, and a matching trailer.
    ///
    /// # Errors
    /// The first difference.
    pub fn verify(&self, dump: &mut dyn io::Read) -> Result<()> {
        let mut seen = vec![false; self.keys as usize];
        let (mut found, mut trailer) = (0, None);
        for (line_number, text) in (1_u64..).zip(io::BufReader::new(dump).lines()) {
            let text = text.context("cannot read the dump")?;
            let wrong = |why: &str| anyhow!("dump line {line_number}: {why}: {text:.200}");
            let line: Line<'_> = serde_json::from_str(&text).map_err(|error| wrong(&error.to_string()))?;
            if line_number == 1 {
                line.violet_dump.ok_or_else(|| wrong("not a header"))?;
            } else if trailer.is_some() {
                return Err(wrong("data after the trailer"));
            } else if let Some(keys) = line.keys {
                trailer = Some((keys, line.unread_partitions));
            } else {
                let number = self.identify(&line).map_err(wrong)?;
                if std::mem::replace(&mut seen[number as usize], true) {
                    return Err(wrong("duplicate key"));
                }
                found += 1;
            }
        }
        if found != self.keys {
            bail!("the dump has {found} of {} keys", self.keys);
        }
        if trailer != Some((found, Some(0))) {
            bail!("the dump has no trailer that reports {found} keys and no unread partitions");
        }
        Ok(())
    }

    /// The number of the record on this line.
    fn identify(&self, line: &Line<'_>) -> Result<u64, &'static str> {
        let number =
            decimal(line.key, KEY_BYTES).filter(|number| *number < self.keys).ok_or("unknown key")?;
        (decimal(line.value, VALUE_BYTES) == Some(self.value(number))).then_some(number).ok_or("wrong value")
    }

    fn value(&self, number: u64) -> u64 {
        Random::new(self.seed ^ number).next()
    }
}

fn decimal(text: Option<&str>, digits: usize) -> Option<u64> {
    text.filter(|text| text.len() == digits && text.starts_with('0'))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(dataset: Dataset) -> Vec<String> {
        let mut bytes = Vec::new();
        dataset.write(&mut bytes).unwrap();
        bytes.lines().map(Result::unwrap).collect()
    }

    #[test]
    fn only_an_exact_dump_passes() {
        let dataset = Dataset { keys: 2, seed: 7 };
        let (own, other) = (records(dataset), records(Dataset { keys: 3, seed: 8 }));
        let (header, trailer) = (r#"{"violet_dump":1}"#, r#"{"end":true,"keys":2,"unread_partitions":0}"#);
        let verify = |lines: &[&str]| dataset.verify(&mut lines.join("\n").as_bytes());
        verify(&[header, &own[1], &own[0], trailer]).unwrap();
        let rejects = |lines: &[&str], why: &str| {
            assert!(verify(lines).unwrap_err().to_string().contains(why), "{why}")
        };
        rejects(&[&own[0], &own[1], trailer], "not a header");
        rejects(&[header, &own[0], trailer], "1 of 2 keys");
        rejects(&[header, &own[0], &own[0], trailer], "duplicate key");
        rejects(&[header, &own[0], &other[1], trailer], "wrong value");
        rejects(&[header, &own[0], &other[2], trailer], "unknown key");
        rejects(&[header, &own[0], trailer, &own[1]], "after the trailer");
        rejects(&[header, &own[0], &own[1]], "no trailer");
        rejects(&[header, &own[0], &own[1], &trailer.replace('0', "1")], "no trailer");
    }
}
