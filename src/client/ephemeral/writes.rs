//! Keeps the ephemeral keys of a client ephemeral when it changes them with ordinary calls.
//!
//! A put without a lifetime gets the lease of the key. An increment or an append would create a key that has just
//! expired without a lease, and it would outlive its process. So such an operation becomes a nested transaction: put
//! the key back if it is missing, make the change, and read the value with which the key returns the next time. Nested
//! conditions see the keys as they were before the whole command, so the earlier operations of the command must be
//! taken into account here.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::own_key::{Intent, MAX_NEW_LEASES, OwnKey, changes_no_key};
use crate::client::{Client, unexpected_response, without_position};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Command, Compare, LeaseId, Lifetime, Op, OpResult, Reply, Target, Txn};
use crate::logic::kv::quoted;

/// The ephemeral keys of a client. If it has put one several times, the last one counts.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct OwnKeys(Mutex<BTreeMap<Bytes, Vec<Arc<OwnKey>>>>);

/// Dropping it removes a key from the list.
#[derive(Debug)]
pub(super) struct Registration(Arc<OwnKeys>, Arc<OwnKey>);

impl Drop for Registration {
    fn drop(&mut self) {
        let Registration(keys, own) = self;
        let mut keys = keys.0.lock();
        let same = keys.get_mut(&own.key).expect("the key is registered");
        same.retain(|other| !Arc::ptr_eq(other, own));
        if same.is_empty() {
            keys.remove(&own.key);
        }
    }
}

impl OwnKeys {
    pub(super) fn register(self: &Arc<Self>, own: &Arc<OwnKey>) -> Registration {
        self.0.lock().entry(own.key.clone()).or_default().push(own.clone());
        Registration(self.clone(), own.clone())
    }

    /// Returns the ephemeral keys that a command updates.
    fn updated_by(&self, command: &Command) -> BTreeMap<Bytes, Arc<OwnKey>> {
        let find = |op: &Op| Some((op.key().clone(), self.0.lock().get(op.key())?.last()?.clone()));
        command.ops().filter(|op| is_update(op) || is_plain_put(op)).filter_map(find).collect()
    }
}

/// Whether an operation changes a key without replacing or deleting it.
fn is_update(op: &Op) -> bool {
    matches!(op, Op::Append { .. } | Op::Incr { .. } | Op::SetValue { .. } | Op::SetLifetime { .. })
}

fn is_plain_put(op: &Op) -> bool {
    matches!(op, Op::Put { lifetime: Lifetime::Forever, .. })
}

/// Returns the update that an operation makes. That includes a transaction that either creates a key or updates it.
fn update_in(op: &Op) -> Option<&Op> {
    let Op::Txn(txn) = op else { return is_update(op).then_some(op) };
    match (&txn.then[..], &txn.or_else[..]) {
        ([Op::Put { key, .. }], [update]) if is_update(update) && update.key() == key => {
            txn.compare.iter().all(|compare| *compare == Compare::version(key.clone(), 0)).then_some(update)
        }
        _ => None,
    }
}

impl Client {
    /// Makes this client treat the ephemeral keys of other clients of the same cluster and user as its own.
    #[doc(hidden)]
    pub fn sharing_own_keys(self, keys: Arc<OwnKeys>) -> Client {
        Client { own_keys: Some(keys), ..self }
    }

    /// Like [`write_fenced`](Self::write_fenced), but keeps the ephemeral keys of this client ephemeral.
    pub(in crate::client) async fn change(&self, command: Command) -> Result<Reply, ClerkError> {
        let keys = self.own_keys.as_ref().map(|keys| keys.updated_by(&command)).unwrap_or_default();
        if keys.is_empty() {
            return self.write_fenced(command).await;
        }
        // Boxed, so that the futures of all other writes stay small.
        Box::pin(self.change_own_keys(command, keys)).await
    }

    async fn change_own_keys(
        &self,
        command: Command,
        keys: BTreeMap<Bytes, Arc<OwnKey>>,
    ) -> Result<Reply, ClerkError> {
        for own in keys.values() {
            own.grant_first_lease(self).await?;
        }
        let mut new_leases = 0;
        loop {
            let keys = keys.iter().map(|(key, own)| (key.clone(), (own.clone(), own.lease()))).collect();
            let attempt = Attempt { client: self, keys };
            match attempt.send(&command).await {
                Err(error) if cause(&error) == &ClerkError::LeaseExpired && new_leases < MAX_NEW_LEASES => {}
                outcome => return outcome,
            }
            new_leases += 1;
            for (own, lease) in attempt.keys.into_values() {
                // The error does not say which lease has expired.
                match self.renew_lease(lease).await {
                    Err(ClerkError::LeaseExpired) => own.replace_lease(self, lease).await?,
                    renewed => renewed.map(drop).map_err(changes_no_key)?,
                }
            }
        }
    }
}

fn cause(error: &ClerkError) -> &ClerkError {
    if let ClerkError::Operation { error, .. } = error { cause(error) } else { error }
}

/// One attempt to send a command, with the lease that each key has at its start.
struct Attempt<'a> {
    client: &'a Client,
    keys: BTreeMap<Bytes, (Arc<OwnKey>, LeaseId)>,
}

