//! A stable sort of which only an insertion sort is compiled for each caller.

use std::cmp::Ordering;

/// Slices up to this length are sorted by insertion, which does not allocate. It exceeds any list of replicas.
pub(super) const INSERTION_MAX: usize = 16;

/// Stable sorts for slices that are short or rarely sorted. On long ones, the standard sorts are several times faster.
pub trait CompactSort<T> {
    /// Like `sort_by`.
    fn compact_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like `sort_by_key`.
    fn compact_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.compact_sort_by(|left, right| key(left).cmp(&key(right)));
    }

    /// Like `sort`.
    fn compact_sort(&mut self)
    where
        T: Ord,
    {
        self.compact_sort_by(T::cmp);
    }
}

impl<T> CompactSort<T> for [T] {
    fn compact_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        if INSERTION_MAX < self.len() {
            for (left, right) in
                sorting_swaps(self.len(), &mut |left, right| compare(&self[left], &self[right]))
            {
                self.swap(left, right);
            }
            return;
        }
        for mut index in 1..self.len() {
            while 0 < index && compare(&self[index], &self[index - 1]).is_lt() {
                self.swap(index, index - 1);
                index -= 1;
            }
        }
    }
}

/// The swaps that sort `length` elements, which `compare` knows by their indices. There are fewer than `length`.
fn sorting_swaps(length: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<(usize, usize)> {
    let mut sources: Vec<usize> = (0..length).collect();
    sources.sort_by(|left, right| compare(*left, *right));
    let mut destinations = vec![0; length];
    for (destination, source) in sources.into_iter().enumerate() {
        destinations[source] = destination;
    }
    let mut swaps = Vec::new();
    for index in 0..length {
        while destinations[index] != index {
            let destination = destinations[index];
            destinations.swap(index, destination);
            swaps.push((index, destination));
        }
    }
    swaps
}
