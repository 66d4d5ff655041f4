//! The set of member addresses, binary-searched for every client datagram. Invariant: both lists are sorted.
//!
//! IPv4 addresses are packed into integers, which compare much faster. That matters in large clusters. Most lookups are for
//! clients, which a one-hash Bloom filter rejects without a search.
//!
//! A datagram from a member's address must be a frame. A raw reply is also a valid raw request, so two nodes could
//! otherwise loop, and status 5 would read as WIPEOUT.

use std::net::{SocketAddr, SocketAddrV4};
use violet_base::sorted::CompactSort;

/// The size of the Bloom filter in 64-bit words. With 100 members, its false positive rate is 5%.
const FILTER_WORDS: usize = 32;

#[derive(Debug)]
pub(super) struct Addresses {
    ipv4: Vec<u64>,
    ipv4_filter: [u64; FILTER_WORDS],
    ipv6: Vec<SocketAddr>,
}

impl Addresses {
    pub(super) fn of(addresses: impl Iterator<Item = SocketAddr>) -> Self {
        let mut set = Self { ipv4: Vec::new(), ipv4_filter: [0; FILTER_WORDS], ipv6: Vec::new() };
        for address in addresses {
            match address {
                SocketAddr::V4(address) => set.ipv4.push(number_of(address)),
                SocketAddr::V6(_) => set.ipv6.push(address),
            }
        }
        for (word, bit) in set.ipv4.iter().copied().map(filter_place) {
            set.ipv4_filter[word] |= bit;
        }
        set.ipv4.compact_sort();
        set.ipv6.compact_sort();
        set
    }

    pub(super) fn has(&self, address: SocketAddr) -> bool {
        match address {
            SocketAddr::V4(address) => {
                let number = number_of(address);
                let (word, bit) = filter_place(number);
                self.ipv4_filter[word] & bit != 0 && self.ipv4.binary_search(&number).is_ok()
            }
            SocketAddr::V6(_) => self.ipv6.binary_search(&address).is_ok(),
        }
    }
}

fn number_of(address: SocketAddrV4) -> u64 {
    u64::from(address.ip().to_bits()) << 16 | u64::from(address.port())
}

/// The word and the bit of an address in the filter, by Fibonacci hashing.
fn filter_place(number: u64) -> (usize, u64) {
    let hash = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - FILTER_WORDS.ilog2() - 6);
    (hash as usize / 64, 1 << (hash % 64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saturated_filter_gives_exact_answers() {
        let address = |port| SocketAddr::from(([10, 0, 0, 1], port));
        let set = Addresses::of((0..20_000).step_by(2).map(address));
        assert!((0..20_000).all(|port| set.has(address(port)) == (port % 2 == 0)));
    }

    #[test]
    fn it_has_what_was_put_in_and_nothing_else() {
        let address = |text: &str| text.parse::<SocketAddr>().expect("an address");
        let of_members =
            ["127.0.0.1:4411", "127.0.0.1:4410", "[::1]:4410", "10.0.0.1:1", "[::ffff:10.0.0.2]:1"];
        let set = Addresses::of(of_members.into_iter().map(address));
        assert!(of_members.into_iter().all(|member| set.has(address(member))));
        for other in ["127.0.0.1:4412", "127.0.0.2:4410", "[::1]:4411", "[::ffff:10.0.0.1]:1", "10.0.0.2:1"] {
            assert!(!set.has(address(other)), "{other}");
        }
    }
}
