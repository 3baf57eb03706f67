//! Tests of the write-ahead log, on real files and on a simulated disk.

mod damage;
mod files;
mod histories;
mod model;
