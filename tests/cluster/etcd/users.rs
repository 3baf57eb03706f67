//! What users share at a port, and what they keep after they have gone, lost a role, or got their password again.

use std::time::Duration;

use common::Cluster;
use common::wait::wait_until;
use futures_util::future::join_all;
use quorate::Error;
use quorate::internal::logic::access::{AccountChange, Permission, Token};
use quorate::internal::logic::kv::op::{Command, KvError, Lifetime, Op, OpResult, Reply, Stamp};
use quorate::internal::messages::client::{Answer, Request, RequestBody, ServerError};
use quorate::internal::messages::wire::{Hello, Packet, Visitor};
use quorate::internal::net::handshake::client_hello;
use quorate::logic::ids::NodeId;
use serde_json::json;

use super::client::{Etcd, b64, put, range, with};
use super::logins::{DENIED, OPS, QUICK, assert_protected, log_in, native, password, set_up, token};
use super::rights::{INVALID_TOKEN, add_admin, add_user, root};
use super::{Port, single_node};
use crate::raw_connection::{RawConnection, SHARD, encode};

/// Runs a command with a token and an input, and returns its output.
fn run_as(cluster: &Cluster, token: &str, args: &[&str], input: &str) -> String {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, input).expect("written");
    let mut command = common::quorate(&cluster.addresses, &[args, &["--timeout", "60s"]].concat());
    common::succeed(command.env("QUORATE_TOKEN", token).stdin(file.reopen().expect("it exists")))
}

/// Puts a key under a new lease, and renews that lease.
async fn register(etcd: &Etcd, key: &str) {
    let lease = etcd.call("lease/grant", json!({"TTL": 600})).await["ID"].clone();
    etcd.call("kv/put", with(put(key, ""), json!({"lease": lease}))).await;
    assert_eq!(etcd.call("lease/keepalive", json!({"ID": lease})).await["TTL"], "600");
}

fn write(stamp: Option<Stamp>, command: Command) -> Request {
    Request { id: 1, shard: SHARD, body: RequestBody::Write { stamp, command } }
}

/// Returns the first stamp of a new session.
async fn open_session(connection: &mut RawConnection) -> Stamp {
    match connection.call(write(None, Command::Grant { ttl_ms: 0, window: 8 })).await {
        Ok(Answer::Kv(Reply { result: OpResult::Lease { lease, .. }, .. })) => {
            Stamp { session: lease, seq: 1, acked_below: 1 }
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn users_take_no_connections_and_each_call_has_the_rights_of_its_own_user() {
    const USERS: usize = 40;
    let port = Port::reserve();
    let cluster = Cluster::start_without_launcher(
        2,
        &port.config(&format!("{QUICK}[limits]\nmax_connections = {USERS}")),
    )
    .await;
    let admin = cluster.client().await;
    let mut tokens = Vec::new();
    for number in 0..USERS {
        tokens.push(add_user(&admin, &format!("host{number}"), &[&format!("{number}/")]).await);
    }
    set_up(&Etcd::connect(&port.of(1)).await).await;
    // One node reaches the leader in memory, the other one over the network.
    for node in [1, 2] {
        let etcd = Etcd::connect(&port.of(node)).await;
        let visit = async |number: usize| {
            let user = etcd.with_header("token", tokens[number].expose());
            register(&user, &format!("{number}/")).await;
            for neighbour in [number + 1, number + USERS - 1] {
                let key = format!("{}/", neighbour % USERS);
                assert_eq!(user.try_call("kv/put", put(&key, "")).await, Err(DENIED.to_owned()));
                assert_eq!(user.try_call("kv/range", range(&key, "")).await, Err(DENIED.to_owned()));
            }
        };
        join_all((0..USERS).map(visit)).await;
        assert_protected(&etcd).await;
    }
}

#[tokio::test]
async fn only_a_node_can_ask_for_a_user_and_its_session_stays_its_own() {
    let (cluster, etcd, _port) = single_node(QUICK).await;
    set_up(&etcd).await;
    let map = root(&cluster).await.cluster().await.expect("the map");
    let within = |name: &str, seal_of: &str| {
        let user =
            Visitor::User { name: name.to_owned(), seal: map.users[seal_of].token.clone(), password: None };
        encode(&Packet::Within { map: map.number, visitor: Some(user) })
    };
    let connect = async |hello| RawConnection::connect(&cluster.addresses[0], hello).await.0;
    let put = |key: &str| Command::Do(Op::put(key, ""));
    let is_denied =
        |result: Result<Answer, ServerError>| matches!(result, Err(ServerError::PermissionDenied(_)));

    let mut gateway = connect(Hello { store: map.nodes[&NodeId(1)].store, ..client_hello("") }).await;
    let stamp = open_session(&mut gateway).await;
    gateway.send(&within(OPS, OPS)).await;
    gateway.call(write(Some(stamp), put("a"))).await.expect("the user may");
    let next = Some(Stamp { seq: 2, ..stamp });
    assert!(is_denied(gateway.call(write(next, put("secret"))).await));
    assert!(is_denied(gateway.call(write(next, Command::Revoke { lease: stamp.session })).await));
    gateway.send(&within("root", OPS)).await;
    assert!(is_denied(gateway.call(write(next, put("a"))).await));

    let mut user =
        connect(Hello { token: token(&etcd, OPS).await.as_str().into(), ..client_hello("") }).await;
    user.send(&within("root", "root")).await;
    assert!(is_denied(user.call(write(None, put("secret"))).await));
    assert!(is_denied(user.call(write(Some(stamp), put("a"))).await));
}

/// Adds `root`, and `worker` with the prefix `own/` and the role `billing`. Returns their tokens.
async fn add_worker(cluster: &Cluster) -> (Token, Token) {
    let client = cluster.client().await;
    let tokens = (add_admin(&client).await, add_user(&client, "worker", &["own/"]).await);
    let permission =
        Permission { read: true, write: true, key: "billing/".into(), range_end: "billing0".into() };
    for change in [
        AccountChange::AddRole { role: "billing".to_owned() },
        AccountChange::Grant { role: "billing".to_owned(), permission },
        AccountChange::GrantRole { user: "worker".to_owned(), role: "billing".to_owned() },
    ] {
        client.change_accounts(change).await.expect("changed");
    }
    client.change_accounts(AccountChange::Enable).await.expect("they are on");
    tokens
}

#[tokio::test]
async fn a_user_that_loses_a_role_loses_its_locks_and_cannot_delete_its_keys() {
    let cluster = Cluster::start_sharded(2, &[1], "").await;
    let (admin, worker) = add_worker(&cluster).await;
    let worker = native(&cluster, worker).await;
    let hold = async |key: &'static str| {
        let lease =
            worker.grant_lease_for(key.as_bytes(), Duration::from_secs(600)).await.expect("granted").id;
        let put = Op::Put { key: key.into(), value: "".into(), lifetime: Lifetime::Lease(lease) };
        worker.write(Command::Do(put)).await.expect("written");
        lease
    };
    let lost = hold("billing/primary").await;
    let kept = hold("own/key").await;
    let _held = worker.lock("billing/run").acquire().await.expect("locked");

    run_as(&cluster, admin.expose(), &["user", "revoke", "worker", "billing"], "");
    assert!(matches!(worker.renew_lease(lost).await, Err(Error::PermissionDenied(_))));
    assert!(matches!(worker.revoke_lease(lost).await, Err(Error::PermissionDenied(_))));
    worker.renew_lease(kept).await.expect("renewed");
    let admin = native(&cluster, admin).await;
    assert!(admin.get("billing/primary").await.expect("read").is_some());
    let is_free = async || admin.lock_status("billing/run").await.is_ok_and(|it| it.holder.is_none());
    wait_until("the lock is free", is_free).await;
}

#[tokio::test]
async fn other_writes_do_not_keep_a_session_alive_whose_key_its_user_has_lost() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let (admin, token) = add_worker(&cluster).await;
    let (mut worker, _) =
        RawConnection::connect(&cluster.addresses[0], Hello { token, ..client_hello("") }).await;
    let stamp = open_session(&mut worker).await;
    let mut put = async |seq, key: &'static str, lifetime| {
        let put = Command::Do(Op::Put { key: key.into(), value: "".into(), lifetime });
        worker.call(write(Some(Stamp { seq, ..stamp }), put)).await
    };
    put(1, "billing/primary", Lifetime::Lease(stamp.session)).await.expect("written");
    assert!(matches!(put(2, "own/key", Lifetime::Forever).await, Err(ServerError::Busy { .. })));
    put(2, "own/key", Lifetime::Forever).await.expect("the leader now has the keys checked");
    run_as(&cluster, admin.expose(), &["user", "revoke", "worker", "billing"], "");
    assert_eq!(
        put(3, "own/key", Lifetime::Forever).await,
        Err(ServerError::Refused(KvError::SessionExpired))
    );
}

