//! The load settings of a plan, as written in `[defaults]` or in a step.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize};
use violet_client::Format;
use violet_results::result::Arrivals;

use violet_client::wire::batch::REQUESTS_MAX;

use violet_measure::load::waits;
use violet_measure::names::{KEY_BYTES_MAX, KEY_BYTES_MIN};
use violet_measure::workload::{KeyOrder, Mix, Route, ValueBytes};

/// The parameters of a load phase.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub struct Settings {
    /// The wire format: `protobuf` or `raw`.
    pub format: FormatName,
    /// How many keys there are.
    pub keys: u64,
    /// How long keys are, 8 to 32 bytes; in the raw format shorter ones are padded with zeros on the way.
    pub key_bytes: usize,
    /// The key distribution: `sequential`, `uniform`, `zipf:0.99`, `hot:90:10` or `absent`.
    pub key_order: KeyOrder,
    /// How long values are: `100`, `"1-1000"`, `"lognormal:300:1.2"` (median and deviation), or `"file:PATH"`.
    #[serde(deserialize_with = "text_of")]
    pub value_bytes: ValueBytes,
    /// The relative weights of the operations: `"get:95,put:5"`.
    pub mix: Mix,
    /// The arrival process of an open loop: `constant` or `poisson`.
    pub arrivals: Arrivals,
    /// Which server is asked: `random`, `first`, or `zero-hop` (a server that holds the key; Violet only).
    pub route: Route,
    /// How long a phase lasts.
    pub seconds: f64,
    /// Seconds of unmeasured load before each phase.
    pub warm_up: f64,
    /// How many times each phase runs. Its repeats form a group.
    pub repeats: usize,
    /// The timeout of each attempt, in milliseconds. The length of the list is the number of attempts.
    pub waits_ms: Vec<u64>,
    /// Whether a retry goes to another server, and silent servers are avoided.
    pub failover: bool,
    /// The limit on requests in flight. Further requests are skipped and counted.
    pub in_flight_max: usize,
    /// The most requests per datagram, 1 to 64. Requests that are due together for one server are batched. Violet only.
    pub batch: usize,
    /// Threads of the generator.
    pub threads: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            format: FormatName::Protobuf,
            keys: 10_000,
            key_bytes: KEY_BYTES_MIN,
            key_order: KeyOrder::Uniform,
            value_bytes: ValueBytes::Uniform(1, 1_000),
            mix: Mix::default(),
            arrivals: Arrivals::Poisson,
            route: Route::Random,
            seconds: 5.0,
            warm_up: 0.5,
            repeats: 1,
            waits_ms: vec![100, 200, 400, 800],
            failover: false,
            in_flight_max: 8_192,
            batch: 1,
            threads: 1,
        }
    }
}

/// The TOML keys of [`Settings`].
pub const SETTINGS: [&str; 16] = [
    "format",
    "keys",
    "key-bytes",
    "key-order",
    "value-bytes",
    "mix",
    "arrivals",
    "route",
    "seconds",
    "warm-up",
    "repeats",
    "waits-ms",
    "failover",
    "in-flight-max",
    "batch",
    "threads",
];

/// Longest phase in seconds: a day.
const SECONDS_MAX: f64 = 86_400.0;
/// The limit on `keys`, because key numbers have four bytes.
const KEYS_MAX: u64 = 1 << 32;

