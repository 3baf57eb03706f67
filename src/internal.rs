//! The inner layers, for Quorate's own tests, benchmarks, fuzz targets and program.
//!
//! Nothing here is promised: any release may change it.

/// Re-exports the public items of modules that are private to this crate.
macro_rules! modules {
    ($parent:path: $($name:ident),+) => {$(
        #[doc = concat!("The items of `", stringify!($parent), "::", stringify!($name), "`.")]
        pub mod $name {
            use $parent as parent;
            pub use parent::$name::*;
        }
    )+};
}

modules!(crate: actors, messages);
#[cfg(feature = "cli")]
modules!(crate: cli);
#[cfg(feature = "server")]
modules!(crate: launcher, maintenance);

#[cfg(feature = "server")]
#[doc(no_inline)]
pub use {quorate_mapreduce as mapreduce, quorate_storage as storage};

/// The pure state machines.
pub mod logic {
    #[cfg(feature = "server")]
    #[doc(no_inline)]
    pub use quorate_etcd::logic as etcd;
    #[doc(no_inline)]
    pub use {quorate_logic::*, quorate_mapreduce::logic as mapreduce};
}

/// Connections, and a node's side of them.
pub mod net {
    modules!(crate::net: codec, connection, faults, handshake, link, listener, log_limiter, opening, outbound);
    modules!(crate::net::server: fuzz, router, serve);
}

/// The parts of a node.
#[cfg(feature = "server")]
pub mod node {
    modules!(crate::node: security);
    modules!(crate::node::platform: environment, identity);
    modules!(crate::node::process: run);
}

/// The frames and connections of remote actors.
pub mod remote {
    modules!(crate::remote: frame, tls, wire);
}

/// The simulation of clusters, and its scenarios.
#[cfg(feature = "simulation")]
pub mod sim {
    pub use crate::sim::cluster::{Cluster, ClusterOptions};
    pub use crate::sim::coverage::Coverage;
    pub use crate::sim::faults::{Fault, Faults};
    pub use crate::sim::members::scripts::MemberScript;
    pub use crate::sim::nemesis::Nemesis;
    pub use crate::sim::run::{Outcome, RunPlan, run};
    pub use crate::sim::scenario::Scenario;
    pub use crate::sim::simulate;
    pub use crate::sim::watch::{Violation, Watch};

    modules!(crate::sim: chain, cluster, disk, etcd, handlers, invariants, machine, messaging, panics, process);
    modules!(crate::sim: shard_view, timeline, trace, watch, watch_delay, workload);
}
