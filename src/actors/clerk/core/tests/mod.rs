//! Scripted tests of each rule, and random histories with a model of the server.

mod addresses;
mod leader;
mod levels;
mod model;
mod reads;
mod rig;
mod sessions;
mod silence;
mod stateless;
