//! Fetches task output from other workers, for threads that may block. Keeps one connection to each worker.
//!
//! Such a thread sends its requests through a [`Fetcher`].

mod fetch;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::prelude::*;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::task::JoinHandle;
use tokio::time::sleep;

pub use self::fetch::{FetchError, Fetcher, Outputs, Wanted};
use crate::actors::common::ticks::every;
use crate::logic::access::Token;
use crate::logic::ids::ShardId;
use crate::messages::client::{Answer, Request, RequestBody, Response, ServerError};
use crate::messages::mapreduce::MapReduceRequest;
pub use crate::messages::shuffle::AskWorker;
use crate::messages::shuffle::ReplyTo;
use crate::messages::wire::{Hello, Packet};
use crate::net::connection::Connection;
use crate::net::faults::LinkFaults;
use crate::net::handshake::client_hello;
use crate::net::opening::dial;
use crate::net::transport::Transport;
use crate::net::{NetSettings, Outbound, token_file};

/// The time after which an unused connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of unanswered requests of a connection. More wait here, because a worker closes a connection if
/// the responses do not fit into its send queue.
const MAX_OPEN: usize = 16;
/// How long to wait for a direct connection to a worker before also trying the relays.
const RELAY_DELAY: Duration = Duration::from_millis(250);

/// The dependencies of a shuffle client.
#[derive(Clone)]
pub struct ShuffleClientSpec {
    /// Only workers of this cluster are asked. Empty: any cluster.
    pub cluster: String,
    /// Limits and timeouts of connections.
    pub net: NetSettings,
    /// The network.
    pub transport: Arc<dyn Transport>,
    /// The credentials for workers that require them.
    pub token: Token,
}

/// Holds the connections to other workers. After a restart of this actor, callers repeat their requests.
pub struct ShuffleClient {
    spec: ShuffleClientSpec,
    relays: Vec<String>,
    links: BTreeMap<String, Link>,
    next: u64,
}

/// A connection, established or not. Dropping it closes it and fails the pending requests.
struct Link {
    number: u64,
    outbound: Outbound,
    /// Requests that were sent.
    open: BTreeMap<u64, ReplyTo>,
    /// Requests to send later.
    queue: VecDeque<(MapReduceRequest, ReplyTo)>,
    used: Instant,
    task: JoinHandle<()>,
}

