//! Parsing and formatting of durations, probabilities, rates and sizes: `20ms`, `1.5%`, `10Mbit`, `64KiB`.
//!
//! All are stored as integers (nanoseconds, parts per million, bits per second, bytes), so they round-trip exactly.

use crate::error::{Error, invalid};
use crate::rng::MILLION;
use std::time::Duration;

/// Unit names with their size in base units. A number is printed in the first unit that divides it evenly.
type Units = &'static [(&'static str, u64)];

const TIMES: Units = &[("s", 1_000_000_000), ("ms", 1_000_000), ("us", 1_000), ("ns", 1)];
const RATES: Units = &[("Gbit", 1_000_000_000), ("Mbit", 1_000_000), ("kbit", 1_000), ("bit", 1)];
const SIZES: Units = &[("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

/// Parses a number with up to nine decimals and a unit, such as `1.5ms`, into base units.
fn parse(text: &str, units: Units) -> Option<u64> {
    let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit = &text[digits.len()..];
    let (_, factor) = *units.iter().find(|(name, _)| *name == unit)?;
    decimal(digits, factor)
}

/// A decimal number times a factor, if the product is whole.
fn decimal(digits: &str, factor: u64) -> Option<u64> {
    const DIGITS_MAX: usize = 9;
    let (whole, part) = digits.split_once('.').unwrap_or((digits, "0"));
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_number(whole) || !is_number(part) || DIGITS_MAX < part.len() {
        return None;
    }
    let scale = 10u64.pow(part.len() as u32);
    let product = u128::from(part.parse::<u64>().ok()?) * u128::from(factor);
    let part = (product % u128::from(scale) == 0).then_some((product / u128::from(scale)) as u64)?;
    whole.parse::<u64>().ok()?.checked_mul(factor)?.checked_add(part)
}

fn show(number: u64, units: Units) -> String {
    let (name, factor) =
        units.iter().find(|(_, factor)| number.is_multiple_of(*factor)).expect("the last is 1");
    format!("{}{name}", number / factor)
}

/// `20ms`, `1.5s`, `100us`; 0 needs no unit.
pub(crate) fn time(text: &str) -> Result<Duration, Error> {
    let nanos = if text == "0" { Some(0) } else { parse(text, TIMES) };
    let nanos = nanos.filter(|nanos| *nanos <= 86_400_000_000_000);
    nanos.map(Duration::from_nanos).ok_or_else(|| {
        invalid!("'{text}' is not a valid duration; allowed: up to 86400s, such as 20ms, 1.5s or 100us")
    })
}

pub(crate) fn show_time(time: Duration) -> String {
    if time.is_zero() { "0".into() } else { show(time.as_nanos() as u64, TIMES) }
}

/// Parses a probability such as `1%`, `0.05%` or `300ppm` into parts per million.
pub(crate) fn chance(text: &str) -> Result<u32, Error> {
    const PER_PERCENT: u64 = 10_000;
    let parts = match (text.strip_suffix('%'), text.strip_suffix("ppm")) {
        (Some(digits), _) => decimal(digits, PER_PERCENT),
        (None, Some(digits)) => decimal(digits, 1),
        (None, None) => (text == "0").then_some(0),
    };
    let parts = parts.and_then(|parts| u32::try_from(parts).ok()).filter(|parts| *parts <= MILLION);
    parts.ok_or_else(|| {
        invalid!(
            "'{text}' is not a valid probability; allowed: 0% to 100% in steps of 0.0001%, or ppm, such \
         as 300ppm"
        )
    })
}

pub(crate) fn show_chance(parts: u32) -> String {
    let (whole, part) = (parts / 10_000, parts % 10_000);
    if part == 0 {
        return format!("{whole}%");
    }
    format!("{}%", format!("{whole}.{part:04}").trim_end_matches('0'))
}

/// Parses a rate such as `10Mbit` into bits per second; `none` is unlimited.
pub(crate) fn rate(text: &str) -> Result<Option<u64>, Error> {
    if text == "none" {
        return Ok(None);
    }
    let bits = parse(text, RATES).filter(|bits| (1_000..=1_000_000_000_000).contains(bits));
    bits.map(Some).ok_or_else(|| {
        invalid!(
            "'{text}' is not a valid rate; allowed: none, or 1kbit to 1000Gbit, such as 64kbit or 10Mbit"
        )
    })
}

pub(crate) fn show_rate(rate: Option<u64>) -> String {
    rate.map_or("none".into(), |bits| show(bits, RATES))
}

/// `64KiB`, `1MiB`, `1500B` or `1500`.
pub(crate) fn size(text: &str) -> Result<u64, Error> {
    let bytes = parse(text, SIZES).or_else(|| decimal(text, 1)).filter(|bytes| *bytes <= 1 << 40);
    bytes.ok_or_else(|| {
        invalid!("'{text}' is not a valid size; allowed: bytes, KiB or MiB, such as 1500 or 64KiB")
    })
}

pub(crate) fn show_size(bytes: u64) -> String {
    show(bytes, SIZES)
}
