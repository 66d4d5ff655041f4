//! Compressed latency histograms. An uncompressed one takes 200 KB, however few samples it has, and a result holds
//! many.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Serializer as _, V2DeflateSerializer};
use serde::{Deserialize, Serialize};

use crate::result::Latency;

/// The bytes of HdrHistogram's V2 layout, deflated. In a file: their base64 text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packed(Box<[u8]>);

impl Packed {
    /// Decompresses the histogram.
    pub fn open(&self) -> Latency {
        Latency::of_bytes(&self.0).expect("the bytes were looked at when they were read")
    }

    /// Compresses a histogram at a precision of 1%, which takes a fraction of the space.
    pub fn coarse(Latency(fine): &Latency) -> Self {
        let mut coarse =
            Histogram::new_with_bounds(fine.low(), fine.high(), 2).expect("the bounds are in use");
        coarse.add(fine).expect("the bounds are equal");
        Self::from(&Latency(coarse))
    }

    /// Merges another histogram into this one.
    pub fn add(&mut self, other: &Self) {
        let mut sum = self.open();
        sum.add(&other.open());
        *self = Self::from(&sum);
    }

    /// The base64 encoding, as used in `.hlog` files.
    pub fn text(&self) -> String {
        STANDARD.encode(&self.0)
    }

    /// Reads what [`Self::text`] wrote.
    ///
    /// # Errors
    /// If the text is not a valid histogram in base64.
    pub fn parse(text: &str) -> Result<Self, String> {
        let bytes = STANDARD.decode(text).map_err(|error| format!("invalid base64: {error}"))?;
        Latency::of_bytes(&bytes)?;
        Ok(Self(bytes.into()))
    }
}

impl From<&Latency> for Packed {
    fn from(latency: &Latency) -> Self {
        let mut bytes = Vec::new();
        let written = V2DeflateSerializer::new().serialize(&latency.0, &mut bytes);
        written.expect("a vector takes everything, and counts fit into the layout");
        Self(bytes.into())
    }
}

impl Default for Packed {
    fn default() -> Self {
        Self::from(&Latency::new())
    }
}

impl Serialize for Packed {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text())
    }
}

impl<'de> Deserialize<'de> for Packed {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::parse(&text).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn latencies_come_back_from_their_text() {
        let mut latency = Latency::new();
        (1..=1_000).for_each(|number| latency.record(Duration::from_micros(number * 10)));
        latency.record(Duration::from_secs(600));
        let packed = Packed::from(&latency);
        assert!(packed.0.len() < 2_000, "{}", packed.0.len());
        let again = Packed::parse(&packed.text()).unwrap().open();
        assert_eq!(again.0, latency.0);
        assert!((4.9..5.1).contains(&again.ms(50.0)), "{}", again.ms(50.0));
        assert!(59_000.0 < again.ms(100.0));
        assert!(Packed::parse("x").unwrap_err().contains("base64"));
        assert!(Packed::parse("AAAA").unwrap_err().contains("histogram"));
    }
}
