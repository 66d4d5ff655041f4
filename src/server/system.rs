//! What the operating system gives this process: time, CPU, memory, file descriptors, the page cache and random numbers.

pub(crate) mod cgroup;
pub(crate) mod clock;
pub(crate) mod descriptors;
pub(crate) mod page_cache;
pub(crate) mod random;
pub(crate) mod time_slice;
