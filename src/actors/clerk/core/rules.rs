//! The rules for retries without a session.
//!
//! A change with a condition on the version of its own key invalidates this condition, so it takes effect at most
//! once, unless the key is deleted in between (a new key starts at version 1 again). A change without such a
//! condition is never retried, even if it is idempotent: the retry could overwrite a change that another client has
//! made in the meantime.

use super::ClerkError;
use crate::logic::kv::op::{Command, Compare, KvError, Op, OpResult, Relation, Target, Txn};
use crate::messages::admin::AdminRequest;
use crate::messages::call::{Action, Outcome};
use crate::messages::client::Answer;

/// Whether a request may be retried without a session although an earlier attempt may have been executed.
pub(super) fn is_retryable(action: &Action) -> bool {
    match action {
        Action::Read { .. } | Action::MapReduce(_) => true,
        Action::Admin {
            request: AdminRequest::ChangeCluster(_) | AdminRequest::ChangeCatalog { .. },
            ..
        } => true,
        Action::Admin { .. } => !action.has_effect(),
        Action::Write(Command::Do(op)) => op.is_read() || mutant!(RetriesWithoutSession),
        Action::Write(Command::Txn(txn)) => {
            txn.ops().all(Op::is_read)
                || (txn.or_else.iter().all(Op::is_read)
                    && txn.compare.iter().any(|compare| guards(compare, txn)))
        }
        // If a lease is granted twice, the unused one expires. The other commands are idempotent.
        Action::Write(
            Command::Grant { .. }
            | Command::Renew { .. }
            | Command::RenewMany { .. }
            | Command::Revoke { .. }
            | Command::Advance
            | Command::RaiseRevision { .. }
            | Command::Compact { .. }
            | Command::Load { .. }
            | Command::UseLevel { .. }
            | Command::RequireRights { .. }
            | Command::SetReadOnly { .. }
            | Command::Succession(_)
            | Command::NumberTerm { .. }
            | Command::LimitHistory { .. },
        ) => true,
        // A retry could grant it again after its end.
        Action::Write(Command::GrantWithId { .. }) => false,
        Action::Write(Command::Restricted { .. } | Command::Labeled(..) | Command::Step(_)) => false,
    }
}

/// Whether executing the transaction makes this condition false: it must compare the version of a key that exactly
/// one operation changes.
fn guards(compare: &Compare, txn: &Txn) -> bool {
    let Compare { key, target: Target::Version(version), result: Relation::Equal, range_end } = compare
    else {
        return false;
    };
    // A nested transaction or a range delete may or may not change the key.
    if txn.then.iter().any(|op| matches!(op, Op::Txn(_) | Op::DeleteRange { .. })) {
        return false;
    }
    let mut writes = txn.then.iter().filter(|op| !op.is_read() && op.key() == key);
    match (writes.next(), writes.next()) {
        // Deleting a key that must be absent does not change its version.
        (Some(Op::Delete { .. }), None) => *version > 0 && range_end.is_empty(),
        (Some(_), None) => range_end.is_empty(),
        _ => false,
    }
}

/// Converts an answer to the result for the caller. `certain`: no other attempt can have been executed, or the
/// command belongs to a session. Otherwise an earlier attempt may be the reason why the conditions do not hold.
pub(super) fn answer(action: &Action, certain: bool, answer: Answer) -> Outcome {
    let Action::Write(Command::Txn(txn)) = action else { return Ok(answer) };
    let failed = matches!(&answer, Answer::Kv(reply) if matches!(reply.result, OpResult::Txn { succeeded: false, .. }));
    if failed && !certain && !txn.then.iter().all(Op::is_read) && !mutant!(SureOfRefusals) {
        return Err(ClerkError::Maybe);
    }
    Ok(answer)
}

/// Converts a rejection to the error for the caller. `certain` is the same as for [`answer`].
pub(super) fn refusal(action: &Action, certain: bool, error: KvError) -> ClerkError {
    let is_certain = certain || !action.has_effect() || matches!(error, KvError::Malformed(_));
    if is_certain || mutant!(SureOfRefusals) { error.into() } else { ClerkError::Maybe }
}
