//! When the actors check their costly invariants.
//!
//! The actors of a replica and the clerk call `check_invariants` after events. Checks that take constant time run in
//! every build. The others recount a table, so they run only with debug assertions, as in the tests.

/// The largest table that is recounted after each event. Without a limit, the time of a test with 100,000 requests in
/// flight would grow with the square of that number.
const MAX_RECOUNTED: usize = 128;

/// Whether to recount a table with this number of entries.
pub fn should_recount(entries: usize) -> bool {
    cfg!(debug_assertions) && entries <= MAX_RECOUNTED
}
