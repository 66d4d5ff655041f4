//! Finds a source address in `allow-clients` in constant time, because that happens for every datagram.
//!
//! The hash of an address selects a hint: the index of the network in which a search last found such an address.
//!
//! Invariant: the address is always compared with that network, so a wrong hint costs a search and admits nobody.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicU8, Ordering};
use violet_base::config::Networks;

/// With 256 clients in networks of their own, about one in 16 shares its hint.
const HINTS_LOG2: u32 = 12;
const _: () = assert!(Networks::COUNT_MAX == 1 << u8::BITS);

/// The networks of an allow-list, with hints. The arrays are inline, so that a lookup follows no pointer.
pub(super) struct ListedSources {
    networks: Networks,
    hints: [AtomicU8; 1 << HINTS_LOG2],
    /// The mask and the masked address of each network, in network byte order.
    v4: [(u32, u32); Networks::COUNT_MAX],
    v6: [(u128, u128); Networks::COUNT_MAX],
}

impl ListedSources {
    pub(super) fn new(networks: Networks) -> Self {
        // No address matches an unused entry.
        let (mut v4, mut v6) = ([(0, 1); Networks::COUNT_MAX], [(0, 1); Networks::COUNT_MAX]);
        for (index, (address, prefix)) in networks.list().iter().enumerate() {
            match address {
                IpAddr::V4(address) => {
                    let mask = u32::MAX.unbounded_shl(u32::BITS - prefix).to_be();
                    v4[index] = (mask, bits_of_v4(*address) & mask);
                }
                IpAddr::V6(address) => {
                    let mask = u128::MAX.unbounded_shl(u128::BITS - prefix).to_be();
                    v6[index] = (mask, bits_of_v6(*address) & mask);
                }
            }
        }
        Self { networks, hints: std::array::from_fn(|_| AtomicU8::new(0)), v4, v6 }
    }

    /// Whether the hint shows that the source is listed. A listed source may need [`Self::learn`] first.
    #[inline(always)]
    pub(super) fn knows(&self, source: &SocketAddr) -> bool {
        match source {
            SocketAddr::V4(source) => self.knows_v4(*source.ip()),
            SocketAddr::V6(source) => self.knows_v6(source.ip()),
        }
    }

    #[inline(always)]
    fn knows_v4(&self, source: Ipv4Addr) -> bool {
        let (mask, network) = self.v4[usize::from(self.hint_v4(source).load(Ordering::Relaxed))];
        bits_of_v4(source) & mask == network
    }

    #[inline(always)]
    fn knows_v6(&self, source: &Ipv6Addr) -> bool {
        if let Some(mapped) = source.to_ipv4_mapped() {
            return self.knows_v4(mapped);
        }
        let (mask, network) = self.v6[usize::from(self.hint_v6(*source).load(Ordering::Relaxed))];
        bits_of_v6(*source) & mask == network
    }

    /// Searches the list, and records where the source is.
    pub(super) fn learn(&self, source: IpAddr) {
        let Some(index) = self.networks.position(source) else { return };
        let hint = match source.to_canonical() {
            IpAddr::V4(source) => self.hint_v4(source),
            IpAddr::V6(source) => self.hint_v6(source),
        };
        hint.store(index as u8, Ordering::Relaxed);
    }

    /// Fibonacci hashing: the multiplier is 2^32 divided by the golden ratio.
    #[inline(always)]
    fn hint_v4(&self, source: Ipv4Addr) -> &AtomicU8 {
        &self.hints[(bits_of_v4(source).wrapping_mul(0x9e37_79b9) >> (u32::BITS - HINTS_LOG2)) as usize]
    }

    #[inline(always)]
    fn hint_v6(&self, source: Ipv6Addr) -> &AtomicU8 {
        let bits = bits_of_v6(source);
        let folded = (bits >> u64::BITS) as u64 ^ bits as u64;
        &self.hints[(folded.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - HINTS_LOG2)) as usize]
    }
}

impl std::fmt::Debug for ListedSources {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.networks.fmt(formatter)
    }
}

#[inline(always)]
fn bits_of_v4(address: Ipv4Addr) -> u32 {
    u32::from_ne_bytes(address.octets())
}

#[inline(always)]
fn bits_of_v6(address: Ipv6Addr) -> u128 {
    u128::from_ne_bytes(address.octets())
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_base::config::{Limits, SettingValue};

    #[test]
    fn no_hint_admits_a_stranger_and_a_search_finds_every_listed_source() {
        let full = (0..=255).map(|host| format!("10.1.{host}.0,")).collect::<String>();
        let sources = "0.0.0.0 10.1.0.0 10.1.127.255 10.1.128.1 10.1.255.0 192.0.2.7 ::ffff:10.1.0.0 ::ffff:192.0.2.6 \
                       :: ::1 ::a01:0 2001:db8:7fff::1 2001:db8:8000::";
        for list in ["", "0.0.0.0/0", "::/0", "10.1.0.9/17,2001:db8::/33,192.0.2.7,::1", &full] {
            let networks = Networks::parse(list, Limits { min: 0, max: 0 }).unwrap();
            let listed = ListedSources::new(networks.clone());
            for source in sources.split(' ').map(|text| SocketAddr::new(text.parse().unwrap(), 1)) {
                let is_listed = networks.contains(source.ip());
                for wrong in 0..=u8::MAX {
                    listed.hints.iter().for_each(|hint| hint.store(wrong, Ordering::Relaxed));
                    assert!(is_listed || !listed.knows(&source), "{source} in {list}");
                }
                listed.learn(source.ip());
                assert_eq!(listed.knows(&source), is_listed, "{source} in {list}");
            }
        }
    }
}
