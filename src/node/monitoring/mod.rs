//! What operators see of a running cluster.
//!
//! * [`cluster_status`]: the status of all nodes, and the problems that follow from it.
//! * `survey`: their health and integrity. `next_step`: what to do about it.
//! * `top`: what the clients of all nodes do and hold. `upgrade`: whether the nodes can go back to an earlier
//!   release. `archives`: whether they are up to date.

pub(crate) mod archives;
pub(crate) mod certificates;
pub mod cluster_status;
pub(crate) mod next_step;
pub(crate) mod survey;
pub(crate) mod top;
pub(crate) mod upgrade;
