//! Notices that the shard was restored, which changes the `cluster_id` in headers.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::timeout;

use super::Gateway;
use crate::logic::kv::op::{Op, OpResult, Reply, Revision};
use crate::messages::call::Action;
use crate::messages::client::{Answer, Consistency};

/// The growth of the revision that triggers a check. A restore raises the revision to the current time in microseconds,
/// which is a larger jump.
const CHECK_EVERY: Revision = 1 << 16;

/// The time limit of a check, which is reached if there is no leader. The call is then answered with the old cluster
/// ID.
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Restores {
    /// The attempt ID of the last restore; 0 if there was none.
    last: AtomicU64,
    /// The revision at which `last` was read; 0 before the first check.
    checked: AtomicU64,
}

impl Restores {
    pub(super) fn last(&self) -> u64 {
        self.last.load(Ordering::Relaxed)
    }

    /// Whether the shard may have been restored since the last check, given that it has this revision.
    pub(super) fn is_due(&self, revision: Revision) -> bool {
        let checked = self.checked.load(Ordering::Acquire);
        checked == 0 || revision >= checked + CHECK_EVERY
    }
}

impl Gateway {
    /// Looks up the last restore as of revision `least` or later, and records that revision for headers.
    pub(super) async fn check_restores(&self, least: Revision) {
        let check = async {
            let local = (Consistency::Stale, Some(self.spec.router.me().node));
            for (consistency, node) in [local, (Consistency::Linearizable, None)] {
                let answer =
                    self.own().call(Action::Read { op: Op::LoadStatus, consistency, wait_ms: 0, node }).await;
                if let Ok(Answer::Kv(Reply { revision, result: OpResult::LoadStatus(status) })) = answer
                    && revision >= least.max(self.restores.checked.load(Ordering::Acquire))
                {
                    self.restores
                        .last
                        .store(if status.backup == 0 { 0 } else { status.attempt }, Ordering::Relaxed);
                    self.restores.checked.fetch_max(revision, Ordering::Release);
                    self.note_status(revision, &status);
                    return;
                }
            }
        };
        let _ = timeout(TIMEOUT, check).await;
    }
}