impl Settings {
    /// Checks that every value is in range.
    ///
    /// # Errors
    /// The name of the first invalid setting, and its requirement.
    pub fn check(&self) -> Result<(), (&'static str, String)> {
        let seconds = |word, value: f64, least: f64| {
            let right = format!("must be {least} to {SECONDS_MAX} seconds, not {value}");
            if (least..=SECONDS_MAX).contains(&value) { Ok(()) } else { Err((word, right)) }
        };
        let count = |word, value: u64, most: u64| {
            let right = format!("must be 1 to {most}, not {value}");
            if (1..=most).contains(&value) { Ok(()) } else { Err((word, right)) }
        };
        seconds("seconds", self.seconds, 0.1)?;
        seconds("warm-up", self.warm_up, 0.0)?;
        count("keys", self.keys, KEYS_MAX)?;
        if !(KEY_BYTES_MIN..=KEY_BYTES_MAX).contains(&self.key_bytes) {
            let right = format!("must be {KEY_BYTES_MIN} to {KEY_BYTES_MAX}, not {}", self.key_bytes);
            return Err(("key-bytes", right));
        }
        count("repeats", self.repeats as u64, 1_000)?;
        count("threads", self.threads as u64, 64)?;
        waits(&self.waits_ms).map_err(|right| ("waits-ms", right.to_owned()))?;
        count("in-flight-max", self.in_flight_max as u64, 1 << 20)?;
        count("batch", self.batch as u64, REQUESTS_MAX as u64)?;
        Ok(())
    }
}

/// A wire format, as plans name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FormatName {
    /// The course's format of 2017 to 2025.
    Protobuf,
    /// The course's format of 2015 and 2016.
    Raw,
}

impl FormatName {
    /// Converts to the client library's type.
    pub fn format(self) -> Format {
        match self {
            Self::Protobuf => Format::Protobuf,
            Self::Raw => Format::Raw,
        }
    }

    /// The format's name in results.
    pub fn word(self) -> &'static str {
        match self {
            Self::Protobuf => "protobuf",
            Self::Raw => "raw",
        }
    }
}

/// The mean length of values in bytes, as far as it is known without reading a file.
pub fn mean_bytes(value_bytes: &ValueBytes) -> Option<f64> {
    match *value_bytes {
        ValueBytes::Fixed(bytes) => Some(bytes as f64),
        ValueBytes::Uniform(from, to) => Some((from + to) as f64 / 2.0),
        ValueBytes::LogNormal { median, sigma } => Some(median * (sigma * sigma / 2.0).exp()),
        ValueBytes::File(_) => None,
    }
}

/// A serde visitor that parses a string, or an integer's digits, with `FromStr`.
struct TextOf<T>(std::marker::PhantomData<T>);

impl<T: FromStr<Err = String>> serde::de::Visitor<'_> for TextOf<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or a number")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<T, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_i64<E: serde::de::Error>(self, number: i64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_u64<E: serde::de::Error>(self, number: u64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }
}

/// Deserializes a string or an integer through `T`'s `FromStr`.
pub fn text_of<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: FromStr<Err = String>,
{
    deserializer.deserialize_any(TextOf(std::marker::PhantomData))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_of_settings_is_the_struct() {
        let json = serde_json::to_value(Settings::default()).unwrap();
        let mut words: Vec<&str> = json.as_object().unwrap().keys().map(String::as_str).collect();
        let mut listed = SETTINGS.to_vec();
        words.sort_unstable();
        listed.sort_unstable();
        assert_eq!(words, listed);
        let again: Settings = serde_json::from_value(json).unwrap();
        assert_eq!(again, Settings::default());
    }

    #[test]
    fn settings_out_of_range_are_named() {
        let check = |settings: Settings, word: &str| assert_eq!(settings.check().unwrap_err().0, word);
        assert_eq!(Settings::default().check(), Ok(()));
        check(Settings { seconds: 0.0, ..Settings::default() }, "seconds");
        check(Settings { seconds: f64::NAN, ..Settings::default() }, "seconds");
        check(Settings { keys: 0, ..Settings::default() }, "keys");
        check(Settings { key_bytes: 7, ..Settings::default() }, "key-bytes");
        check(Settings { key_bytes: 33, ..Settings::default() }, "key-bytes");
        check(Settings { repeats: 0, ..Settings::default() }, "repeats");
        check(Settings { batch: 65, ..Settings::default() }, "batch");
    }
}
