//! The commands that always use items: conditional writes, counters and TTLs.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::KeyArguments;

/// Ten years. A greater number is probably a Unix time, as memcached would take it.
const TTL_DAYS_MAX: u64 = 3_650;
const DAY_MS: u64 = 86_400_000;

/// A command on an item.
#[derive(Debug, Subcommand)]
pub enum ItemCommand {
    /// Store a value of up to 1 MiB, with an optional TTL
    Set(StoreArguments),
    /// Store a value if the key does not exist
    Add(StoreArguments),
    /// Store a value if the key exists
    Replace(StoreArguments),
    /// Store a value if the key still has a token: compare-and-set
    Cas {
        #[command(flatten)]
        store: StoreArguments,
        /// The token that 'get --token' printed
        #[arg(long, value_name = "N", value_parser = parse_token, allow_negative_numbers = true)]
        token: u64,
    },
    /// Change or clear the TTL of a key
    Touch {
        #[command(flatten)]
        key: KeyArguments,
        /// Expire after this time: seconds, or a number with ms, s, m, h or d
        #[arg(long, value_parser = parse_ttl, allow_hyphen_values = true, required_unless_present = "no_ttl")]
        ttl: Option<Duration>,
        /// Never expire
        #[arg(long, conflicts_with = "ttl")]
        no_ttl: bool,
    },
    /// Add to a decimal number, modulo 2^64, and print the result
    Incr(CountArguments),
    /// Subtract from a decimal number, down to 0, and print the result
    Decr(CountArguments),
    /// Print the seconds until a key expires, or `none`
    Ttl {
        #[command(flatten)]
        key: KeyArguments,
    },
}

/// What to store.
#[derive(Debug, Args)]
pub struct StoreArguments {
    #[command(flatten)]
    pub key: KeyArguments,
    /// The value; read from standard input if omitted or `-`
    #[arg(conflicts_with = "file", allow_negative_numbers = true)]
    pub value: Option<OsString>,
    /// Read the value from a file
    #[arg(long, value_name = "PATH")]
    pub file: Option<PathBuf>,
    /// The version stored with the value (protobuf only)
    #[arg(long, default_value_t = 0, value_name = "N", allow_negative_numbers = true)]
    pub version: i32,
    /// Expire after this time: seconds, or a number with ms, s, m, h or d. Without it, an earlier TTL is cleared
    #[arg(long, value_parser = parse_ttl, allow_hyphen_values = true)]
    pub ttl: Option<Duration>,
}

/// How to change a counter.
#[derive(Debug, Args)]
pub struct CountArguments {
    #[command(flatten)]
    pub key: KeyArguments,
    /// The step
    #[arg(default_value_t = 1, value_parser = parse_count, allow_negative_numbers = true)]
    pub delta: u64,
    /// Create a missing key with this number, without applying the step
    #[arg(long, value_name = "N", value_parser = parse_count, allow_negative_numbers = true)]
    pub initial: Option<u64>,
    /// The TTL of a key that --initial creates: seconds, or a number with ms, s, m, h or d
    #[arg(long, value_parser = parse_ttl, allow_hyphen_values = true, requires = "initial")]
    pub ttl: Option<Duration>,
}

fn parse_count(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("expected a whole number from 0 to {}", u64::MAX))
}

pub fn parse_token(text: &str) -> Result<u64, &'static str> {
    text.parse()
        .ok()
        .filter(|token| *token != 0)
        .ok_or("expected the positive number that 'get --token' printed")
}

pub fn parse_ttl(text: &str) -> Result<Duration, String> {
    let units = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", DAY_MS)];
    let with_unit = units.into_iter().find_map(|(unit, ms)| Some((text.strip_suffix(unit)?, ms)));
    let (number, unit_ms) = with_unit.unwrap_or((text, 1_000));
    let ms = number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit_ms));
    ms.filter(|ms| (1..=TTL_DAYS_MAX * DAY_MS).contains(ms)).map(Duration::from_millis).ok_or_else(|| {
        format!("expected whole seconds or a time such as 500ms, 15m, 2h or 7d, from 1ms to {TTL_DAYS_MAX}d")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_is_positive_and_may_have_a_unit() {
        let ms = |text| parse_ttl(text).ok().map(|ttl| ttl.as_millis());
        assert_eq!(
            ["2", "2ms", "2s", "2m", "2h", "3650d"].map(ms),
            [2_000, 2, 2_000, 120_000, 7_200_000, 315_360_000_000].map(Some)
        );
        assert_eq!(
            ["", "s", "0", "0ms", "-1", "1.5", "1w", "3651d", "1766282874", "18446744073709551615"].map(ms),
            [None; 10]
        );
    }
}
