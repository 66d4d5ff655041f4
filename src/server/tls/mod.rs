//! TLS for the memcached and admin ports, by `rustls`. See docs/tls.md.

mod failure;
mod identity;
mod session;
pub mod validity;

pub(crate) use failure::Failure;
pub(crate) use identity::{Identity, IdentityError, client_config};
pub(crate) use session::{Session, starts_handshake};
