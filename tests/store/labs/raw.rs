//! Sends one request on its own connection. This is the course's Submit, which neither looks for a leader nor
//! retries.

use std::cell::RefCell;
use std::rc::Rc;

use quorate::internal::logic::kv::op::{Command, Op, Reply};
use quorate::internal::messages::client::{Answer, Consistency, Request, RequestBody, ServerError};
use quorate::internal::messages::wire::Packet;
use quorate::internal::net::faults::LinkFaults;
use quorate::internal::net::handshake::client_hello;
use quorate::internal::net::opening::dial;
use quorate::internal::net::outbound::Outbound;
use quorate::logic::ids::{NodeId, ShardId};
use quorate::net::NetSettings;
use tokio::sync::oneshot;

use super::lab::Lab;

/// The host of the tester. In the course it calls the servers directly, without a network.
const HOST: &str = "tester";

/// Sends a request to a server. Returns when it answers, or when the connection ends and the outcome is unknown.
async fn ask(lab: &Lab, server: NodeId, body: RequestBody) -> Result<Reply, ServerError> {
    let unreachable = ServerError::NotLeader { leader: None };
    let transport = lab.cluster.network().host(HOST);
    let settings = NetSettings::default();
    let address = format!("{server}:1");
    let dialled = dial(&*transport, &address, &client_hello(""), None, &settings).await;
    let Ok((connection, _)) = dialled else { return Err(unreachable) };
    let outbound = Outbound::new(&settings, true);
    let request = Request { id: 1, shard: ShardId(1), body };
    outbound.try_send(request).expect("a new connection has a free queue");
    let (answer, answered) = oneshot::channel();
    let answer = Rc::new(RefCell::new(Some(answer)));
    let sink = |packets: Vec<Packet>| {
        for packet in packets {
            if let (Packet::Response(response), Some(answer)) = (packet, answer.borrow_mut().take()) {
                let _ = answer.send(response.result);
            }
        }
        Ok(())
    };
    let faults = LinkFaults::new(0);
    tokio::select! {
        biased;
        Ok(result) = answered => match result {
            Ok(Answer::Kv(reply)) => Ok(reply),
            Ok(_) => panic!("unexpected type of answer"),
            Err(error) => Err(error),
        },
        _ = connection.run(&outbound, &faults, sink) => Err(ServerError::Unknown),
    }
}

/// Submits a command to a server.
pub async fn submit(lab: &Lab, server: NodeId, command: Command) -> Result<Reply, ServerError> {
    ask(lab, server, RequestBody::Write { stamp: None, command }).await
}

/// Reads what a server has applied.
pub async fn stale_get(lab: &Lab, server: NodeId, key: &'static str) -> Result<Reply, ServerError> {
    let op = Op::Get { key: key.into() };
    ask(lab, server, RequestBody::Read { op, consistency: Consistency::Stale, wait_ms: 0 }).await
}