impl Link {
    /// Sends queued requests. `next` is the ID of the last request of all connections.
    fn send(&mut self, next: &mut u64) {
        while self.open.len() < MAX_OPEN
            && let Some((request, reply)) = self.queue.pop_front()
        {
            *next += 1;
            let request = Request { id: *next, shard: ShardId(1), body: RequestBody::MapReduce(request) };
            // If the request does not fit into the send queue, it is dropped, and repeated later.
            if self.outbound.try_send(request).is_ok() {
                self.open.insert(*next, reply);
            }
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// An event of a connection.
#[derive(Message)]
#[rtype(result = "()")]
struct LinkEvent {
    address: String,
    number: u64,
    /// `None`: the connection was closed.
    responses: Option<Vec<Response>>,
}

impl ShuffleClient {
    /// Creates a client. It connects when there is a request.
    pub fn new(spec: ShuffleClientSpec) -> Self {
        ShuffleClient { spec, relays: Vec::new(), links: BTreeMap::new(), next: 0 }
    }

    /// Sets nodes that relay connections to the workers on other nodes, for example from outside a container network.
    pub(crate) fn with_relays(self, relays: Vec<String>) -> Self {
        ShuffleClient { relays, ..self }
    }

    fn connect(&mut self, address: &str, ctx: &mut Context<Self>) {
        self.next += 1;
        let number = self.next;
        let outbound = Outbound::new(&self.spec.net, true);
        let spec = self.spec.clone();
        let relays = self.relays.clone();
        let queue = outbound.clone();
        let client = ctx.address();
        let to = address.to_owned();
        let task = tokio::task::spawn_local(async move {
            let tell = |responses| client.do_send(LinkEvent { address: to.clone(), number, responses });
            let reason = run_link(&spec, &to, &relays, &queue, |responses| tell(Some(responses))).await;
            tracing::debug!(address = to, reason, "cannot connect to a worker");
            tell(None);
        });
        let open = BTreeMap::new();
        let queue = VecDeque::new();
        let link = Link { number, outbound, open, queue, used: Instant::now(), task };
        self.links.insert(address.to_owned(), link);
    }
}

/// Connects to a worker, directly if possible, or else through a relay. On failure, returns the error of the direct
/// attempt.
pub(crate) async fn open(
    spec: &ShuffleClientSpec,
    address: &str,
    relays: &[String],
) -> Result<Connection, String> {
    let hello = Hello { token: token_file::current(&spec.token), ..client_hello(&spec.cluster) };
    let relayed = Hello { address: address.to_owned(), ..hello.clone() };
    let through = async |relay: &String| {
        let (connection, welcome) = dial(&*spec.transport, relay, &relayed, None, &spec.net).await.ok()?;
        // Check who has answered: no node relays to a worker outside a node.
        welcome.nodes.contains(&(welcome.node, address.to_owned())).then_some(connection)
    };
    let attempts: FuturesUnordered<_> = relays.iter().map(through).collect();
    let mut successes = attempts.filter_map(std::future::ready);
    let delayed = async {
        sleep(RELAY_DELAY).await;
        successes.next().await
    };
    let direct = tokio::select! {
        biased;
        direct = dial(&*spec.transport, address, &hello, None, &spec.net) => direct,
        Some(connection) = delayed => return Ok(connection),
    };
    match direct {
        Ok((connection, _)) => Ok(connection),
        Err(error) => successes.next().await.ok_or_else(|| error.to_string()),
    }
}

/// Returns why the link has ended.
async fn run_link(
    spec: &ShuffleClientSpec,
    address: &str,
    relays: &[String],
    outbound: &Outbound,
    tell: impl Fn(Vec<Response>),
) -> String {
    let connection = match open(spec, address, relays).await {
        Ok(connection) => connection,
        Err(reason) => return reason,
    };
    let sink = |packets: Vec<Packet>| {
        let response = |packet| match packet {
            Packet::Response(response) => Some(Ok(response)),
            // The address is known, so the list of nodes is not needed.
            Packet::Nodes(_) => None,
            _ => Some(Err("a client accepts only responses".to_owned())),
        };
        tell(packets.into_iter().filter_map(response).collect::<Result<_, _>>()?);
        Ok(())
    };
    connection.run(outbound, &LinkFaults::new(0), sink).await.to_string()
}

impl Actor for ShuffleClient {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        every(ctx, IDLE_TIMEOUT, |client, _| {
            client.links.retain(|_, link| !link.open.is_empty() || link.used.elapsed() < IDLE_TIMEOUT);
        });
    }
}

impl Handler<AskWorker> for ShuffleClient {
    type Result = ();

    fn handle(&mut self, ask: AskWorker, ctx: &mut Self::Context) {
        if !self.links.contains_key(&ask.address) {
            self.connect(&ask.address, ctx);
        }
        let Some(link) = self.links.get_mut(&ask.address) else { return };
        link.used = Instant::now();
        link.queue.push_back((ask.request, ask.reply));
        link.send(&mut self.next);
    }
}

impl Handler<LinkEvent> for ShuffleClient {
    type Result = ();

    fn handle(&mut self, event: LinkEvent, _: &mut Self::Context) {
        let Some(link) = self.links.get_mut(&event.address).filter(|link| link.number == event.number) else {
            return;
        };
        let Some(responses) = event.responses else {
            self.links.remove(&event.address);
            return;
        };
        for Response { id, result } in responses {
            let Some(mut reply) = link.open.remove(&id) else { continue };
            reply.response = Some(match result {
                Ok(Answer::MapReduce(reply)) => Ok(reply),
                Ok(_) => Err(ServerError::Invalid("unexpected response".to_owned())),
                Err(error) => Err(error),
            });
        }
        link.send(&mut self.next);
    }
}
