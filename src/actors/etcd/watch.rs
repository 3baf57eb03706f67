//! A stream of watches.

use std::pin::pin;

use futures_util::FutureExt;
use tokio::time::{Instant, sleep};

use super::Client;
use super::feed::{Polled, Subscription};
use crate::logic::etcd::proto::{WatchCreateRequest, WatchRequest, WatchResponse};
use crate::logic::etcd::status::Status;
use crate::logic::etcd::watch::{self, NO_WATCHER, Source, Watchers};
use crate::logic::kv::op::{Op, Revision};
use crate::net::etcd::{Requests, Responses};

/// The number of requests that a stream handles before its watchers have a turn.
const REQUESTS_PER_TURN: usize = 64;

struct Stream<'a> {
    client: Client<'a>,
    feed: &'a Subscription<'a>,
    watchers: Watchers,
    responses: Responses,
}

impl Client<'_> {
    /// Runs until the client cancels. Its watchers go on after its last request.
    pub(super) async fn watch(self, mut requests: Requests, responses: Responses) -> Result<(), Status> {
        let (feed, interval) = (self.gateway.feed.subscribe(), self.gateway.spec.progress_interval);
        let mut stream = Stream { client: self, feed: &feed, watchers: Watchers::default(), responses };
        let (mut share, mut is_open, mut report) = (requests.share(), true, pin!(sleep(interval)));
        loop {
            let advanced = feed.advanced();
            let is_busy = stream.deliver().await?;
            if report.deadline() <= Instant::now() {
                report.as_mut().reset(Instant::now() + interval);
                let due = feed.look(|recent| Some(stream.watchers.periodic_progress(recent)));
                for (id, revision) in due.unwrap_or_default() {
                    stream.send(id, revision, WatchResponse::default()).await?;
                }
            }
            let mut next = tokio::select! {
                biased;
                request = requests.next::<WatchRequest>(), if is_open => Some(request),
                () = tokio::task::yield_now(), if is_busy => None,
                () = advanced => None,
                () = &mut report => None,
            };
            let mut handled = 0;
            while let Some(request) = next.take() {
                let Some(request) = request? else {
                    is_open = false;
                    break;
                };
                stream.handle(request).await?;
                share.resize(stream.watchers.bytes())?;
                handled += 1;
                if handled < REQUESTS_PER_TURN {
                    next = requests.next().now_or_never();
                }
            }
        }
    }
}

impl Drop for Stream<'_> {
    fn drop(&mut self) {
        self.client.gateway.spec.watchers.sub(self.watchers.count() as i64);
    }
}

impl Stream<'_> {
    /// Removes a watcher. Returns whether it existed.
    fn cancel(&mut self, id: i64) -> bool {
        let existed = self.watchers.cancel(id);
        self.client.gateway.spec.watchers.sub(existed.into());
        existed
    }

    async fn send(&self, watch_id: i64, revision: Revision, response: WatchResponse) -> Result<(), Status> {
        self.responses
            .send(&WatchResponse { header: self.client.header(revision), watch_id, ..response })
            .await
    }

    async fn handle(&mut self, request: WatchRequest) -> Result<(), Status> {
        if let Some(create) = request.create_request {
            let current = self.client.revision().await?;
            let (id, response) = match self.create(&create, current) {
                Ok(id) => (id, WatchResponse::default()),
                Err(cancel_reason) => {
                    (NO_WATCHER, WatchResponse { canceled: true, cancel_reason, ..Default::default() })
                }
            };
            self.send(id, current, WatchResponse { created: true, ..response }).await?;
        } else if let Some(cancel) = request.cancel_request {
            if self.cancel(cancel.watch_id) {
                let (header, watch_id) = (self.client.gateway.last_header(), cancel.watch_id);
                self.responses
                    .send(&WatchResponse { header, watch_id, canceled: true, ..Default::default() })
                    .await?;
            }
        } else if request.progress_request.is_some() {
            self.watchers.request_progress(self.client.revision().await?);
        }
        Ok(())
    }

    fn create(&mut self, request: &WatchCreateRequest, current: Revision) -> Result<i64, String> {
        let cursor = watch::cursor(self.client.keys, request, current);
        // The recent events were read with the rights of the node.
        if let Some(Err(refusal)) =
            self.client.login.map(|login| login.check(&Op::Changes(Box::new(cursor.clone()))))
        {
            return Err(format!("rpc error: code = PermissionDenied desc = {}", refusal.message));
        }
        let id = self.watchers.create(request, cursor)?;
        self.client.gateway.spec.watchers.inc();
        Ok(id)
    }

    /// Gives each watcher its next batch, and answers requests for progress. Returns whether any has another one.
    async fn deliver(&mut self) -> Result<bool, Status> {
        let (gateway, mut is_busy) = (self.client.gateway, false);
        for id in self.watchers.ids() {
            let Some(source) = self.feed.look(|recent| self.watchers.source(id, recent)) else { continue };
            let batch = match source {
                Source::Recent(batch) => batch,
                Source::History(cursor) => match self.client.poll(cursor, 0).await? {
                    Polled::Events { batch, .. } => batch.into(),
                    Polled::Compacted(oldest) => {
                        self.cancel(id);
                        let compact_revision = oldest as i64;
                        self.send(
                            id,
                            0,
                            WatchResponse { canceled: true, compact_revision, ..Default::default() },
                        )
                        .await?;
                        continue;
                    }
                },
            };
            let header = |revision| gateway.header(revision);
            let responses = self.watchers.deliver(id, &batch, header, gateway.spec.max_request_bytes);
            drop(batch);
            is_busy = is_busy || self.feed.look(|recent| self.watchers.source(id, recent)).is_some();
            for response in responses {
                self.responses.send_encoded(response).await?;
            }
        }
        while let Some(revision) = self.feed.look(|recent| self.watchers.requested_progress(recent)) {
            self.send(NO_WATCHER, revision, WatchResponse::default()).await?;
        }
        Ok(is_busy)
    }
}
