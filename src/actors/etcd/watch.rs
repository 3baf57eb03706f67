//! Serves one stream of etcd's `Watch` service. Start at `CallContext::watch`; `events` sends the events.

mod events;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, OptionFuture};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::subscriber::Subscriber;
use super::{CallContext, Channel};
use crate::actors::shard::watching::{Delivery, Origin, Subscribe};
use crate::logic::access::Rights;
use crate::logic::etcd::proto::{
    ResponseHeader, WatchAction, WatchCreateRequest, WatchRequest, WatchResponse,
};
use crate::logic::etcd::status::{Code, Status};
use crate::logic::etcd::watch::{self, Heads, NO_WATCHER, Watchers};
use crate::logic::kv::op::{Changes, KvError, Op, Revision};
use crate::logic::watch::Notice;
use crate::messages::monitor::AskRevision;
use crate::net::etcd::{Requests, Responses, Taken};
use crate::net::server::budget::Share;
use crate::net::server::clients::{Hold, Holding};

/// The maximum number and total size of the requests that share one read of the current revision. They are kept in the
/// call's own memory.
const REQUESTS_PER_TURN: usize = 256;
const REQUEST_BYTES_PER_TURN: usize = 32 << 10;

/// The number of deliveries that a stream handles before it checks for requests and timers again.
const DELIVERIES_PER_TURN: usize = 32;

/// The page size for a stream that buffers each message whole (as JSON) until the client reads it.
const JOINED_PAGE_BYTES: u32 = 128 << 10;

/// How long to wait for the first request before sending the response headers, for which the client may be waiting.
/// Allows for one lost packet.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a resumed watcher waits for the revision of the replica. A store that is being restored does not answer.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a progress request waits for a leader, and so holds up the later requests of its stream.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);

struct Stream<'a> {
    client: CallContext<'a>,
    subscriber: Subscriber,
    watchers: Watchers,
    memory: Share,
    /// Counts the watchers in the client's account.
    held: Hold,
    responses: Responses,
    heads: Heads,
    /// The last request to the watch server for progress, until it is answered.
    asked: Option<(Revision, u64)>,
}

/// The revision with which a batch of requests is handled.
#[derive(Clone, Copy)]
struct Current {
    revision: Revision,
    /// Whether the leader has confirmed it since the requests arrived. Otherwise it is only what this node knows.
    is_confirmed: bool,
}

/// The event that wakes the loop of a stream.
enum Turn {
    Delivery(Option<Delivery>),
    Request(Option<WatchRequest>),
    Current(Vec<WatchRequest>, Current),
    Report,
    Memory,
    Rights,
}

