//! The last value of an ephemeral key, and the task that keeps its lease and puts the key back.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join3;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::client::kv::found;
use crate::client::{Client, Keeper, unexpected_response, without_position};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Compare, LeaseId, Lifetime, Op, Record, Revision, Target, Txn};
use crate::logic::kv::quoted;
use crate::net::wait::wait_until;

/// A change gives up if this many new leases have expired before it could use them.
pub(super) const MAX_NEW_LEASES: usize = 3;
/// The pause after a postponed start has failed.
const START_DELAY: Duration = Duration::from_secs(1);

type Outcome = Result<(), ClerkError>;

#[derive(Debug)]
pub(super) struct OwnKey {
    pub key: Bytes,
    keeper: Keeper,
    is_exclusive: bool,
    state: Mutex<State>,
    tenure: Mutex<Tenure>,
    tenure_changed: Notify,
}

#[derive(Debug)]
struct State {
    /// The value to write when the key is put back.
    value: Bytes,
    /// The lease and the revision of the newest value that was seen. Replies can overtake each other.
    seen: Option<(LeaseId, Revision)>,
}

impl State {
    /// Returns the revision of the newest value that was seen under this lease.
    fn modified(&self, lease: LeaseId) -> Option<Revision> {
        self.seen.filter(|seen| seen.0 == lease).map(|seen| seen.1)
    }
}

/// Whether this client has owned the key without interruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tenure {
    Starting,
    /// The first put has failed in an outage, and is repeated in the background.
    Postponed,
    Held,
    Lost,
    Deleted,
}

impl Tenure {
    fn has_begun(self) -> bool {
        !matches!(self, Tenure::Starting | Tenure::Postponed)
    }
}

/// A guard for a write in progress. If the outcome stays unknown or the call is cancelled, the new value becomes the
/// one to put back, because it may already have replaced the old value.
pub(super) struct Intent(Option<(Arc<OwnKey>, Bytes)>);

impl Intent {
    pub fn new(own: &Arc<OwnKey>, value: Bytes) -> Intent {
        Intent(Some((own.clone(), value)))
    }

    pub fn end<T>(mut self, outcome: &Result<T, ClerkError>) {
        if !outcome.as_ref().is_err_and(ClerkError::is_maybe) {
            self.0 = None;
        }
    }
}

impl Drop for Intent {
    fn drop(&mut self) {
        if let Some((own, value)) = self.0.take() {
            own.state.lock().value = value;
        }
    }
}

impl OwnKey {
    pub fn new(key: Bytes, value: Bytes, keeper: Keeper, is_exclusive: bool) -> OwnKey {
        let state = Mutex::new(State { value, seen: None });
        OwnKey {
            key,
            keeper,
            is_exclusive,
            state,
            tenure: Mutex::new(Tenure::Starting),
            tenure_changed: Notify::new(),
        }
    }

    pub fn lease(&self) -> LeaseId {
        self.keeper.lease().id
    }

    /// Puts the key for the first time.
    pub async fn start(self: &Arc<Self>, client: &Client) -> Outcome {
        self.put(client, self.value()).await?;
        // After a slow start, the key would count as lost at once, so renew the lease. If that fails, the key may
        // really be lost.
        if self.keeper.time_left().is_none() {
            let _ = self.keeper.renew(client).await;
        }
        self.set_tenure(Tenure::Held);
        Ok(())
    }

    /// Leaves the first put to the task that keeps the key.
    pub fn postpone(&self, client: &Client, error: &ClerkError) {
        client.warn(format!(
            "the ephemeral key {} will be put when the cluster answers: {error}",
            quoted(&self.key)
        ));
        self.set_tenure(Tenure::Postponed);
    }

    async fn start_if_postponed(self: &Arc<Self>, client: &Client) {
        self.wait_until(|tenure| tenure != Tenure::Starting).await;
        let mut is_failing = false;
        while *self.tenure.lock() == Tenure::Postponed {
            // The value may change during the wait for the lease.
            let started = async {
                self.grant_first_lease(client).await?;
                self.start(client).await
            };
            if let Err(error) = started.await {
                if !std::mem::replace(&mut is_failing, true) {
                    client.warn(format!("cannot put the ephemeral key {}: {error}", quoted(&self.key)));
                }
                tokio::time::sleep(START_DELAY).await;
            }
        }
    }

