//! A test rig: a clerk with three endpoints whose servers are played by the test.

use std::time::Duration;

use bytes::Bytes;

use super::super::*;
use crate::logic::access::Principal;
use crate::logic::features::NEWEST;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::op::{Command, Compare, KvError, LeaseId, Op, OpResult, Reply, Stamp, Txn, Version};
use crate::messages::admin::AdminRequest;
use crate::messages::call::Action;
use crate::messages::client::{Answer, Consistency, Request, RequestBody, Response, ServerError};
use crate::messages::wire::{PROTOCOL_VERSION, Welcome};

pub const SHARD: ShardId = ShardId(1);

pub fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub fn key(name: &str) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

/// Returns a write, conditional on the version if one is given.
fn write(expected: Option<Version>, op: Op) -> Action {
    let Some(version) = expected else { return Action::Write(Command::Do(op)) };
    let compare = vec![Compare::version(op.key().clone(), version)];
    Action::Write(Command::Txn(Txn { compare, then: vec![op], or_else: Vec::new() }))
}

pub fn put(expected: Option<Version>) -> Action {
    write(expected, Op::put("k", "v"))
}

pub fn append(expected: Option<Version>) -> Action {
    write(expected, Op::Append { key: key("k"), value: key("v") })
}

pub fn delete(expected: Option<Version>) -> Action {
    write(expected, Op::Delete { key: key("k") })
}

pub fn get() -> Action {
    let op = Op::Get { key: key("k") };
    Action::Read { op, consistency: Consistency::Linearizable, wait_ms: 0, node: None }
}

pub fn answer(result: OpResult) -> Result<Answer, ServerError> {
    Ok(Answer::Kv(Reply { revision: 1, result }))
}

pub fn version(version: Version) -> Result<Answer, ServerError> {
    answer(OpResult::Version(version))
}

/// The answer to a transaction.
pub fn txn(succeeded: bool) -> Result<Answer, ServerError> {
    answer(OpResult::Txn { succeeded, results: Vec::new() })
}

/// The answer to a get of an absent key.
pub fn absent() -> Result<Answer, ServerError> {
    answer(OpResult::Record(None))
}

pub fn done() -> Result<Answer, ServerError> {
    answer(OpResult::Done)
}

/// Whether a request opens a session.
pub fn opens(request: &Request) -> bool {
    matches!(request.body, RequestBody::Write { stamp: None, command: Command::Grant { window: 1.., .. } })
}

/// Whether a request keeps a session alive.
pub fn renews(request: &Request) -> bool {
    matches!(request.body, RequestBody::Write { stamp: Some(_), command: Command::Renew { .. } })
}

/// Whether a request asks for the leader, or tests a connection.
pub fn inquires(request: &Request) -> bool {
    request.body == RequestBody::Admin(AdminRequest::Usage)
}

pub fn refused<T>(error: KvError) -> Result<T, ServerError> {
    Err(ServerError::Refused(error))
}

pub fn not_leader<T>(leader: Option<u64>) -> Result<T, ServerError> {
    Err(ServerError::NotLeader { leader: leader.map(NodeId) })
}

pub fn welcome(node: u64, nodes: &[u64]) -> Welcome {
    Welcome {
        version: PROTOCOL_VERSION,
        oldest: 0,
        level: NEWEST,
        cluster: "test".into(),
        node: NodeId(node),
        store: node,
        nodes: nodes.iter().map(|&n| (NodeId(n), address(n))).collect(),
        shards: 1,
        recovery: 0,
    }
}

pub fn address(node: u64) -> String {
    format!("host{node}:1")
}

pub fn stamp(request: &Request) -> Option<Stamp> {
    match &request.body {
        RequestBody::Write { stamp, .. } => *stamp,
        _ => None,
    }
}

/// The number of a node, and a request that was sent to it.
pub type Sent = (u64, Request);

pub struct Rig {
    pub clerk: Clerk,
    pub now: Duration,
    pub out: Output,
    /// Whether the test gets the inquiries about a silent leader. Otherwise they are lost.
    pub gets_inquiries: bool,
    /// The endpoints to which the clerk has connected, by node.
    dials: Vec<(u64, EndpointId)>,
}

impl Rig {
    /// Creates a clerk that knows the addresses of nodes 1 to 3, without connections.
    pub fn new(options: ClerkOptions) -> Self {
        let endpoints = vec![address(1), address(2), address(3)];
        let clerk = Clerk::new(ClerkOptions { endpoints, ..options });
        let mut rig = Rig {
            clerk,
            now: Duration::ZERO,
            out: Output::default(),
            gets_inquiries: false,
            dials: Vec::new(),
        };
        rig.step(Input::Tick);
        rig
    }

