//! Builds the status of a supervision tree for [`admin`](super::admin), which cores use and so must not import actix.

use actix_supervision::Status;

use super::admin::ActorStatus;

impl ActorStatus {
    /// Converts the status of a subtree into the form that nodes send.
    pub(crate) fn of(status: Status) -> Self {
        ActorStatus {
            name: status.name,
            state: status.state.to_string(),
            generation: status.generation,
            restarts: status.restarts,
            last_cause: status.last_exit.map(|exit| exit.to_string()),
            children: status.children.into_iter().map(ActorStatus::of).collect(),
        }
    }
}