    /// Grants the first lease. Does nothing unless the start was postponed before a lease was granted.
    pub async fn grant_first_lease(&self, client: &Client) -> Outcome {
        let lease = self.lease();
        if self.keeper.has_lease() { Ok(()) } else { self.replace_lease(client, lease).await }
    }

    pub fn is_lost(&self) -> bool {
        // After a pause, the caller may run before the task that notices the lapse.
        if self.keeper.time_left().is_none() {
            self.end_tenure(Tenure::Lost);
        }
        *self.tenure.lock() == Tenure::Lost
    }

    /// Waits until the key is lost or deleted.
    pub async fn ended(&self) {
        self.wait_until(|tenure| matches!(tenure, Tenure::Lost | Tenure::Deleted)).await;
    }

    async fn wait_until(&self, holds: impl Fn(Tenure) -> bool) {
        wait_until(&self.tenure_changed, || holds(*self.tenure.lock()).then_some(())).await;
    }

    fn set_tenure(&self, tenure: Tenure) {
        *self.tenure.lock() = tenure;
        self.tenure_changed.notify_waiters();
    }

    fn end_tenure(&self, end: Tenure) {
        let mut tenure = self.tenure.lock();
        if *tenure == Tenure::Held || (*tenure == Tenure::Postponed && end == Tenure::Deleted) {
            *tenure = end;
            self.tenure_changed.notify_waiters();
        }
    }

    pub fn value(&self) -> Bytes {
        self.state.lock().value.clone()
    }

    pub fn put_op(&self, value: Bytes, lease: LeaseId) -> Op {
        Op::Put { key: self.key.clone(), value, lifetime: Lifetime::Lease(lease) }
    }

    /// Returns an operation that runs `then` if the key matches `target`, and otherwise `or_else`.
    pub fn choose(&self, target: Target, then: Op, or_else: Option<Op>) -> Op {
        let compare = vec![Compare::new(self.key.clone(), target)];
        Op::Txn(Box::new(Txn { compare, then: vec![then], or_else: Vec::from_iter(or_else) }))
    }

    /// Remembers the value of a record, if the record is attached to `lease`, the lease that the request used.
    pub fn learn(&self, record: &Record, lease: LeaseId) {
        let mut state = self.state.lock();
        if record.lifetime != Lifetime::Lease(lease) {
            return;
        }
        let current = self.lease();
        let modified = state.modified(current);
        if lease == current && Some(record.modified) >= modified {
            state.value = record.value.clone();
            state.seen = Some((lease, record.modified));
        } else if modified.is_none() {
            // The reply was delayed beyond the end of its lease. Its revision may be that of another cluster.
            state.value = record.value.clone();
        }
    }

    /// Replaces a lease that has expired, unless another call has done so.
    pub async fn replace_lease(&self, client: &Client, expired: LeaseId) -> Outcome {
        if self.lease() == expired {
            self.end_tenure(Tenure::Lost);
        }
        let client = Client { unsettled: None, ..client.clone() };
        self.keeper.replace(&client, &self.key, expired).await.map_err(changes_no_key)
    }

    /// Puts the key with this value.
    pub async fn put(self: &Arc<Self>, client: &Client, value: Bytes) -> Outcome {
        self.grant_first_lease(client).await?;
        let mut expects_key = self.state.lock().modified(self.lease()).is_some();
        let mut new_leases = 0;
        loop {
            let lease = self.lease();
            let expected = if expects_key { Target::Lease(Some(lease)) } else { Target::Version(0) };
            let get = Op::Get { key: self.key.clone() };
            let txn = Txn {
                compare: Vec::from_iter(self.is_exclusive.then(|| Compare::new(self.key.clone(), expected))),
                then: vec![self.put_op(value.clone(), lease), get.clone()],
                or_else: vec![get],
            };
            let intent = Intent::new(self, value.clone());
            let outcome = client.txn(txn).await.map_err(without_position);
            intent.end(&outcome);
            if outcome == Err(ClerkError::LeaseExpired) && new_leases < MAX_NEW_LEASES {
                new_leases += 1;
                self.replace_lease(client, lease).await?;
                continue;
            }
            let (succeeded, mut results) = outcome?;
            if !succeeded && expects_key {
                self.end_tenure(Tenure::Lost);
            }
            match found(results.pop().ok_or_else(unexpected_response)?)? {
                Some(record) if succeeded => {
                    self.learn(&record, lease);
                    if new_leases > 0 {
                        self.report_return(client);
                    }
                    return Ok(());
                }
                Some(Record { key, version, lifetime, .. }) if lifetime != Lifetime::Lease(self.lease()) => {
                    return Err(ClerkError::VersionMismatch { key, expected: 0, actual: version });
                }
                record => expects_key = record.is_some(),
            }
        }
    }

