//! The fuzz targets, shared by the libFuzzer driver and the seeded property tests. See "Fuzzing" in docs/internals/testing.md.
//!
//! No input may cause a panic, run for 10 seconds, or hold more heap than 1 MiB plus 160 bytes per input byte (`log`
//! may also hold two segments). Targets compute valid MACs and checksums for mutated data, so that inputs reach the
//! code behind those checks. Seeds come from the project's encoders. The further properties are:
//!
//! - `wire`: a corrupt payload is dropped, never executed as raw.
//! - `batch`: the decoder enforces the encoder's limits.
//! - `peer`: a flipped bit fails the MAC; fragments in any order yield the frame once.
//! - `bulk`: a flipped bit fails the MAC; read sizes do not matter.
//! - `log`: a corrupt write is never read; a writer can resume every log that loads. Fuzz builds use 64 KiB segments,
//!   so an input from `make test` (8 MiB) may replay differently.
//! - `state`: the client can restore every sibling set that the server accepts.
//! - `dump`: the fast path agrees with the JSON parser; errors are one line.
//! - `http`: only probes pass without the token; the body has no effect.
//! - `backup`: a segment with a flipped bit is refused; every page that a backup sends decodes.
//! - `memcached-text`, `memcached-binary`: the parsers advance, keep the limits, and give the same result however TCP
//!   splits the input.
//! - `memcached-login`: the same; no login without the password; a read-only user only reads.
//! - `credentials`: every accepted line can log in; an invalid certificate is reported.
//! - `encryption`: an altered, reflected or replayed message does not decrypt; a handshake without the key yields no
//!   data and is bounded.
//!
//! To add a target, write a module with `seeds` and `check`, and list it in `TARGETS` and in the Makefile's
//! `FUZZ_TARGET`. Reduce each finding to a test in `tests/fuzz/regressions.rs`. `cargo test --test formats fuzz::` runs
//! the targets on deterministic mutations.

mod allocator;
mod backup;
mod batch;
mod bulk;
mod credentials;
mod dump;
mod encryption;
mod gossip;
mod http;
pub mod log;
mod login;
mod memcached;
mod peer;
mod state;
mod wire;

/// The dump parser belongs to the `violet-client` binary, so it is included as source.
#[path = "../../../client/src/bin/violet-client"]
pub mod cli {
    #[allow(dead_code, reason = "the binary uses more of it")]
    pub mod dump_line;
}

use violet::ids::Version;
use violet_client::members::fields::Reader;
use violet_client::{Key, Value};

/// Heap that a check may use regardless of its input. Fragment reassembly may hold half of it.
const FIXED_BYTES_MAX: usize = 1 << 20;
/// Heap that a check may use per input byte. Nested JSON objects expand the most.
const EXPANSION_MAX: usize = 160;

pub static TARGETS: [Target; 14] = [
    Target::new("wire", wire::seeds, wire::check),
    Target::new("batch", batch::seeds, batch::check),
    Target::new("peer", peer::seeds, peer::check),
    Target::new("bulk", bulk::seeds, bulk::check),
    Target {
        fixed_bytes_max: FIXED_BYTES_MAX + 2 * log::SEGMENT_BYTES,
        ..Target::new("log", log::seeds, log::check)
    },
    Target::new("state", state::seeds, state::check),
    Target::new("dump", dump::seeds, dump::check),
    Target::new("http", http::seeds, http::check),
    Target::new("backup", backup::seeds, backup::check),
    Target::new("memcached-text", memcached::text_seeds, memcached::check),
    Target::new("memcached-binary", memcached::binary_seeds, memcached::check),
    Target::new("memcached-login", login::seeds, login::check),
    Target::new("credentials", credentials::seeds, credentials::check),
    Target::new("encryption", encryption::seeds, encryption::check),
];

pub struct Target {
    pub name: &'static str,
    /// Generates valid inputs.
    pub seeds: fn() -> Vec<Vec<u8>>,
    check: fn(&[u8]) -> Option<()>,
    fixed_bytes_max: usize,
}

impl Target {
    pub const fn new(
        name: &'static str,
        seeds: fn() -> Vec<Vec<u8>>,
        check: fn(&[u8]) -> Option<()>,
    ) -> Self {
        Self { name, seeds, check, fixed_bytes_max: FIXED_BYTES_MAX }
    }

    /// Returns whether the parser accepted the input. Panics if a property is violated.
    pub fn run(&self, input: &[u8]) -> bool {
        let (accepted, peak) = allocator::peak_bytes(|| (self.check)(input));
        let limit = self.fixed_bytes_max + EXPANSION_MAX * input.len();
        assert!(
            peak <= limit,
            "allocated {peak} bytes for an input of {}; the limit is {limit}",
            input.len()
        );
        accepted.is_some()
    }
}

const VALUE: Value<'static> = Value { bytes: b"value", version: -2 };
const VERSION: Version = Version { time: 7, writer: 9 };

fn key() -> Key {
    Key::parse(b"key").expect("a valid key")
}

/// The bytes that an encoder appends.
pub fn encoded(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    encode(&mut out);
    out
}

/// An input whose first byte selects the parser.
fn tagged(tag: u8, bytes: &[u8]) -> Vec<u8> {
    [&[tag], bytes].concat()
}

/// Splits an input into length-prefixed chunks. A length that is too large takes the rest.
fn chunks(input: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut reader = Reader(input);
    std::iter::from_fn(move || {
        let length = usize::from(reader.u16()?);
        reader.bytes(length.min(reader.0.len()))
    })
}

fn push_chunk(out: &mut Vec<u8>, chunk: &[u8]) {
    out.extend(u16::try_from(chunk.len()).expect("a short chunk").to_le_bytes());
    out.extend(chunk);
}

/// Flips one bit, chosen by a hash of the bytes so that an input always replays the same way.
fn flip_bit(bytes: &mut [u8]) {
    let bit = xxhash_rust::xxh3::xxh3_64(bytes) as usize % (8 * bytes.len());
    bytes[bit / 8] ^= 1 << (bit % 8);
}
