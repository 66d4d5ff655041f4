//! What the request path knows of the cluster's founding. The controller decides it; see "Founding" in docs/internals/items.md.

use super::RequestContext;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

/// Whether the cluster was founded with items (record format 2), and what follows for this process.
#[derive(Debug, Default)]
pub(crate) struct Founding {
    /// See [`RequestContext::is_founded_with_items`].
    pub(crate) is_with_items: AtomicBool,
    /// Item commands are allowed before record format 2 is activated.
    pub(crate) offers_items: AtomicBool,
    /// This node has refused an older cluster before it could know whether its own is activated.
    pub(crate) presumes_items: AtomicBool,
}

impl RequestContext {
    /// Whether this release or a later one founded the cluster, without `format=1`. An activation does not change that, but a merge
    /// with an older cluster does.
    #[must_use]
    pub fn is_founded_with_items(&self) -> bool {
        self.founding.is_with_items.load(SeqCst)
    }

    /// Whether to refuse a merge with an older cluster, because it would activate record format 2 there although no
    /// setting asks for that.
    pub(crate) fn refuses_older_clusters(&self) -> bool {
        (self.is_activated() || self.founding.presumes_items.load(SeqCst)) && self.protects_older_clusters()
    }

    /// Whether this node refuses merges with older clusters once record format 2 is activated.
    pub(crate) fn protects_older_clusters(&self) -> bool {
        self.is_founded_with_items() && !self.settings.starts_with_items && !self.settings.activates
    }
}
