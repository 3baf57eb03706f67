//! MapReduce functions that are compiled into your own program.
//!
//! [`function`] has the traits of mappers and reducers, and an example. [`local`] runs a job on this machine, and
//! [`node::worker`](crate::node::worker) shows how to run it on a cluster. For most jobs, `quorate::job` is simpler.

pub(crate) use quorate_mapreduce::*;
#[doc(inline)]
pub use quorate_mapreduce::{function, local, output, plan, task};
