//! The logic of MapReduce: jobs, tasks and scheduling.
//!
//! A job reads records, maps each of them to key-value pairs, and reduces the values of each key to lines of output.
//! See Dean and Ghemawat, MapReduce: Simplified Data Processing on Large Clusters (OSDI 2004). Inputs are divided into
//! splits, with one map task each. Keys are distributed over partitions, with one reduce task each.
//!
//! In reading order:
//!
//! * `job`: jobs with their functions and limits; tasks and attempts. `options`: their further options.
//! * `split`: divides inputs into splits, and chooses the number of reducers.
//! * `reading`: the options of a job for its input. `text`: encodings and line ends.
//! * `python`: the options of a job in Python. `csv_split`: those of such a job that 0.8.0 has planned.
//! * `order`: the order of keys. `key_fields`: parts of keys. `partition`: distributes keys over reducers.
//! * `naming`: the compression and names of output files. `streaming`: the rules for jobs written for Hadoop.
//! * `stores`: the URLs of outputs, and the variables that configure object stores.
//! * `loser_tree`: the order of merging sorted sources.
//! * `counters`: the counters of tasks and jobs.
//! * `shipped`: the files that are shipped with a job. `uploads`: when the coordinator deletes them.
//! * `failure`: why tasks fail. `problems`: input files that were not read completely.
//! * `record`: the recorded events in the life cycle of a job. `table`: the tasks of a job, computed from its events.
//! * `report`: the messages between workers and the coordinator. `coordinator`: scheduling and failure handling.
//! * `shuffle`: how a reducer fetches its input from all workers. `extent`: where it is in their files.
//! * `carriers`: how stored jobs and reports carry the options of a job and the feature level of a worker.
//!
//! Invariants:
//! 1. Every line of input belongs to exactly one split, and every key to exactly one partition.
//! 2. Pairs are sorted by key, in the order that the job specifies. Pairs with equal keys are ordered by map task, and
//!    those of one map task keep the order in which they were emitted. So every attempt of a task produces the same
//!    bytes.
//! 3. Only the accepted attempt of a task contributes to the output and the counters.
//! 4. The state of a job is a function of its events. Every prefix of the events is an earlier state.
//!
//! This module does not read files or run functions; the rest of this crate does.

mod carriers;
pub mod coordinator;
pub mod counters;
#[doc(hidden)]
pub mod csv_split;
pub mod extent;
pub mod failure;
pub mod job;
pub mod key_fields;
pub mod loser_tree;
pub mod naming;
#[doc(hidden)]
pub mod options;
pub mod order;
pub mod partition;
pub mod problems;
#[doc(hidden)]
pub mod python;
mod reading;
pub mod record;
pub mod report;
pub mod shipped;
pub mod shuffle;
pub mod split;
#[doc(hidden)]
pub mod stores;
#[doc(hidden)]
pub mod streaming;
pub mod table;
pub mod text;
pub mod uploads;
