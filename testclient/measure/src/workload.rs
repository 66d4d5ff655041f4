//! Workloads: the operations, keys and values of a load, and the verification of its replies.
//!
//! Specifications ([`Mix`], [`KeyOrder`], [`ValueBytes`], [`Route`]) are short texts, the same on the command line and
//! in plan files. [`Keys`] is a set of numbered keys with their possible versions ([`ledger`]), and generates requests
//! and verifies replies for the load engine ([`keys`]).

pub mod dataset;
pub mod items;
mod keys;
pub mod ledger;
mod mix;
mod order;
mod sizes;

pub use items::{Items, name_suffix};
pub use keys::{Keys, THREADS_MAX, Target};
pub use ledger::{Fault, Faults};
pub use mix::{Mix, OperationKind, Route};
#[cfg(target_os = "linux")]
pub(crate) use order::Draw;
pub use order::KeyOrder;
pub use sizes::ValueBytes;

/// Lets serde read and write a type as the text that it parses and displays.
macro_rules! as_text {
    ($name:ty) => {
        impl TryFrom<String> for $name {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.to_string()
            }
        }
    };
}
pub(crate) use as_text;