impl Attempt<'_> {
    async fn send(&self, command: &Command) -> Result<Reply, ClerkError> {
        let mut intents = Vec::new();
        let wrapped = match command {
            Command::Do(op) => Command::Do(self.wrap(op, &[], &mut intents)),
            Command::Txn(txn) => Command::Txn(self.wrap_all(txn, &[], &mut intents)),
            _ => unreachable!("only these commands have operations"),
        };
        let outcome = self.client.write_fenced(wrapped).await;
        intents.into_iter().for_each(|intent| intent.end(&outcome));
        let Reply { revision, result } = outcome.map_err(|error| match (command, error) {
            (Command::Txn(_) | Command::Do(Op::Txn(_)), ClerkError::Operation { position, error }) => {
                ClerkError::Operation { position, error: Box::new(cause(&error).clone()) }
            }
            (_, error) => without_position(without_position(error)),
        })?;
        let result = match command {
            Command::Do(op) => self.unwrap(op, result),
            command => command.txn().and_then(|txn| self.unwrap_all(txn, result)),
        };
        Ok(Reply { revision, result: result.ok_or_else(unexpected_response)? })
    }

    fn wrap_all<'a>(&self, txn: &'a Txn, earlier: &[&'a Op], intents: &mut Vec<Intent>) -> Txn {
        let [or_else, then] = [&txn.or_else, &txn.then].map(|ops| {
            let mut earlier = earlier.to_vec();
            let mut wrapped = Vec::new();
            for op in ops {
                wrapped.push(self.wrap(op, &earlier, intents));
                match update_in(op).unwrap_or(op) {
                    Op::Txn(nested) => earlier.extend(nested.ops()),
                    op => earlier.push(op),
                }
            }
            wrapped
        });
        Txn { compare: txn.compare.clone(), then, or_else }
    }

    fn wrap<'a>(&self, op: &'a Op, earlier: &[&'a Op], intents: &mut Vec<Intent>) -> Op {
        if let Op::Put { key, value, lifetime: Lifetime::Forever } = op
            && let Some((own, lease)) = self.keys.get(key)
        {
            intents.push(Intent::new(own, value.clone()));
            let then = vec![own.put_op(value.clone(), *lease), Op::Get { key: key.clone() }];
            return Op::Txn(Box::new(Txn { then, ..Txn::default() }));
        }
        let Some((update, (own, lease))) = update_in(op).and_then(|it| Some((it, self.keys.get(it.key())?)))
        else {
            let Op::Txn(txn) = op else { return op.clone() };
            return Op::Txn(Box::new(self.wrap_all(txn, earlier, intents)));
        };
        let value = if let Op::SetValue { value, .. } = update {
            intents.push(Intent::new(own, value.clone()));
            value.clone()
        } else {
            own.value()
        };
        let keep = Op::SetLifetime { key: own.key.clone(), lifetime: Lifetime::Lease(*lease) };
        let get = Op::Get { key: own.key.clone() };
        let if_missing = |op| own.choose(Target::Version(0), op, None);
        let writes: Vec<_> = earlier.iter().filter(|op| writes_key(op, &own.key)).collect();
        // A read fills a position that is not needed.
        let (before, after) = match writes.iter().rfind(|op| !is_update(op)) {
            Some(Op::Put { .. }) => (get.clone(), get.clone()),
            Some(_) => (get.clone(), keep.clone()),
            None if writes.is_empty() => (if_missing(own.put_op(value, *lease)), get.clone()),
            None => (get.clone(), if_missing(keep.clone())),
        };
        let change = if let Op::SetLifetime { .. } = update {
            let unless_ours = own.choose(Target::Lease(Some(*lease)), keep.clone(), Some(update.clone()));
            own.choose(Target::Version(0), keep, Some(unless_ours))
        } else {
            update.clone()
        };
        let mut then = vec![before, change, after, get];
        then.dedup();
        Op::Txn(Box::new(Txn { then, ..Txn::default() }))
    }

    fn unwrap_all(&self, txn: &Txn, result: OpResult) -> Option<OpResult> {
        let OpResult::Txn { succeeded, results } = result else { return None };
        let ops = if succeeded { &txn.then } else { &txn.or_else };
        let results =
            ops.iter().zip(results).map(|(op, result)| self.unwrap(op, result)).collect::<Option<_>>()?;
        Some(OpResult::Txn { succeeded, results })
    }

    /// Returns the result that the caller expects for its operation.
    fn unwrap(&self, op: &Op, result: OpResult) -> Option<OpResult> {
        if let Some((own, lease)) = self.keys.get(op.key()).filter(|_| is_plain_put(op)) {
            let OpResult::Txn { results, .. } = result else { return None };
            let [version, OpResult::Record(Some(record))] = &results[..] else { return None };
            own.learn(record, *lease);
            return Some(version.clone());
        }
        let Some((own, lease)) = update_in(op).and_then(|update| self.keys.get(update.key())) else {
            return if let Op::Txn(txn) = op { self.unwrap_all(txn, result) } else { Some(result) };
        };
        let OpResult::Txn { results, .. } = result else { return None };
        let [before, changed, .., read] = &results[..] else { return None };
        if let OpResult::Txn { succeeded: true, .. } = before {
            own.report_return(self.client);
        }
        if let OpResult::Record(Some(record)) = read {
            own.learn(record, *lease);
        }
        let mut changed = changed;
        // Only the change of a lifetime is nested.
        while let OpResult::Txn { succeeded, results } = changed {
            if *succeeded {
                self.client.warn(format!(
                    "{} stays ephemeral; only a put with a time to live ends that",
                    quoted(&own.key)
                ));
            }
            changed = results.first()?;
        }
        let changed = changed.clone();
        Some(if let Op::Txn(_) = op {
            OpResult::Txn { succeeded: false, results: vec![changed] }
        } else {
            changed
        })
    }
}

fn writes_key(op: &Op, key: &Bytes) -> bool {
    let covers = |(start, end): (&Bytes, &Bytes)| start <= key && (end.is_empty() || key < end);
    !op.is_read() && op.bounds().map_or_else(|| op.key() == key, covers)
}
