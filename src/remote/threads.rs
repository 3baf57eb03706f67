//! The supervised child of a bridge, which runs the listener and all connections.
//!
//! It begins on the thread of its tree, where a message reaches an actor without waking another thread. But a handshake
//! takes many turns, and fails if each waits for a handler that blocks. So once the thread has been blocked, new
//! connections run on a thread of their own.

use std::future::pending;
use std::mem::DropGuard;
use std::panic::resume_unwind;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep};

use super::bridge::Shared;
use super::inbound;
use super::link::Links;
use super::task::{Signal, Stop};

/// A thread counts as blocked if a timer of this length is late by as much again.
const BLOCKED_AFTER: Duration = Duration::from_millis(200);

pub(super) async fn run(shared: Arc<Shared>, stop: Stop) -> Result<(), String> {
    // An earlier incarnation must have released the port and the outboxes.
    shared.threads.ended().await;
    shared.forget_links();
    *shared.running.lock() = Some(stop.clone());
    let _ends = DropGuard::new((), |()| *shared.running.lock() = None);
    let moved = Signal::default();
    let mut here = Connections::new(shared.clone(), stop.now.clone(), moved.clone());
    tokio::select! {
        biased;
        outcome = here.serve() => outcome?,
        () = blocked(), if shared.client.uses_threads() => {
            tracing::info!("the thread of the bridge was blocked; new connections get a thread of their own");
            moved.raise();
            let mut elsewhere = pin!(serve_on_new_thread(shared.clone(), stop.now));
            loop {
                tokio::select! {
                    biased;
                    outcome = &mut elsewhere => break outcome?,
                    () = here.reap() => {}
                }
            }
            while !here.outbound.is_empty() {
                here.reap().await;
            }
        }
    }
    shared.clean_ups.ended().await;
    Ok(())
}

async fn blocked() {
    loop {
        let began = Instant::now();
        sleep(BLOCKED_AFTER).await;
        if began.elapsed() > 2 * BLOCKED_AFTER {
            return;
        }
    }
}

/// Dropping the future ends the thread.
async fn serve_on_new_thread(shared: Arc<Shared>, stop: Signal) -> Result<(), String> {
    let (mut report, outcome) = oneshot::channel();
    let counted = shared.threads.begin();
    let work = move || {
        actix::System::new().block_on(async {
            let mut connections = Connections::new(shared, stop, Signal::default());
            tokio::select! {
                biased;
                () = report.closed() => {}
                outcome = connections.serve() => drop(report.send(outcome)),
            }
        });
        drop(counted);
    };
    let spawned = std::thread::Builder::new().name("quorate-bridge".to_owned()).spawn(work);
    spawned.map_err(|error| format!("cannot start the thread of the bridge: {error}"))?;
    outcome.await.map_err(|_| "the thread of the bridge has panicked")?
}

/// The tasks of one thread.
struct Connections {
    shared: Arc<Shared>,
    stop: Signal,
    links: Rc<Links>,
    inbound: JoinSet<()>,
    outbound: JoinSet<()>,
}

impl Connections {
    fn new(shared: Arc<Shared>, stop: Signal, moved: Signal) -> Connections {
        let links = Links::new(shared.clone(), stop.clone(), moved);
        Connections { shared, stop, links, inbound: JoinSet::new(), outbound: JoinSet::new() }
    }

    /// Accepts callers and starts links, until the bridge stops and its links have ended.
    async fn serve(&mut self) -> Result<(), String> {
        let shared = self.shared.clone();
        let stop = self.stop.clone();
        let listener = shared.take_listener().await?;
        let (arrive, mut arrivals) = mpsc::unbounded_channel();
        let mut accepting = pin!(listener.accept_all(|accepted| drop(arrive.send(accepted))));
        loop {
            let is_stopping = stop.is_raised();
            for outbox in shared.take_unlinked() {
                self.outbound.spawn_local(self.links.clone().run(outbox));
            }
            if is_stopping && self.outbound.is_empty() {
                return Ok(());
            }
            tokio::select! {
                biased;
                () = stop.raised(), if !is_stopping => {}
                () = shared.has_new_outbox.notified() => {}
                () = self.reap() => {}
                Some(accepted) = arrivals.recv() => {
                    self.inbound.spawn_local(inbound::accept(shared.clone(), accepted));
                }
                never = &mut accepting => match never {},
            }
        }
    }

    /// Waits until a task ends.
    async fn reap(&mut self) {
        tokio::select! {
            biased;
            Some(outcome) = self.outbound.join_next() => check(outcome),
            Some(outcome) = self.inbound.join_next() => check(outcome),
            else => pending().await,
        }
    }
}

/// Passes the panic of a task on to the supervised child.
fn check(outcome: Result<(), JoinError>) {
    if let Err(error) = outcome
        && error.is_panic()
    {
        resume_unwind(error.into_panic());
    }
}
