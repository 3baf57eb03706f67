//! The tools that protect, move and repair the data of a cluster: backup and restore, migration
//! to and from etcd, the check and salvage of data directories, and recovery from a lost majority.
//!
//! Begin with `backup`. Restores and imports share `load`, which fills an empty shard. `archive` saves every change
//! between backups, and `undo` reverts selected changes in a running cluster. `store` keeps the files of both.

pub(crate) mod archive;
pub mod backup;
pub mod check;
pub(crate) mod export;
pub(crate) mod force;
pub mod import;
pub(crate) mod load;
pub(crate) mod origin;
pub(crate) mod plan;
pub(crate) mod publish;
pub mod recover;
mod revisions;
pub(crate) mod salvage;
pub(crate) mod spool;
pub(crate) mod store;
pub mod takeover;
pub(crate) mod undo;
