//! Generates the load without the client library. Each connection goes directly to a leader and uses the protocol of
//! `docs/reference/wire.md`, like the benchmarks of other stores. This measures the cluster without the routing and
//! retries of the library. A client stops at its first error, which is part of the report.

use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::load::{Load, Recorder};
use crate::cli::progress::Progress;
use crate::client::Client;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Command, LeaseId, Op, OpResult, Reply, Stamp};
use crate::messages::client::{Answer, Consistency, Request, RequestBody, Response};
use crate::messages::wire::{Hello, Packet};
use crate::net::connection::Connection;
use crate::net::faults::LinkFaults;
use crate::net::handshake::client_hello;
use crate::net::opening::dial;
use crate::net::{NetSettings, Outbound};
use crate::node::exit::Failure;
use crate::node::monitoring::cluster_status::{self, addresses, ask_statuses};

/// The interval at which shards without a leader are checked.
const ELECTION_INTERVAL: Duration = Duration::from_millis(50);
/// The time in which a new leader hands its shard over to the preferred node, which would stop the clients.
const REBALANCE_TIME: Duration = Duration::from_secs(20);

/// A cluster whose leaders are known.
pub(super) struct Found {
    client: Client,
    /// The addresses of all leaders, each with its shards.
    leaders: Vec<(String, Vec<ShardId>)>,
}

/// Starts all clients.
pub(super) async fn start(
    load: &Rc<Load>,
    found: Found,
    recorder: &Recorder,
) -> Result<Vec<JoinHandle<()>>, Failure> {
    let Found { client, leaders } = found;
    let mut tasks = Vec::new();
    for number in 0..load.conns {
        // Each connection goes to one leader. Its clients are spread over the shards of this leader.
        let (leader, shards) = &leaders[number as usize % leaders.len()];
        let clients = shards.iter().cycle().take(share(load.args.clients, number, load.conns) as usize);
        let clients = join_all(clients.map(|shard| LoadClient::new(&client, load, *shard))).await;
        let client_connection = ClientConnection {
            load: load.clone(),
            recorder: recorder.clone(),
            outbound: Outbound::new(&NetSettings::default(), true),
            random: fastrand::Rng::new(),
            clients: clients.into_iter().collect::<Result<_, _>>()?,
        };
        let connection = connect(load, leader).await?;
        tasks.push(tokio::task::spawn_local(client_connection.run(connection)));
    }
    Ok(tasks)
}

/// Returns how many of the clients use connection `number`.
fn share(clients: u64, number: u64, conns: u64) -> u64 {
    clients / conns + u64::from(number < clients % conns)
}

/// Finds the leaders. This may take a while, so it precedes the measurement: it waits up to the timeout for elections,
/// and for leaders that are about to move.
pub(super) async fn find(load: &Load) -> Result<Found, Failure> {
    let client = load.target.client(load.args.cluster.timeout, true).await?;
    let sharding = client.sharding().await?;
    let map = client.await_cluster().await?;
    let started = Instant::now();
    let mut last_led = started;
    let _progress = Progress::waiting("waiting for the leaders".to_owned());
    let asked = loop {
        let asked = ask_statuses(&client, &map).await;
        let found = cluster_status::leaders(&asked);
        let is_up = |node| asked.iter().any(|response| response.node == node && response.answer.is_ok());
        let will_move =
            |shard| map.preferred_leader(shard).is_some_and(|node| node != found[&shard].0 && is_up(node));
        match load.shards(sharding).find(|shard| !found.contains_key(shard)) {
            Some(shard) if last_led.elapsed() >= load.args.cluster.timeout => {
                return Err(Failure::unavailable(format!("{shard} has no leader; try again")));
            }
            Some(_) => {}
            None if started.elapsed() < REBALANCE_TIME && load.shards(sharding).any(will_move) => {
                last_led = Instant::now()
            }
            None => break asked,
        }
        sleep(ELECTION_INTERVAL).await;
    };
    if let Some(shard) = load.shards(sharding).find(|shard| !load.by_shard.contains_key(shard)) {
        return Err(Failure::usage(format!("no key belongs to {shard}; use a larger --keys")));
    }
    let found = cluster_status::leaders(&asked);
    let mut leaders = Vec::new();
    for (node, address) in addresses(&map) {
        let led: Vec<ShardId> = load.shards(sharding).filter(|shard| found[shard].0 == node).collect();
        if !led.is_empty() {
            leaders.push((address, led));
        }
    }
    Ok(Found { client, leaders })
}

