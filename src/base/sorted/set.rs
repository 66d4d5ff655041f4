//! An ordered set in a vector.

use serde::{Deserialize, Deserializer, Serialize};
use std::ops::{Bound, Range, RangeBounds};
use std::{fmt, slice, vec};

/// A small ordered set. Its methods behave like those of `BTreeSet`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(transparent)]
pub struct VecSet<T>(pub(super) Vec<T>);

#[expect(missing_docs, reason = "see BTreeSet")]
impl<T> VecSet<T> {
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> slice::Iter<'_, T> {
        self.0.iter()
    }

    pub fn first(&self) -> Option<&T> {
        self.0.first()
    }

    pub fn last(&self) -> Option<&T> {
        self.0.last()
    }

    pub fn clear(&mut self) {
        *self = Self::new();
    }

    pub fn retain(&mut self, keep: impl FnMut(&T) -> bool) {
        self.0.retain(keep);
    }

    pub fn extract_if(&mut self, mut is_chosen: impl FnMut(&T) -> bool) -> impl Iterator<Item = T> {
        self.0.extract_if(.., move |element| is_chosen(element))
    }
}

#[expect(missing_docs, reason = "see BTreeSet")]
impl<T: Ord> VecSet<T> {
    pub fn contains(&self, element: &T) -> bool {
        self.search(element).is_ok()
    }

    #[inline(never)]
    pub fn insert(&mut self, element: T) -> bool {
        let Err(index) = self.search(&element) else { return false };
        self.0.insert(index, element);
        true
    }

    pub fn remove(&mut self, element: &T) -> bool {
        self.take(element).is_some()
    }

    #[inline(never)]
    pub fn take(&mut self, element: &T) -> Option<T> {
        self.search(element).ok().map(|index| self.0.remove(index))
    }

    pub fn range(&self, range: impl RangeBounds<T>) -> slice::Iter<'_, T> {
        self.0[self.indices(range.start_bound(), range.end_bound())].iter()
    }

    pub fn difference<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a T> + Clone {
        self.iter().filter(|element| !other.contains(element))
    }

    pub fn union<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a T> {
        let (mut own, mut others) = (self.iter().peekable(), other.difference(self).peekable());
        std::iter::from_fn(move || {
            own.next_if(|it| others.peek().is_none_or(|next| it < next)).or_else(|| others.next())
        })
    }

    pub fn is_disjoint(&self, other: &Self) -> bool {
        !self.iter().any(|element| other.contains(element))
    }

    /// The index of `element`, or else the index at which it belongs. Appending needs only one comparison.
    #[inline(never)]
    pub(super) fn search(&self, element: &T) -> Result<usize, usize> {
        if self.last().is_none_or(|last| last < element) {
            Err(self.len())
        } else {
            self.0.binary_search(element)
        }
    }

    pub(super) fn indices(&self, start: Bound<&T>, end: Bound<&T>) -> Range<usize> {
        let before = |element| self.search(element).unwrap_or_else(|index| index);
        let after = |element| self.search(element).map_or_else(|index| index, |index| index + 1);
        let start = match start {
            Bound::Included(element) => before(element),
            Bound::Excluded(element) => after(element),
            Bound::Unbounded => 0,
        };
        match end {
            Bound::Included(element) => start..after(element),
            Bound::Excluded(element) => start..before(element),
            Bound::Unbounded => start..self.len(),
        }
    }
}

impl<T> Default for VecSet<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: fmt::Debug> fmt::Debug for VecSet<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_set().entries(self).finish()
    }
}

impl<T: Ord> Extend<T> for VecSet<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, elements: I) {
        for element in elements {
            self.insert(element);
        }
    }
}

impl<'a, T: Ord + Copy> Extend<&'a T> for VecSet<T> {
    fn extend<I: IntoIterator<Item = &'a T>>(&mut self, elements: I) {
        self.extend(elements.into_iter().copied());
    }
}

impl<T: Ord> FromIterator<T> for VecSet<T> {
    fn from_iter<I: IntoIterator<Item = T>>(elements: I) -> Self {
        let mut set = Self::new();
        set.extend(elements);
        set
    }
}

impl<T: Ord, const N: usize> From<[T; N]> for VecSet<T> {
    fn from(elements: [T; N]) -> Self {
        Self::from_iter(elements)
    }
}

impl<T> IntoIterator for VecSet<T> {
    type Item = T;
    type IntoIter = vec::IntoIter<T>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<'a, T> IntoIterator for &'a VecSet<T> {
    type Item = &'a T;
    type IntoIter = slice::Iter<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'de, T: Ord + Deserialize<'de>> Deserialize<'de> for VecSet<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::deserialize(deserializer).map(Self::from_iter)
    }
}
