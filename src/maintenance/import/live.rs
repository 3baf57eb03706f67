//! Imports a running etcd: copies its keys at one revision, follows their changes until the writers have stopped,
//! compares all keys, and copies the leases.
//!
//! Leases go on expiring in etcd, so the deletion of a key with a lease does not count as a write.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::stream::{StreamExt, iter};
use tokio::time::{Instant, timeout_at};

use super::{Destination, Imported, Leases, Preview, Stage, accounts, record, unfinished};
use crate::client::Client;
use crate::logic::etcd::keyspace::{ALL, Keyspace};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{
    Empty, Event, EventType, KeyValue, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    RangeRequest, RangeResponse, WatchAction, WatchCreateRequest, WatchRequest, WatchResponse,
};
use crate::logic::etcd::status::{Code, Status};
use crate::logic::kv::op::{Range, Revision};
use crate::logic::kv::quoted;
use crate::maintenance::load::Summary;
use crate::net::etcd::{Answers, EtcdClient};
use crate::node::exit::{self, Failure};

/// The size that a page should have, and its limits in keys. etcd counts the rest of the range for each page, but
/// also holds a whole page in memory.
const PAGE_BYTES: usize = 8 << 20;
const FIRST_PAGE_KEYS: i64 = 16;
const MAX_PAGE_KEYS: i64 = 4096;

const CONCURRENT_LEASES: usize = 64;

/// The number of copies, if a compaction overtakes one, or it differs from etcd.
const MAX_ATTEMPTS: usize = 3;

/// How long the events of a revision may take at least. Some revisions have none.
const EVENT_TIMEOUT: Duration = Duration::from_secs(2);

/// How often an import that sees no writes checks for the operator's confirmation.
const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(100);

/// When an import finishes: once the operator has confirmed that the writers are stopped, and etcd has had no write for
/// the time `idle`. Silence alone proves nothing, because some programs seldom write.
#[derive(Clone, Copy)]
pub(crate) struct Ending<'a> {
    pub is_confirmed: &'a dyn Fn() -> bool,
    pub idle: Duration,
}

