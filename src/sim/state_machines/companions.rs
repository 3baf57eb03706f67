//! Further machines, of which a run has at most one. Each works through the faults, and is checked after them.

use std::cell::Cell;
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{RETRY_DELAY, persist, stopped};
use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::rsm::{Error, Meta, Reason, Replicated, StateMachine, inspect};
use crate::sim::run::Broken;

const NAME: &str = "companion";

/// The limit of the store in a run with a queue.
pub(super) const SMALL_STORE_BYTES: u64 = 128 << 10;
const JOB: &[u8] = &[7; 700];

const PAUSE: Duration = Duration::from_millis(500);

/// The commands that a counter gets after the faults, at most. About five make a snapshot due.
const COMMANDS: u64 = 80;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Companion {
    /// Grows until the store is full. It must then be possible to empty it.
    Queue,
    /// Each copy ends right after one command. The log must be freed all the same.
    ShortLived,
    /// Two copies compute different states, and one must say so.
    Diverging,
    /// A canary adds a field, and is rolled back. Only data in that field may need the operator.
    Canary { has_data: bool },
}

impl Companion {
    pub async fn run(self, client: &Client, is_healed: &Cell<bool>) -> Result<(), Broken> {
        match self {
            Companion::Queue => fill_and_empty(client, is_healed).await.map_err(stopped),
            Companion::ShortLived => come_and_go(client, is_healed).await,
            Companion::Canary { has_data } => roll_back(client, has_data, is_healed).await,
            Companion::Diverging => diverge(client, is_healed).await,
        }
    }
}

async fn open<M: StateMachine>(client: &Client) -> Result<Replicated<M>, Error> {
    persist(async || client.replicate(NAME).await).await
}

#[derive(Default, Serialize, Deserialize)]
struct Queue(VecDeque<Bytes>);

impl StateMachine for Queue {
    /// `None` takes a job.
    type Command = Option<Bytes>;
    type Reply = ();

    fn apply(&mut self, job: Option<Bytes>, _: &Meta) {
        match job {
            Some(job) => self.0.push_back(job),
            None => drop(self.0.pop_front()),
        }
    }
}

async fn fill(copy: &Replicated<Queue>, is_healed: &Cell<bool>) -> Result<(), Error> {
    loop {
        match copy.submit(Some(JOB.into())).await {
            Ok(()) => sleep(RETRY_DELAY).await,
            Err(Error::Store(ClerkError::Limit { .. })) if is_healed.get() => return Ok(()),
            Err(error @ Error::Stopped { .. }) => return Err(error),
            Err(_) => sleep(4 * PAUSE).await,
        }
    }
}

async fn fill_and_empty(client: &Client, is_healed: &Cell<bool>) -> Result<(), Error> {
    let copies = [open::<Queue>(client).await?, open(client).await?];
    try_join_all(copies.iter().map(|copy| fill(copy, is_healed))).await?;
    while persist(async || copies[0].query(|queue| queue.0.len()).await).await? > 0 {
        let taken = join_all(copies.iter().cycle().take(8).map(|copy| copy.submit(None))).await;
        if taken.iter().any(Result::is_err) {
            sleep(PAUSE).await;
        }
    }
    persist(async || copies[1].submit(Some(JOB.into())).await).await
}

#[derive(Default, Serialize, Deserialize)]
struct Counter {
    count: u64,
    /// Stands for a clock, or the order of a hash map.
    #[serde(skip)]
    error: Cell<u64>,
}

impl StateMachine for Counter {
    type Command = ();
    type Reply = ();

    const SNAPSHOT_AFTER_BYTES: u64 = 1000;

    fn apply(&mut self, (): (), _: &Meta) {
        self.count += 1 + self.error.get();
    }
}

