//! Batches waiting lease renewals into a few commands, and extracts the result of each request from the replies.

use std::collections::{BTreeSet, VecDeque};

use super::{ClerkError, Outcome};
use crate::logic::kv::limits::caps;
use crate::logic::kv::op::{Command, LeaseId, OpResult, Renewal, Reply};
use crate::messages::call::Renewed;
use crate::messages::client::Answer;

/// A round takes no further request once it has this many leases. The first limit applies to joint renewals
/// (`RenewMany`), the second to renewals with one command per lease.
const JOINT_LEASES: usize = 16 * caps::RENEWALS;
const SINGLE_LEASES: usize = 1024;

/// The renewals of one user in one shard that are sent together.
pub(crate) struct Round {
    /// In ascending order, without duplicates.
    leases: Vec<LeaseId>,
    /// Whether the round uses `RenewMany`. A cluster whose feature level lacks that command needs one command per
    /// lease.
    is_joint: bool,
    renewed: Renewed,
}

impl Round {
    /// Takes the oldest requests from a queue, and returns them with their round.
    pub(crate) fn take<R: AsRef<[LeaseId]>>(queue: &mut VecDeque<R>, is_joint: bool) -> (Round, Vec<R>) {
        let most = if is_joint { JOINT_LEASES } else { SINGLE_LEASES };
        let mut leases = BTreeSet::new();
        let mut requests = Vec::new();
        while leases.len() < most
            && let Some(request) = queue.pop_front()
        {
            leases.extend(request.as_ref());
            requests.push(request);
        }
        (Round { leases: leases.into_iter().collect(), is_joint, renewed: Renewed::default() }, requests)
    }

    pub(crate) fn commands(&self) -> Vec<Command> {
        if !self.is_joint {
            return self.leases.iter().map(|lease| Command::Renew { lease: *lease }).collect();
        }
        self.leases
            .chunks(caps::RENEWALS)
            .map(|leases| Command::RenewMany { leases: leases.to_vec() })
            .collect()
    }

    /// Records the outcome of the next command.
    ///
    /// # Errors
    /// If the command has failed for a reason that does not concern one lease.
    pub(crate) fn record(&mut self, outcome: Outcome) -> Result<(), ClerkError> {
        let Renewed { revision, renewals } = &mut self.renewed;
        let expected = (self.leases.len() - renewals.len()).min(caps::RENEWALS);
        if let Ok(Answer::Kv(reply)) = &outcome {
            *revision = reply.revision.max(*revision);
        }
        match (outcome, self.is_joint) {
            (Ok(Answer::Kv(Reply { result: OpResult::Renewed(more), .. })), true)
                if more.len() == expected =>
            {
                renewals.extend(more);
            }
            (Ok(Answer::Kv(Reply { result: OpResult::Lease { ttl_ms, .. }, .. })), false) => {
                renewals.push(Renewal::TtlMs(ttl_ms));
            }
            (Err(ClerkError::LeaseExpired), false) => renewals.push(Renewal::Expired),
            (Err(ClerkError::PermissionDenied(text)), false) => renewals.push(Renewal::Denied(text)),
            (Err(error), _) => return Err(error),
            (Ok(_), _) => {
                return Err(ClerkError::Invalid("the server sent an unexpected response".to_owned()));
            }
        }
        Ok(())
    }

    /// Returns the results for a request of the round, after all commands have succeeded.
    pub(crate) fn results(&self, request: &[LeaseId]) -> Renewed {
        let position = |lease| self.leases.binary_search(lease).expect("the request is part of the round");
        let renewals = request.iter().map(|lease| self.renewed.renewals[position(lease)].clone());
        Renewed { revision: self.renewed.revision, renewals: renewals.collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::ids::ShardId;

    fn leases(numbers: impl IntoIterator<Item = u64>) -> Vec<LeaseId> {
        numbers.into_iter().map(|revision| LeaseId { shard: ShardId(1), revision }).collect()
    }

    fn reply(result: OpResult) -> Outcome {
        Ok(Answer::Kv(Reply { revision: 9, result }))
    }

    #[test]
    fn requests_share_one_command_without_duplicates_and_keep_their_order() {
        let (mut round, requests) = Round::take(&mut [leases([3, 1, 3]), leases([1])].into(), true);
        assert_eq!(round.commands(), [Command::RenewMany { leases: leases([1, 3]) }]);
        assert!(
            round.record(reply(OpResult::Renewed(vec![Renewal::Expired]))).is_err(),
            "a result is missing"
        );
        assert_eq!(round.record(reply(OpResult::Renewed(vec![Renewal::Expired, Renewal::TtlMs(5)]))), Ok(()));
        let renewals = vec![Renewal::TtlMs(5), Renewal::Expired, Renewal::TtlMs(5)];
        assert_eq!(round.results(&requests[0]), Renewed { revision: 9, renewals });
    }

    #[test]
    fn rounds_and_commands_are_bounded() {
        let mut queue = (0..100).map(|block| leases(block * 1024..(block + 1) * 1024)).collect();
        assert_eq!(Round::take(&mut queue, true).0.commands().len(), JOINT_LEASES / caps::RENEWALS);
        assert_eq!(Round::take(&mut queue, false).0.commands().len(), SINGLE_LEASES);
        assert_eq!(queue.len(), 35);
    }

    #[test]
    fn the_error_of_a_single_renewal_concerns_only_its_lease() {
        let (mut round, requests) = Round::take(&mut [leases([1, 2])].into(), false);
        assert_eq!(round.record(Err(ClerkError::Maybe)), Err(ClerkError::Maybe));
        assert_eq!(round.record(Err(ClerkError::LeaseExpired)), Ok(()));
        assert_eq!(round.record(Err(ClerkError::PermissionDenied("why".into()))), Ok(()));
        assert_eq!(round.results(&requests[0]).renewals, [Renewal::Expired, Renewal::Denied("why".into())]);
    }
}
