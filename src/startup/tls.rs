//! Reads and checks certificates and private keys, and builds the configurations of `rustls` from them. See docs/tls.md.

mod identity;
mod key_pair;
mod pem;
pub mod validity;

pub use identity::{ClientCas, Identity, client_config, provider};
pub use key_pair::{KeyPair, PairError};
