//! The feed supplies changes to a watch server in place of the applier, on a node whose replica is missing or stuck. It
//! polls the leader once on behalf of all watchers, and caches the newest changes in a [`Mirror`].

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::Gateway;
use crate::actors::shard::watching::WatchMessage;
use crate::logic::kv::op::{Changes, Event, KvError, Op, OpResult, Outcome, Reply, Revision};
use crate::logic::kv::{Excerpt, Mirror};
use crate::messages::call::Action;
use crate::messages::client::{Answer, Consistency};
use crate::messages::shard::FeedMessage;

/// The timeout of a long poll. A revision that changes only reserved keys is noticed only after this time, so it must
/// stay below the three seconds that Kubernetes waits for a progress notification.
const WAIT_MS: u32 = 1000;

/// The pause after a request has failed.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The maximum number of concurrent reads for watchers, which go to the leader if the mirror lacks the changes.
const READS: usize = 8;

/// The feed of a port.
pub(crate) struct Feed {
    gateway: Arc<Gateway>,
    /// The cache of recent changes; `None` while no watcher needs it.
    mirror: Option<Mirror>,
    poll: Option<SpawnHandle>,
}

/// The result of polling.
enum Polled {
    /// The events of whole revisions, and the revision up to which they are complete.
    Events(Vec<Event>, Revision),
    /// The changes up to this revision are unavailable or too large, so the mirror restarts after it.
    Gap(Revision),
}

impl Feed {
    pub(crate) fn new(gateway: Arc<Gateway>) -> Feed {
        Feed { gateway, mirror: None, poll: None }
    }

    fn tell_server(&self, message: WatchMessage) {
        // If the watch server has ended, this actor is about to be stopped, too.
        let _ = self.gateway.spec.mirror.tell(message);
    }

    /// Returns the size limit of the mirror, which matches the memory that the watchers of a replica would get.
    fn most_bytes(&self) -> usize {
        (self.gateway.spec.memory.for_copies() as usize / 2).min(64 << 20)
    }

    /// Sends the mirror's journal to the watch server, and polls for the next changes.
    fn poll(&mut self, ctx: &mut Context<Self>) {
        if let Some(mirror) = &self.mirror {
            self.tell_server(WatchMessage::Journal { journal: mirror.journal().clone(), written: 0 });
        }
        let after = self.mirror.as_ref().map(|mirror| mirror.journal().revision());
        let polled = self.gateway.clone().poll(after, self.most_bytes()).into_actor(self);
        self.poll = Some(ctx.spawn(polled.map(|polled, feed, ctx| {
            let most = feed.most_bytes();
            match (polled, &mut feed.mirror) {
                (Polled::Events(events, upto), Some(mirror)) => mirror.push(&events, upto, most),
                (Polled::Events(_, upto) | Polled::Gap(upto), mirror) => *mirror = Some(Mirror::after(upto)),
            }
            feed.poll(ctx);
        })));
    }

    fn stop(&mut self, ctx: &mut Context<Self>) {
        self.mirror = None;
        if let Some(poll) = self.poll.take() {
            ctx.cancel_future(poll);
        }
    }

    fn read(&mut self, generation: u64, reads: Vec<Excerpt>, ctx: &mut Context<Self>) {
        let outcomes = reads.into_iter().take(READS).map(|read| {
            let known = self.mirror.as_ref().and_then(|it| it.excerpt(&read));
            let gateway = self.gateway.clone();
            async move {
                match known {
                    Some(outcome) => outcome,
                    None => gateway.read_behind_mirror(read).await,
                }
            }
        });
        let outcomes = join_all(outcomes).into_actor(self);
        ctx.spawn(
            outcomes
                .map(move |outcomes, feed, _| feed.tell_server(WatchMessage::Read { generation, outcomes })),
        );
    }
}

impl Gateway {
    async fn read_behind_mirror(&self, Excerpt { changes, found }: Excerpt) -> Outcome {
        // A position in the mirror means nothing to a replica.
        let changes = Changes { skip: if found.is_some() { 0 } else { changes.skip }, ..changes };
        match self.read_changes(changes.clone(), 0).await {
            // A running watcher may read from the copy that the leader keeps from before the compaction. Only polls use
            // that copy, so retry as a poll.
            Err(KvError::Compacted { .. }) if found.is_some() => self.read_changes(changes, 1).await,
            outcome => outcome,
        }
    }

    /// Reads changes from the leader, and retries until it answers.
    async fn read_changes(&self, changes: Changes, wait_ms: u32) -> Outcome {
        loop {
            let op = Op::Changes(Box::new(changes.clone()));
            let consistency = Consistency::Linearizable;
            match self.own().call(Action::Read { op, consistency, wait_ms, node: None }).await {
                Ok(Answer::Kv(reply)) => return Ok(reply),
                Ok(Answer::Rejected(error @ KvError::Compacted { .. })) => return Err(error),
                _ => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Waits for the revisions that follow `after`. If `after` is `None`, returns a gap up to the current revision.
    async fn poll(self: Arc<Self>, after: Option<Revision>, most_bytes: usize) -> Polled {
        let Some(after) = after else {
            loop {
                match self.own().revision().await {
                    Ok(revision) => return Polled::Gap(revision),
                    Err(_) => sleep(RETRY_DELAY).await,
                }
            }
        };
        // Poll all keys, including those of other ports, so that the mirror's revision stays current.
        let mut cursor = Changes { after, previous: true, ..Changes::default() };
        let mut all = Vec::new();
        let mut bytes = 0;
        loop {
            match self.read_changes(cursor.clone(), WAIT_MS).await {
                Ok(Reply { result: OpResult::Changes { events, upto, skip }, .. }) => {
                    bytes += events.iter().map(|event| size_of_val(event) + event.payload()).sum::<usize>();
                    all.extend(events);
                    match skip {
                        0 => return Polled::Events(all, upto),
                        _ if bytes > most_bytes => return Polled::Gap(upto + 1),
                        _ => (cursor.after, cursor.skip) = (upto, skip),
                    }
                }
                Err(KvError::Compacted { oldest, .. }) => return Polled::Gap(oldest - 1),
                _ => sleep(RETRY_DELAY).await,
            }
        }
    }
}

impl Actor for Feed {
    type Context = Context<Self>;
}

impl Handler<FeedMessage> for Feed {
    type Result = ();

    fn handle(&mut self, message: FeedMessage, ctx: &mut Context<Self>) {
        match message {
            FeedMessage::Follow { after } => {
                self.stop(ctx);
                self.mirror = after.map(Mirror::after);
                self.poll(ctx);
            }
            FeedMessage::Unfollow => self.stop(ctx),
            FeedMessage::Read { generation, reads } => self.read(generation, reads, ctx),
        }
    }
}
