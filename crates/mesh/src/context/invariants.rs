//! Support for the invariant checks that debug builds run after every call.

/// The thoroughness of an invariant check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    /// Checks that take at most one pass over the links.
    Quick,
    /// Runs the quick checks, and also those that scan a whole table.
    Full,
}

/// Asserts in debug builds that `size` is at most `max`. Used for collections that peers can make grow.
pub(crate) fn check_bound(what: &str, size: usize, max: usize) {
    debug_assert!(size <= max, "{what}: {size} of at most {max}");
}