/// Why an attempt has ended.
enum Stop {
    /// Another one may succeed.
    Again(String),
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

impl From<Status> for Stop {
    fn from(status: Status) -> Stop {
        if status == Status::COMPACTED {
            Stop::Again("etcd compacted its history during the copy".to_owned())
        } else {
            Stop::Failed(status.into())
        }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        let is_denied = matches!(status.code, Code::PermissionDenied | Code::Unauthenticated)
            || [Status::USER_EMPTY, Status::AUTH_FAILED].contains(&status);
        let advice = if is_denied {
            "; pass --etcd-user for a user who may read all keys, with the password in ETCDCTL_PASSWORD"
        } else {
            ""
        };
        let code = if status.code == Code::Unavailable { exit::UNAVAILABLE } else { exit::REFUSED };
        Failure::new(code, format!("cannot read from etcd: {}{advice}", status.message))
    }
}

/// Checks that the cluster can take what etcd has now, and changes nothing. Returns what an import would do.
pub(crate) async fn check_running(
    client: &Client,
    keys: &Keyspace,
    etcd: &EtcdClient,
) -> Result<Summary, Failure> {
    let mut preview = Preview::new(client, keys).await?;
    let mut pages = Pages::at(etcd, current_revision(etcd).await?);
    while let Some(page) = pages.next().await? {
        page.into_iter().for_each(|kv| preview.add(kv));
    }
    let listed: LeaseLeasesResponse = etcd.call(Method::LeaseLeases, &Empty {}).await?;
    let (stored, warning) = accounts::of_running(client, etcd).await?;
    let mut summary = preview.finish(client, listed.leases.len() as u64, &stored).await?;
    summary.warnings.extend(warning);
    Ok(summary)
}

/// Imports a running etcd.
pub(crate) async fn from_running(
    client: &Client,
    keys: &Keyspace,
    etcd: &EtcdClient,
    ending: Ending<'_>,
    progress: &dyn Fn(Stage),
) -> Result<Imported, Failure> {
    // If etcd refuses the user, the cluster stays open.
    etcd.call::<RangeResponse>(Method::Range, &all_keys(1)).await?;
    let mut added = accounts::add_running(client, keys, etcd).await?;
    let mut problem = None;
    for _ in 0..MAX_ATTEMPTS {
        match attempt(Destination::begin(client, keys).await?, etcd, &added, ending, progress).await {
            Ok(mut imported) => {
                let repeated = problem.map(|text| format!("the keys were copied again, because {text}"));
                imported.summary.warnings.extend(repeated);
                added.compare(etcd).await;
                added.report(&mut imported);
                return Ok(imported);
            }
            Err(Stop::Again(text)) => problem = Some(text),
            Err(Stop::Failed(failure)) => return Err(unfinished(failure)),
        }
    }
    let problem = problem.unwrap_or_default();
    let text = format!("{MAX_ATTEMPTS} copies have failed: {problem}; import a snapshot");
    Err(unfinished(Failure::unavailable(text)))
}

async fn attempt(
    mut destination: Destination<'_>,
    etcd: &EtcdClient,
    added: &accounts::Added,
    ending: Ending<'_>,
    progress: &dyn Fn(Stage),
) -> Result<Imported, Stop> {
    let revision = current_revision(etcd).await?;
    let mut preview = Preview::new(destination.client, destination.keys).await?;
    let mut pages = Pages::at(etcd, revision);
    while let Some(page) = pages.next().await? {
        page.iter().for_each(|kv| preview.add(kv.clone()));
        preview.check()?;
        for kv in page {
            destination.add(kv).await?;
        }
        progress(Stage::Copying(pages.read, pages.count));
    }
    // A limit must stop the import before the writers are stopped.
    destination.loader.flush().await.map_err(Failure::from)?;
    let create = WatchCreateRequest {
        key: ALL,
        range_end: ALL,
        start_revision: revision + 1,
        prev_kv: true,
        fragment: true,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest::from(WatchAction::Create(create));
    let watch = etcd.stream(Method::Watch, &request).await?;
    let mut follower =
        Follower { destination, etcd, watch, revision, written_at: Instant::now(), ending, progress };
    loop {
        follower.wait_for_writers().await?;
        let written_at = follower.written_at;
        follower.compare().await?;
        // Until the leases are those of the keys.
        while follower.written_at == written_at {
            let revision = follower.revision;
            let leases = read_leases(etcd).await?;
            follower.catch_up().await?;
            if follower.revision == revision {
                let revision = revision as Revision;
                return Ok(follower.destination.finish(leases, revision, revision, added).await?);
            }
        }
    }
}

fn all_keys(limit: i64) -> RangeRequest {
    RangeRequest { key: ALL, range_end: ALL, limit, ..RangeRequest::default() }
}

async fn current_revision(etcd: &EtcdClient) -> Result<i64, Status> {
    let request = RangeRequest { key: ALL, count_only: true, ..RangeRequest::default() };
    let response: RangeResponse = etcd.call(Method::Range, &request).await?;
    response.header.map(|header| header.revision).filter(|revision| *revision > 0).ok_or(Status::UNEXPECTED)
}

async fn read_leases(etcd: &EtcdClient) -> Result<Leases, Status> {
    let listed: LeaseLeasesResponse = etcd.call(Method::LeaseLeases, &Empty {}).await?;
    let asked = iter(listed.leases).map(|lease| async move {
        let request = LeaseTimeToLiveRequest { id: lease.id, keys: false };
        etcd.call::<LeaseTimeToLiveResponse>(Method::LeaseTimeToLive, &request).await
    });
    let mut asked = asked.buffer_unordered(CONCURRENT_LEASES);
    let mut leases = Leases::new();
    while let Some(lease) = asked.next().await.transpose()? {
        // It may have ended since it was listed.
        leases.extend((lease.granted_ttl > 0).then_some((lease.id, lease.granted_ttl)));
    }
    Ok(leases)
}

/// Reads all keys of etcd at one revision.
struct Pages<'a> {
    etcd: &'a EtcdClient,
    next: Option<RangeRequest>,
    /// The number of keys so far, and of all.
    read: u64,
    count: u64,
}

impl<'a> Pages<'a> {
    fn at(etcd: &'a EtcdClient, revision: i64) -> Pages<'a> {
        Pages { etcd, next: Some(RangeRequest { revision, ..all_keys(FIRST_PAGE_KEYS) }), read: 0, count: 0 }
    }

    async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, Status> {
        let Some(mut request) = self.next.take() else { return Ok(None) };
        let RangeResponse { kvs, more, count, .. } = loop {
            match self.etcd.call(Method::Range, &request).await {
                // The page may be too large: etcd limits it only by its number of keys. Any other cause recurs.
                Err(status) if status.code == Code::InvalidArgument && request.limit > 1 => request.limit = 1,
                response => break response?,
            }
        };
        (self.read, self.count) = (self.read + kvs.len() as u64, self.count.max(count as u64));
        if more {
            let last = kvs.last().ok_or(Status::UNEXPECTED)?;
            let bytes: usize = kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
            let fitting = (PAGE_BYTES * kvs.len() / bytes.max(1)) as i64;
            let limit = fitting.clamp(1, MAX_PAGE_KEYS.min(4 * request.limit));
            self.next = Some(RangeRequest { key: [&last.key[..], &[0]].concat().into(), limit, ..request });
        }
        Ok(Some(kvs))
    }
}

/// Applies the changes of etcd to the shard.
struct Follower<'a> {
    destination: Destination<'a>,
    etcd: &'a EtcdClient,
    watch: Answers,
    /// The revision up to which it has all changes.
    revision: i64,
    /// When it has seen the last write.
    written_at: Instant,
    ending: Ending<'a>,
    progress: &'a dyn Fn(Stage),
}

impl Follower<'_> {
    async fn wait_for_writers(&mut self) -> Result<(), Stop> {
        loop {
            (self.progress)(Stage::Following(self.revision as Revision));
            if !(self.ending.is_confirmed)() {
                self.apply_next(Instant::now() + CONFIRMATION_INTERVAL).await?;
            } else if !self.apply_next(self.written_at + self.ending.idle).await? {
                let written_at = self.written_at;
                self.catch_up().await?;
                if self.written_at == written_at {
                    return Ok(());
                }
            }
        }
    }

