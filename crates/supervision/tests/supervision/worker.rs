//! An actor that does what its messages say.

use std::future::pending;
use std::time::Duration;

use actix::prelude::*;
use actix_supervision::{Address, Child, Fail, progress};
use tokio::time::sleep;

use crate::support::Journal;

pub const SECOND: Duration = Duration::from_secs(1);

pub struct Worker {
    generation: u64,
    journal: Journal,
    /// Its `stopping` hook returns `Continue`.
    stubborn: bool,
}

impl Actor for Worker {
    type Context = Context<Self>;

    fn stopping(&mut self, _: &mut Context<Self>) -> Running {
        if self.stubborn { Running::Continue } else { Running::Stop }
    }
}

/// Each is answered with the generation of the worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Message)]
#[rtype(result = "u64")]
pub enum Do {
    Nothing,
    /// Writes the number to the journal.
    Note(u64),
    Panic,
    Fail,
    /// Cancels a timer at the end of a wait, and fails.
    CancelAndFail,
    BecomeStubborn,
    Stop,
    /// The following ones use `ctx.wait`.
    Wait(Duration),
    WaitForever,
    /// Waits this many seconds, and reports progress after each.
    WaitWithProgress(u32),
    /// Waits for a second, this many times in a row.
    WaitInChain(u32),
    /// Begins to wait forever in a timer.
    WaitForeverAfter(Duration),
    /// Waits forever without stopping the mailbox.
    SpawnForever,
    BlockThread(Duration),
}

impl Worker {
    fn chain(&mut self, left: u32, ctx: &mut Context<Self>) {
        if left > 0 {
            ctx.wait(sleep(SECOND).into_actor(self).map(move |(), worker, ctx| worker.chain(left - 1, ctx)));
        }
    }
}

impl Handler<Do> for Worker {
    type Result = u64;

    fn handle(&mut self, what: Do, ctx: &mut Context<Self>) -> u64 {
        match what {
            Do::Nothing => {}
            Do::Note(number) => self.journal.note(number.to_string()),
            Do::Panic => panic!("on request"),
            Do::Fail => ctx.fail("on request"),
            Do::CancelAndFail => {
                let timer = ctx.run_later(60 * SECOND, |_, _| {});
                ctx.wait(sleep(SECOND).into_actor(self).map(move |(), _, ctx| {
                    ctx.cancel_future(timer);
                    ctx.fail("on request");
                }));
            }
            Do::BecomeStubborn => self.stubborn = true,
            Do::Stop => ctx.stop(),
            Do::Wait(time) => ctx.wait(sleep(time).into_actor(self)),
            Do::WaitForever => ctx.wait(pending().into_actor(self)),
            Do::WaitWithProgress(seconds) => ctx.wait(with_progress(seconds).into_actor(self)),
            Do::WaitInChain(seconds) => self.chain(seconds, ctx),
            Do::WaitForeverAfter(time) => {
                ctx.run_later(time, |worker, ctx| ctx.wait(pending().into_actor(worker)));
            }
            Do::SpawnForever => {
                ctx.spawn(pending().into_actor(self));
            }
            Do::BlockThread(time) => std::thread::sleep(time),
        }
        self.generation
    }
}

/// Takes this many seconds, and reports progress after each.
pub async fn with_progress(seconds: u32) {
    for _ in 0..seconds {
        sleep(SECOND).await;
        progress();
    }
}

pub fn new_worker(generation: u64) -> Worker {
    Worker { generation, journal: Journal::new(), stubborn: false }
}

pub fn worker(name: &str) -> (Child<Worker>, Address<Worker>) {
    noting_worker(name, &Journal::new())
}

pub fn noting_worker(name: &str, journal: &Journal) -> (Child<Worker>, Address<Worker>) {
    let journal = journal.clone();
    let child =
        Child::new(name, move |actor| Worker { journal: journal.clone(), ..new_worker(actor.generation) });
    let address = child.address();
    (child, address)
}
