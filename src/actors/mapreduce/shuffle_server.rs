//! Serves the task output of a worker to reducers and to clients that collect the output of a job.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use actix::prelude::*;
use tokio::sync::Semaphore;

use super::task_store::TaskStore;
use crate::actors::common::background::Background;
use crate::actors::common::caller::{Caller, Incoming, Kind};
use crate::logic::mapreduce::report::Work;
use crate::messages::client::{Answer, RequestBody, ServerError};
use crate::messages::mapreduce::{MAX_CHUNK, MAX_OUTPUTS, MapReduceReply, MapReduceRequest, Piece};

/// The maximum number of requests that wait for the disk. Others are told to try again later.
pub const MAX_WAITING: usize = 64;

/// The dependencies of a shuffle server.
#[derive(Clone)]
pub struct ShuffleServerSpec {
    /// The task output.
    pub store: TaskStore,
    /// The thread for blocking reads of task output.
    pub reader: Background,
    /// Limits the number of requests that wait for `reader`.
    pub waiting: Arc<Semaphore>,
    /// The number of requests that `reader` has served.
    pub served: Arc<AtomicU64>,
}

impl ShuffleServerSpec {
    /// Creates the dependencies of the shuffle server of a worker.
    pub fn new(store: TaskStore, reader: Background) -> Self {
        let waiting = Arc::new(Semaphore::new(MAX_WAITING));
        ShuffleServerSpec { store, reader, waiting, served: Arc::default() }
    }
}

/// The shuffle server of a worker.
pub struct ShuffleServer {
    spec: ShuffleServerSpec,
}

impl ShuffleServer {
    /// Creates a shuffle server.
    pub fn new(spec: ShuffleServerSpec) -> Self {
        ShuffleServer { spec }
    }

    fn handle_request(&self, caller: Caller, body: RequestBody) {
        let RequestBody::MapReduce(request) = body else {
            return caller.answer(Err(ServerError::Invalid("not for a worker".to_owned())));
        };
        let ShuffleServerSpec { store, reader, waiting, served } = self.spec.clone();
        let Ok(permit) = waiting.try_acquire_owned() else {
            let served = served.load(Ordering::Relaxed);
            return caller.answer(Ok(Answer::MapReduce(MapReduceReply::Busy { served })));
        };
        reader.run(move || {
            caller.answer(read(&store, &request).map(Answer::MapReduce));
            served.fetch_add(1, Ordering::Relaxed);
            drop(permit);
        });
    }
}

fn read(store: &TaskStore, request: &MapReduceRequest) -> Result<MapReduceReply, ServerError> {
    match request {
        MapReduceRequest::Extents { job, partition, outputs } if outputs.len() <= MAX_OUTPUTS => {
            let extents =
                outputs.iter().map(|attempt| store.extent(Work { job: *job, attempt: *attempt }, *partition));
            Ok(MapReduceReply::Extents(extents.collect()))
        }
        MapReduceRequest::Fetch { job, pieces } if pieces.len() <= MAX_OUTPUTS => {
            let total: u64 = pieces.iter().map(|piece| u64::from(piece.length)).sum();
            if total > u64::from(MAX_CHUNK) {
                return Err(ServerError::Invalid(format!(
                    "{total} bytes of output were requested at once, at most {MAX_CHUNK} are possible"
                )));
            }
            let mut bytes = Vec::with_capacity(usize::try_from(total).unwrap_or_default());
            let mut gone = Vec::new();
            for Piece { attempt, offset, length } in pieces {
                match store.read(Work { job: *job, attempt: *attempt }, *offset, *length, &mut bytes) {
                    Ok(true) => {}
                    Ok(false) => gone.push(*attempt),
                    Err(error) => {
                        tracing::warn!(%job, %attempt, %error, "cannot read task output");
                        gone.push(*attempt);
                    }
                }
            }
            if gone.is_empty() {
                Ok(MapReduceReply::Chunk { bytes: bytes.into() })
            } else {
                Ok(MapReduceReply::Gone(gone))
            }
        }
        _ => Err(ServerError::Invalid("not for a worker".to_owned())),
    }
}

impl Actor for ShuffleServer {
    type Context = Context<Self>;
}

impl Handler<Incoming> for ShuffleServer {
    type Result = ();

    fn handle(&mut self, mut incoming: Incoming, _: &mut Self::Context) {
        while let Some(ask) = incoming.take() {
            self.handle_request(Caller::new(ask.reply, ask.request.id, Kind::Read), ask.request.body);
        }
    }
}
