//! Transactions across shards in clusters of real processes. `bank` runs them under random faults, and `moments` has
//! the listings and backups of one moment.

mod bank;
mod moments;

use std::cell::Cell;
use std::process::Stdio;
use std::time::Duration;

use common::{Certificates, Cluster};
use futures_util::future::join_all;
use quorate::client::{Compare, Lifetime, NodeId, Op, OpResult, Range, ShardId, Sharding, Txn};
use quorate::internal::messages::admin::ShardStatus;
use quorate::{Client, ClientOptions, Error};

/// Only a failing test waits this long.
const DEADLINE: Duration = Duration::from_secs(60);

/// Returns a key with this prefix for each shard.
fn keys_of<const SHARDS: usize>(prefix: &str) -> [String; SHARDS] {
    let sharding = Sharding::new(SHARDS as u32);
    std::array::from_fn(|at| {
        let mut keys = (0..).map(|number: u32| format!("{prefix}{number}"));
        keys.find(|key| sharding.shard_of(key.as_bytes()).0 as usize == at + 1).expect("there are many")
    })
}

fn incr(key: &str, by: i64) -> Op {
    Op::Incr { key: key.to_owned().into(), by }
}

fn incr_all(keys: &[String]) -> Vec<Op> {
    keys.iter().map(|key| incr(key, 1)).collect()
}

fn number(value: &[u8]) -> i64 {
    std::str::from_utf8(value).ok().and_then(|text| text.parse().ok()).expect("a number")
}

/// Returns the numbers in these keys; 0 for one that does not exist.
async fn numbers(client: &Client, keys: &[String]) -> Vec<i64> {
    let found = join_all(keys.iter().map(|key| client.get(key.as_str()))).await;
    found
        .into_iter()
        .map(|found| found.expect("it is read").map_or(0, |record| number(&record.value)))
        .collect()
}

async fn start(shards: u32, groups: &[u32], extra: &str) -> (Cluster, Client) {
    let cluster = Cluster::start_sharded(shards, groups, extra).await;
    let client = cluster.client().await.with_deadline(DEADLINE);
    client.count(Range::default(), 0).await.expect("all shards serve");
    (cluster, client)
}

/// Returns the leaders of the data shards among these nodes.
async fn leaders(client: &Client, nodes: impl IntoIterator<Item = NodeId>) -> Vec<(NodeId, ShardStatus)> {
    let client = client.with_deadline(Duration::from_secs(2));
    let statuses = join_all(nodes.into_iter().map(|node| client.status(node))).await.into_iter().flatten();
    let replicas =
        statuses.flat_map(|status| status.shards.into_iter().map(move |shard| (status.node, shard)));
    // The hash is missing if the store has not answered.
    replicas
        .filter(|(_, it)| it.role == "leader" && it.shard != ShardId::SYSTEM && !it.hash.is_empty())
        .collect()
}

/// Waits until every shard has a leader, and neither open transactions nor reserved keys.
async fn wait_until_idle(cluster: &Cluster, client: &Client) {
    let shards = client.sharding().await.expect("the cluster answers").all().count();
    let is_idle = async || {
        let leaders = leaders(client, cluster.nodes().filter(|node| cluster.pid(*node).is_some())).await;
        let is_idle = |(_, it): &(NodeId, ShardStatus)| it.transactions.open + it.transactions.reserving == 0;
        (leaders.len() == shards && leaders.iter().all(is_idle)).then_some(())
    };
    cluster.wait_for("the end of all transactions", is_idle).await;
}

/// Waits until one of these nodes leads a shard that is the home of a transaction, and returns that node.
async fn wait_for_home(cluster: &Cluster, client: &Client, nodes: &[NodeId]) -> NodeId {
    let home = async || {
        let mut leaders = leaders(client, nodes.iter().copied()).await.into_iter();
        leaders.find(|(_, status)| status.transactions.open > 0).map(|(node, _)| node)
    };
    cluster.wait_for("an open transaction", home).await
}

