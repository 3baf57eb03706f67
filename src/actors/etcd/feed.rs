//! The feed: on a node whose replica of the shard is missing or stuck, it stands in for the applier of a watch server.
//! It polls the leader for all changes, once for all watchers, and keeps the newest in a [`Mirror`].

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

/// How long a poll waits. A revision that changes only reserved keys is noticed after this time, and Kubernetes waits
/// three seconds for progress.
const WAIT_MS: u32 = 1000;

/// The pause after a request has failed.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The number of reads for watchers behind the mirror that are sent together.
const READS: usize = 8;

/// The feed of a port.
pub(crate) struct Feed {
    gateway: Arc<Gateway>,
    /// `None` while no watcher needs it.
    mirror: Option<Mirror>,
    poll: Option<SpawnHandle>,
}

/// The result of polling.
enum Polled {
    /// The events of whole revisions.
    Events(Vec<Event>, Revision),
    /// The mirror cannot have the changes up to this revision.
    Gap(Revision),
}

impl Feed {
    pub(crate) fn new(gateway: Arc<Gateway>) -> Feed {
        Feed { gateway, mirror: None, poll: None }
    }

    fn tell_server(&self, message: WatchMessage) {
        // If it has ended, this actor is about to be stopped, too.
        let _ = self.gateway.spec.mirror.tell(message);
    }

    /// Returns the size of the mirror. The watchers of a replica would have as much.
    fn most_bytes(&self) -> usize {
        (self.gateway.spec.memory.for_copies() as usize / 2).min(64 << 20)
    }

    /// Passes the journal on, and waits for the next changes.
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
            // The watcher is running, so it may use the leader's copy from before the compaction. Only polls do that.
            Err(KvError::Compacted { .. }) if found.is_some() => self.read_changes(changes, 1).await,
            outcome => outcome,
        }
    }

    /// Reads changes from a replica. It tries until one answers.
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

    /// Waits for the revisions after this one. Without one, returns the current revision.
    async fn poll(self: Arc<Self>, after: Option<Revision>, most_bytes: usize) -> Polled {
        let Some(after) = after else {
            loop {
                match self.own().revision().await {
                    Ok(revision) => return Polled::Gap(revision),
                    Err(_) => sleep(RETRY_DELAY).await,
                }
            }
        };
        // Keys of other ports end the wait, too, so that the revision stays current.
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