async fn come_and_go(client: &Client, is_healed: &Cell<bool>) -> Result<(), Broken> {
    let visit = async |pause: Duration| {
        sleep(pause).await;
        let copy = open::<Counter>(client).await?;
        let status = copy.status();
        persist(async || copy.submit(()).await).await.map(|()| status)
    };
    while !is_healed.get() {
        visit(2 * PAUSE).await.map_err(stopped)?;
    }
    let healed_at = visit(PAUSE).await.map_err(stopped)?.position;
    for _ in 0..COMMANDS {
        let status = visit(PAUSE / 2).await.map_err(stopped)?;
        if status.snapshot.is_some_and(|snapshot| snapshot.position > healed_at + 10) {
            return Ok(());
        }
    }
    Err(("the log is freed", format!("{COMMANDS} short-lived copies have not finished a snapshot")))
}

async fn diverge(client: &Client, is_healed: &Cell<bool>) -> Result<(), Broken> {
    let right = open::<Counter>(client).await.map_err(stopped)?;
    let wrong = open::<Counter>(client).await.map_err(stopped)?;
    let step = async || {
        // The copy loses the error whenever it loads a snapshot.
        persist(async || wrong.query(|counter| counter.error.set(1)).await).await?;
        persist(async || right.submit(()).await).await
    };
    let mut commands = 0;
    while commands < COMMANDS {
        match step().await {
            Ok(()) => commands += u64::from(is_healed.get()),
            Err(Error::Stopped { reason: Reason::Diverged { .. }, .. }) => return Ok(()),
            Err(error) => return Err(stopped(error)),
        }
        sleep(PAUSE).await;
    }
    Err(("differences are reported", format!("two copies still differ silently after {COMMANDS} commands")))
}

#[derive(Default, Serialize, Deserialize)]
struct Stable {
    count: u64,
}

impl StateMachine for Stable {
    type Command = bool;
    type Reply = ();

    const SNAPSHOT_AFTER_BYTES: u64 = 1000;

    fn apply(&mut self, _: bool, _: &Meta) {
        self.count += 1;
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Canary {
    count: u64,
    marked: u64,
    note: Option<String>,
}

impl StateMachine for Canary {
    type Command = bool;
    type Reply = ();

    const VERSION: u32 = Stable::VERSION + 1;
    const SNAPSHOT_AFTER_BYTES: u64 = Stable::SNAPSHOT_AFTER_BYTES;

    fn apply(&mut self, is_marked: bool, _: &Meta) {
        self.count += 1;
        self.marked += u64::from(is_marked);
    }
}

async fn roll_back(client: &Client, has_data: bool, is_healed: &Cell<bool>) -> Result<(), Broken> {
    const RULE: &str = "after a rollback, snapshots are blocked exactly until the operator gives data up";
    let stable = open::<Stable>(client).await.map_err(stopped)?;
    persist(async || stable.submit(false).await).await.map_err(stopped)?;
    drop(stable);
    let canary = open::<Canary>(client).await.map_err(stopped)?;
    persist(async || canary.submit(has_data).await).await.map_err(stopped)?;
    let marked_at = canary.status().position;
    while canary.status().snapshot.is_none_or(|snapshot| snapshot.position <= marked_at) {
        let _ = canary.submit(has_data).await;
        sleep(PAUSE).await;
    }
    drop(canary);

    let stable = open::<Stable>(client).await.map_err(stopped)?;
    persist(async || stable.submit(false).await).await.map_err(stopped)?;
    let rolled_back_at = stable.status().position;
    let mut was_blocked = false;
    while !is_healed.get()
        || stable.status().snapshot.is_none_or(|snapshot| snapshot.position <= rolled_back_at)
    {
        let _ = stable.submit(false).await;
        if matches!(inspect::summary(client, NAME, false).await, Ok(Some(it)) if it.has_blocked_snapshots) {
            was_blocked = true;
            let _ = inspect::drop_unknown(client, NAME).await;
        }
        sleep(PAUSE).await;
    }
    if was_blocked == has_data {
        Ok(())
    } else {
        Err((RULE, format!("data: {has_data}, blocked: {was_blocked}")))
    }
}