#[tokio::test]
async fn a_client_that_is_killed_leaves_nothing_reserved() {
    let (cluster, client) = start(4, &[1, 2], "").await;
    let nodes: Vec<NodeId> = cluster.nodes().collect();
    // Its 64 transactions conflict, so each is at another step when it is killed.
    let args = ["bench", "txn", "--txn-shards", "3", "--keys", "40", "--conns", "2", "--seconds", "60"];
    for round in 0..3 {
        let mut command = common::quorate(&cluster.addresses, &args);
        let mut bench = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts");
        wait_for_home(&cluster, &client, &nodes).await;
        tokio::time::sleep(Duration::from_millis(20 * round)).await;
        bench.kill().and_then(|()| bench.wait()).expect("it is killed");
        wait_until_idle(&cluster, &client).await;
    }
    client.atomic().delete_prefix("bench:").await.expect("no key is reserved");
}

#[tokio::test]
async fn a_new_leader_of_the_home_finishes_the_transaction() {
    let (mut cluster, client) = start(2, &[1, 1, 1, 2], "").await;
    let (keys, participant) = (keys_of::<2>("k"), NodeId(4));
    client.batch(incr_all(&keys)).await.expect("it commits");
    wait_until_idle(&cluster, &client).await;
    assert!(cluster.signal(participant, libc::SIGSTOP));
    let kill = async {
        let leader = wait_for_home(&cluster, &client, &[1, 2, 3].map(NodeId)).await;
        cluster.kill_node(leader);
        assert!(cluster.signal(participant, libc::SIGCONT));
    };
    tokio::join!(client.batch(incr_all(&keys)), kill).0.expect("it commits");
    assert_eq!(numbers(&client, &keys).await, [2, 2]);
    wait_until_idle(&cluster, &client).await;
}

/// For a longer run, on three nodes:
/// `QUORATE_CONTENTION_ROUNDS=20 cargo test --test cluster contend -- --nocapture`
#[tokio::test]
async fn clients_that_contend_for_ten_keys_all_make_progress() {
    let rounds = std::env::var("QUORATE_CONTENTION_ROUNDS").map(|text| text.parse().expect("a number"));
    let (rounds, nodes): (i64, usize) = rounds.map_or((1, 1), |rounds| (rounds, 3));
    let (cluster, client) = start(10, &vec![1; nodes], "").await;
    let clients = join_all((0..64).map(|_| cluster.client())).await;
    for width in [2, 10] {
        let keys = &keys_of::<10>(&format!("{width}/"));
        let work = async |client: &Client| {
            // Different orders have different homes, and would deadlock with plain locks.
            let mut keys = keys.clone();
            for _ in 0..rounds {
                fastrand::shuffle(&mut keys);
                client.with_deadline(DEADLINE).batch(incr_all(&keys[..width])).await.expect("it commits");
            }
        };
        let began = std::time::Instant::now();
        join_all(clients.iter().map(work)).await;
        println!("64 clients, {rounds} transactions of {width} keys each: {:.1?}", began.elapsed());
        assert_eq!(numbers(&client, keys).await.iter().sum::<i64>(), 64 * rounds * width as i64);
    }
    wait_until_idle(&cluster, &client).await;
    let (_, stdout, _) = cluster.run(&["status", "--json"]);
    let totals = &serde_json::from_str::<serde_json::Value>(&stdout).expect("JSON")["transactions"];
    assert!(totals["open"] == 0 && totals["conflicts"].as_u64() > Some(0), "{totals}");
    assert!(cluster.run(&["status"]).1.contains("transactions across shards: 0 open, "));
}

