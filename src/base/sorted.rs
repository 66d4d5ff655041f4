//! Ordered collections and a sort that generate little machine code.
//!
//! The standard B-trees and sorts are compiled again for each element type and comparison, which dominates the build
//! of a crate that has hundreds of them. [`VecMap`] and [`VecSet`] iterate, print and serialize as the B-trees do.
//!
//! Inserting or removing an element moves all later ones. So use them only for members, for sets of partition numbers,
//! and for tables of partitions that are built in order. Wherever clients or data decide the size, use a B-tree.
//!
//! `litemap` and `sorted_vector_map` do not serve this purpose, because they instantiate a sort for each type.

mod map;
mod set;
mod sort;
#[cfg(test)]
mod tests;

pub use map::{Entry, VecMap};
pub use set::VecSet;
pub use sort::CompactSort;
