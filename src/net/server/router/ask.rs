//! A request on its way to an actor, and the way back for its response.

use std::sync::Arc;

use tokio::sync::mpsc::UnboundedSender;

use crate::logic::access::Principal;
use crate::logic::ids::ShardId;
use crate::messages::admin::AdminRequest;
use crate::messages::client::{Request, RequestBody, Response, ServerError};
use crate::net::outbound::{Outbound, SendError};
use crate::net::server::admission::{Insight, conceal};

/// The recipient of a response, in this process or behind a connection.
#[derive(Clone, Debug)]
pub enum Responder {
    /// A client in this process.
    Local(UnboundedSender<Response>),
    /// A client behind a connection.
    Remote {
        /// The send queue of the connection.
        outbound: Outbound,
        /// Counts the connection's open requests, each of which holds a clone.
        open: Arc<()>,
        /// The name of the user; `None` for a client that may do everything.
        user: Option<Arc<str>>,
    },
}

impl Responder {
    /// Sends a response.
    ///
    /// # Errors
    /// When the response was certainly not delivered.
    pub fn tell(&self, mut response: Response) -> Result<(), SendError> {
        match self {
            Responder::Local(client) => client.send(response).map_err(|_| SendError::Closed),
            Responder::Remote { outbound, user, .. } => {
                let insight = match user {
                    Some(_) => Insight::None,
                    None if outbound.auth().is_some_and(|auth| auth.principal == Principal::Node) => {
                        Insight::All
                    }
                    None => Insight::Cluster,
                };
                response.result.iter_mut().for_each(|answer| conceal(answer, insight));
                outbound.try_send(response)
            }
        }
    }

    /// Returns the name of the user; `None` for a client that may do everything.
    pub fn user(&self) -> Option<&str> {
        if let Responder::Remote { user, .. } = self { user.as_deref() } else { None }
    }
}

/// A request together with the recipient of its response.
#[derive(Debug)]
pub struct Ask {
    /// The request.
    pub request: Request,
    /// The recipient of the response. Answer each request exactly once, with its ID, and then drop the `Ask`: a
    /// connection counts every existing `Ask` as an open request.
    pub reply: Responder,
}

/// A service of a node that handles [`Ask`]s.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    /// The KV server of a shard.
    Kv(ShardId),
    /// The administration of the node.
    Admin,
    /// The shard controller.
    Controller,
    /// The coordinator of MapReduce jobs.
    Coordinator,
    /// The worker that runs MapReduce tasks.
    Worker,
}

impl Ask {
    /// Returns the service that handles the request.
    pub fn service(&self) -> Service {
        match &self.request.body {
            RequestBody::Admin(
                AdminRequest::Cluster
                | AdminRequest::ClusterAt { .. }
                | AdminRequest::ChangeCluster(_)
                | AdminRequest::ChangeCatalog { .. }
                | AdminRequest::Roster { .. }
                | AdminRequest::AwaitMap { .. },
            ) => Service::Controller,
            RequestBody::Admin(AdminRequest::Usage) => Service::Kv(self.request.shard),
            RequestBody::Admin(_) => Service::Admin,
            RequestBody::MapReduce(request) if request.is_for_worker() => Service::Worker,
            RequestBody::MapReduce(_) => Service::Coordinator,
            RequestBody::Write { .. }
            | RequestBody::Read { .. }
            | RequestBody::ReadIndex
            | RequestBody::WitnessedReadIndex(_) => Service::Kv(self.request.shard),
        }
    }

    /// Answers the request with an error.
    pub fn refuse(&self, error: ServerError) {
        // Fails only if the client is gone or does not read its responses.
        let _ = self.reply.tell(Response { id: self.request.id, result: Err(error) });
    }
}
