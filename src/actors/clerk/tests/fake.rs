//! Fake nodes for tests. They share a model of the store and answer immediately.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::op::Command;
use crate::logic::verify::store::StoreModel;
use crate::messages::admin::{AdminReply, AdminRequest, NodeStatus};
use crate::messages::client::{Answer, Request, RequestBody, Response, ServerError};
use crate::messages::wire::Packet;
use crate::net::faults::LinkFaults;
use crate::net::handshake::Identity;
use crate::net::listener::Listener;
use crate::net::opening::accept_arrival;
use crate::net::server::router::Router;
use crate::net::transport::Transport;
use crate::net::{LogLimiter, NetSettings, Outbound};

/// A cluster of fake nodes, controlled by a test.
pub(crate) struct FakeCluster {
    /// The leader.
    pub leader: Cell<u64>,
    /// A node that reads requests but does not answer them.
    pub silent: Cell<u64>,
    /// The number of requests that reached the leader.
    pub asked: Cell<u64>,
    /// The number of open connections, at all nodes.
    pub connections: Cell<u64>,
    store: RefCell<StoreModel>,
}

impl FakeCluster {
    /// Creates a cluster led by node 1.
    pub fn new() -> Rc<Self> {
        Rc::new(FakeCluster {
            leader: Cell::new(1),
            silent: Cell::new(0),
            asked: Cell::new(0),
            connections: Cell::new(0),
            store: RefCell::new(StoreModel::new(ShardId(1))),
        })
    }

    /// Returns the number of open sessions.
    pub fn sessions(&self) -> usize {
        self.store.borrow().model.leases.len()
    }

    /// Starts a node on the current thread and returns its address. The node sends `nodes` to its clients.
    pub async fn serve(
        self: &Rc<Self>,
        node: u64,
        address: &str,
        transport: &Arc<dyn Transport>,
        nodes: Vec<(NodeId, String)>,
    ) -> String {
        let settings = NetSettings::default();
        let listener = Listener::bind(&**transport, address, &settings).await.expect("the address is free");
        let address = listener.local_address();
        let cluster = self.clone();
        tokio::task::spawn_local(listener.accept_all(move |accepted| {
            let (cluster, nodes, settings) = (cluster.clone(), nodes.clone(), settings.clone());
            tokio::task::spawn_local(async move {
                let me = Identity {
                    cluster: "fake".into(),
                    node: NodeId(node),
                    store: node,
                    shards: 1,
                    level: crate::logic::features::NEWEST,
                };
                let router = Router::new(me, nodes);
                let opened =
                    accept_arrival(accepted.arrival, None, &router, &settings, &LogLimiter::default(), None)
                        .await;
                let Ok(connection) = opened else { return };
                let outbound = Outbound::new(&settings, true);
                let answer = |packets: Vec<Packet>| {
                    for packet in packets {
                        let Packet::Request(request) = packet else { return Err("not a request".to_owned()) };
                        if let Some(result) = cluster.answer(node, &request) {
                            let response = Response { id: request.id, result };
                            outbound.try_send(response).map_err(|error| error.to_string())?;
                        }
                    }
                    Ok(())
                };
                cluster.connections.set(cluster.connections.get() + 1);
                connection.run(&outbound, &LinkFaults::new(0), answer).await;
                cluster.connections.set(cluster.connections.get() - 1);
            });
        }));
        address
    }

    fn answer(&self, node: u64, request: &Request) -> Option<Result<Answer, ServerError>> {
        if self.silent.get() == node {
            return None;
        }
        if let RequestBody::Admin(request) = &request.body {
            return Some(admin(node, request));
        }
        let leader = self.leader.get();
        if leader != node {
            return Some(Err(ServerError::NotLeader { leader: Some(NodeId(leader)) }));
        }
        self.asked.set(self.asked.get() + 1);
        let command = match &request.body {
            RequestBody::Write { command, .. } => command.clone(),
            RequestBody::Read { op, .. } => Command::Do(op.clone()),
            RequestBody::Admin(_)
            | RequestBody::MapReduce(_)
            | RequestBody::ReadIndex
            | RequestBody::WitnessedReadIndex(_) => {
                unreachable!("admin requests are answered above, and no test sends MapReduce requests")
            }
        };
        let mut store = self.store.borrow_mut();
        store.model.revision += 1;
        Some(store.execute(&command).map(Answer::Kv).map_err(ServerError::Refused))
    }
}

fn admin(node: u64, request: &AdminRequest) -> Result<Answer, ServerError> {
    let reply = match request {
        AdminRequest::Status => AdminReply::Status(NodeStatus {
            node: NodeId(node),
            level: crate::logic::features::NEWEST,
            version: "fake".into(),
            uptime_ms: 1,
            restarts: 0,
            disk_bytes: 0,
            memory_bytes: 0,
            notes: Vec::new(),
            shards: Vec::new(),
        }),
        _ => AdminReply::Done,
    };
    Ok(Answer::Admin(Box::new(reply)))
}
