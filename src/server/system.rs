//! What the operating system gives this process: time, CPU, memory, file descriptors and the page cache.

pub(crate) mod cgroup;
pub(crate) mod clock;
pub(crate) mod descriptors;
pub(crate) mod page_cache;
pub(crate) mod time_slice;
