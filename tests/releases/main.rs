//! Holds the present program to what its releases have written and offered. See "Keep releases working" in
//! docs/testing.md.

#[path = "../common/mod.rs"]
mod common;

mod archive;
mod first_protocol;
mod old_data;
mod old_protocol;
