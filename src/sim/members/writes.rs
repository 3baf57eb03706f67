//! Clients that write at all members, and the rule that only one cluster acknowledges their writes.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use super::{PATIENCE, Shared, eventually};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use crate::sim::run::Broken;
use crate::sim::trace::{Kind, Who};

pub(super) const RULE: &str = "one cluster";

const WRITE_PATIENCE: Duration = Duration::from_secs(1);

/// Some clients of etcd keep only 14 digits of a number.
const LEAST_LONG_REVISION: i64 = 100_000_000_000_000;

/// What the clients were told.
#[derive(Default)]
pub(super) struct Ledger {
    /// The keys that the cluster must have. Each write has a key of its own.
    pub(super) keys: BTreeSet<Bytes>,
    revision: i64,
    recoveries: u64,
}

impl Ledger {
    /// Gives up all writes but those that the survivor of a recovery is known to have.
    pub(super) fn recover(&mut self, kept: BTreeSet<Bytes>) {
        self.keys = kept;
        self.recoveries += 1;
    }
}

pub(super) async fn write_forever(shared: Rc<Shared>, client: u32) {
    loop {
        write(&shared, client).await;
        shared.pause(600).await;
    }
}

/// Writes a new key at a random member. Returns whether that was acknowledged.
async fn write(shared: &Shared, client: u32) -> bool {
    let Some(site) = shared.choose(shared.running()) else { return false };
    shared.watch.counts().calls += 1;
    let calls = shared.watch.counts().calls;
    let Ledger { revision: earlier, recoveries, .. } = *shared.ledger.borrow();
    let key = Bytes::from(format!("w/{calls}"));
    let request = PutRequest { key: key.clone(), ..PutRequest::default() };
    let text = format!("put w/{calls} at {}", site.name);
    let revision = match shared.call::<PutResponse>(site, Method::Put, &request, WRITE_PATIENCE).await {
        Ok(response) => response.header.unwrap_or_default().revision,
        Err(status) => {
            shared.watch.note(Who::Client(client), Kind::Failed, format!("{text}: {}", status.message));
            return false;
        }
    };
    shared.watch.note(Who::Client(client), Kind::Call, format!("{text}: revision {revision}"));
    if revision <= earlier || revision >= LEAST_LONG_REVISION {
        shared
            .watch
            .violation(RULE, format!("{text} has revision {revision}, and an earlier put had {earlier}"));
    }
    shared.watch.counts().acknowledged += 1;
    let mut ledger = shared.ledger.borrow_mut();
    ledger.revision = ledger.revision.max(revision);
    if ledger.recoveries == recoveries {
        ledger.keys.insert(key);
    }
    true
}

/// Waits until the cluster acknowledges a write, and checks that it has all earlier ones.
pub(super) async fn audit(shared: &Shared) -> Result<(), Broken> {
    eventually("no write is acknowledged", async || write(shared, 0).await.then_some(())).await?;
    let mut missing = shared.ledger.borrow().keys.clone();
    let request = RangeRequest { key: "w/".into(), range_end: "w0".into(), ..RangeRequest::default() };
    let read = async || {
        let site = shared.choose(shared.running())?;
        shared.call::<RangeResponse>(site, Method::Range, &request, PATIENCE).await.ok()
    };
    for record in eventually("no read succeeds", read).await?.kvs {
        missing.remove(&record.key);
    }
    if let Some(key) = missing.first() {
        shared
            .watch
            .violation(RULE, format!("{} acknowledged writes are lost, such as {key:?}", missing.len()));
    }
    Ok(())
}