impl CallContext<'_> {
    /// Serves a watch stream until the client cancels it. The watchers continue after the client's last request.
    pub(super) async fn watch(self, mut channel: Channel) -> Result<(), Status> {
        let spec = &self.gateway.spec;
        let subscriber = self.gateway.subscribe(None).await;
        let watchers = Watchers::default();
        let memory = spec.memory.watchers.share();
        let held = self.account.expect("only clients watch").hold(Holding::Watches, 0);
        let heads = Heads::default();
        let responses = channel.responses;
        let mut stream =
            Stream { client: self, subscriber, watchers, memory, held, responses, heads, asked: None };
        let mut is_open = true;
        let mut is_paused = false;
        let mut report = pin!(sleep(spec.progress_interval));
        // Requests that wait for the current revision. The watchers go on meanwhile.
        let mut waiting: Option<LocalBoxFuture<'_, Turn>> = None;
        // The rights as of the last check of the watchers.
        let mut checked = spec.router.rights();
        // How many deliveries may still be taken in this turn.
        let mut left = 0;
        match Box::pin(timeout(FIRST_REQUEST_TIMEOUT, channel.requests.next())).await {
            Ok(Ok(Some(first))) => {
                let batch = arrived(first, &mut channel.requests, &mut is_open)?;
                waiting = Some(Box::pin(self.with_current(batch)));
            }
            Ok(Err(status)) => return Err(status),
            Ok(Ok(None)) | Err(_) => stream.responses.establish(),
        }
        loop {
            let next = if left > 0 { stream.subscriber.try_next() } else { None };
            left = if next.is_some() { left - 1 } else { DELIVERIES_PER_TURN };
            let turn = if next.is_some() {
                Turn::Delivery(next)
            } else {
                let takes_requests = is_open && waiting.is_none();
                let current = OptionFuture::from(waiting.as_mut());
                // The gateway wakes the call when the users change.
                let is_outdated = || spec.router.required_map() > checked.number();
                let new_rights = poll_fn(|_| if is_outdated() { Poll::Ready(()) } else { Poll::Pending });
                // Events come last, because there may always be more.
                tokio::select! {
                    biased;
                    () = new_rights => Turn::Rights,
                    Some(turn) = current => turn,
                    request = channel.requests.next(), if takes_requests => Turn::Request(request?),
                    () = &mut report, if stream.watchers.wants_reports() => Turn::Report,
                    () = spec.memory.responses.wait_while_overdrawn(), if is_paused => Turn::Memory,
                    delivery = stream.subscriber.next() => Turn::Delivery(delivery),
                }
            };
            // A replica raises `required_map` before it delivers the changes that follow a change of rights, so this
            // check precedes their events.
            if spec.router.required_map() > checked.number() {
                checked = Box::pin(stream.check_again(&checked)).await?;
            }
            let had_reports = stream.watchers.wants_reports();
            match turn {
                Turn::Rights => {}
                Turn::Request(None) => is_open = false,
                Turn::Request(Some(first)) => {
                    let batch = arrived(first, &mut channel.requests, &mut is_open)?;
                    waiting = Some(Box::pin(self.with_current(batch)));
                }
                Turn::Current(batch, current) => {
                    waiting = None;
                    for request in batch {
                        stream.handle(request, current).await?;
                    }
                    stream.responses.establish();
                }
                Turn::Report => {
                    report.as_mut().reset(Instant::now() + spec.progress_interval);
                    // A progress report tells the client that its watch is up to date, which only a leader can confirm.
                    if self.gateway.monitored.contact.is_in_touch() && self.gateway.returned.is_confirmed() {
                        stream.watchers.request_report(self.gateway.returned.newest());
                    }
                }
                Turn::Memory => {
                    is_paused = false;
                    stream.subscriber.tell(Subscribe::Resume);
                }
                Turn::Delivery(Some(Delivery::Notice(Notice::Paused))) => is_paused = true,
                Turn::Delivery(Some(delivery)) => stream.receive(delivery).await?,
                Turn::Delivery(None) => Box::pin(stream.subscribe_again()).await,
            }
            if !had_reports && stream.watchers.wants_reports() {
                report.as_mut().reset(Instant::now() + spec.progress_interval);
            }
            stream.ask_for_progress();
        }
    }

    async fn with_current(self, batch: Vec<WatchRequest>) -> Turn {
        let actions = || batch.iter().filter_map(|request| request.request.as_ref());
        let confirmed = if actions().any(starts_now) {
            Some(self.confirmed_revision().await)
        } else if actions().any(|action| matches!(action, WatchAction::Progress(_)))
            && !self.gateway.monitored.is_leaderless()
        {
            timeout(PROGRESS_TIMEOUT, self.confirmed_revision()).await.ok()
        } else {
            None
        };
        let revision = match confirmed {
            Some(revision) => revision,
            None if actions().any(|action| matches!(action, WatchAction::Create(_))) => {
                self.known_revision().await
            }
            None => 0,
        };
        let current = Current { revision, is_confirmed: confirmed.is_some() };
        Turn::Current(batch, current)
    }

    /// Returns the newest revision that this node knows without asking another.
    async fn known_revision(self) -> Revision {
        if self.gateway.uses_replica() {
            // The result is not needed: the gateway records the revision of each reply in `returned`.
            let _ = timeout(REPLICA_TIMEOUT, self.local_revision()).await;
        }
        self.gateway.returned.newest()
    }

    /// Waits until a leader confirms the current revision, however long that takes.
    async fn confirmed_revision(self) -> Revision {
        let monitor = &self.gateway.spec.revisions;
        loop {
            monitor.up().await;
            let (reply, current) = oneshot::channel();
            // If no leader answers, or the monitor restarts, the channel closes.
            let _ = monitor.tell(AskRevision(reply));
            if let Ok(current) = current.await {
                return current;
            }
        }
    }
}

/// Whether a request creates a watcher without a start revision. It must wait for a leader: at the revision of the
/// replica, it could get changes from before its call. A watcher with a start revision uses the current one only in a
/// header, and asks no leader. Go's client resumes its watchers one at a time, so their round trips would add up.
fn starts_now(action: &WatchAction) -> bool {
    matches!(action, WatchAction::Create(create) if create.start_revision == 0)
}

