//! Tests of reads on the wire: which node serves them, and that their work ends with their caller.

use common::Cluster;
use common::wait::wait_until;
use futures_util::future::try_join_all;
use quorate::internal::logic::kv::op::{Op, Order, Range, Select};
use quorate::internal::messages::client::{Consistency, Request, RequestBody, Response, ServerError};
use quorate::internal::messages::wire::Packet;

use crate::raw_connection::{RawConnection, SHARD, encode};

fn read(id: u64, op: Op, consistency: Consistency) -> Request {
    Request { id, shard: SHARD, body: RequestBody::Read { op, consistency, wait_ms: 0 } }
}

async fn next_response(connection: &mut RawConnection) -> Response {
    loop {
        if let Packet::Response(response) = connection.next_reply().await.expect("the connection is open") {
            return response;
        }
    }
}

#[tokio::test]
async fn a_follower_serves_only_the_clients_that_ask_for_it() {
    let cluster = Cluster::start(3, "");
    let client = cluster.client().await;
    client.put("key", "value").await.expect("the write succeeds");
    wait_until("a follower serves one read and redirects the other", async || {
        let leader = cluster.leader(&client).await;
        let mut follower = RawConnection::client(&cluster.addresses[leader.0 as usize % 3]).await;
        let mut results = Vec::new();
        for consistency in [Consistency::Replica, Consistency::Linearizable] {
            let request = read(1, Op::Get { key: "key".into() }, consistency);
            follower.send(&encode(&Packet::Request(request))).await;
            results.push(next_response(&mut follower).await.result);
        }
        results[0].is_ok() && results[1] == Err(ServerError::NotLeader { leader: Some(leader) })
    })
    .await;
}

#[tokio::test]
async fn slow_reads_let_small_ones_pass_and_end_when_they_are_cancelled() {
    const SLOW: u64 = 1000;
    // The raw connection answers no pings while the other client works.
    let cluster = Cluster::start_without_launcher(1, "[net]\nidle_timeout_ms = 60000\n").await;
    let client = cluster.client().await;
    let batch =
        |first: u32| client.batch((first..first + 100).map(|n| Op::put(format!("{n:05}"), "")).collect());
    try_join_all((0..20_000).step_by(100).map(batch)).await.expect("the writes succeed");
    client.count(Range::default(), 0).await.expect("the history has started");
    // Each sorts another range, so no result can be reused.
    let slow = |id: u64| {
        let range = Range { start: format!("{id:05}").into(), max_keys: 2, ..Range::default() };
        let select = Select { order: Order::Version, ..range.into() };
        Packet::Request(read(id, Op::Select(Box::new(select)), Consistency::Linearizable))
    };
    let frames = |packets: Vec<Packet>| -> Vec<u8> { packets.iter().flat_map(encode).collect() };
    let mut connection = RawConnection::client(&cluster.addresses[0]).await;
    connection.send(&frames((0..SLOW).map(slow).collect())).await;
    assert!(next_response(&mut connection).await.result.is_ok());

    client.put("small", "").await.expect("the write succeeds");
    assert_eq!(client.count(Range::prefix("small"), 0).await, Ok(1));
    connection.send(&frames((0..SLOW).map(Packet::Cancel).collect())).await;
    let mut cancelled = 0;
    for _ in 1..SLOW {
        match next_response(&mut connection).await.result {
            Err(ServerError::Cancelled) => cancelled += 1,
            result => drop(result.expect("the read succeeds")),
        }
    }
    assert!(cancelled > 0, "all slow reads were executed");

    connection.send(&encode(&slow(7))).await;
    next_response(&mut connection).await.result.expect("the ID of a cancelled read can be used again");
}
