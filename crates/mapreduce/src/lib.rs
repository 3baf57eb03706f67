//! The MapReduce engine: runs map and reduce tasks on blocking threads, within a memory budget.
//!
//! ```text
//! run_map     split ─▶ records ─▶ mapper ─▶ collector ─▶ sorter, aggregator ─▶ combiner
//!                   ─▶ partitioned file
//! run_reduce  one source for each map output ─▶ merge ─▶ groups ─▶ reducer
//!                   ─▶ file ─▶ output directory
//! ```
//!
//! In reading order:
//!
//! * [`plan`], [`input`]: find the input files and objects of a job and cut them into splits.
//!   `table` reads CSV files, and cuts them between their rows.
//! * [`job_files`]: the files of a job, and the working directories of its commands. `archive` unpacks archives.
//!   `workspace`: the working directories of isolated jobs.
//! * [`task`]: the environment and the result of a task. [`map`] and [`reduce`] run one.
//! * [`function`]: the traits of mappers and reducers, and the table that finds them by name. [`builtin`] contains
//!   those that come with Quorate. `hadoop_classes`: those that come with Hadoop. `stream` runs shell commands.
//!   `python`: the runner of jobs in Python, and the objects that it exchanges with the engine.
//! * `line_reader`, `decompress`, `codec_blocks`: read the lines of a split. [`cat`] reads those of whole inputs.
//! * `sink`: receives the pairs that a function emits. `collector`: those of a mapper. `sorter` and `aggregator` buffer
//!   them, `combine` combines them, and `external_sort` sorts the result.
//! * [`run_file`], `block`: the file format of sorted pairs.
//! * `merge`, `groups`: merge sorted sources and group the pairs by key.
//! * [`output`]: the output directory. `part_writer`: writes one file in it. [`checksum`]: computes its checksum.
//!   `encoder`: compresses it. `csv_output`: makes one table of CSV files.
//! * [`shared_output`]: an output directory that all workers of a cluster share. `bucket_output`: an output in an
//!   object store.
//! * `scratch`: private directories for temporary files. `disk_reserve`: the space that jobs leave to a store.
//! * [`local`], `task_pool`: run a whole job on this machine. [`generate`]: test input.
//!
//! Invariants:
//!
//! * A task always produces the same bytes if its functions are deterministic.
//! * Incomplete output is never visible: files are synced, then renamed, and `_SUCCESS` is written last.
//! * Memory is bounded by [`task::Env::memory_bytes`] plus one record. The number of values of a key is not limited.
//! * Every block from disk or another node has a checksum, which is verified before the block is parsed.
//! * A task that fails or is cancelled leaves no processes, and no files except in its scratch directory.
//!
//! Scheduling (which task runs where, how often, and whose output counts) is in [`logic::coordinator`].
//! This crate uses neither actors nor the network: remote data is fetched into a file first.

// Only the engine uses some parts of `logic`.
#![cfg_attr(not(feature = "engine"), allow(dead_code))]

#[macro_use(mutant)]
extern crate quorate_logic;

#[cfg(feature = "engine")]
mod engine;
pub mod logic;

#[cfg(feature = "engine")]
pub use self::engine::{
    Guarded, archive, bucket_output, builtin, cat, checksum, csv_output, disk_reserve, encoder, function,
    generate, hadoop_classes, input, job_files, local, map, output, plan, python, reduce, run_file, scratch,
    shared_output, task, workspace,
};