#[tokio::test]
async fn a_transaction_that_one_shard_refuses_changes_none() {
    let certificates = Certificates::create();
    let config =
        format!("[limits]\nmax_value_bytes = 100000\nmax_store_bytes = 4194304\n{}", certificates.config());
    let mut cluster = Cluster::launch(3, &[1], &config, |_| {});
    let transport = certificates.transport(&certificates.authority().join("ca.crt"));
    cluster.certificates = Some(certificates);
    let token = cluster.add_user("app", &["--write", "app/", "--read", "config/"]);
    let options = ClientOptions { transport, token: token.as_str().into(), ..cluster.options() };
    let user = Client::connect(options).await.expect("the client starts").with_deadline(DEADLINE);
    let admin = cluster.client().await.with_deadline(DEADLINE);
    let [home, other, last] = keys_of::<3>("app/");
    let (long, keys) = (vec![b'v'; 90_000], [home, other]);
    admin.put(last.as_str(), long.clone()).await.expect("it fits");
    let lease = admin.grant_lease_for(last.as_bytes(), DEADLINE * 10).await.expect("it is granted").id;
    let refusal = async |op: Op| {
        let before = admin.pages(Range::default()).all().await.expect("they are read");
        let error = user.batch([incr_all(&keys), vec![op]].concat()).await.expect_err("it is refused");
        assert!(admin.pages(Range::default()).all().await.expect("they are read") == before, "{error}");
        match error {
            Error::Operation { position: 2, error } => *error,
            error => error,
        }
    };

    let error = refusal(Op::Append { key: last.clone().into(), value: long.clone().into() }).await;
    assert!(matches!(&error, Error::Limit { limit, .. } if limit == "max_value_bytes"), "{error:?}");
    let error = refusal(incr(&last, 1)).await;
    assert!(error.to_string().contains("not a whole number"), "{error:?}");
    let lifetime = Lifetime::Lease(lease);
    for op in [
        Op::put(keys_of::<3>("config/")[2].as_str(), "v"),
        Op::Get { key: keys_of::<3>("secret/")[2].clone().into() },
        Op::delete_prefix("a"),
        Op::Put { key: last.clone().into(), value: "v".into(), lifetime },
    ] {
        let error = refusal(op).await;
        assert!(matches!(error, Error::PermissionDenied(_)), "{error:?}");
    }
    let mut fillers = (0..).map(|number: u32| format!("app/{{{last}}}{number}"));
    let mut filler = || Op::put(fillers.next().expect("there are many"), long.clone());
    while admin.execute(filler()).await.is_ok() {}
    let error = refusal(filler()).await;
    assert!(matches!(&error, Error::Limit { limit, .. } if limit == "max_store_bytes"), "{error:?}");

    user.batch([incr_all(&keys), vec![Op::Delete { key: last.into() }]].concat()).await.expect("it commits");
    assert_eq!(numbers(&admin, &keys).await, [1, 1]);
    // A user that may only read has no session, and needs none for a moment.
    assert_eq!(user.atomic().count(Range::prefix("config/"), 0).await, Ok(0));
    wait_until_idle(&cluster, &admin).await;
}