    pub fn report_return(&self, client: &Client) {
        self.end_tenure(Tenure::Lost);
        client.warn(format!("the ephemeral key {} was missing, and was put back", quoted(&self.key)));
    }

    /// Keeps the key alive until the sender is dropped, and then deletes it.
    pub async fn keep_until(self: Arc<Self>, client: Client, dropped: oneshot::Receiver<()>) -> Outcome {
        // The deadline that the caller has chosen for its own calls may be too short to ever succeed.
        let patient = client.with_deadline(None);
        tokio::select! {
            biased;
            _ = dropped => {}
            (never, (), ()) = join3(self.keep(&patient), self.notice_lapse(), self.start_if_postponed(&patient)) => {
                match never {}
            }
        }
        self.end_tenure(Tenure::Deleted);
        self.keeper.end(&client).await
    }

    async fn notice_lapse(&self) {
        self.wait_until(Tenure::has_begun).await;
        self.keeper.lapsed().await;
        self.end_tenure(Tenure::Lost);
    }

    async fn keep(&self, client: &Client) -> Infallible {
        let mut is_failing = false;
        let mut report = |outcome: &Outcome| {
            if let Err(error) = outcome
                && !is_failing
            {
                let cause = match error {
                    ClerkError::VersionMismatch { .. } => "a put or another process has taken it".to_owned(),
                    error => error.to_string(),
                };
                client.warn(format!("cannot keep the ephemeral key {}: {cause}", quoted(&self.key)));
            }
            is_failing = outcome.is_err();
        };
        if !self.keeper.has_lease() {
            self.wait_until(Tenure::has_begun).await;
        }
        loop {
            self.keeper.due().await;
            match self.renew(client).await {
                // If putting the key back fails, it is retried after the next renewal.
                Ok(()) => report(&self.put_back(client).await),
                failed => report(&failed),
            }
        }
    }

    async fn renew(&self, client: &Client) -> Outcome {
        let lease = self.lease();
        match self.keeper.renew(client).await {
            // With a new token, the client may be another user than the owner of the lease.
            Err(ClerkError::LeaseExpired | ClerkError::PermissionDenied(_)) => {
                self.replace_lease(client, lease).await
            }
            renewed => renewed,
        }
    }

    /// Puts the key back if it is missing. The key may have expired, or a second instance of the program may have taken
    /// it over and then exited.
    async fn put_back(&self, client: &Client) -> Outcome {
        let lease = self.lease();
        let is_taken = |record: &Record| match record.lifetime {
            Lifetime::Lease(other) => self.is_exclusive && other != self.lease(),
            Lifetime::Forever | Lifetime::Ttl(_) => true,
        };
        let has_started = self.tenure.lock().has_begun();
        let found = client.get_promptly(&self.key).await?;
        if has_started && found.as_ref().is_none_or(is_taken) {
            self.end_tenure(Tenure::Lost);
        }
        match found {
            Some(record) if is_taken(&record) => {
                return Err(ClerkError::VersionMismatch {
                    key: record.key,
                    expected: 0,
                    actual: record.version,
                });
            }
            Some(record) => self.learn(&record, lease),
            None => match client.execute_if(0, self.put_op(self.value(), lease)).await {
                Ok(_) => self.report_return(client),
                Err(ClerkError::VersionMismatch { .. } | ClerkError::LeaseExpired | ClerkError::Maybe) => {}
                Err(error) => return Err(error),
            },
        }
        Ok(())
    }
}

/// Converts the error of a preparatory request, which changes no key, so that it does not report an unknown outcome.
pub(super) fn changes_no_key(error: ClerkError) -> ClerkError {
    match error {
        ClerkError::Timeout { cause, .. } => ClerkError::Timeout { maybe: false, cause },
        ClerkError::Maybe => ClerkError::LeaseExpired,
        error => error,
    }
}
