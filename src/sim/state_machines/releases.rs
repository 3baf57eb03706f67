//! Two releases of a program around one chain. The second has another first state, and one more field in its state and
//! in its commands.

use std::collections::HashSet;
use std::hash::{BuildHasherDefault, DefaultHasher};

use serde::{Deserialize, Serialize};

use crate::client::Client;
use crate::rsm::{Error, Meta, Replicated, StateMachine};
use crate::sim::chain::{Answer, Chain, Request, Seen};

pub(super) const NAME: &str = "chain";

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Common {
    pub chain: Chain,
    /// Whether the machine began as the default of the second release.
    pub began_as_second: bool,
    pub time_ms: u64,
    /// Its hasher has no random key, so that a seed repeats the bytes of snapshots.
    residues: HashSet<u64, BuildHasherDefault<DefaultHasher>>,
}

impl Common {
    fn apply(&mut self, number: u64, meta: &Meta) -> Seen {
        // This gives the set another order than it has when it is decoded.
        self.residues.reserve(64);
        self.residues.insert(number % 8);
        self.time_ms = meta.time_ms;
        self.chain.apply(number, meta)
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct First {
    common: Common,
}

#[derive(Serialize, Deserialize)]
pub(super) struct FirstCommand {
    number: u64,
}

impl StateMachine for First {
    type Command = FirstCommand;
    type Reply = Seen;

    const SNAPSHOT_AFTER_BYTES: u64 = Chain::SNAPSHOT_AFTER_BYTES;

    fn apply(&mut self, command: FirstCommand, meta: &Meta) -> Seen {
        self.common.apply(command.number, meta)
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Second {
    pub common: Common,
    /// The number of commands that this release has submitted.
    #[serde(default)]
    pub marked: usize,
}

impl Default for Second {
    fn default() -> Second {
        Second { common: Common { began_as_second: true, ..Common::default() }, marked: 0 }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct SecondCommand {
    number: u64,
    #[serde(default)]
    is_marked: bool,
}

impl StateMachine for Second {
    type Command = SecondCommand;
    type Reply = Seen;

    const SNAPSHOT_AFTER_BYTES: u64 = Chain::SNAPSHOT_AFTER_BYTES;

    fn apply(&mut self, command: SecondCommand, meta: &Meta) -> Seen {
        self.marked += usize::from(command.is_marked);
        self.common.apply(command.number, meta)
    }
}

/// A copy of either release.
#[derive(Clone)]
pub(super) enum AnyCopy {
    First(Replicated<First>),
    Second(Replicated<Second>),
}

impl AnyCopy {
    pub async fn open(client: &Client, is_second: bool) -> Result<AnyCopy, Error> {
        if is_second {
            client.replicate(NAME).await.map(AnyCopy::Second)
        } else {
            client.replicate(NAME).await.map(AnyCopy::First)
        }
    }

    pub async fn query<R: Send + 'static>(&self, look: fn(&Common) -> R) -> Result<R, Error> {
        match self {
            AnyCopy::First(copy) => copy.query(move |it| look(&it.common)).await,
            AnyCopy::Second(copy) => copy.query(move |it| look(&it.common)).await,
        }
    }

    /// Fails only if the copy has stopped.
    pub async fn send(&self, request: Request) -> Result<Answer, Error> {
        Answer::of(match (request, self) {
            (Request::Submit(number), AnyCopy::First(copy)) => copy.submit(FirstCommand { number }).await,
            (Request::Submit(number), AnyCopy::Second(copy)) => {
                copy.submit(SecondCommand { number, is_marked: true }).await
            }
            (Request::Query, _) => self.query(|common| common.chain.seen()).await,
            (Request::StaleQuery, AnyCopy::First(copy)) => {
                copy.query_stale(|it| it.common.chain.seen()).await
            }
            (Request::StaleQuery, AnyCopy::Second(copy)) => {
                copy.query_stale(|it| it.common.chain.seen()).await
            }
        })
    }
}
