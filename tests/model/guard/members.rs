//! A set of members in one byte, so that states are cheap to copy and hash.

/// A member's ID, from 0. It is also its index in every table.
pub type Id = usize;

/// The largest cluster of any search.
pub const MEMBERS_MAX: usize = 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Members(u8);

impl Members {
    pub fn of(ids: &[Id]) -> Self {
        Self::matching(|id| ids.contains(&id))
    }

    pub fn matching(is_member: impl Fn(Id) -> bool) -> Self {
        Self((0..MEMBERS_MAX).map(|id| u8::from(is_member(id)) << id).sum())
    }

    pub fn contains(self, id: Id) -> bool {
        self.0 & 1 << id != 0
    }

    pub fn set(&mut self, id: Id, is_member: bool) {
        self.0 = self.0 & !(1 << id) | u8::from(is_member) << id;
    }

    pub fn without(self, id: Id) -> Self {
        Self(self.0 & !(1 << id))
    }

    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub fn difference(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    pub fn iter(self) -> impl Iterator<Item = Id> {
        (0..MEMBERS_MAX).filter(move |id| self.contains(*id))
    }
}
