//! Stores and returns chunks of shipped files.
//!
//! They go to the store and come from it directly, so that the coordinator holds only a few of them in memory. They do
//! not wait for records that are being written.

use actix::prelude::*;

use super::CoordinatorActor;
use crate::actors::common::caller::Caller;
use crate::actors::common::store::StoreError;
use crate::actors::mapreduce::journal::Journal;
use crate::logic::mapreduce::shipped::{CHUNK_BYTES, MAX_CHUNKS};
use crate::messages::client::{Answer, ServerError};
use crate::messages::mapreduce::{MapReduceReply, MapReduceRequest};

/// The maximum number of chunks that are read or written at the same time.
const MAX_TRANSFERS: usize = 32;

impl CoordinatorActor {
    /// Handles a request to store or return a chunk.
    pub(super) fn transfer_chunk(
        &mut self,
        caller: Caller,
        request: MapReduceRequest,
        ctx: &mut Context<Self>,
    ) {
        let Some(active) = &self.active else { return self.reject([(caller, request)].into()) };
        let journal = active.journal().clone();
        let token = active.token();
        if self.transfers >= MAX_TRANSFERS {
            let limit = format!("{MAX_TRANSFERS} transfers of shipped files");
            return caller.answer(Err(ServerError::Busy { limit }));
        }
        let stored = match &request {
            MapReduceRequest::Upload { chunk, bytes, .. }
                if *chunk >= MAX_CHUNKS || bytes.len() > CHUNK_BYTES =>
            {
                let text = format!("an upload has at most {MAX_CHUNKS} chunks of {CHUNK_BYTES} bytes");
                return caller.answer(Err(ServerError::Invalid(text)));
            }
            MapReduceRequest::Upload { upload, .. } => Some(*upload),
            _ => None,
        };
        self.transfers += 1;
        let transfer = async move { perform(&journal, request).await };
        ctx.spawn(transfer.into_actor(self).map(move |result, coordinator, _| {
            coordinator.transfers -= 1;
            let now = coordinator.spec.clock.now();
            // If the coordinator was restarted in the meantime, it has found the upload in the store.
            let active = coordinator.active.as_mut().filter(|active| active.token() == token);
            if let (Ok(_), Some(upload), Some(active)) = (&result, stored, active) {
                active.uploads.add(now, upload);
            }
            match result {
                Ok(reply) => caller.answer(Ok(Answer::MapReduce(reply))),
                Err(StoreError::Refused(error)) => caller.answer(Err(ServerError::Refused(error))),
                // Another node may be the coordinator now. Without an answer, the client looks for it.
                Err(error) => tracing::debug!(%error, "cannot transfer a chunk of shipped files"),
            }
        }));
    }
}

async fn perform(journal: &Journal, request: MapReduceRequest) -> Result<MapReduceReply, StoreError> {
    match request {
        MapReduceRequest::Upload { upload, chunk, bytes } => {
            journal.put_chunk(upload, chunk, bytes).await.map(|()| MapReduceReply::Done)
        }
        MapReduceRequest::Download { upload, chunk } => {
            let bytes = journal.chunk(upload, chunk).await?.unwrap_or_default();
            Ok(MapReduceReply::Downloaded { bytes })
        }
        _ => Err(StoreError::Unavailable("this is not a request for a chunk".to_owned())),
    }
}