/// Returns `first`, together with the further requests that have already arrived.
fn arrived(
    first: WatchRequest,
    requests: &mut Requests,
    is_open: &mut bool,
) -> Result<Vec<WatchRequest>, Status> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    let mut next = Some(first);
    while let Some(request) = next.take() {
        bytes += prost::Message::encoded_len(&request);
        batch.push(request);
        if batch.len() < REQUESTS_PER_TURN
            && bytes < REQUEST_BYTES_PER_TURN
            && let Some(request) = requests.next().now_or_never()
        {
            next = request?;
            *is_open = next.is_some();
        }
    }
    Ok(batch)
}

impl Drop for Stream<'_> {
    fn drop(&mut self) {
        self.client.gateway.spec.metrics.watchers.sub(self.watchers.count() as i64);
    }
}

impl Stream<'_> {
    async fn send(
        &mut self,
        watch_id: i64,
        revision: Revision,
        response: WatchResponse,
    ) -> Result<(), Status> {
        self.send_response(&WatchResponse { header: self.client.header(revision), watch_id, ..response })
            .await
    }

    async fn send_response(&mut self, response: &WatchResponse) -> Result<(), Status> {
        Box::pin(self.subscriber.await_client(&self.responses, self.responses.send(response))).await
    }

    async fn send_canceled(&mut self, watch_id: i64, cancel_reason: String) -> Result<(), Status> {
        let header = self.client.gateway.last_header();
        let response =
            WatchResponse { header, watch_id, canceled: true, cancel_reason, ..Default::default() };
        self.send_response(&response).await
    }

    async fn handle(&mut self, request: WatchRequest, current: Current) -> Result<(), Status> {
        match request.request {
            Some(WatchAction::Create(create)) => {
                let (id, response) = match self.create(&create, current.revision) {
                    Ok(id) => (id, WatchResponse::default()),
                    Err(cancel_reason) => {
                        (NO_WATCHER, WatchResponse { canceled: true, cancel_reason, ..Default::default() })
                    }
                };
                self.send(id, current.revision, WatchResponse { created: true, ..response }).await?;
            }
            Some(WatchAction::Cancel(cancel)) => {
                let existed = self.cancel(cancel.watch_id);
                if existed {
                    self.send_canceled(cancel.watch_id, String::new()).await?;
                }
            }
            Some(WatchAction::Progress(_)) if current.is_confirmed => {
                // Send progress only for a confirmed revision: Kubernetes assumes that the answer is at least as new as
                // its last read, and asks again if there is no answer.
                self.watchers.request_progress(current.revision);
            }
            Some(WatchAction::Progress(_)) | None => {}
        }
        Ok(())
    }

    fn create(&mut self, request: &WatchCreateRequest, current: Revision) -> Result<i64, String> {
        let mut changes = watch::cursor(self.client.keys, request, current);
        if self.responses.joins_messages() {
            changes.max_bytes = JOINED_PAGE_BYTES;
        }
        self.check(&changes)
            .inspect_err(|reason| self.held.account().refuse("watch", &changes.start, reason))?;
        let needed = self.watchers.bytes() + watch::footprint(&changes);
        let account = self.held.account();
        let mut resized = self.memory.resize(needed);
        if resized.is_err() && account.may_use_reserve(usize::MAX) {
            resized = self.memory.resize_from_reserve(needed);
        }
        if let Err(refusal) = resized {
            let reason = Status::from(refusal).message.into_owned();
            account.refuse("watch", &changes.start, &reason);
            return Err(reason);
        }
        let created = self.watchers.create(request, changes.clone());
        self.memory.set(self.watchers.bytes());
        let (number, id) = created.map_err(|status| status.message)?;
        let origin = if request.start_revision > 0 { Origin::Client } else { Origin::Present };
        self.subscriber.tell(Subscribe::Start { number, changes, origin });
        self.client.gateway.spec.metrics.watchers.inc();
        self.held.set(self.watchers.count() as u64);
        Ok(id)
    }

    /// Authorizes a watcher, which the watch server does not do for subscribers. The error is the watcher's cancel
    /// reason.
    fn check(&self, changes: &Changes) -> Result<(), String> {
        let denied =
            |_| format!("rpc error: code = PermissionDenied desc = {}", Status::PERMISSION_DENIED.message);
        self.client.check(&Op::Changes(Box::new(changes.clone()))).map_err(denied)
    }

    /// Authorizes the stream and its watchers against the newest rights, and returns those rights.
    async fn check_again(&mut self, before: &Rights) -> Result<Arc<Rights>, Status> {
        let rights = self.client.gateway.spec.router.required_rights().await;
        self.client.verify()?;
        let login = self.client.principal.login();
        if login.is_some_and(|login| rights.permissions(login) != before.permissions(login)) {
            self.cancel_denied().await?;
        }
        Ok(rights)
    }

    /// Cancels the watchers whose keys the user may no longer read.
    async fn cancel_denied(&mut self) -> Result<(), Status> {
        let denied = |(number, cursor)| Some((number, self.check(cursor).err()?));
        for (number, cancel_reason) in self.watchers.cursors().filter_map(denied).collect::<Vec<_>>() {
            let Some(watch_id) = self.watchers.get(number).map(|watcher| watcher.id) else { continue };
            self.cancel(watch_id);
            self.send_canceled(watch_id, cancel_reason).await?;
        }
        Ok(())
    }

    /// Removes a watcher. Returns whether it existed.
    fn cancel(&mut self, id: i64) -> bool {
        let Some(number) = self.watchers.cancel(id) else { return false };
        self.subscriber.tell(Subscribe::Cancel { number });
        self.memory.set(self.watchers.bytes());
        self.client.gateway.spec.metrics.watchers.dec();
        self.held.set(self.watchers.count() as u64);
        true
    }

    async fn receive(&mut self, delivery: Delivery) -> Result<(), Status> {
        if let Some(revision) = delivery.revision() {
            self.client.gateway.returned.note(revision);
        }
        match delivery {
            Delivery::Events { number, page, upto, unread: _unread } => {
                self.send_page(number, page, upto).await?
            }
            Delivery::Dropped { number, span, unread: _unread } => {
                let header = self.client.gateway.header(span.upto);
                Box::pin(self.send_again(number, span, header, Taken::default())).await?
            }
            Delivery::Large { number, revision } => Box::pin(self.send_large(number, revision)).await?,
            Delivery::Failed { number, error } => self.fail(number, *error).await?,
            Delivery::Notice(Notice::Progress { revision, tag }) => {
                self.asked = None;
                for id in self.watchers.progress(revision, tag) {
                    self.send(id, revision, WatchResponse::default()).await?;
                }
            }
            Delivery::Notice(Notice::Paused) => unreachable!("the stream waits for memory itself"),
            Delivery::Cursors(cursors) => {
                for (number, revision) in cursors {
                    if let Some(watcher) = self.watchers.get(number) {
                        watcher.reach(revision);
                    }
                }
                Box::pin(self.subscribe_again()).await;
            }
        }
        Ok(())
    }

    async fn fail(&mut self, number: u64, error: KvError) -> Result<(), Status> {
        let Some(id) = self.watchers.get(number).map(|watcher| watcher.id) else { return Ok(()) };
        let KvError::Compacted { oldest, .. } = error else {
            return Err(Status::new(Code::Unavailable, error.to_string()));
        };
        self.cancel(id);
        // As in etcd, this response has no revision. All other headers have at least revision 1.
        let header = Some(ResponseHeader { revision: 0, ..self.client.gateway.header(oldest) });
        let compact_revision = oldest as i64;
        let response =
            WatchResponse { header, watch_id: id, canceled: true, compact_revision, ..Default::default() };
        self.send_response(&response).await
    }

    fn ask_for_progress(&mut self) {
        let wanted = self.watchers.wanted_progress();
        if let Some((least, tag)) = wanted
            && wanted != self.asked
        {
            self.asked = wanted;
            self.subscriber.tell(Subscribe::Progress { least, tag });
        }
    }

    /// Moves the watchers to another watch server, because their server has ended or the source has changed.
    async fn subscribe_again(&mut self) {
        let gateway = self.client.gateway;
        let latest = self.watchers.cursors().map(|(_, cursor)| cursor.after).max();
        // Cap the revision, because a watcher can start at a future one.
        let reached = latest.map(|after| after.min(gateway.returned.newest()));
        self.subscriber = gateway.subscribe(reached).await;
        self.asked = None;
        self.watchers.note_move();
        for (count, (number, cursor)) in self.watchers.cursors().enumerate() {
            self.subscriber.follow(number, cursor.clone());
            if (count + 1) % REQUESTS_PER_TURN == 0 {
                tokio::task::yield_now().await;
            }
        }
    }
}
