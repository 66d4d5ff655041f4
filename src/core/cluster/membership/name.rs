//! A SWIM identity and its wire encoding. The generation's top bits flag an optional site and an optional ID.
//!
//! Invariant: an identity without a site, whose ID derives from its address, keeps its original encoding. Early 0.1.0
//! cannot decode one with another ID.

use foca::Identity;
use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::net::SocketAddr;
use violet_base::ids::{Generation, MemberId, Site};

/// Flags in the encoded generation. Generations are milliseconds since the epoch, so none has these bits.
const HAS_SITE: u64 = 1 << 63;
const HAS_ID: u64 = 1 << 62;
const FLAGS: u64 = HAS_SITE | HAS_ID;

/// A member as gossip names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name {
    /// Its stable ID.
    pub id: MemberId,
    /// Its advertised address.
    pub address: SocketAddr,
    /// Raised by every start and rejoin.
    pub generation: Generation,
    /// Its failure domain.
    pub site: Site,
}

impl Name {
    /// A member without a site, whose ID derives from its address.
    #[must_use]
    pub fn at(address: SocketAddr, generation: Generation) -> Self {
        Self { id: MemberId::of(address), address, generation, site: Site::default() }
    }

    /// Whether the ID does not derive from the address.
    #[must_use]
    pub fn has_own_id(&self) -> bool {
        self.id != MemberId::of(self.address)
    }
}

impl Identity for Name {
    type Addr = MemberId;

    fn renew(&self) -> Option<Self> {
        Some(Self { generation: self.generation + 1, ..*self })
    }

    fn addr(&self) -> MemberId {
        self.id
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        (adversary.generation, adversary.address) < (self.generation, self.address)
    }
}

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (has_site, has_id) = (!self.site.is_none(), self.has_own_id());
        let mut tuple = serializer.serialize_tuple(2 + usize::from(has_site) + usize::from(has_id))?;
        tuple.serialize_element(&self.address)?;
        let flags = if has_site { HAS_SITE } else { 0 } | if has_id { HAS_ID } else { 0 };
        tuple.serialize_element(&(self.generation & !FLAGS | flags))?;
        if has_site {
            tuple.serialize_element(self.site.as_str())?;
        }
        if has_id {
            tuple.serialize_element(&self.id.0.to_le_bytes())?;
        }
        tuple.end()
    }
}

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(4, Parts)
    }
}

struct Parts;

impl<'de> Visitor<'de> for Parts {
    type Value = Name;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an address, a generation, an optional site and an optional ID")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Name, A::Error> {
        let missing = || Error::custom("incomplete member name");
        let address = parts.next_element()?.ok_or_else(missing)?;
        let generation: u64 = parts.next_element()?.ok_or_else(missing)?;
        let mut name = Name::at(address, generation & !FLAGS);
        if generation & HAS_SITE != 0 {
            let text: &str = parts.next_element()?.ok_or_else(missing)?;
            let site = Site::parse(text).filter(|site| !site.is_none());
            name.site = site.ok_or_else(|| Error::custom("invalid site name"))?;
        }
        if generation & HAS_ID != 0 {
            name.id = MemberId(u64::from_le_bytes(parts.next_element()?.ok_or_else(missing)?));
        }
        Ok(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_combination_of_site_and_id_round_trips() {
        let plain = Name::at(([10, 0, 0, 1], 7).into(), 1_790_000_000_000);
        let (id, site) = (MemberId(9), Site::parse("eu").expect("a site"));
        for name in [plain, Name { id, ..plain }, Name { site, ..plain }, Name { id, site, ..plain }] {
            let bytes = postcard::to_extend(&name, Vec::new()).expect("it fits");
            assert_eq!(postcard::take_from_bytes(&bytes), Ok((name, &[][..])));
            assert!(postcard::from_bytes::<Name>(&bytes[..bytes.len() - 1]).is_err());
        }
    }
}
