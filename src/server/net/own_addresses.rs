//! Source address selection for a node bound to the wildcard address, so that a reply leaves from the address that
//! received the request.
//!
//! Connected sockets and NATs accept a reply only from the address to which the request went. The kernel reports each
//! datagram's destination, and accepts a source address for sending; in between, the core carries a number for it
//! ([`OwnAddress`]). A node that listens on one address needs none of this.

use std::net::IpAddr;
use std::sync::OnceLock;
use violet_base::ids::OwnAddress;

/// The local addresses that have received requests, numbered from 1. For an address that does not fit the table, the
/// route to the client determines the reply's source.
#[derive(Debug)]
pub(crate) struct OwnAddresses([OnceLock<IpAddr>; OwnAddress::MAX as usize]);

impl Default for OwnAddresses {
    fn default() -> Self {
        Self([const { OnceLock::new() }; OwnAddress::MAX as usize])
    }
}

impl OwnAddresses {
    /// The number of an address; a new one gets the next.
    #[inline(never)]
    pub(crate) fn number_of(&self, address: IpAddr) -> OwnAddress {
        let mut places = (1..).zip(&self.0);
        let found = places.find(|(_, place)| *place.get_or_init(|| address) == address);
        found.map_or(OwnAddress::default(), |(number, _)| OwnAddress(number))
    }

    /// The address with this number.
    pub(crate) fn get(&self, number: OwnAddress) -> Option<IpAddr> {
        let place = usize::from(number.0).checked_sub(1)?;
        self.0.get(place)?.get().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_keep_their_numbers_and_what_has_no_place_has_none() {
        let own = OwnAddresses::default();
        let address = |last: u8| IpAddr::from([127, 0, 0, last]);
        for _ in 0..2 {
            for last in 1..=OwnAddress::MAX {
                assert_eq!(own.number_of(address(last)), OwnAddress(last));
            }
            assert_eq!(own.number_of(address(OwnAddress::MAX + 1)), OwnAddress::default());
        }
        assert_eq!(own.get(OwnAddress(2)), Some(address(2)));
        assert_eq!([0, OwnAddress::MAX + 1].map(|number| own.get(OwnAddress(number))), [None; 2]);
    }
}
