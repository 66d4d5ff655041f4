//! The mutex of test builds. It has the size and the interface of `parking_lot`'s, and tracks what each thread holds.

use super::order::{Lock, Order};
use std::cell::RefCell;
use std::ops::{Deref, DerefMut};

thread_local! {
    static THREAD: RefCell<Thread> = RefCell::default();
}

/// A mutex that checks the lock order and calls the [hook](super::set_lock_hook).
#[derive(Debug, Default)]
pub struct Mutex<T>(parking_lot::Mutex<T>);

/// A locked [`Mutex`].
pub type MutexGuard<'a, T> = Guard<parking_lot::MutexGuard<'a, T>>;
/// A part of a locked [`Mutex`].
pub type MappedMutexGuard<'a, T> = Guard<parking_lot::MappedMutexGuard<'a, T>>;

impl<T> Mutex<T> {
    /// An unlocked mutex.
    pub const fn new(value: T) -> Self {
        Self(parking_lot::Mutex::new(value))
    }

    /// Waits for the lock.
    ///
    /// # Panics
    /// If that breaks the lock order, and so could deadlock.
    #[inline]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        let held = Held::before_waiting(self.identity());
        Guard { inner: self.0.lock(), held }
    }

    /// Takes the lock if it is free. That cannot deadlock, so any order is allowed.
    #[inline]
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock().map(|inner| Guard { inner, held: Held::without_waiting(self.identity()) })
    }

    /// The value of a mutex that is not shared.
    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut()
    }

    /// Consumes the mutex and returns its value.
    pub fn into_inner(self) -> T {
        self.0.into_inner()
    }

    fn identity(&self) -> Lock {
        Lock { class: std::any::type_name::<T>(), address: std::ptr::from_ref(self).addr() }
    }
}

impl<T> From<T> for Mutex<T> {
    fn from(value: T) -> Self {
        Self::new(value)
    }
}

/// A guard of `parking_lot` whose lock counts as held by this thread.
#[derive(Debug)]
#[must_use]
pub struct Guard<G> {
    inner: G,
    held: Held,
}

impl<'a, T> MutexGuard<'a, T> {
    /// Unlocks, and hands the lock to a waiting thread.
    pub fn unlock_fair(guard: Self) {
        parking_lot::MutexGuard::unlock_fair(guard.inner);
    }

    /// Narrows a guard to a part of its value.
    ///
    /// # Errors
    /// The same guard, if there is no such part.
    pub fn try_map<U>(
        Self { inner, held }: Self,
        part: impl FnOnce(&mut T) -> Option<&mut U>,
    ) -> Result<MappedMutexGuard<'a, U>, Self> {
        match parking_lot::MutexGuard::try_map(inner, part) {
            Ok(inner) => Ok(Guard { inner, held }),
            Err(inner) => Err(Guard { inner, held }),
        }
    }
}

impl<G: Deref> Deref for Guard<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.inner
    }
}

impl<G: DerefMut> DerefMut for Guard<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.inner
    }
}

#[derive(Default)]
struct Thread {
    held: Vec<Lock>,
    order: Order,
    hook: Option<Box<dyn FnMut()>>,
}

/// The entry of [`Thread::held`] with this address.
#[derive(Debug)]
struct Held(usize);

impl Held {
    fn before_waiting(lock: Lock) -> Self {
        THREAD.with_borrow_mut(|Thread { held, order, hook }| {
            match hook {
                Some(hook) if held.is_empty() => hook(),
                _ => held.iter().for_each(|outer| order.check(*outer, lock)),
            }
            held.push(lock);
        });
        Self(lock.address)
    }

    fn without_waiting(lock: Lock) -> Self {
        THREAD.with_borrow_mut(|thread| thread.held.push(lock));
        Self(lock.address)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        THREAD.with_borrow_mut(|Thread { held, .. }| {
            let place = held.iter().rposition(|lock| lock.address == self.0);
            held.swap_remove(place.expect("a guard stays on its thread"));
        });
    }
}

pub(super) fn set_hook(hook: Box<dyn FnMut()>) {
    THREAD.with_borrow_mut(|thread| thread.hook = Some(hook));
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::rc::Rc;

    /// The order is global, so each test needs classes of its own.
    fn class<const N: usize>() -> Mutex<[(); N]> {
        Mutex::new([(); N])
    }

    #[test]
    #[should_panic(expected = "lock order: [(); 3] -> [(); 1] -> [(); 2] -> [(); 3]")]
    fn a_cycle_is_reported_without_a_deadlock() {
        drop((class::<1>().lock(), class::<2>().lock()));
        drop((class::<2>().lock(), class::<3>().lock()));
        drop((class::<3>().lock(), class::<1>().lock()));
    }

    #[test]
    #[should_panic(expected = "ascending")]
    fn stripes_are_locked_in_ascending_order() {
        let stripes = [class::<4>(), class()];
        drop((stripes[1].lock(), stripes[0].lock()));
    }

    #[test]
    fn only_the_outermost_lock_is_a_lock_point() {
        let (points, outer, inner) = (Rc::new(Cell::new(0)), class::<5>(), class::<6>());
        let counted = Rc::clone(&points);
        set_hook(Box::new(move || counted.set(counted.get() + 1)));
        drop((outer.lock(), inner.lock()));
        drop((inner.lock(), outer.try_lock()));
        drop((outer.try_lock(), inner.lock()));
        assert_eq!(points.get(), 2);
    }
}
