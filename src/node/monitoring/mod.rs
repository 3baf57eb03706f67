//! What operators see of a running cluster.
//!
//! * [`cluster_status`]: the status of all nodes, and the problems that follow from it.
//! * `survey`: their health and integrity. `next_step`: what to do about it.
//! * `http`: metrics, health checks and the web page.

pub(crate) mod certificates;
pub mod cluster_status;
pub(super) mod http;
pub(crate) mod next_step;
pub(crate) mod survey;
