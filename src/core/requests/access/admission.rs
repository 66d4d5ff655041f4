//! The one decision about a client: what its source address and its credential permit.
//!
//! Each entry point proves a [`Credential`] in its own way. Invariant: only [`Admission::admit`] makes a [`Permission`] that allows
//! anything, and the protocols run only [`Permitted`] operations.

use crate::requests::op::Op;
use std::net::IpAddr;
use violet_base::config::{Config, Networks};
use violet_wire::Refusal;

/// What a client has proved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credential {
    /// No key, on the service port.
    NoKey,
    /// The key in `read-only-key-file`. For each role, the key in the corresponding `accepted-` setting counts too.
    ReadOnlyKey,
    /// The key in `backup-key-file`.
    BackupKey,
    /// The key in `client-key-file`.
    ClientKey,
    /// The key in `cluster-key-file`.
    ClusterKey,
    /// On the memcached port, nothing but the certificate that its TLS handshake may require.
    NoLogin,
    /// A password in `memcached-read-only-auth-file`.
    ReadOnlyLogin,
    /// A password in `memcached-auth-file`.
    Login,
}

/// What a client may do. The default is nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Permission(u8);

const READ: u8 = 1;
const WRITE: u8 = 2;
const COPY: u8 = 4;
const OPERATE: u8 = 8;

/// Operations that their client may run.
pub(crate) struct Permitted<'a, 'b>(&'a [Op<'b>]);

/// The settings that decide what a client may do: the address allow-list, and whether a key or a login is required.
#[derive(Debug)]
pub struct Admission {
    allowed: Networks,
    requires_key: bool,
    requires_login: bool,
}

impl Admission {
    pub(super) fn new(config: &Config, requires_key: bool) -> Self {
        Self {
            allowed: config.allow_clients.clone(),
            requires_key,
            requires_login: config.memcached_auth_file.is_some(),
        }
    }

    /// What a client with this credential may do.
    ///
    /// # Errors
    /// Why it may do nothing.
    pub fn admit(&self, source: IpAddr, credential: Credential) -> Result<Permission, Refusal> {
        Ok(Permission(match credential {
            Credential::ClusterKey => READ | WRITE | COPY | OPERATE,
            _ if !self.allows(source) => return Err(Refusal::SourceNotAllowed),
            Credential::NoKey if self.requires_key => return Err(Refusal::ClientKeyRequired),
            Credential::NoLogin if self.requires_login => return Err(Refusal::ClientKeyRequired),
            Credential::NoKey | Credential::ClientKey | Credential::NoLogin | Credential::Login => {
                READ | WRITE
            }
            Credential::ReadOnlyKey | Credential::ReadOnlyLogin => READ,
            Credential::BackupKey => READ | COPY,
        }))
    }

    /// Whether a client at this address can get in without the cluster key.
    #[must_use]
    pub fn allows(&self, source: IpAddr) -> bool {
        self.allowed.is_empty() || self.allowed.contains(source)
    }

    /// Whether native clients must prove a key.
    #[must_use]
    pub fn requires_key(&self) -> bool {
        self.requires_key
    }
}

impl Permission {
    #[inline]
    pub(crate) fn may_read(self) -> bool {
        self.0 & READ != 0
    }

    #[inline]
    pub(crate) fn may_write(self) -> bool {
        self.0 & WRITE != 0
    }

    /// Whether the client may read whole partitions, for a dump or a snapshot.
    #[must_use]
    pub fn may_copy(self) -> bool {
        self.0 & COPY != 0
    }

    /// Whether the client may do all that a member may.
    #[must_use]
    pub fn may_operate(self) -> bool {
        self.0 & OPERATE != 0
    }

    /// Whether the client may run a read or, if `mutates`, a write.
    #[inline]
    pub(crate) fn allows(self, mutates: bool) -> bool {
        self.may_write() || (self.may_read() && !mutates)
    }

    /// Wraps the operations as [`Permitted`] if the client may run them all.
    #[inline(always)]
    pub(crate) fn permit<'a, 'b>(self, ops: &'a [Op<'b>]) -> Option<Permitted<'a, 'b>> {
        (self.may_write() || ops.iter().all(|op| self.allows(op.client.mutates))).then_some(Permitted(ops))
    }
}

impl<'a, 'b> Permitted<'a, 'b> {
    #[inline(always)]
    pub(crate) fn ops(self) -> &'a [Op<'b>] {
        self.0
    }
}
