//! Decides whether a key may be set back to an earlier state. `quorate undo` and the web page share these rules.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::logic::kv::is_managed;
use crate::logic::kv::lock_keys::LockKey;
use crate::logic::kv::op::{Label, Lifetime, Record};

/// What reverting does to a key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Action {
    /// Writes this value. The TTL counts from the time at which the earlier state was read.
    Restore {
        value: Bytes,
        ttl_ms: Option<u64>,
    },
    Delete,
    Keep(Kept),
}

/// Why a key stays as it is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Kept {
    /// The key's last change is not selected, and has this label.
    ChangedLater(Option<Label>),
    /// Like `ChangedLater`, but that change has already restored the wanted state, as an earlier undo would.
    Restored(Option<Label>),
    /// The key is absent, but changes after its deletion are missing, so it may have been created and deleted again.
    Unproven,
    /// The key differs from the backup, and overwriting is not enabled.
    Differs,
    /// The key already has the wanted state.
    Same,
    /// The key has expired, or would have by now.
    Expired,
    /// The key has or had a lease, as the keys of locks do.
    Leased,
    /// The key belongs to a replicated state machine or an actor.
    Managed,
    /// The key records the runs of a periodic job. An earlier state would make the job run again.
    Once,
}

impl Action {
    /// Returns the action that turns the `present` record of a key into the `wanted` one.
    pub(crate) fn between(key: &[u8], present: Option<&Record>, wanted: Option<&Record>) -> Action {
        if is_managed(key) {
            return Action::Keep(Kept::Managed);
        }
        if present.into_iter().chain(wanted).any(|record| matches!(record.lifetime, Lifetime::Lease(_))) {
            return Action::Keep(Kept::Leased);
        }
        // A missing success record may be restored, because that can only prevent its job from running twice.
        if present.and_then(LockKey::of).is_some() || wanted.and_then(LockKey::of) == Some(LockKey::Attempt) {
            return Action::Keep(Kept::Once);
        }
        let ttl_of =
            |record: &Record| if let Lifetime::Ttl(ttl_ms) = record.lifetime { Some(ttl_ms) } else { None };
        let is_expired = wanted.and_then(ttl_of) == Some(0);
        match (present, wanted.filter(|_| !is_expired)) {
            (None, None) if is_expired => Action::Keep(Kept::Expired),
            (None, None) => Action::Keep(Kept::Same),
            (Some(_), None) => Action::Delete,
            (Some(present), Some(wanted))
                if (&present.value, present.lifetime) == (&wanted.value, wanted.lifetime) =>
            {
                Action::Keep(Kept::Same)
            }
            (_, Some(wanted)) => Action::Restore { value: wanted.value.clone(), ttl_ms: ttl_of(wanted) },
        }
    }
}
