//! Pure state machines: they make decisions without I/O.
//!
//! This module only re-exports them. Most are in the crate [`quorate_logic`], whose documentation gives the reading
//! order and the rules for all. The state machines of the etcd port are in `quorate-etcd`, and the MapReduce
//! coordinator is in `quorate-mapreduce`.

pub(crate) use actix_supervision::restart;
#[cfg(feature = "server")]
pub(crate) use quorate_etcd::logic as etcd;
pub(crate) use quorate_logic::{
    access, capacity, clerk_error, clients, cluster, comparison, divergence, features, founding, health, hex,
    integrity, invariants, is_default, leadership, messagepack, notation, raft, requests, terminal,
    until_multiple, watch, watermark,
};
#[doc(no_inline)]
pub use quorate_logic::{ids, kv, verify};

/// The description of a MapReduce job.
pub mod mapreduce {
    #[doc(inline)]
    pub use quorate_mapreduce::logic::job;
    pub(crate) use quorate_mapreduce::logic::*;
    #[doc(no_inline)]
    pub use quorate_mapreduce::logic::{
        coordinator::JobStatus, key_fields::KeyField, naming::Codec, order::KeyOrder, partition::Partitioner,
        partition::Partitioning, problems::FileProblems, record::JobId, record::WorkerId,
        shipped::ShippedFiles, split::FileRange, split::Split, text::Encoding,
    };
}
