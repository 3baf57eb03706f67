//! The connection of a client to the node in its own process. It has the same queues and the same [`Gate`] as one over
//! the network, but its packets are not encoded.

use std::collections::VecDeque;
use std::sync::Arc;

use super::authentication::{Authentication, identify_within};
use super::gate::Gate;
use super::router::Router;
use crate::logic::access::Login;
use crate::messages::wire::{Hello, Packet, Welcome};
use crate::net::handshake::{HandshakeError, Peer};
use crate::net::outbound::{Closing, Outbound};
use crate::net::settings::NetSettings;
use crate::net::transport::Security;

/// An open connection to the own node.
pub(crate) struct LocalConnection {
    router: Arc<Router>,
    login: Option<Login>,
    responses: Outbound,
    max_in_flight: usize,
}

impl LocalConnection {
    /// Connects with the rights of the node, or as the user that `hello` names.
    pub(crate) fn open(
        router: Arc<Router>,
        hello: &Hello,
        settings: &NetSettings,
    ) -> Result<(LocalConnection, Welcome), HandshakeError> {
        let login = identify_within(&router, Security::Node, hello)?;
        let recovery = router.map().map_or(0, |map| map.recovery);
        let welcome = Welcome { recovery, ..router.me().welcome(router.nodes()) };
        let responses = Outbound::new(settings, true);
        let max_in_flight = settings.max_in_flight;
        Ok((LocalConnection { router, login, responses, max_in_flight }, welcome))
    }

    /// Like [`Connection::run`](crate::net::connection::Connection::run). Returns the reason of the end.
    pub(crate) async fn run(
        self,
        requests: &Outbound,
        mut sink: impl FnMut(Vec<Packet>) -> Result<(), String>,
    ) -> String {
        let router = &self.router;
        let responses = &self.responses;
        let _closing = Closing(responses);
        let mut gate = Gate::new(
            router.clone(),
            Peer::Client,
            self.login.clone(),
            Authentication::Known,
            responses.clone(),
            self.max_in_flight,
        );
        let mut announcements = router.announcements();
        announcements.mark_changed();
        loop {
            let delivered = tokio::select! {
                biased;
                end = responses.ended() => return end.to_string(),
                () = router.announced(&announcements) => {
                    announcements.mark_unchanged();
                    sink(vec![Packet::Nodes(router.nodes())])
                }
                packets = take(responses) => sink(packets),
                packets = take(requests) => gate.receive(packets),
            };
            if let Err(reason) = delivered {
                return reason;
            }
        }
    }
}

/// Waits for packets, and takes all of them.
async fn take(queue: &Outbound) -> Vec<Packet> {
    let mut batch = VecDeque::new();
    queue.next_batch(&mut batch).await;
    queue.written(batch.len(), batch.iter().map(|(_, cost)| cost).sum());
    batch.into_iter().map(|(packet, _)| packet).collect()
}