    /// Creates a stateless clerk that is connected to all nodes and knows that node 1 is the leader.
    pub fn stateless() -> Self {
        let mut rig = Rig::new(ClerkOptions { stateless: true, ..Default::default() });
        rig.all_up();
        rig.find_leader();
        rig
    }

    /// Creates a clerk with an open session (index 10, TTL 3 s) that is connected to all nodes; node 1 is the leader.
    pub fn session(window: u32) -> Self {
        let mut rig = Rig::new(ClerkOptions::default());
        rig.all_up();
        rig.call(1000, put(None), None);
        let open = rig.sent1();
        assert!(opens(&open.1));
        rig.answer(&open, opened(10, window));
        let first = rig.sent1();
        rig.answer(&first, version(1));
        assert_eq!(rig.results().len(), 1);
        rig
    }

    pub fn all_up(&mut self) {
        (1..=3).for_each(|node| self.up(node));
    }

    /// Lets the clerk find out that node 1 is the leader.
    fn find_leader(&mut self) {
        self.call(1000, get(), None);
        let request = self.sent1();
        self.answer(&request, absent());
        assert_eq!(request.0, 1);
        assert!(self.result().is_ok());
    }

    pub fn step(&mut self, input: Input) {
        self.clerk.step(self.now, input, &mut self.out);
        self.out.send.retain(|(_, request)| self.gets_inquiries || !inquires(request));
        for (endpoint, address) in self.out.dial.drain(..) {
            let node = (1..=9).find(|&n| address == self::address(n)).expect("the address of a test node");
            self.dials.retain(|(_, id)| *id != endpoint);
            self.dials.push((node, endpoint));
        }
    }

    pub fn endpoint(&self, node: u64) -> EndpointId {
        self.dials.iter().rfind(|(n, _)| *n == node).expect("the clerk has connected to it").1
    }

    /// Whether the clerk has tried to connect to the node.
    pub fn dialled(&self, node: u64) -> bool {
        self.dials.iter().any(|(n, _)| *n == node)
    }

    pub fn up(&mut self, node: u64) {
        let endpoint = self.endpoint(node);
        self.step(Input::LinkUp { endpoint, welcome: welcome(node, &[1, 2, 3]) });
    }

    pub fn down(&mut self, node: u64) {
        let endpoint = self.endpoint(node);
        self.step(Input::LinkDown { endpoint, reason: "reset".into(), is_rejection: false });
    }

    /// Lets the node reject the credentials of the clerk.
    pub fn reject(&mut self, node: u64) {
        let endpoint = self.endpoint(node);
        self.step(Input::LinkDown { endpoint, reason: "invalid token".into(), is_rejection: true });
    }

    pub fn call(&mut self, id: u64, action: Action, deadline: Option<Duration>) {
        let (id, shard) = (CallId(id), Some(SHARD));
        self.step(Input::Call(Call { id, shard, action, deadline, fail_fast: false }, Principal::Node));
    }

    pub fn answer(&mut self, to: &Sent, result: Result<Answer, ServerError>) {
        let response = Response { id: to.1.id, result };
        self.step(Input::Response { from: self.endpoint(to.0), response });
    }

    /// Lets time pass in ticks of 5 ms.
    pub fn wait(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += ms(5);
            self.step(Input::Tick);
        }
    }

    /// Takes the sent requests.
    pub fn sent(&mut self) -> Vec<Sent> {
        let node = |id| self.dials.iter().find(|(_, e)| *e == id).expect("the clerk has connected to it").0;
        self.out.send.drain(..).map(|(to, request)| (node(to), request)).collect()
    }

    /// Takes the only sent request.
    pub fn sent1(&mut self) -> Sent {
        let mut sent = self.sent();
        assert_eq!(sent.len(), 1, "{sent:?}");
        sent.remove(0)
    }

    /// Waits at most 2 s until a request is sent, and takes it.
    pub fn next_sent(&mut self) -> Sent {
        for _ in 0..400 {
            if !self.out.send.is_empty() {
                break;
            }
            self.wait(ms(5));
        }
        self.sent1()
    }

    /// Takes the results.
    pub fn results(&mut self) -> Vec<(u64, Outcome)> {
        self.out.done.drain(..).map(|(id, outcome)| (id.0, outcome)).collect()
    }

    /// Takes the only result.
    pub fn result(&mut self) -> Outcome {
        let mut results = self.results();
        assert_eq!(results.len(), 1, "{results:?}");
        results.remove(0).1
    }
}

pub fn opened(index: u64, window: u32) -> Result<Answer, ServerError> {
    answer(OpResult::Lease { lease: LeaseId { shard: SHARD, revision: index }, ttl_ms: 3000, window })
}
