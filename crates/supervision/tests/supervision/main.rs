//! Tests supervision trees, with a paused clock where possible.

mod addresses;
mod events;
mod failures;
mod hangs;
mod hook;
mod kit;
mod lifecycle;
mod load;
mod panics;
mod pools;
mod process;
mod readme;
mod references;
mod starts;
mod strategies;
mod support;
mod worker;
