//! The MapReduce coordinator. Every node has this actor; it is active on the leader of the system shard.
//!
//! The actor passes all waiting requests to the state machine, persists the resulting records, and only then responds.
//! If the store refuses the records, for example because it is full, the coordinator reloads its state and pauses.
//! While paused, it only answers queries and ends jobs.
//!
//! This file handles leadership. The state of the active coordinator is in `active`; all of that state can be rebuilt
//! from the store and from the workers' reports.

mod active;
mod answers;
mod budget;
mod chunks;

use std::time::Duration;

use actix::prelude::*;
use actix_supervision::Port;

use self::active::ActiveCoordinator;
use super::journal::Journal;
use crate::actors::common::caller::{Caller, Incoming, Kind};
use crate::actors::common::clock::{NodeClock, WallClock};
use crate::actors::common::store::{LocalStore, StoreError};
use crate::actors::common::ticks::every;
use crate::logic::ids::NodeId;
use crate::logic::kv::op::KvError;
use crate::logic::mapreduce::coordinator::JobTimeouts;
use crate::messages::client::{RequestBody, ServerError};
use crate::messages::mapreduce::MapReduceRequest;
use crate::messages::shard::{ObservePeer, ReplicaStatus};

/// The interval at which the coordinator checks the leadership and the timeouts.
const TICK: Duration = Duration::from_millis(50);

/// The tick interval until the first request arrives. It is longer, because most clusters never run a job.
const UNUSED_TICK: Duration = Duration::from_secs(1);

/// The time after which an unanswered request for the leadership status is repeated.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// The dependencies of a coordinator.
#[derive(Clone)]
pub struct CoordinatorSpec {
    /// The node.
    pub node: NodeId,
    /// Time since the node started.
    pub clock: NodeClock,
    /// The wall clock, for timestamps that users see.
    pub wall_clock: WallClock,
    /// The Raft peer of the system shard. The coordinator is active while it leads.
    pub peer: Port<ObservePeer>,
    /// The store of the system shard.
    pub store: LocalStore,
    /// The timeouts for workers and tasks.
    pub timeouts: JobTimeouts,
}

/// The coordinator of a node.
pub struct CoordinatorActor {
    spec: CoordinatorSpec,
    leads: bool,
    leader: Option<NodeId>,
    status_requested: bool,
    starting: bool,
    active: Option<ActiveCoordinator>,
    /// The number of chunks of shipped files that are being read or written.
    transfers: usize,
    /// The timer with [`UNUSED_TICK`].
    slow_ticks: Option<SpawnHandle>,
}

/// A request with its caller.
type PendingRequest = (Caller, MapReduceRequest);

impl CoordinatorActor {
    /// Creates an inactive coordinator.
    pub fn new(spec: CoordinatorSpec) -> Self {
        CoordinatorActor {
            spec,
            leads: false,
            leader: None,
            status_requested: false,
            starting: false,
            active: None,
            transfers: 0,
            slow_ticks: None,
        }
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        self.request_status(ctx);
        self.process_requests(ctx);
    }

    fn request_status(&mut self, ctx: &mut Context<Self>) {
        if self.status_requested {
            return;
        }
        self.status_requested = true;
        let status = self.spec.peer.ask(ObservePeer, STATUS_TIMEOUT);
        ctx.spawn(status.into_actor(self).map(|status, coordinator, ctx| {
            coordinator.status_requested = false;
            // A peer that is restarting does not lead.
            coordinator.handle_status(status.ok(), ctx);
        }));
    }

    fn handle_status(&mut self, status: Option<ReplicaStatus>, ctx: &mut Context<Self>) {
        self.leads = status.as_ref().is_some_and(|status| status.status.is_leader());
        self.leader = status.and_then(|status| status.status.leader);
        if !self.leads {
            self.step_down("this node is no longer the leader");
        } else if self.active.is_none() && !self.starting {
            self.become_active(None, ctx);
        }
    }

