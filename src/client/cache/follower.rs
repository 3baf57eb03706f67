//! Keeps a cache current. It lists the keys, and then runs two loops for each shard.
//!
//! One waits for changes, like a watch. That proves nothing about the age, because the replica may be cut off. So the
//! other asks the leader for its revision, and fetches what is missing. After a gap in the contact with the cluster,
//! the same revisions may stand for other data, so the follower lists the keys again.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{select_all, try_join_all};
use imbl::OrdMap;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::copy::Shared;
use crate::client::kv::reply_in;
use crate::client::watch::{Seat, may_pass};
use crate::client::{Client, Cursor, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Changes, Op, OpResult, Range, Select};
use crate::logic::kv::quoted;
use crate::net::wait::wait_until;

/// How long a poll waits at the server.
const WAIT: Duration = Duration::from_secs(5);
/// A short request is started again after this time, so that errors can name the cause of the delay.
const PATIENCE: Duration = Duration::from_secs(3);
/// The pauses after an error that may pass, and after a refusal.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const REFUSAL_DELAY: Duration = Duration::from_secs(1);
/// The thread of the client also renews leases, so it must not spend long on one page.
const PAGE_KEYS: u32 = 4096;

pub(super) struct Follower {
    client: Client,
    shared: Arc<Shared>,
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.shared.update(|copy| copy.has_ended = true);
    }
}

impl Follower {
    pub fn new(client: Client, shared: Arc<Shared>) -> Follower {
        Follower { client: client.with_deadline(PATIENCE), shared }
    }

    /// Runs until the sender is dropped.
    pub async fn run(self, mut stopped: oneshot::Receiver<()>) {
        loop {
            let attempt = async {
                let Err(error) = self.list_and_follow().await;
                if error.is_history_lost() { sleep(RETRY_DELAY).await } else { self.pause_after(error).await }
            };
            tokio::select! {
                biased;
                _ = &mut stopped => return,
                () = attempt => {}
            }
        }
    }

    async fn pause_after(&self, error: ClerkError) {
        let is_refusal = !may_pass(&error);
        let round = self.shared.ask().round;
        let before = self.shared.update(|copy| copy.failure.replace((round, error.clone())));
        let prefix = quoted(&self.shared.range.start);
        if is_refusal && before.as_ref().is_none_or(|(_, before)| may_pass(before)) {
            self.client.warn(format!("cannot update the cache of {prefix}: {error}"));
        } else if before.is_none() && !self.shared.copy.read().is_loaded() {
            // The client logs the loss of a cluster, but not that it has never reached one.
            self.client.warn(format!("cannot load the cache of {prefix}, and will keep trying: {error}"));
        }
        sleep(if is_refusal { REFUSAL_DELAY } else { RETRY_DELAY }).await;
    }

    async fn list_and_follow(&self) -> Result<Infallible, ClerkError> {
        let shards = self.client.shards_of_range(&Op::Range(self.shared.range.clone())).await?;
        let seats = self.client.take_seats(&shards).await?;
        // While one shard is unavailable, the others are not listed again and again.
        try_join_all(seats.iter().map(|seat| seat.client.read(self.barrier()))).await?;
        self.list(&seats).await?;
        let loops =
            seats.iter().flat_map(|seat| [false, true].map(|confirms| Box::pin(self.follow(seat, confirms))));
        Err(select_all(loops).await.0)
    }

    async fn list(&self, seats: &[Arc<Seat>]) -> Result<(), ClerkError> {
        let asked = self.shared.ask();
        let mut keys = OrdMap::new();
        let mut cursor = Cursor::default();
        seats.iter().for_each(|seat| seat.begin());
        for seat in seats {
            let mut next = Some(Select::from(Range { max_keys: PAGE_KEYS, ..self.shared.range.clone() }));
            while let Some(select) = next {
                let page = seat.client.select_once(&select).await?;
                keys.extend(page.records.into_iter().map(|record| (record.key.clone(), record)));
                cursor.set(seat.shard, page.at, 0);
                next = page.rest;
            }
        }
        cursor.data_id = self.client.data_id().await?;
        seats.iter().try_for_each(|seat| check_continuity(seat))?;
        let changes = self.shared.copy.read().changes_to(&keys);
        self.shared.update(|copy| copy.restart(keys, &changes, cursor, asked));
        Ok(())
    }

    /// Confirms a shard or waits for its changes, until the keys must be listed again.
    async fn follow(&self, seat: &Seat, confirms: bool) -> ClerkError {
        loop {
            let outcome = if confirms { self.confirm(seat).await } else { self.fetch(seat, WAIT).await };
            match outcome {
                Ok(()) => {}
                Err(error) if may_pass(&error) => self.pause_after(error).await,
                Err(error) => return error,
            }
        }
    }

    /// Returns a small read that waits for each transaction on the prefix that may have been acknowledged. A read of
    /// changes does not.
    fn barrier(&self) -> Op {
        Op::Range(Range { max_keys: 1, keys_only: true, ..self.shared.range.clone() })
    }

    /// Brings a shard to the revision of its leader, and waits until that is due again.
    async fn confirm(&self, seat: &Seat) -> Result<(), ClerkError> {
        let shared = &self.shared;
        let revision = || shared.copy.read().revision(seat.shard);
        let asked = shared.ask();
        let known = revision();
        // If the first attempt was too impatient for a slow link, the next one is not.
        let has_failed = shared.copy.read().failure.is_some();
        let client = if has_failed { &seat.client } else { &seat.client.with_deadline(PATIENCE) };
        let current = client.read(self.barrier()).await?.revision;
        check_continuity(seat)?;
        if current < known {
            return Err(ClerkError::HistoryReplaced);
        }
        while revision() < current {
            self.fetch(seat, Duration::ZERO).await?;
        }
        shared.update(|copy| copy.confirm(seat.shard, asked));
        let pause = shared.schedule.lock().interval.saturating_sub(asked.age());
        let is_requested = || (shared.schedule.lock().round > asked.round).then_some(());
        let _ = timeout(pause, wait_until(&shared.rescheduled, is_requested)).await;
        Ok(())
    }

    /// Reads the next changes of a shard up to the end of a revision, and applies them.
    async fn fetch(&self, seat: &Seat, mut wait: Duration) -> Result<(), ClerkError> {
        let mut changes = Changes::of(&self.shared.range, self.shared.copy.read().revision(seat.shard));
        let mut all = Vec::new();
        loop {
            let read =
                seat.client.read_action(Op::Changes(Box::new(changes.clone())), wait.as_millis() as u32);
            let reply = reply_in(seat.call(read, wait).await?)?;
            check_continuity(seat)?;
            let OpResult::Changes { events, upto, skip } = reply.result else {
                return Err(unexpected_response());
            };
            all.extend(events);
            if skip == 0 {
                self.shared.update(|copy| copy.apply(seat.shard, all, upto));
                return Ok(());
            }
            changes = Changes { after: upto, skip, ..changes };
            // Only the leader certainly has the rest.
            wait = Duration::ZERO;
        }
    }
}

fn check_continuity(seat: &Seat) -> Result<(), ClerkError> {
    if seat.has_gap() { Err(ClerkError::HistoryReplaced) } else { Ok(()) }
}
