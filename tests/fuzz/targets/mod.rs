//! The fuzz targets, shared by the libFuzzer driver and the seeded property tests. See docs/internals/fuzzing.md.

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
#[path = "../../../client/src"]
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
