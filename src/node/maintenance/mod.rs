//! The tools that keep the data of a cluster safe: backup and restore, the import and the takeover from etcd, the
//! check of a data directory, and recovery.

pub mod backup;
pub mod check;
pub mod import;
pub mod recover;
pub(crate) mod takeover;
