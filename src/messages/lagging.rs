//! Supports the check of whether a replica still stores entries, and explains why it does not. The explanations appear
//! in the errors of calls that need that replica.

use actix::Message;

use super::admin::ShardStatus;
use crate::logic::health::Disk;
use crate::logic::ids::{NodeId, ShardId};

/// To the KV server of a leader: propose an entry that only advances the log time. An entry without a log time would
/// extend all leases, because the next leader measures idle time from the last entry.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct WriteTime;

impl ShardStatus {
    /// Whether the node has no room left on its disk.
    pub(crate) fn has_full_disk(&self) -> bool {
        self.limit.is_some_and(|limit| limit.is_of_full_disk())
    }

    /// Returns the known reason why this replica, which is on `node`, does not store entries, and the remedy.
    pub(crate) fn remedy_for_lag(&self, node: NodeId) -> String {
        if self.has_full_disk() {
            format!("the disk of {node} is full; free space there")
        } else if self.disk == Some(Disk::Stalled) {
            format!("the disk of {node} completes no writes; check that disk")
        } else {
            format!("{node} does not store the leader's entries in time; check its disk and its network")
        }
    }
}

/// Explains a failed transfer of the leadership to `node`. `replica` is the status of that node, if it has answered.
pub(crate) fn failed_transfer(shard: ShardId, node: NodeId, replica: Option<&ShardStatus>) -> String {
    let remedy = match replica {
        Some(replica) => replica.remedy_for_lag(node),
        None => format!("{node} does not answer; start it"),
    };
    format!("{node} has not become the leader of shard {}: {remedy}, or choose another node", shard.0)
}
