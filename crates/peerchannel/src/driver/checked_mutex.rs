//! An error-checking mutex, which knows the thread that holds it.
//!
//! The application's filters run under the core's lock. A filter that calls back into its mesh would wait for
//! that lock forever.

use std::ops::{Deref, DerefMut};
use std::ptr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The value of `holder` while the mutex is unlocked. No thread has this token.
const UNLOCKED: usize = 0;

/// A mutex that detects recursive locking, and ignores poisoning.
pub(super) struct CheckedMutex<T> {
    value: Mutex<T>,
    // Relaxed ordering suffices: a thread only compares this with its own token, which no other thread writes.
    holder: AtomicUsize,
}

/// The lock on a [`CheckedMutex`].
pub(super) struct Guard<'a, T> {
    value: MutexGuard<'a, T>,
    holder: &'a AtomicUsize,
}

impl<T> CheckedMutex<T> {
    pub(super) const fn new(value: T) -> Self {
        Self { value: Mutex::new(value), holder: AtomicUsize::new(UNLOCKED) }
    }

    /// Waits for the lock.
    ///
    /// # Panics
    /// If the calling thread holds it already. In a filter, the panic is contained and reported like any other.
    pub(super) fn lock(&self) -> Guard<'_, T> {
        assert!(!self.is_locked_by_caller(), "a filter cannot call into its own mesh: do that in a task");
        let value = self.value.lock().unwrap_or_else(PoisonError::into_inner);
        self.holder.store(thread_token(), Ordering::Relaxed);
        Guard { value, holder: &self.holder }
    }

    pub(super) fn is_locked_by_caller(&self) -> bool {
        self.holder.load(Ordering::Relaxed) == thread_token()
    }
}

impl<T> Deref for Guard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for Guard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

impl<T> Drop for Guard<'_, T> {
    fn drop(&mut self) {
        self.holder.store(UNLOCKED, Ordering::Relaxed);
    }
}

/// Returns a number that no other running thread has. Unlike a `ThreadId`, it fits into an atomic.
fn thread_token() -> usize {
    thread_local!(static TOKEN: u8 = const { 0 });
    TOKEN.with(|token| ptr::from_ref(token).addr())
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;
    use std::thread;

    use super::*;

    #[test]
    fn recursive_lock_panics_and_leaves_the_mutex_usable() {
        let mutex = CheckedMutex::new(1);
        let mut guard = mutex.lock();
        assert!(catch_unwind(|| drop(mutex.lock())).is_err());
        assert!(mutex.is_locked_by_caller());
        thread::scope(|scope| assert!(!scope.spawn(|| mutex.is_locked_by_caller()).join().unwrap()));
        *guard = 2;
        drop(guard);
        assert_eq!(*mutex.lock(), 2);
    }
}
