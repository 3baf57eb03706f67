//! Tests supervision trees with a paused clock.

mod hook;
mod lifecycle;
mod panics;
mod strategies;
mod support;
