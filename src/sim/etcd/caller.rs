//! Makes calls at one node until one fails or takes too long, and then turns to a random node.
//!
//! Giving up closes the connection. If it only reset the stream, the run would depend on the real time, by which the
//! HTTP/2 library forgets such streams.

use std::rc::Rc;
use std::time::Duration;

use prost::Message;
use tokio::time::{sleep, timeout};

use super::{Shared, address};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::status::{Code, Status};
use crate::logic::ids::NodeId;
use crate::net::etcd::{Answers, EtcdClient};
use crate::sim::trace::{Kind, Who};

const RULE: &str = "etcd's errors";

/// The longest time for which a call waits, after one of these is chosen. The first ends it between its steps.
const PATIENCE_MS: [u64; 5] = [6, 100, 1000, 1000, 9000];

/// How long a call waits after the last fault. A node may still have an actor that hangs.
const FINAL_PATIENCE: Duration = Duration::from_secs(3);

/// How long a stream may be silent when a response is due.
const STREAM_PATIENCE: Duration = Duration::from_millis(900);

const GIVEN_UP: Status = Status::fixed(Code::Unavailable, "given up");

pub(super) struct Caller {
    pub(super) shared: Rc<Shared>,
    pub(super) number: u32,
    pub(super) random: fastrand::Rng,
    node: NodeId,
    connection: Option<EtcdClient>,
    /// Makes its values unique.
    values: u64,
}

/// A call with any number of responses, on a connection of its own.
pub(super) struct Stream {
    pub(super) node: NodeId,
    pub(super) answers: Answers,
    _connection: EtcdClient,
}

impl Stream {
    /// Returns the next response; `None` if the stream has ended or is silent.
    pub(super) async fn next<A: Message + Default>(&mut self) -> Option<A> {
        timeout(STREAM_PATIENCE, self.answers.next()).await.ok()?.ok()?
    }
}

impl Caller {
    pub(super) fn new(shared: Rc<Shared>, number: u32) -> Caller {
        let random = fastrand::Rng::with_seed(shared.cluster.random());
        Caller { shared, number, random, node: NodeId(1), connection: None, values: 0 }
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.shared.is_stopped.get()
    }

    pub(super) fn value(&mut self) -> bytes::Bytes {
        self.values += 1;
        format!("{}.{}", self.number, self.values).into()
    }

    pub(super) async fn pause(&mut self, longest_ms: u64) {
        sleep(Duration::from_millis(self.random.u64(0..=longest_ms))).await;
    }

    pub(super) fn note(&self, kind: Kind, text: String) {
        self.shared.cluster.watch().note(Who::Client(self.number), kind, text);
    }

    /// Returns the open connection, or a new one to a random node.
    async fn connect(&mut self) -> Result<EtcdClient, Status> {
        if let Some(connection) = self.connection.take() {
            return Ok(connection);
        }
        let cluster = self.shared.cluster.clone();
        let mut nodes = cluster.nodes();
        if self.is_stopped() {
            let map = cluster.map();
            nodes.retain(|node| cluster.is_up(*node) && map.as_ref().is_none_or(|map| map.is_member(*node)));
        }
        self.node = self.random.choice(nodes).unwrap_or(self.node);
        EtcdClient::dial(&*cluster.network().host(&format!("c{}", self.number)), &address(self.node)).await
    }

    /// Makes a call with one response.
    pub(super) async fn call<A: Message + Default>(
        &mut self,
        method: Method,
        request: &(impl Message + std::fmt::Debug),
    ) -> Result<A, Status> {
        let longest = PATIENCE_MS[self.random.usize(0..PATIENCE_MS.len())];
        let patience = Duration::from_millis(self.random.u64(1..=longest));
        let patience = if self.is_stopped() { FINAL_PATIENCE } else { patience };
        let began = self.shared.cluster.watch().now();
        let call = async {
            let connection = self.connect().await?;
            let response = connection.call(method, request).await?;
            self.connection = Some(connection);
            Ok(response)
        };
        let outcome = timeout(patience, call).await.unwrap_or(Err(GIVEN_UP));
        let took = (self.shared.cluster.watch().now() - began).as_millis();
        let text = format!("{} at {}, {took} ms: {request:?}", method.name(), self.node);
        self.shared.cluster.watch().counts().calls += 1;
        self.shared.cluster.watch().counts().acknowledged += u64::from(outcome.is_ok());
        self.record(text, outcome.as_ref().err()).await;
        outcome
    }

    /// Starts a stream with its first request.
    pub(super) async fn stream(&mut self, method: Method, request: &impl Message) -> Option<Stream> {
        let start = async {
            let connection = self.connect().await?;
            let answers = connection.stream(method, request).await?;
            Ok(Stream { node: self.node, answers, _connection: connection })
        };
        let outcome = timeout(STREAM_PATIENCE, start).await.unwrap_or(Err(GIVEN_UP));
        let text = format!("{} at {}", method.name(), self.node);
        self.record(text, outcome.as_ref().err()).await;
        outcome.ok()
    }

    /// Notes the end of a call, and checks its error.
    async fn record(&mut self, call: String, error: Option<&Status>) {
        let Some(status) = error else { return self.note(Kind::Call, call) };
        let text = format!("{call}: {}", status.message);
        // Locks and elections refuse with `Unknown`.
        if !matches!(
            status.code,
            Code::Unavailable | Code::ResourceExhausted | Code::NotFound | Code::Unknown
        ) {
            self.shared.violation(RULE, text.clone());
        }
        self.note(Kind::Failed, text);
        // A node that is down refuses at once, and virtual time must pass.
        if *status != GIVEN_UP {
            self.pause(100).await;
        }
    }
}