    /// Reads the state from the store. `refused` are the journal and the error of a write that the store has refused.
    fn become_active(&mut self, refused: Option<(Journal, KvError)>, ctx: &mut Context<Self>) {
        let is_new = refused.is_none();
        self.starting = true;
        let started = ActiveCoordinator::load(self.spec.clone(), refused);
        ctx.spawn(started.into_actor(self).map(move |started, coordinator, ctx| {
            coordinator.starting = false;
            match started {
                Ok(active) if coordinator.leads => {
                    if is_new {
                        let jobs = active.jobs.len();
                        tracing::info!(token = active.token(), jobs, "MapReduce coordinator started");
                    }
                    coordinator.active = Some(active);
                    coordinator.process_requests(ctx);
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "cannot start the MapReduce coordinator"),
            }
        }));
    }

    /// Becomes inactive. Callers that wait for a response will retry at the next coordinator.
    fn step_down(&mut self, why: &str) {
        if self.active.take().is_some() {
            tracing::info!(why, "MapReduce coordinator stopped");
        }
    }

    /// Processes the waiting requests, unless records are being written.
    fn process_requests(&mut self, ctx: &mut Context<Self>) {
        let now = self.spec.clock.now();
        let wall = (self.spec.wall_clock)();
        let Some(active) = &mut self.active else { return };
        let Some(writes) = active.process_requests(now, wall) else { return };
        let token = active.token();
        let written = writes.perform(active.journal.clone());
        ctx.spawn(written.into_actor(self).map(move |written, coordinator, ctx| {
            // Ignore a write from before the coordinator was last activated: activation has read its result from the
            // store.
            let Some(active) = coordinator.active.as_mut().filter(|active| active.token() == token) else {
                return;
            };
            match written {
                Ok(written) => {
                    active.complete_writes(coordinator.spec.clock.now(), written);
                    coordinator.process_requests(ctx);
                }
                Err(StoreError::Refused(error)) => {
                    tracing::debug!(%error, "jobs pause, because the store refuses their records");
                    // The state machine is ahead of the store, so reload it. Keep the fencing token, because a new one
                    // would cost a write on each retry.
                    let journal = active.journal.clone();
                    coordinator.active = None;
                    coordinator.become_active(Some((journal, error)), ctx);
                }
                Err(error) => coordinator.step_down(&error.to_string()),
            }
        }));
    }

    /// Returns the answer to requests while this coordinator is not active.
    fn refusal(&self) -> ServerError {
        if self.leads {
            ServerError::busy("requests until the MapReduce coordinator has started")
        } else {
            ServerError::NotLeader { leader: self.leader }
        }
    }
}

impl Actor for CoordinatorActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.request_status(ctx);
        self.slow_ticks = Some(every(ctx, UNUSED_TICK, Self::tick));
    }
}

impl Handler<Incoming> for CoordinatorActor {
    type Result = ();

    fn handle(&mut self, mut incoming: Incoming, ctx: &mut Self::Context) {
        if let Some(slow_ticks) = self.slow_ticks.take() {
            ctx.cancel_future(slow_ticks);
            every(ctx, TICK, Self::tick);
            self.request_status(ctx);
        }
        while let Some(ask) = incoming.take() {
            // All requests are idempotent, so a client whose request is dropped can repeat it.
            let caller = Caller::new(ask.reply, ask.request.id, Kind::Read);
            match ask.request.body {
                // This node may have learned of a change of rights when it became the leader.
                _ if caller.is_outdated() => caller.answer(Err(ServerError::rights_have_changed())),
                RequestBody::MapReduce(MapReduceRequest::Upload { upload, chunk, bytes }) => {
                    self.transfer_chunk(caller, upload, chunk, Some(bytes), ctx);
                }
                RequestBody::MapReduce(MapReduceRequest::Download { upload, chunk }) => {
                    self.transfer_chunk(caller, upload, chunk, None, ctx);
                }
                RequestBody::MapReduce(request) => match &mut self.active {
                    Some(active) => active.queue.push_back((caller, request)),
                    None => caller.answer(Err(self.refusal())),
                },
                _ => caller.answer(Err(ServerError::Invalid("not for the coordinator".to_owned()))),
            }
        }
        self.process_requests(ctx);
    }
}