async fn connect(load: &Load, address: &str) -> Result<Connection, Failure> {
    let hello = Hello { token: load.target.token.clone(), ..client_hello(&load.target.cluster) };
    let transport = load.target.transport()?;
    let settings = NetSettings::default();
    let opened = dial(&*transport, address, &hello, None, &settings).await;
    let (connection, _) = opened.map_err(|error| Failure::unavailable(format!("{address}: {error}")))?;
    Ok(connection)
}

/// A connection and the clients that share it. The ID of a request is the index of its client.
struct ClientConnection {
    load: Rc<Load>,
    recorder: Recorder,
    outbound: Outbound,
    random: fastrand::Rng,
    clients: Vec<LoadClient>,
}

/// A client that sends one request after the other.
struct LoadClient {
    shard: ShardId,
    session: Option<LeaseId>,
    seq: u64,
    /// Whether the last request was a read.
    is_read: bool,
    sent: Instant,
}

impl LoadClient {
    /// Creates a client, with a session if it needs one.
    async fn new(client: &Client, load: &Load, shard: ShardId) -> Result<Self, Failure> {
        let mut session = None;
        if load.read_percent < 100 && !load.args.cluster.stateless {
            let open = Command::Grant { ttl_ms: 0, window: 1 };
            let OpResult::Lease { lease, .. } = client.with_shard(shard).write(open).await?.result else {
                return Err(Failure::internal("the node did not open a session"));
            };
            session = Some(lease);
        }
        Ok(Self { shard, session, seq: 0, is_read: false, sent: Instant::now() })
    }
}

impl ClientConnection {
    async fn run(mut self, connection: Connection) {
        let outbound = self.outbound.clone();
        (0..self.clients.len()).for_each(|number| self.send_next(number));
        let end =
            connection.run(&outbound, &LinkFaults::new(0), |packets| self.handle_packets(packets)).await;
        self.count(0, Err(format!("the connection ended: {end}")));
    }

    fn handle_packets(&mut self, packets: Vec<Packet>) -> Result<(), String> {
        for packet in packets {
            match packet {
                Packet::Response(response) => self.handle_response(response)?,
                Packet::Nodes(_) => {}
                _ => return Err("unexpected packet for a client".to_owned()),
            }
        }
        Ok(())
    }

    fn handle_response(&mut self, Response { id, result }: Response) -> Result<(), String> {
        let number = usize::try_from(id).ok().filter(|number| *number < self.clients.len());
        let number = number.ok_or("response with an unknown request ID")?;
        let outcome = match (self.clients[number].is_read, result) {
            (false, Ok(Answer::Kv(Reply { result: OpResult::Version(_), .. })))
            | (true, Ok(Answer::Kv(Reply { result: OpResult::Record(Some(_)), .. }))) => Ok(()),
            (_, Ok(answer)) => Err(format!("unexpected answer: {answer:?}")),
            (_, Err(error)) => Err(error.to_string()),
        };
        let succeeded = outcome.is_ok();
        self.count(number, outcome);
        if succeeded {
            self.send_next(number);
        }
        Ok(())
    }

    fn count(&self, number: usize, outcome: Result<(), String>) {
        let LoadClient { is_read, sent, .. } = self.clients[number];
        self.recorder.count(is_read, sent, outcome);
    }

    fn send_next(&mut self, number: usize) {
        let client = &mut self.clients[number];
        let keys = &self.load.by_shard[&client.shard];
        let key = keys[self.random.usize(..keys.len())].clone();
        client.is_read = self.random.u8(..100) < self.load.read_percent;
        let body = if client.is_read {
            RequestBody::Read { op: Op::Get { key }, consistency: Consistency::Linearizable, wait_ms: 0 }
        } else {
            client.seq += 1;
            // All requests with a lower number have been answered.
            let seq = client.seq;
            let stamp = client.session.map(|session| Stamp { session, seq, acked_below: seq });
            let command = Command::Do(Op::put(key, self.load.value.clone()));
            RequestBody::Write { stamp, command }
        };
        client.sent = Instant::now();
        let request = Request { id: number as u64, shard: client.shard, body };
        if let Err(error) = self.outbound.try_send(request) {
            self.count(number, Err(error.to_string()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_add_up() {
        for (clients, conns) in [(64, 1), (64, 3), (5, 5), (7, 4)] {
            let total: u64 = (0..conns).map(|number| share(clients, number, conns)).sum();
            assert_eq!(total, clients);
            assert!((0..conns).all(|number| share(clients, number, conns) > 0));
        }
    }
}
