//! The actors that make a node a member of its cluster. A node has one of each.
//!
//! Start with [`controller`], which changes the cluster map, and [`host`], which creates and deletes the node's
//! replicas accordingly. The other actors report the node's status, carry out operators' commands, and compare the
//! node's replicas with those of other nodes.

pub mod admin;
pub(crate) mod auditor;
pub mod controller;
pub mod host;
pub mod host_state;
