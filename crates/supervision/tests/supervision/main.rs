//! Tests supervision trees, with a paused clock where possible.

mod addresses;
mod events;
mod failures;
mod hangs;
mod hook;
mod kit;
mod lifecycle;
mod panics;
mod process;
mod readme;
mod strategies;
mod support;
mod worker;
