//! Tests that what earlier releases offered still works.

#[path = "../common/mod.rs"]
mod common;

mod old_commands;
mod old_settings;
