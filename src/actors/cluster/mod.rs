//! The actors that make a node a member of its cluster. A node has one of each.
//!
//! * [`host`]: creates and deletes the replicas of the node. [`host_state`]: what the node knows of its cluster.
//! * [`controller`]: changes the cluster map.
//! * [`admin`]: reports the status of the node, and carries out the commands of operators.
//! * `auditor`: compares the replicas of the node with those of other nodes.

pub mod admin;
pub(crate) mod auditor;
pub mod controller;
pub mod host;
pub mod host_state;
