//! Tests supervision trees, with a paused clock where possible.

mod accounting;
mod addresses;
mod drains;
mod events;
mod failures;
mod hangs;
mod hook;
mod kit;
mod lifecycle;
mod load;
mod panics;
mod parity;
mod pools;
mod process;
mod readme;
mod references;
mod starts;
mod strategies;
mod support;
mod worker;
