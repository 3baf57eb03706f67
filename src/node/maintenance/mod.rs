//! The tools that keep the data of a cluster safe: backup and restore, the import and the takeover from etcd, the
//! export for etcd, the check of a data directory, and recovery, also by etcd's `--force-new-cluster`. `load` has
//! what restores and imports share, and `plan` decides whether their data fits. `migration` converts the data
//! directories of the first release. `salvage` saves what is readable in damaged directories. `undo` takes
//! changes back, from the history or from a backup; `spool` keeps its lists out of memory. `archive` saves every
//! change between backups, and reads the state of any time.

pub(crate) mod archive;
pub mod backup;
pub mod check;
pub(crate) mod export;
pub(crate) mod force;
pub mod import;
pub(crate) mod load;
pub(crate) mod migration;
pub(crate) mod plan;
pub mod recover;
mod revisions;
pub(crate) mod salvage;
pub(crate) mod spool;
pub(crate) mod takeover;
pub(crate) mod undo;
