//! Refuses calls to a store that is read-only or replaced. Without an explicit error, etcd clients would only time out
//! or hang.

use super::{CallContext, Gateway};
use crate::logic::etcd::status::{Code, Status};
use crate::logic::kv::StoreMode;
use crate::logic::kv::op::{Command, Op, OpResult};

const READ_ONLY: Status =
    Status::fixed(Code::Unavailable, "the cluster is read-only; `quorate read-only off` ends that");

impl Gateway {
    /// Fails if another cluster has replaced the store. The code is not `Unavailable`, after which clients would
    /// silently reconnect.
    pub(super) fn check_not_replaced(&self) -> Result<(), Status> {
        match self.spec.router.context.modes.successor(self.spec.keys.shard) {
            Some(successor) => Err(Status::new(Code::FailedPrecondition, successor.refusal().to_string())),
            None => Ok(()),
        }
    }

    /// Returns the mode of the store as the leader knows it.
    pub(super) async fn current_mode(&self) -> Result<StoreMode, Status> {
        // A store answers this even during a restore.
        match self.own().read(Op::LoadStatus).await?.result {
            OpResult::LoadStatus(status) => Ok(StoreMode::new(status.read_only, status.successor)),
            _ => Err(Status::UNEXPECTED),
        }
    }
}

impl CallContext<'_> {
    /// Refuses a command at once, instead of repeating it until the timeout, if the store is read-only.
    pub(super) async fn check_writable(self, command: &Command) -> Result<(), Status> {
        let is_held_back =
            |mode: StoreMode| mode == StoreMode::ReadOnly && mode.check(command, |_| false).is_err();
        // Confirm with the leader, because this node may not know yet that read-only mode has ended.
        if is_held_back(self.gateway.spec.router.context.modes.store_mode(self.keys.shard))
            && is_held_back(Box::pin(self.gateway.current_mode()).await?)
        {
            return Err(READ_ONLY);
        }
        Ok(())
    }
}
