//! The connection of an API server for one resource, and its watcher.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use http::Uri;
use tokio::time::{interval, sleep};

use super::members::Members;
use super::{Cluster, Fault, RETRY_PAUSE};
use crate::grpc::{Connection, uri};
use crate::protobuf::{Event, WatchCreateRequest, WatchRequest, WatchResponse};

/// How often an API server checks whether its own member is back.
const RETURN_INTERVAL: Duration = Duration::from_secs(1);

/// A connection to a member.
pub struct Link {
    pub connection: Connection,
    member: usize,
    pid: u32,
    pub txn: Uri,
    pub range: Uri,
    pub compact: Uri,
    watch: Uri,
}

impl Link {
    /// Whether the process at the other end was killed, which excuses an error.
    pub fn is_killed(&self, members: &Members) -> bool {
        members.pid(self.member) != Some(self.pid)
    }
}

pub struct ApiClient {
    /// The member that it prefers.
    home: usize,
    link: RefCell<Option<Rc<Link>>>,
    /// For each object, the revision of its last event; negative if that was a deletion.
    pub seen: RefCell<Vec<i64>>,
}

impl ApiClient {
    pub fn new(home: usize) -> ApiClient {
        ApiClient { home, link: RefCell::default(), seen: RefCell::default() }
    }

    pub fn link(&self) -> Option<Rc<Link>> {
        self.link.borrow().clone()
    }

    /// Connects to its own member, or else to the next one that lives.
    pub async fn connect(&self, members: &Members) -> anyhow::Result<()> {
        let count = members.endpoints.len();
        let mut order = (0..count).map(|step| (self.home + step) % count);
        let (member, pid) =
            order.find_map(|member| Some((member, members.pid(member)?))).context("no member lives")?;
        let endpoint = &members.endpoints[member];
        let of = |method| uri(endpoint, &format!("/etcdserverpb.{method}"));
        let (txn, range, compact, watch) =
            (of("KV/Txn")?, of("KV/Range")?, of("KV/Compact")?, of("Watch/Watch")?);
        let connection = Connection::open(endpoint).await?.with_deadlines();
        self.link.replace(Some(Rc::new(Link { connection, member, pid, txn, range, compact, watch })));
        Ok(())
    }
}

/// Why a watch has ended without an error.
enum End {
    HomeIsBack,
    Cancelled,
}

impl Cluster {
    /// Watches a resource after a revision, until the watcher is cancelled. It also renews the connection.
    pub(super) async fn watch(self: Rc<Self>, kind: usize, server: usize, mut after: i64) {
        let client = &self.clients[kind][server];
        loop {
            let link = client.link().expect("it has connected");
            match self.follow(kind, client, &link, &mut after).await {
                Ok(End::HomeIsBack) => {}
                Ok(End::Cancelled) => return self.report(Fault::CancelledWatcher, "by the member"),
                Err(_) if link.is_killed(&self.members) => {}
                Err(error) => self.report(Fault::CancelledWatcher, error),
            }
            while let Err(error) = client.connect(&self.members).await {
                self.report(Fault::FailedRequest, error);
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn follow(
        &self,
        kind: usize,
        client: &ApiClient,
        link: &Link,
        after: &mut i64,
    ) -> anyhow::Result<End> {
        let resource = &self.resources[kind];
        let create = WatchCreateRequest {
            key: resource.key(0),
            range_end: resource.end(),
            start_revision: *after + 1,
            progress_notify: true,
            prev_kv: true,
        };
        let mut stream = link.connection.clone().push(&WatchRequest { create }).stream(&link.watch).await?;
        let mut checks = interval(RETURN_INTERVAL);
        loop {
            let response: WatchResponse = tokio::select! {
                biased;
                _ = checks.tick(), if link.member != client.home => match self.members.pid(client.home) {
                    Some(_) => return Ok(End::HomeIsBack),
                    None => continue,
                },
                response = stream.next() => response?,
            };
            if response.canceled {
                return Ok(End::Cancelled);
            }
            if response.events.is_empty() && !response.created {
                *after = response.header.revision.max(*after);
            }
            let now_us = self.now_us();
            for event in &response.events {
                let object = resource.object(&event.kv.key)?;
                if let Err(error) = check(event, *after, &mut client.seen.borrow_mut()[object]) {
                    self.report(Fault::MissedEvent, error);
                }
                *after = event.kv.mod_revision;
                let sent_us = event.kv.value.first_chunk().map(|time| u64::from_le_bytes(*time));
                if let Some(sent_us) = sent_us.filter(|_| self.is_measuring.get()) {
                    self.delays.borrow_mut().record(now_us.saturating_sub(sent_us))?;
                }
            }
        }
    }
}

/// Checks that an event follows the revision `after`, and continues the last one of its object. Notes it in `seen`.
fn check(event: &Event, after: i64, seen: &mut i64) -> anyhow::Result<()> {
    let revision = event.kv.mod_revision;
    let expected = std::mem::replace(seen, if event.is_deletion { -revision } else { revision }).max(0);
    anyhow::ensure!(revision > after, "the event of revision {revision} has arrived after that of {after}");
    let previous = event.prev_kv.as_ref().map_or(0, |previous| previous.mod_revision);
    anyhow::ensure!(previous == expected, "revision {revision} replaces {previous}, expected {expected}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protobuf::KeyValue;

    #[test]
    fn a_gap_a_repetition_and_a_missing_previous_value_are_noticed() {
        let at = |mod_revision| KeyValue { mod_revision, ..KeyValue::default() };
        let event = |revision, previous: Option<i64>| Event {
            is_deletion: false,
            kv: at(revision),
            prev_kv: previous.map(at),
        };
        assert!(check(&event(9, Some(5)), 8, &mut 5).is_ok());
        assert!(check(&event(9, None), 8, &mut -5).is_ok());
        assert!(check(&event(9, Some(7)), 8, &mut 5).is_err());
        assert!(check(&event(9, Some(5)), 9, &mut 5).is_err());
        assert!(check(&event(9, None), 8, &mut 5).is_err());
    }
}
