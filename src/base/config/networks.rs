//! A list of IP networks in CIDR notation.

use super::{Limits, SettingValue};
use std::net::IpAddr;

/// The share of an address family that a network with a prefix length of 0 has.
const ALL_ADDRESSES: u64 = 1 << 32;
/// All private and loopback ranges together have a third of this, and IPv6's global unicast range has four times as much.
const VOUCHED_SHARE_MAX: u64 = ALL_ADDRESSES / 32;

/// IPv4 and IPv6 networks, each with its prefix length, or `any`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Networks {
    list: Vec<(IpAddr, u32)>,
    /// The operator admits everyone on purpose. The list is empty then, so it vouches for no source address.
    is_any: bool,
}

impl Networks {
    /// The most networks in a list. A byte can index them.
    pub const COUNT_MAX: usize = 256;

    /// A short hash that ignores the order of the networks; `None` if the list is empty.
    #[must_use]
    pub fn fingerprint(&self) -> Option<String> {
        let hashes = self
            .list
            .iter()
            .map(|(address, bits)| xxhash_rust::xxh3::xxh3_64(format!("{address}/{bits}").as_bytes()));
        hashes.reduce(u64::wrapping_add).map(|sum| format!("list {:08x}", sum as u32))
    }

    /// Whether no network is listed, so that no source is excluded.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Whether a listed source address is unlikely to be a victim's. A list that covers much of the Internet vouches for none,
    /// however it is divided into networks.
    #[must_use]
    pub fn vouches_for_sources(&self) -> bool {
        let is_narrow = |is_ipv4: bool| {
            let family = self.list.iter().filter(|(address, _)| address.is_ipv4() == is_ipv4);
            let share: u64 = family.map(|(_, prefix)| ALL_ADDRESSES.unbounded_shr(*prefix)).sum();
            share <= VOUCHED_SHARE_MAX
        };
        !self.is_empty() && is_narrow(true) && is_narrow(false)
    }

    /// Whether the operator has chosen: a list, or `any`.
    #[must_use]
    pub fn is_set(&self) -> bool {
        self.is_any || !self.is_empty()
    }

    /// The networks, each with its prefix length.
    #[must_use]
    pub fn list(&self) -> &[(IpAddr, u32)] {
        &self.list
    }

    /// Whether any network contains the address. An IPv4-mapped address counts as IPv4.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.position(address).is_some()
    }

    /// The index of the first network that contains the address.
    #[must_use]
    pub fn position(&self, address: IpAddr) -> Option<usize> {
        self.list.iter().position(|(network, prefix)| match (network, address.to_canonical()) {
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
        if text.trim() == "any" {
            return Some(Self { list: Vec::new(), is_any: true });
        }
        let entries = text.split([',', ' ', '\t', '\r', '\n']).filter(|entry| !entry.is_empty());
        let list: Vec<_> = entries.map(parse_network).collect::<Option<_>>()?;
        // Separators alone, as from unset variables in "$A,$B", must not open the node to everyone.
        (list.is_empty() == text.is_empty() && list.len() <= Self::COUNT_MAX)
            .then_some(Self { list, is_any: false })
    }

    fn allowed(_: Limits) -> String {
        format!(
            "up to {} comma-separated addresses or CIDR networks such as 10.0.0.0/8, any, or empty",
            Self::COUNT_MAX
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
            parse(&"::1,".repeat(Networks::COUNT_MAX)).is_some()
                && parse(&"::1,".repeat(Networks::COUNT_MAX + 1)).is_none()
        );
    }

    #[test]
    fn a_list_that_covers_much_of_the_internet_vouches_for_no_source() {
        let eighths = |count: u32| (0..count).map(|first| format!("{first}.0.0.0/8,")).collect::<String>();
        let private =
            "10.0.0.0/8,127.0.0.0/8,172.16.0.0/12,192.168.0.0/16,100.64.0.0/10,fc00::/7,fe80::/10,::1";
        for list in ["192.0.2.7", "2001:db8::/32", private, &eighths(8)] {
            assert!(parse(list).unwrap().vouches_for_sources(), "{list}");
        }
        let halves = ["0.0.0.0/1,128.0.0.0/1", "::/1,8000::/1", "::ffff:0.0.0.0/97"];
        for list in ["", "any", "0.0.0.0/0", "10.0.0.1,2000::/3", &eighths(9), &eighths(256)]
            .into_iter()
            .chain(halves)
        {
            assert!(!parse(list).unwrap().vouches_for_sources(), "{list}");
        }
    }

    #[test]
    fn any_stands_alone_and_lists_no_source() {
        let any = parse("any").unwrap();
        assert!(any.is_set() && any.is_empty() && !any.contains([10, 0, 0, 1].into()));
        assert!(!parse("").unwrap().is_set());
        assert_eq!([parse("any,10.0.0.1"), parse("::1,any")], [None, None]);
    }
}
