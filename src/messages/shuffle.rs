//! Messages from the threads of a MapReduce worker to its shuffle client, and the replies.

use std::sync::mpsc::Sender;

use actix::Message;

use super::client::ServerError;
use super::mapreduce::{MapReduceReply, MapReduceRequest};

/// Sends a request to the worker at an address.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct AskWorker {
    pub(crate) address: String,
    pub(crate) request: MapReduceRequest,
    pub(crate) reply: ReplyTo,
}

/// The response to a request, with the number of the request. `None`: the worker cannot be reached.
pub(crate) type Reply = (u64, Option<Result<MapReduceReply, ServerError>>);

/// Sends the response to the thread that waits for it when this is dropped. `None`: the worker cannot be reached.
#[derive(Debug)]
pub(crate) struct ReplyTo {
    pub(crate) number: u64,
    pub(crate) response: Option<Result<MapReduceReply, ServerError>>,
    pub(crate) receiver: Sender<Reply>,
}

impl Drop for ReplyTo {
    fn drop(&mut self) {
        // The thread may no longer wait.
        let _ = self.receiver.send((self.number, self.response.take()));
    }
}
