//! Tests of the write-ahead log, on real files and on a simulated disk.

mod files;
mod histories;
mod model;
