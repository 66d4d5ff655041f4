//! Random numbers from the operating system.

use rand::TryRng;
use rand::rngs::SysRng;
use violet_base::peer::bulk::NONCE_BYTES;

/// A random nonce for a handshake. `None` if the system's generator fails, which fails the connection.
pub(crate) fn new_nonce() -> Option<[u8; NONCE_BYTES]> {
    let mut nonce = [0; NONCE_BYTES];
    SysRng.try_fill_bytes(&mut nonce).ok()?;
    Some(nonce)
}