#[tokio::test]
async fn a_shard_without_a_majority_is_named_and_blocks_only_its_transactions() {
    let (mut cluster, client) = start(3, &[1, 2, 3], "").await;
    let (keys, free) = (keys_of::<3>("k"), keys_of::<3>("free"));
    let [home, middle, last] = [1, 2, 3].map(NodeId);
    let hasty = client.with_deadline(Duration::from_secs(2));
    cluster.kill_node(last);
    let error = hasty.batch(incr_all(&keys)).await.expect_err("a participant is down");
    assert!(error.to_string().contains("shard 3"), "{error}");
    client.batch(incr_all(&free[..2])).await.expect("the other shards commit");

    // The home dies while its transaction waits, unless it has just given up an attempt.
    let is_reserved =
        async || leaders(&client, [middle]).await.iter().any(|(_, it)| it.transactions.reserving > 0);
    cluster.start_node(last);
    let before = loop {
        wait_until_idle(&cluster, &client).await;
        let before = numbers(&client, &keys).await;
        assert!(cluster.signal(last, libc::SIGSTOP));
        tokio::select! {
            ended = client.batch(incr_all(&keys)) => panic!("{ended:?}"),
            () = common::wait::wait_until("a reservation", is_reserved) => cluster.kill_node(home),
        }
        assert!(cluster.signal(last, libc::SIGCONT));
        if hasty.get(keys[1].as_str()).await.is_err() {
            break before;
        }
        cluster.start_node(home);
    };
    client.batch(incr_all(&free[1..])).await.expect("other keys of these shards are free");
    let stuck = format!("a transaction has reserved {:?} in s2 for ", keys[1]);
    let is_named = async || {
        let (_, status, _) = cluster.run(&["status"]);
        status.lines().find(|line| line.starts_with(&stuck)).map(str::to_owned)
    };
    let line = cluster.wait_for("the reserved key in the status", is_named).await;
    assert!(line.contains("its home s1 has no leader"), "{line}");

    cluster.start_node(home);
    wait_until_idle(&cluster, &client).await;
    let after = numbers(&client, &keys).await;
    assert!(after == [after[0]; 3] && (0..=1).contains(&(after[0] - before[0])), "{before:?} {after:?}");
}

#[tokio::test]
async fn a_closure_is_repeated_until_its_reads_are_current() {
    let (_cluster, client) = start(2, &[1], "").await;
    let ([one, other], runs) = (&keys_of::<2>("k"), &Cell::new(0));
    let keys = &[one.clone(), other.clone()];
    client.batch(incr_all(keys)).await.expect("it commits");

    // The first run sees the keys before and after another transaction, and its error must not escape.
    let outcome = client.transact(async |txn| {
        let first = txn.get(one.as_str()).await?;
        if runs.replace(runs.get() + 1) == 0 {
            client.batch(incr_all(keys)).await?;
            assert_eq!(txn.get(one.as_str()).await?, first);
        }
        if txn.get(other.as_str()).await? != first {
            return Err(Error::Invalid("they differ".to_owned()));
        }
        txn.put(one.as_str(), "7");
        txn.delete(other.as_str());
        Ok((txn.get(one.as_str()).await?, txn.get(other.as_str()).await?))
    });
    assert_eq!((outcome.await, runs.take()), (Ok((Some("7".into()), None)), 2));
    assert_eq!(numbers(&client, keys).await, [7, 0]);

    let failure = || Error::Invalid("too little".to_owned());
    let outcome = client.transact(async |txn| {
        txn.put(other.as_str(), txn.get(one.as_str()).await?.unwrap_or_default());
        Err::<(), _>(failure())
    });
    assert_eq!(outcome.await, Err(failure()));

    // The key has version 1 again each time.
    let hasty = client.with_deadline(Duration::from_millis(300));
    let outcome = hasty.transact(async |txn| {
        txn.put(other.as_str(), txn.get(one.as_str()).await?.unwrap_or_default());
        client.delete(one.as_str()).await?;
        client.put(one.as_str(), "7").await
    });
    let outcome = outcome.await;
    assert!(matches!(outcome, Err(Error::Timeout { .. })), "{outcome:?}");
    assert_eq!(numbers(&client, keys).await, [7, 0]);
}