    /// Checks that the shard has exactly the keys of etcd, with their values, versions, revisions and leases.
    async fn compare(&mut self) -> Result<(), Stop> {
        let mut pages = Pages::at(self.etcd, self.revision);
        let mut wanted = VecDeque::new();
        let mut found = VecDeque::new();
        let mut rest = Some(Range::default());
        loop {
            while wanted.is_empty()
                && let Some(page) = pages.next().await?
            {
                wanted.extend(page.into_iter().map(|kv| record(self.destination.keys, kv)));
                (self.progress)(Stage::Comparing(pages.read, pages.count));
            }
            while found.is_empty()
                && let Some(page) = self.destination.loader.read(&mut rest).await.map_err(Failure::from)?
            {
                found.extend(page);
            }
            let wanted = wanted.pop_front();
            let found = found.pop_front();
            let Some(key) = wanted.iter().chain(&found).map(|record| &record.key).min() else {
                return Ok(());
            };
            if wanted != found {
                return Err(Stop::Again(format!("the key {} differs from that in etcd", quoted(key))));
            }
        }
    }

    /// Applies the changes up to the current revision.
    async fn catch_up(&mut self) -> Result<(), Stop> {
        let current = current_revision(self.etcd).await?;
        while self.revision < current {
            if !self.apply_next(Instant::now() + self.ending.idle.max(EVENT_TIMEOUT)).await? {
                // It counts as a write, so that a comparison follows and shows whether events are missing.
                self.revision = current;
                self.written_at = Instant::now();
            }
        }
        Ok(())
    }

    /// Applies the next response of the watch. Returns `false` if there is none in time.
    async fn apply_next(&mut self, deadline: Instant) -> Result<bool, Stop> {
        let Ok(response) = timeout_at(deadline, self.watch.next::<WatchResponse>()).await else {
            return Ok(false);
        };
        let response = response?.ok_or(Status::fixed(Code::Unavailable, "it has ended the watch"))?;
        if response.compact_revision > 0 {
            return Err(Status::COMPACTED.into());
        }
        if response.canceled {
            let text = format!("the watch was cancelled: {}", response.cancel_reason);
            return Err(Status::new(Code::Unknown, text).into());
        }
        for Event { kind, kv, prev_kv } in response.events {
            let kv = kv.ok_or(Status::UNEXPECTED)?;
            let is_deletion = kind == i32::from(EventType::Delete);
            if !is_deletion || prev_kv.is_none_or(|previous| previous.lease == 0) {
                self.written_at = Instant::now();
            }
            // The next fragment may have more events of this revision.
            self.revision = self.revision.max(kv.mod_revision - i64::from(response.fragment));
            self.destination.add(if is_deletion { KeyValue { version: 0, ..kv } } else { kv }).await?;
        }
        Ok(true)
    }
}
