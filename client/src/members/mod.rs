//! What members of a Violet cluster say to each other over TCP, as far as other programs may ask it, too: those that have the
//! cluster's key.
//!
//! [`conversation`] proves both sides, [`questions`] are what is asked; nodes use these two themselves. [`line`] is a connection for
//! programs that may wait, and [`whole`] reads whole partitions by it, and brings them back. Deliberately not here: frames between members over UDP, which only nodes speak.

pub mod conversation;
pub mod fields;
pub mod import;
pub mod key;
pub mod line;
pub mod operations;
pub mod paging;
pub mod questions;
pub mod sibling_set;
pub mod whole;

use std::fmt;
use std::net::{SocketAddr, SocketAddrV4};

use xxhash_rust::xxh3::xxh3_64;

/// A member's stable name: a hash of its advertised address, the same on every machine and after
/// every restart. Placement depends on it; what changes at a restart is the [`Generation`].
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

impl MemberId {
    /// A program that is no member and has the cluster's key.
    pub const PROGRAM: Self = Self(0);

    /// The name of the member at this address.
    #[must_use]
    #[inline]
    pub fn of(address: SocketAddr) -> Self {
        let hash = match address {
            SocketAddr::V4(address) => with_text_of(address, xxh3_64),
            SocketAddr::V6(address) => xxh3_64(address.to_string().as_bytes()),
        };
        Self(hash)
    }
}

/// An address as text, for `read`. The controller names every member at every tick; the standard
/// formatting took more than half of that.
#[inline]
fn with_text_of<R>(address: SocketAddrV4, read: impl FnOnce(&[u8]) -> R) -> R {
    const BYTES_MAX: usize = "255.255.255.255:65535".len();
    let mut text = [0; BYTES_MAX];
    let mut start = BYTES_MAX;
    let mut put = |byte: u8| {
        start -= 1;
        text[start] = byte;
    };
    let mut put_number = |mut number: u16, before: Option<u8>| {
        loop {
            put(b'0' + (number % 10) as u8);
            number /= 10;
            if number == 0 {
                break;
            }
        }
        before.into_iter().for_each(&mut put);
    };
    // From the back.
    let [a, b, c, d] = address.ip().octets().map(u16::from);
    put_number(address.port(), Some(b':'));
    put_number(d, Some(b'.'));
    put_number(c, Some(b'.'));
    put_number(b, Some(b'.'));
    put_number(a, None);
    read(&text[start..])
}

impl fmt::Debug for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "m{:04x}", self.0 >> 48)
    }
}

/// Which start of a member's process: milliseconds since the epoch, larger at every start.
pub type Generation = u64;

/// When a value was written: a hybrid logical clock (Kulkarni et al. 2014), here one number of
/// nanoseconds that never repeats on a node, and the writer, new at every start. The larger wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Version {
    /// Nanoseconds since the epoch, pushed ahead of every version its writer has seen.
    pub time: u64,
    /// The process that assigned it; a random number drawn at its start.
    pub writer: u64,
}

impl fmt::Debug for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{:04x}", self.time, self.writer >> 48)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_named_after_its_address_as_text() {
        for text in [
            "0.0.0.0:0",
            "127.0.0.1:4410",
            "10.0.200.9:7",
            "255.255.255.255:65535",
            "100.20.3.0:10000",
            "[::1]:4410",
        ] {
            let address = text.parse().expect("an address");
            assert_eq!(MemberId::of(address), MemberId(xxh3_64(text.as_bytes())), "{text}");
        }
    }
}
