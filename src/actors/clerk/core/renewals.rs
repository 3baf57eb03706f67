//! Batches waiting lease renewals into a few commands, and extracts the result of each request from the replies.

use std::collections::{BTreeSet, VecDeque};

use super::{ClerkError, Outcome};
use crate::logic::kv::limits::caps;
use crate::logic::kv::op::{Command, LeaseId, OpResult, Reply};
use crate::messages::call::Renewed;
use crate::messages::client::Answer;

/// The number of leases at which a round stops taking requests.
const MAX_LEASES: usize = 16 * caps::RENEWALS;

/// The renewals of one user in one shard that are sent together.
pub(crate) struct Round {
    /// In ascending order, without duplicates.
    leases: Vec<LeaseId>,
    renewed: Renewed,
}

impl Round {
    /// Takes the oldest requests from a queue, and returns them with their round.
    pub(crate) fn take<R: AsRef<[LeaseId]>>(queue: &mut VecDeque<R>) -> (Round, Vec<R>) {
        let mut leases = BTreeSet::new();
        let mut requests = Vec::new();
        while leases.len() < MAX_LEASES
            && let Some(request) = queue.pop_front()
        {
            leases.extend(request.as_ref());
            requests.push(request);
        }
        (Round { leases: leases.into_iter().collect(), renewed: Renewed::default() }, requests)
    }

    pub(crate) fn commands(&self) -> Vec<Command> {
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
        match outcome? {
            Answer::Kv(Reply { revision: at, result: OpResult::Renewed(more) }) if more.len() == expected => {
                *revision = at.max(*revision);
                renewals.extend(more);
                Ok(())
            }
            _ => Err(ClerkError::Invalid("the server sent an unexpected response".to_owned())),
        }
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
    use crate::logic::kv::op::Renewal;

    fn leases(numbers: impl IntoIterator<Item = u64>) -> Vec<LeaseId> {
        numbers.into_iter().map(|revision| LeaseId { shard: ShardId(1), revision }).collect()
    }

    fn reply(result: OpResult) -> Outcome {
        Ok(Answer::Kv(Reply { revision: 9, result }))
    }

    #[test]
    fn requests_share_one_command_without_duplicates_and_keep_their_order() {
        let (mut round, requests) = Round::take(&mut [leases([3, 1, 3]), leases([1])].into());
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
        assert_eq!(Round::take(&mut queue).0.commands().len(), MAX_LEASES / caps::RENEWALS);
        assert_eq!(queue.len(), 36);
    }
}
