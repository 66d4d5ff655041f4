//! Random bytes for nonces and session keys.

use ring::rand::{SecureRandom, SystemRandom};

/// Bytes from the operating system's generator, which a forked child does not repeat.
///
/// # Panics
/// If the system has none. Encrypting without it would be unsafe.
pub(crate) fn bytes<const BYTES: usize>() -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    SystemRandom::new().fill(&mut bytes).expect("the system has a random number generator");
    bytes
}
