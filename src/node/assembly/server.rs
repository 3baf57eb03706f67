//! Accepts the connections of nodes and clients: the listener, and the accepted connections.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use actix_supervision::{Place, Tree};
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::Instant;

use crate::actors::common::listener::{ServeConnection, bind, server_on};
use crate::logic::restart::RestartPolicy;
use crate::net::handshake::HandshakeError;
use crate::net::listener::{Listener, NewConnection, Slots};
use crate::net::opening::OpenError;
use crate::net::server::router::Router;
use crate::net::server::serve::serve_connection;
use crate::net::transport::Transport;
use crate::net::{LogLimiter, NetSettings};
use crate::node::exit::{DAMAGED, Failure, OUTDATED, UNAVAILABLE};
use crate::node::process::notify;

/// How often to try an address that is in use, and the delay in between: a process that is just ending may still
/// listen on it.
const MAX_ATTEMPTS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// How long to wait for an address that this machine does not have, or a name that does not resolve: at boot, the
/// network may not be ready yet.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(20);

/// Checks that the node can listen on an address. Without this check, the listener would be restarted again and
/// again.
pub(crate) async fn probe(transport: &dyn Transport, address: &str) -> Result<(), Failure> {
    let mut attempts = 1;
    let mut deadline = None;
    loop {
        match transport.check_bind(address).await {
            Ok(()) => {
                if deadline.is_some() {
                    notify::working_if_own_process("starting");
                }
                return Ok(());
            }
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
                let failure = bind_failure(address, &error);
                let deadline = *deadline.get_or_insert_with(|| {
                    tracing::warn!("{failure}. Waiting up to {NETWORK_TIMEOUT:?} for the network");
                    notify::working_if_own_process(&format!("waiting for the network to have {address}"));
                    Instant::now() + NETWORK_TIMEOUT
                });
                if Instant::now() >= deadline {
                    return Err(failure);
                }
            }
            Err(error) if attempts >= MAX_ATTEMPTS => return Err(bind_failure(address, &error)),
            Err(_) => attempts += 1,
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

fn bind_failure(address: &str, error: &io::Error) -> Failure {
    let remedy = match error.kind() {
        ErrorKind::AddrInUse => "is another node running on this machine?",
        ErrorKind::AddrNotAvailable => {
            "the address does not belong to this machine: check the node's id and address, or pass its new address \
             with --address; behind address translation, add --listen 0.0.0.0:PORT. With `quorate etcd`, check \
             --listen-peer-urls and --listen-client-urls instead"
        }
        _ => "check the node's address",
    };
    Failure::new(UNAVAILABLE, format!("cannot listen on {address}: {error}; {remedy}"))
}

/// Returns the failure with which this node must stop after a handshake; `None` if it can go on.
pub(crate) fn reason_to_stop(error: &OpenError) -> Option<Failure> {
    let OpenError::MustStop { peer, reason } = error else { return None };
    let refusal = format!("{peer} refuses this node: {reason}");
    let HandshakeError::Recovered { node } = reason else { return Some(Failure::new(DAMAGED, refusal)) };
    let text = format!(
        "{refusal}, and runs at the address of {peer}. So the data of {node} is outdated, but may have writes that \
         {peer} lacks. Move its data directory aside, and let it join as a new node: \
         `quorate node --join HOST:PORT --data DIR`"
    );
    Some(Failure::new(OUTDATED, text))
}

/// Returns the name of the supervisor for one of the addresses of a port, which are counted from 1.
pub(crate) fn server_name(number: usize) -> String {
    if number == 1 { "server".to_owned() } else { format!("server-{number}") }
}

/// The dependencies of the listener and its connections.
pub(crate) struct Server {
    /// The address to listen on.
    pub(crate) address: String,
    /// Called with the address of the listener once it is bound.
    pub(crate) listening: Arc<dyn Fn(String) + Send + Sync>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) net: NetSettings,
    pub(crate) router: Arc<Router>,
    /// Receives a failure if another node shows that this one must stop.
    pub(crate) failures: UnboundedSender<Failure>,
    pub(crate) policy: RestartPolicy,
}

impl Server {
    /// Returns the supervisor of the listener and its connections.
    pub(crate) fn supervisor(self) -> Tree {
        self.supervisor_on(1, vec![Place::Here], Slots::new(usize::MAX))
    }

    /// Like [`supervisor`](Self::supervisor), with connections on these threads, which also count for `slots`.
    /// `number` counts the addresses of the port.
    pub(crate) fn supervisor_on(self, number: usize, places: Vec<Place>, slots: Slots) -> Tree {
        let server = Arc::new(self);
        let serving = server.clone();
        // Keeps repeated rejections from filling the log.
        let log = Arc::new(LogLimiter::default());
        let serve: ServeConnection =
            Arc::new(move |accepted| Box::pin(serving.clone().serve(accepted, log.clone())));
        let policy = server.policy.clone();
        server_on(places, &server_name(number), policy, move || {
            server.clone().open(number, slots.clone(), serve.clone())
        })
    }

    async fn open(
        self: Arc<Self>,
        number: usize,
        slots: Slots,
        serve: ServeConnection,
    ) -> Result<(Listener, ServeConnection), String> {
        let listener = bind(&*self.transport, &self.address, &self.net).await?.sharing(slots);
        let listener = listener.reporting(&self.router.context.clients.limits, &server_name(number));
        (self.listening)(listener.local_address());
        Ok((listener, serve))
    }

    async fn serve(self: Arc<Self>, accepted: NewConnection, log: Arc<LogLimiter>) {
        // The end of the connection was already logged.
        if let Err(error) =
            serve_connection(accepted, self.router.clone(), &self.net, &log, Some(&*self.transport)).await
            && let Some(failure) = reason_to_stop(&error)
        {
            // Only the first failure counts. Nothing receives later ones.
            let _ = self.failures.send(failure);
        }
    }
}

#[cfg(test)]
mod tests {
    use actix_supervision::Registry;
    use tokio::sync::mpsc::unbounded_channel;
    use tokio::task::LocalSet;

    use super::*;
    use crate::logic::ids::NodeId;
    use crate::messages::wire::Hello;
    use crate::net::handshake::{Identity, client_hello};
    use crate::net::memory::MemoryNetwork;
    use crate::net::opening::dial;
    use crate::net::transport::TcpTransport;

    #[tokio::test(start_paused = true)]
    async fn a_service_manager_may_retry_an_address_that_is_missing_or_in_use() {
        // Reserved for documentation.
        let elsewhere = probe(&TcpTransport, "203.0.113.1:7101").await.expect_err("not here");
        assert_eq!(elsewhere.code, UNAVAILABLE, "{elsewhere}");
        let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = taken.local_addr().expect("bound").to_string();
        assert_eq!(probe(&TcpTransport, &address).await.expect_err("taken").code, UNAVAILABLE);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_node_can_tell_a_node_that_its_data_is_lost() {
        let test = async {
            let identity = |node| Identity {
                cluster: "test".into(),
                node: NodeId(node),
                store: node,
                shards: 1,
                level: crate::logic::features::NEWEST,
            };
            let router = Router::new(identity(1), [1, 2].map(|node| (NodeId(node), format!("n{node}:1"))));
            // The node waits to create a cluster, as it would after the loss of its data.
            router.announce_founders(0);
            let (network, net) = (MemoryNetwork::new(1), NetSettings::default());
            let (failures, mut received) = unbounded_channel();
            let server = Server {
                address: "n1:1".to_owned(),
                listening: Arc::new(|_| {}),
                transport: network.host("n1"),
                net: net.clone(),
                router,
                failures,
                policy: RestartPolicy::default(),
            };
            let server = server.supervisor().on_give_up(|_| {}).start_in(&Registry::new(1));
            server.ready().await.expect("it listens");
            let client = Hello { peer_store: 99, ..client_hello("") };
            let opened = dial(&*network.host("client"), "n1:1", &client, None, &net).await;
            opened.expect("the client is accepted");
            let node = Hello { peer_store: 99, ..identity(2).hello() };
            let refused = dial(&*network.host("n2"), "n1:1", &node, None, &net).await;
            refused.expect_err("the node has another data directory");
            let failure = received.recv().await.expect("the node must stop");
            assert!(failure.message.starts_with("n2 refuses this node"), "{failure}");
            assert_eq!(failure.code, DAMAGED);
        };
        LocalSet::new().run_until(test).await;
    }
}
