//! What the operating system gives this process: time, memory, file descriptors and the page cache.

pub(crate) mod cgroup;
pub(crate) mod clock;
pub(crate) mod descriptors;
pub(crate) mod page_cache;
