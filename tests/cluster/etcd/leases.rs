//! Leases: who may use them, many renewals, the limits of a shard, and their time after a change of the leader.

use std::time::{Duration, Instant};

use common::Cluster;
use common::wait::wait_until;
use futures_util::future::join_all;
use quorate::client::{ClientOptions, Command, LeaseId, Lifetime, Op, OpResult, ShardId};
use quorate::internal::logic::access::Login;
use quorate::internal::logic::kv::op::{LoadStep, LoadedLease, Record};
use quorate::logic::ids::NodeId;
use quorate::{Client, Error};
use serde_json::{Value, json};

use super::client::{Etcd, number, put, range, with};
use super::security::add_user;
use super::{Port, single_node};

const DENIED: &str = "etcdserver: permission denied";

/// Returns the ID that a native lease has in the port.
fn id_of(lease: LeaseId) -> Value {
    json!({"ID": ((1 << 62) + lease.revision).to_string()})
}

async fn grant_many(client: &Client, count: usize) -> Vec<LeaseId> {
    let granted = join_all((0..count).map(|_| client.grant_lease(Duration::from_secs(600)))).await;
    granted.into_iter().map(|lease| lease.expect("granted").id).collect()
}

async fn last_index(client: &Client, node: NodeId) -> u64 {
    client.status(node).await.expect("a status").shards[0].last
}

#[tokio::test]
async fn an_imported_lease_serves_only_users_that_may_write_its_keys() {
    let port = Port::reserve();
    let cluster = Cluster::start_secure(1, &port.config(""));
    let admin = cluster.client().await;
    let web = add_user(&admin, "web", 1, &["db/"], &["web/"]).await;
    let db = add_user(&admin, "db", 2, &[], &["db/"]).await;
    let lease = LeaseId { shard: ShardId(1), revision: 1000 };
    let lifetime = Lifetime::Lease(lease);
    let record = Record {
        key: "db/leader".into(),
        version: 1,
        created: 1,
        modified: 1,
        lifetime,
        ..Record::default()
    };
    let leases = vec![LoadedLease::new(lease, 600_000, None)];
    let write = LoadStep::Write { number: 1, leases, records: vec![record] };
    for step in [LoadStep::Begin { backup: 0 }, write, LoadStep::Open { after: 1 }] {
        admin.write(Command::Load { attempt: 1, step: Box::new(step) }).await.expect("loaded");
    }
    assert!(admin.lease_status(lease).await.expect("read").expect("it exists").unowned);

    let etcd = Etcd::connect(&port.of(1)).await;
    let (reader, writer) = (etcd.with_header("token", web.expose()), etcd.with_header("token", db.expose()));
    let attach = |key| with(put(key, ""), json!({"lease": id_of(lease)["ID"]}));
    wait_until("the node knows all users", async || {
        writer.try_call("kv/range", range("db/", "")).await.is_ok()
    })
    .await;
    let calls =
        |key| [("lease/keepalive", id_of(lease)), ("kv/put", attach(key)), ("lease/revoke", id_of(lease))];
    for (path, request) in calls("web/a") {
        assert_eq!(reader.try_call(path, request).await, Err(DENIED.to_owned()), "{path}");
    }
    let seal = admin.cluster().await.expect("the map").users["web"].token.clone();
    let token = Login::new("web", &seal).on_behalf();
    let native = Client::connect(ClientOptions { token, ..cluster.options() }).await.expect("it starts");
    for refused in [native.renew_lease(lease).await.err(), native.revoke_lease(lease).await.err()] {
        assert!(
            matches!(&refused, Some(Error::PermissionDenied(text)) if text.contains("write all its keys")),
            "{refused:?}"
        );
    }
    assert_eq!(reader.keys(range("db/", "db0")).await, ["db/leader"]);
    for (path, request) in calls("db/a") {
        writer.call(path, request).await;
    }
    assert!(reader.keys(range("db/", "db0")).await.is_empty());
}

/// Renews leases and one that does not exist, again and again on one stream, and checks the order of the responses.
async fn renew_on_one_stream(etcd: &Etcd, leases: &[LeaseId], count: usize, meanwhile: impl AsyncFnOnce()) {
    let ended = LeaseId { shard: ShardId(1), revision: 1 << 40 };
    let requests: Vec<Value> = leases.iter().copied().chain([ended]).cycle().take(count).map(id_of).collect();
    let check = async {
        let mut responses = etcd.stream("lease/keepalive", &requests).await;
        for request in &requests {
            let response = responses.next().await.expect("the stream goes on");
            let ttl = if *request == id_of(ended) { 0 } else { 600 };
            assert_eq!((&response["ID"], number(&response["TTL"])), (&request["ID"], ttl));
        }
    };
    tokio::join!(check, meanwhile());
}