#[tokio::test]
async fn a_fence_protects_the_keys_of_all_shards() {
    let (_cluster, client) = start(3, &[1], "").await;
    let keys = &keys_of::<3>("k");
    let guard = client.lock("nightly").with_ttl(DEADLINE).acquire().await.expect("it is free");
    let fenced = client.fenced(guard.fence());
    let copy = || {
        fenced.transact(async |txn| {
            let value = txn.get(keys[0].as_str()).await?.unwrap_or("1".into());
            keys.iter().for_each(|key| txn.put(key.as_str(), value.clone()));
            Ok::<_, Error>(())
        })
    };
    copy().await.expect("the lock is held");
    let compare = vec![Compare::version(keys[0].as_str(), 9)];
    let (succeeded, _) = fenced.txn(Txn { compare, ..Txn::default() }).await.expect("the lock is held");
    assert!(!succeeded);
    let limited = fenced.with_shard(ShardId(1)).delete_prefix("k").await;
    assert!(matches!(limited, Err(Error::Invalid(_))), "{limited:?}");
    assert_eq!(fenced.delete_prefix("k").await, Ok(3));
    fenced.batch(incr_all(keys)).await.expect("the lock is held");

    guard.release().await.expect("it was held");
    let outcomes = [
        copy().await,
        fenced.delete_prefix("k").await.map(drop),
        fenced.batch(incr_all(keys)).await.map(drop),
    ];
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Err(Error::LockLost { .. }))), "{outcomes:?}");
    assert_eq!(numbers(&client, keys).await, [1; 3]);
}

#[tokio::test]
async fn exit_code_4_names_a_receipt_that_settles_the_change() {
    let (cluster, client) = start(2, &[1, 2], "").await;
    let [here, there] = keys_of("account");
    let leader =
        async || leaders(&client, cluster.nodes()).await.into_iter().find(|(_, it)| it.shard == ShardId(2));
    let (participant, _) = cluster.wait_for("the leader of shard 2", leader).await;
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("transfer");
    std::fs::write(&file, format!("incr {here} -5\nincr {there} 5\n")).expect("it is written");

    // The home waits longer for the vote than the command for its answer.
    cluster.signal(participant, libc::SIGSTOP);
    let transfer = async || {
        let (_, stdout, _) =
            cluster.run(&["batch", file.to_str().expect("UTF-8"), "--timeout", "1s", "--json"]);
        let error = serde_json::from_str::<serde_json::Value>(&stdout).expect("JSON")["error"].take();
        // With code 3, a busy machine has not got as far as sending it.
        (error["code"] != 3).then_some(error)
    };
    let error = cluster.wait_for("an unknown outcome", transfer).await;
    let receipt = error["receipts"][0].as_str().expect("the error has a receipt");
    assert_eq!(error["code"], 4);
    assert!(error["message"].to_string().contains(&format!("`quorate settle {receipt}`")), "{error}");

    let (code, stdout, _) = cluster.run(&["settle", receipt, "--timeout", "60s"]);
    assert_eq!((code, stdout.trim()), (Some(1), "the change did not take effect, and never will"));
    cluster.signal(participant, libc::SIGCONT);
    wait_until_idle(&cluster, &client).await;
    assert_eq!(numbers(&client, &[here, there]).await, [0, 0]);
}

#[tokio::test]
async fn a_read_takes_only_a_transaction_that_stays_in_one_shard_and_writes_nothing() {
    let (_cluster, client) = start(2, &[1], "").await;
    let keys = keys_of::<2>("k");
    client.batch(incr_all(&keys)).await.expect("written");
    let get = |key: &String| Op::Get { key: key.clone().into() };
    let txn = |then: Vec<Op>| Op::Txn(Box::new(Txn { then, ..Txn::default() }));
    for key in &keys {
        let results = vec![client.read(get(key)).await.expect("it is read").result];
        let reply = client.read(txn(vec![get(key)])).await.expect("it is read");
        assert_eq!(reply.result, OpResult::Txn { succeeded: true, results });
    }
    let refused = [
        (txn(keys.iter().map(get).collect()), "shard"),
        (txn(vec![get(&keys[0]), incr(&keys[0], 1)]), "not a read"),
        ((0..100).fold(get(&keys[0]), |op, _| txn(vec![op])), "at most 12 deep"),
    ];
    for (op, reason) in refused {
        let error = client.read(op).await.expect_err(reason).to_string();
        assert!(error.contains(reason), "{error}");
    }
    assert_eq!(numbers(&client, &keys).await, [1, 1]);
}
