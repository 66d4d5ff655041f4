//! The locks of the crates without I/O.
//!
//! A release build uses those of `parking_lot` directly. In a [test build](mod@crate::inject), a mutex checks the lock order
//! and is a *lock point*, where the simulator can stop its thread. An [`RwLock`] is never instrumented, so it must be a leaf.

#[cfg(feature = "inject")]
mod checked;
#[cfg(feature = "inject")]
mod order;

#[cfg(feature = "inject")]
pub use checked::{MappedMutexGuard, Mutex, MutexGuard};
pub use parking_lot::RwLock;
#[cfg(not(feature = "inject"))]
pub use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

/// From now on, this thread calls `hook` before it locks a mutex while it holds none. A release build never does.
pub fn set_lock_hook(hook: Box<dyn FnMut()>) {
    #[cfg(feature = "inject")]
    checked::set_hook(hook);
    #[cfg(not(feature = "inject"))]
    drop(hook);
}
