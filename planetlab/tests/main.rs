//! Black-box tests of `violet-testbed`, as one program.

mod emulate;
mod hosts;
mod import;
mod interrupted;
#[path = "../../tests/ports/mod.rs"]
mod ports;
