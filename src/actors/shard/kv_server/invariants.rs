//! What holds between two events of a KV server. Its counters decide when it refuses requests and sends batches, so a
//! counter that drifted would slowly starve the shard.

use super::KvServer;
use super::reading::ReadBatch;
use crate::logic::invariants::should_recount;

impl KvServer {
    pub(super) fn check_invariants(&self) {
        let KvServer { reads, writes, pending, .. } = self;
        assert!(
            reads.confirming <= reads.unanswered,
            "a read that waits for a barrier must count as unanswered"
        );
        assert!(
            writes.proposals.len() + writes.urgent.len() <= pending.len(),
            "each waiting command must have a caller"
        );
        assert!(
            self.leadership.leads || self.waits.is_empty(),
            "only the leader may hold reads that wait for a deletion"
        );
        if should_recount(pending.len()) {
            let waiting: usize = writes.proposals.iter().map(|proposal| proposal.command.len()).sum();
            assert_eq!(
                writes.waiting_bytes, waiting,
                "waiting_bytes must be the size of the waiting commands"
            );
            assert_eq!(
                pending.bytes(),
                pending.costs().sum::<usize>(),
                "bytes must be the size of the pending commands"
            );
        }
        if should_recount(reads.at_barrier.len() + reads.at_applier.len() + self.following.batches()) {
            self.recount_reads();
        }
    }

    fn recount_reads(&self) {
        let reads = &self.reads;
        let (asking, behind) = self.following.reads();
        let confirming = reads.at_barrier.values().map(ReadBatch::len).sum::<usize>() + asking;
        assert_eq!(
            reads.confirming, confirming,
            "confirming must count the reads that wait for a read index"
        );
        let unsent = reads.linearizable.len() + reads.leased.len() + reads.stale.len();
        let at_applier: usize = reads.at_applier.values().map(ExactSizeIterator::len).sum();
        assert_eq!(
            reads.unanswered,
            unsent + confirming + behind + at_applier,
            "each unanswered read must be in one batch"
        );
    }
}