#[tokio::test]
async fn a_burst_of_renewals_takes_few_entries() {
    let (cluster, etcd, _port) = single_node("").await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(60));
    let leases = grant_many(&client, 2000).await;
    let before = last_index(&client, NodeId(1)).await;
    renew_on_one_stream(&etcd, &leases, 10_000, async || ()).await;
    for renewed in join_all(leases.iter().map(|lease| client.renew_lease(*lease))).await {
        assert_eq!(renewed.expect("renewed").ttl, Duration::from_secs(600));
    }
    let entries = last_index(&client, NodeId(1)).await - before;
    assert!(entries < 1000, "12,000 renewals took {entries} entries");
}

#[tokio::test]
async fn a_stream_of_renewals_survives_the_death_of_the_leader() {
    let port = Port::reserve();
    let mut cluster = Cluster::start_without_launcher(3, &port.config(common::QUICK_FAILOVER)).await;
    let client = cluster.client().await;
    let leases = grant_many(&client, 100).await;
    let leader = cluster.leader(&client).await;
    let etcd = Etcd::connect(&port.of(leader.0 % 3 + 1)).await;
    renew_on_one_stream(&etcd, &leases, 1, async || ()).await;
    // The renewals are in flight when the leader dies.
    cluster.signal(leader, libc::SIGSTOP);
    let kill = async || {
        tokio::time::sleep(Duration::from_millis(100)).await;
        cluster.kill_node(leader);
    };
    renew_on_one_stream(&etcd, &leases, 1000, kill).await;
}

#[tokio::test]
async fn a_store_at_its_limits_accepts_what_adds_nothing_from_new_clients() {
    let (cluster, etcd, _port) = single_node("[limits]\nmax_leases = 5\nmax_store_bytes = 1048576").await;
    let filler = cluster.client().await;
    let mut leases = Vec::new();
    while let Ok(lease) = filler.grant_lease(Duration::from_secs(600)).await {
        leases.push(lease.id);
    }
    assert_eq!(leases.len(), 4, "the fifth is the session");
    let value = "x".repeat(100_000);
    for key in 0..10 {
        filler.put(key.to_string(), &*value).await.expect("it fits");
    }

    // The port has no session yet.
    let full = Err("etcdserver: mvcc: database space exceeded".to_owned());
    assert_eq!(etcd.try_call("kv/put", put("new", &value)).await, full);
    assert_eq!(etcd.try_call("kv/put", put("0", &value.repeat(2))).await, full);
    etcd.call("kv/put", put("0", &value)).await;
    etcd.call("kv/put", put("0", &value[1..])).await;
    assert_eq!(etcd.call("lease/keepalive", id_of(leases[0])).await["TTL"], "600");
    let native = cluster.client().await;
    let refused = native.put("new", &*value).await;
    assert!(matches!(refused, Err(Error::Limit { max: 1_048_576, asked: 1_048_577.., .. })), "{refused:?}");
    native.batch(vec![Op::put("a", &*value), Op::Delete { key: "1".into() }]).await.expect("it adds nothing");
    etcd.call("lease/revoke", id_of(leases[1])).await;
    assert_eq!(etcd.call("kv/deleterange", range("2", "")).await["deleted"], "1");
}

/// The bounds follow from the order of events, so they hold on a machine of any speed.
#[tokio::test]
async fn the_time_of_a_lease_runs_on_every_replica_and_through_a_change_of_the_leader() {
    const TTL: Duration = Duration::from_secs(600);
    const QUIET: Duration = Duration::from_secs(2);
    let cluster = Cluster::start_without_launcher(3, "").await;
    let client = cluster.client().await;
    let before_grant = Instant::now();
    let lease = client.grant_lease(TTL).await.expect("granted").id;
    cluster.settled(&client).await;
    tokio::time::sleep(QUIET).await;
    let check_replicas = async || {
        for node in cluster.nodes() {
            let read = client.reading_from(node).read(Op::Lease { lease, keys: None }).await.expect("read");
            let OpResult::LeaseStatus { status: Some(status), .. } = read.result else { panic!("{read:?}") };
            let used = TTL - Duration::from_millis(status.left_ms);
            assert!(used >= QUIET / 2, "{node} has given time back: {status:?}");
            assert!(used <= before_grant.elapsed(), "{node} would end it early: {status:?}");
        }
    };
    check_replicas().await;
    for _ in 0..2 {
        let next = NodeId(cluster.leader(&client).await.0 % 3 + 1);
        wait_until("the transfer", async || {
            let _ = client.transfer_leader(Some(next)).await;
            cluster.leader(&client).await == next
        })
        .await;
        // The read waits until the new leader has committed an entry.
        client.get("any").await.expect("read");
        cluster.settled(&client).await;
        check_replicas().await;
    }
}
