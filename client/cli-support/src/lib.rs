//! Command-line support shared by Violet's programs: printing that survives write errors, signal
//! dispositions, ephemeral port checks, text decoding and one-line usage errors.

pub mod aslr;
pub mod child;
pub mod directory;
#[cfg(feature = "cli")]
pub mod json;
pub mod machine;
#[cfg(feature = "cli")]
pub mod manual;
pub mod ports;
mod print;
pub mod process;
pub mod release;
pub mod signals;
pub mod text;
#[cfg(feature = "cli")]
pub mod usage;
pub mod words;
