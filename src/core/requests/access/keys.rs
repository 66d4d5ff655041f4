//! The keys that a node accepts from clients, and how often each was used.

use super::Credential;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use violet_wire::AccessKey;
use violet_wire::encryption::KeyKind;

/// The accepted access keys: the current key of each role, and a second during a rotation.
#[derive(Debug)]
pub struct AccessKeys(Vec<Arc<AcceptedKey>>);

#[derive(Debug)]
pub(crate) struct AcceptedKey {
    pub(crate) key: AccessKey,
    pub(crate) credential: Credential,
    role: &'static str,
    requests: AtomicU64,
}

impl AccessKeys {
    /// Collects the keys of each role. If `client` is empty, clients need no key.
    #[must_use]
    pub fn new(
        client: &[AccessKey],
        read_only: &[AccessKey],
        backup: &[AccessKey],
        cluster: &[AccessKey],
    ) -> Self {
        let roles = [
            (client, Credential::ClientKey, "client"),
            (read_only, Credential::ReadOnlyKey, "read-only"),
            (backup, Credential::BackupKey, "backup"),
            (cluster, Credential::ClusterKey, "cluster"),
        ];
        let keys = roles.into_iter().flat_map(|(keys, credential, role)| {
            keys.iter().map(move |key| {
                Arc::new(AcceptedKey { key: key.clone(), credential, role, requests: 0.into() })
            })
        });
        Self(keys.collect())
    }

    pub(super) fn all(&self) -> &[Arc<AcceptedKey>] {
        &self.0
    }

    /// The keys of a kind, each with its index in [`Self::all`].
    pub(super) fn of_kind(&self, kind: KeyKind) -> impl Iterator<Item = (u8, &AcceptedKey)> {
        let keys = (0..).zip(self.0.iter().map(Arc::as_ref));
        keys.filter(move |(_, key)| (key.credential == Credential::ClusterKey) == (kind == KeyKind::Cluster))
    }

    /// Each key's role, ID and request count, for the statistics.
    pub(super) fn usage(&self) -> Vec<violet_stats::AccessKeyUsage> {
        let report = |key: &Arc<AcceptedKey>| {
            let id = format!("{:08x}", u64::from_be_bytes(key.key.id()) >> u32::BITS);
            violet_stats::AccessKeyUsage {
                id,
                requests: key.requests.load(Ordering::Relaxed),
                role: key.role.into(),
            }
        };
        self.0.iter().map(report).collect()
    }
}

impl AcceptedKey {
    /// Counts a datagram or a streamed request that it has authenticated, and returns what that proves.
    pub(crate) fn on_request(&self) -> Credential {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.credential
    }
}
