//! Support for the invariant checks that debug builds run after every call.

/// How much of the invariants to check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    /// What takes at most a look at each link.
    Quick,
    /// Also what takes a pass over a table.
    Full,
}

/// Stops a debug build if something that peers can grow has outgrown its limit.
pub(crate) fn check_bound(what: &str, size: usize, max: usize) {
    debug_assert!(size <= max, "{what}: {size} of at most {max}");
}
