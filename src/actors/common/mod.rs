//! What the actors of all other modules use.
//!
//! * [`caller`]: incoming requests, and the obligation to answer them.
//! * [`listener`]: accepted connections.
//! * [`store`]: access to the node's own store.
//! * [`background`]: threads for blocking work.
//! * [`clock`]: the time source. `ticks`: timers that repeat. [`timings`]: latencies.

pub mod background;
pub mod caller;
pub mod clock;
pub mod listener;
pub mod store;
pub(crate) mod ticks;
pub mod timings;