#[tokio::test]
async fn a_token_that_may_only_read_runs_a_batch_of_gets() {
    let cluster = Cluster::start_sharded(2, &[1], "").await;
    let client = cluster.client().await;
    for key in ["a", "b", "c", "d"] {
        client.put(key, "found").await.expect("written");
    }
    add_admin(&client).await;
    let reader = super::security::add_user(&client, "reader", 1, &[""], &[]).await;
    client.change_accounts(AccountChange::Enable).await.expect("they are on");
    for args in [&["batch"][..], &["batch", "--no-atomic"]] {
        let output = run_as(&cluster, reader.expose(), args, "get a\nget b\nget c\nget d\n");
        assert_eq!(output.matches("found").count(), 4, "{output}");
    }
}

#[tokio::test]
async fn the_same_password_ends_tokens_and_only_another_one_ends_streams() {
    // The command hashes with the default cost.
    let (cluster, etcd, _port) = single_node("").await;
    set_up(&etcd).await;
    let admin_token = token(&etcd, "root").await;
    let admin = etcd.with_header("token", &admin_token);
    let ops = log_in(&etcd, OPS).await;
    let mut watch = ops.watch(range("a", "")).await;
    // Unlike a watch, this stream sends requests as its user.
    admin.call("kv/put", put("b/leader", "")).await;
    let mut observer = ops.stream("election/observe", &[json!({"name": b64("b")})]).await;
    observer.next().await.expect("the leader");

    admin.call("auth/user/changepw", json!({"name": OPS, "password": password(OPS)})).await;
    run_as(&cluster, &admin_token, &["user", "passwd", OPS], &password(OPS));
    assert_eq!(ops.try_call("kv/range", range("a", "")).await, Err(INVALID_TOKEN.to_owned()));
    for (key, stream) in [("a", &mut watch), ("b/leader", &mut observer)] {
        admin.call("kv/put", put(key, "new")).await;
        assert!(stream.next().await.expect("it goes on").to_string().contains(&b64("new")));
    }

    admin.call("auth/user/changepw", json!({"name": OPS, "password": "another"})).await;
    assert!(watch.next().await.is_err_and(|error| error.contains("repeat the call")));
    assert_eq!(observer.next().await, Err(INVALID_TOKEN.to_owned()));
}
