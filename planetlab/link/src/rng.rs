//! A deterministic, seeded random number generator (SplitMix64, Steele et al. 2014).

use std::time::Duration;

/// A sequence of random numbers.
#[derive(Clone, Debug)]
pub struct Rng(u64);

/// The denominator of the probabilities that [`Rng::chance`] takes.
pub const MILLION: u32 = 1_000_000;

/// The increment of SplitMix64's state.
pub const GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

/// SplitMix64's output function, a bijection.
#[inline]
#[must_use]
pub fn mix(state: u64) -> u64 {
    let number = (state ^ state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}

impl Rng {
    /// Creates a generator from a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Derives an independent generator for the component named by `part` and `number`, so that adding a component does
    /// not change the random numbers of the others.
    #[must_use]
    pub fn of_part(seed: u64, part: &str, number: u64) -> Self {
        let name = xxhash_rust::xxh3::xxh3_64_with_seed(part.as_bytes(), seed);
        let mut rng = Self(name ^ number.wrapping_mul(0xd6e8_feb8_6659_fd93));
        rng.roll();
        rng
    }

    /// The next number.
    pub fn roll(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(GAMMA);
        mix(self.0)
    }

    /// A random number in `0..limit`, or 0 if `limit` is 0.
    pub fn below(&mut self, limit: u64) -> u64 {
        ((u128::from(self.roll()) * u128::from(limit)) >> 64) as u64
    }

    /// A random index in `0..len`.
    pub fn index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    /// Returns true with a probability of `per_million` in a million.
    pub fn chance(&mut self, per_million: u32) -> bool {
        self.below(u64::from(MILLION)) < u64::from(per_million)
    }

    /// A random duration in `min..max`.
    pub fn time(&mut self, min: Duration, max: Duration) -> Duration {
        let span = max.saturating_sub(min).as_nanos() as u64;
        min + Duration::from_nanos(self.below(span))
    }
}
