//! A list of IP networks in CIDR notation.

use super::{Limits, SettingValue};
use std::net::IpAddr;

/// The most networks in a list, which is searched linearly for each request.
const NETWORKS_MAX: usize = 256;

/// IPv4 and IPv6 networks, each with its prefix length.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Networks(Vec<(IpAddr, u32)>);

impl Networks {
    /// A short hash that ignores the order of the networks; `None` if the list is empty.
    #[must_use]
    pub fn fingerprint(&self) -> Option<String> {
        let hashes = self
            .0
            .iter()
            .map(|(address, bits)| xxhash_rust::xxh3::xxh3_64(format!("{address}/{bits}").as_bytes()));
        hashes.reduce(u64::wrapping_add).map(|sum| format!("list {:08x}", sum as u32))
    }

    /// Whether the list has no entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether any network contains the address. An IPv4-mapped address counts as IPv4.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|(network, prefix)| match (network, address.to_canonical()) {
            (IpAddr::V4(network), IpAddr::V4(ip)) => {
                *prefix <= (network.to_bits() ^ ip.to_bits()).leading_zeros()
            }
            (IpAddr::V6(network), IpAddr::V6(ip)) => {
                *prefix <= (network.to_bits() ^ ip.to_bits()).leading_zeros()
            }
            _ => false,
        })
    }
}

fn parse_network(text: &str) -> Option<(IpAddr, u32)> {
    let (address, prefix) =
        text.split_once('/').map_or((text, None), |(address, prefix)| (address, Some(prefix)));
    let address: IpAddr = address.parse().ok()?;
    let bits = if address.is_ipv4() { 32 } else { 128 };
    let prefix = prefix.map_or(Some(bits), |prefix| prefix.parse().ok().filter(|prefix| *prefix <= bits))?;
    // A mapped network is the IPv4 network in its last 32 bits.
    let unmapped = address.to_canonical();
    Some((unmapped, if unmapped == address { prefix } else { prefix.checked_sub(96)? }))
}

impl SettingValue for Networks {
    fn parse(text: &str, _: Limits) -> Option<Self> {
        let entries = text.split([',', ' ', '\t', '\r', '\n']).filter(|entry| !entry.is_empty());
        let networks: Vec<_> = entries.map(parse_network).collect::<Option<_>>()?;
        // Separators alone, as from unset variables in "$A,$B", must not open the node to everyone.
        (networks.is_empty() == text.is_empty() && networks.len() <= NETWORKS_MAX).then_some(Self(networks))
    }

    fn allowed(_: Limits) -> String {
        format!(
            "up to {NETWORKS_MAX} comma-separated addresses or CIDR networks such as 10.0.0.0/8, or empty"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Option<Networks> {
        Networks::parse(text, Limits { min: 0, max: 0 })
    }

    #[test]
    fn addresses_match_by_prefix_and_family() {
        let networks = parse("10.1.0.9/17, 192.0.2.7,2001:db8::/32,::ffff:172.16.0.0/108,").unwrap();
        for inside in ["10.1.127.255", "::ffff:10.1.0.0", "192.0.2.7", "2001:db8:ffff::1", "172.31.0.1"] {
            assert!(networks.contains(inside.parse().unwrap()), "{inside}");
        }
        for outside in ["10.1.128.0", "192.0.2.6", "2001:db9::", "172.32.0.1", "::a01:0"] {
            assert!(!networks.contains(outside.parse().unwrap()), "{outside}");
        }
        let all = parse("0.0.0.0/0").unwrap();
        assert!(all.contains([255; 4].into()) && !all.contains([1_u8; 16].into()));
    }

    #[test]
    fn malformed_and_oversized_lists_are_rejected() {
        for text in
            ["10.0.0.0/33", "::/129", "10.0.0/8", "10.0.0.0/", "010.0.0.1", "host", "10.0.0.0/8/8", ",", " "]
        {
            assert_eq!(parse(text), None, "{text}");
        }
        assert!(parse("").unwrap().is_empty());
        assert!(
            parse(&"::1,".repeat(NETWORKS_MAX)).is_some()
                && parse(&"::1,".repeat(NETWORKS_MAX + 1)).is_none()
        );
    }
}
