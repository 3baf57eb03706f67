//! What operators see of a running cluster.
//!
//! Start with [`cluster_status`], which collects the status of all nodes and derives the cluster's problems from it.
//! `survey` adds the health and integrity of the nodes, and `next_step` advises the operator what to do.

pub(crate) mod archives;
pub(crate) mod certificates;
pub mod cluster_status;
pub(crate) mod next_step;
pub(crate) mod survey;
pub(crate) mod top;
pub(crate) mod upgrade;
