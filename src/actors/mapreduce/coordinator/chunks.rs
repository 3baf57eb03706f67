//! Stores and returns chunks of shipped files.
//!
//! They go to the store and come from it directly, so that the coordinator holds only a few of them in memory. They do
//! not wait for records that are being written.

use actix::prelude::*;
use bytes::Bytes;

use super::CoordinatorActor;
use crate::actors::common::caller::Caller;
use crate::actors::common::store::StoreError;
use crate::logic::mapreduce::shipped::{CHUNK_BYTES, MAX_CHUNKS};
use crate::messages::client::{Answer, ServerError};
use crate::messages::mapreduce::MapReduceReply;

/// The maximum number of chunks that are read or written at the same time.
const MAX_TRANSFERS: usize = 32;

impl CoordinatorActor {
    /// Stores a chunk with these `bytes`. Without them, returns the chunk to the caller.
    pub(super) fn transfer_chunk(
        &mut self,
        caller: Caller,
        upload: u64,
        chunk: u32,
        bytes: Option<Bytes>,
        ctx: &mut Context<Self>,
    ) {
        let Some(active) = &self.active else { return caller.answer(Err(self.refusal())) };
        let journal = active.journal.clone();
        let token = active.token();
        if self.transfers >= MAX_TRANSFERS {
            let limit = format!("{MAX_TRANSFERS} transfers of shipped files");
            return caller.answer(Err(ServerError::Busy { limit }));
        }
        if bytes.as_ref().is_some_and(|bytes| chunk >= MAX_CHUNKS || bytes.len() > CHUNK_BYTES) {
            let text = format!("an upload has at most {MAX_CHUNKS} chunks of {CHUNK_BYTES} bytes");
            return caller.answer(Err(ServerError::Invalid(text)));
        }
        self.transfers += 1;
        let transfer = async move {
            if let Some(bytes) = bytes {
                return journal.put_chunk(upload, chunk, bytes).await.map(|()| MapReduceReply::Done);
            }
            let bytes = journal.chunk(upload, chunk).await?.unwrap_or_default();
            Ok(MapReduceReply::Downloaded { bytes })
        };
        ctx.spawn(transfer.into_actor(self).map(move |result, coordinator, _| {
            coordinator.transfers -= 1;
            let now = coordinator.spec.clock.now();
            // If the coordinator was restarted in the meantime, it has found the upload in the store.
            let active = coordinator.active.as_mut().filter(|active| active.token() == token);
            if let (Ok(MapReduceReply::Done), Some(active)) = (&result, active) {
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
