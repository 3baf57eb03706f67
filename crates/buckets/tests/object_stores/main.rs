//! The client, against a model of the stores. `tests/buckets` has the tests with real servers.

mod copies;
mod requests;
mod server;
mod uploads;
