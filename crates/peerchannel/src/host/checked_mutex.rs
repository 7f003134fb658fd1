//! An error-checking mutex, which refuses a lock that could deadlock.
//!
//! The application's filters run under the core's lock. A filter that calls back into its mesh would wait for
//! that lock forever, and so could filters of several meshes that call into each other's.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::ptr;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The address of a mutex, which cannot move while it is locked.
type Id = usize;

thread_local! {
    /// The mutex that this thread locked last, among those that it holds.
    static INNERMOST: Cell<Option<Id>> = const { Cell::new(None) };
    /// Whether [`NESTINGS`] may have an edge from a mutex that this thread holds.
    static HAS_NESTED: Cell<bool> = const { Cell::new(false) };
}

/// The wait-for graph. Only a thread that holds one mutex and asks for another touches it.
static NESTINGS: Mutex<Vec<Nesting>> = Mutex::new(Vec::new());

/// The holder of `outer` may wait for `inner`, until it unlocks `outer`. These edges never form a cycle.
#[derive(PartialEq)]
struct Nesting {
    outer: Id,
    inner: Id,
}

/// A mutex that detects recursive and cyclic locking, and ignores poisoning. A thread must unlock several of
/// them in the reverse order of locking.
pub(crate) struct CheckedMutex<T> {
    value: Mutex<T>,
}

/// The lock on a [`CheckedMutex`].
pub(crate) struct Guard<'a, T> {
    value: MutexGuard<'a, T>,
    outer: Option<Id>,
}

impl<T> CheckedMutex<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self { value: Mutex::new(value) }
    }

    /// Waits for the lock.
    ///
    /// # Panics
    /// Unless the mutex [admits](Self::admit_caller) the caller. In a filter, the panic is contained and
    /// reported like any other.
    pub(crate) fn lock(&self) -> Guard<'_, T> {
        assert!(self.admit_caller(), "a filter cannot call into this mesh without a deadlock: use a task");
        let value = self.value.lock().unwrap_or_else(PoisonError::into_inner);
        Guard { value, outer: INNERMOST.replace(Some(self.id())) }
    }

    /// Returns whether the calling thread can lock this mutex without a deadlock. If so, that remains true
    /// for as long as the thread keeps the locks that it has now.
    pub(crate) fn admit_caller(&self) -> bool {
        INNERMOST.get().is_none_or(|outer| Nesting { outer, inner: self.id() }.add())
    }

    fn id(&self) -> Id {
        ptr::from_ref(self).addr()
    }
}

impl Nesting {
    /// Adds this edge to the graph. Returns false instead if it would close a cycle.
    fn add(self) -> bool {
        let mut nestings = nestings();
        if leads_to(&nestings, self.inner, self.outer) {
            return false;
        }
        if !nestings.contains(&self) {
            nestings.push(self);
        }
        HAS_NESTED.set(true);
        true
    }
}

fn nestings() -> MutexGuard<'static, Vec<Nesting>> {
    NESTINGS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn leads_to(nestings: &[Nesting], from: Id, to: Id) -> bool {
    from == to || nestings.iter().any(|edge| edge.outer == from && leads_to(nestings, edge.inner, to))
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
        let unlocked = INNERMOST.replace(self.outer);
        if HAS_NESTED.get() {
            nestings().retain(|edge| Some(edge.outer) != unlocked);
            HAS_NESTED.set(self.outer.is_some());
        }
    }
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
        assert!(!mutex.admit_caller());
        thread::scope(|scope| assert!(scope.spawn(|| mutex.admit_caller()).join().unwrap()));
        *guard = 2;
        drop(guard);
        assert_eq!(*mutex.lock(), 2);
    }

    #[test]
    fn cycle_is_refused_only_while_its_locks_are_held() {
        let [first, second, third] = &[(); 3].map(CheckedMutex::new);
        let third_admits_first = || {
            let ask = || {
                let _third = third.lock();
                first.admit_caller()
            };
            thread::scope(|scope| scope.spawn(ask).join().unwrap())
        };
        let outer = first.lock();
        let inner = second.lock();
        assert!(!first.admit_caller() && third.admit_caller());
        assert!(!third_admits_first());
        drop(inner);
        assert!(third_admits_first());
        drop(outer);
        let _second = second.lock();
        assert!(first.admit_caller());
    }
}
