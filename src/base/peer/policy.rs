//! Decides which members get encrypted traffic.
//!
//! Invariant: with `send` and `require` the answer is always yes, whatever was received.

use super::ENCRYPTION_SINCE;
use crate::config::PeerEncryption;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The `peer-encryption` setting, and whether another member is known to require encryption. All clones share that flag.
#[derive(Clone, Debug)]
pub struct EncryptionPolicy {
    mode: PeerEncryption,
    is_required_elsewhere: Arc<AtomicBool>,
}

impl EncryptionPolicy {
    pub(super) fn new(mode: PeerEncryption) -> Self {
        Self { mode, is_required_elsewhere: Arc::default() }
    }

    /// The setting.
    #[must_use]
    #[inline]
    pub fn mode(&self) -> PeerEncryption {
        self.mode
    }

    /// Whether it never sends plaintext, so that older releases cannot be members.
    #[must_use]
    pub fn always_encrypts(&self) -> bool {
        matches!(self.mode, PeerEncryption::Send | PeerEncryption::Require)
    }

    /// Whether to encrypt for a member with this newest frame version; 0 = unknown.
    #[must_use]
    #[inline]
    pub fn encrypts_for(&self, newest: u8) -> bool {
        match self.mode {
            PeerEncryption::Accept => false,
            PeerEncryption::Auto if newest == 0 => self.is_required_elsewhere.load(Ordering::Relaxed),
            PeerEncryption::Auto => ENCRYPTION_SINCE <= newest,
            PeerEncryption::Send | PeerEncryption::Require => true,
        }
    }

    /// Records that a member requires encryption. Unknown members then support it too, and may accept nothing else.
    pub fn note_required(&self) {
        self.is_required_elsewhere.store(true, Ordering::Relaxed);
    }
}
