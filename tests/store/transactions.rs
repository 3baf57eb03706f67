//! Tests of transactions over several shards while clients, leaders and whole shards fail, in virtual time.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::{
    Command, Compare, Consistency, Lifetime, Op, OpResult, Range, Select, Settlement, Sharding, Target, Txn,
};
use quorate::internal::logic::cluster::ClusterChange;
use quorate::internal::logic::kv::TxnStatus;
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::logic::ids::{GroupId, NodeId, ShardId};
use quorate::{Client, ClientOptions, Error};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::Instant;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Less than the election timeout, and than every timeout of a transaction.
const AT_ONCE: Duration = Duration::from_millis(280);

/// Three shards, each on three nodes of its own. The first shares them with the system shard.
const SHARDS: u32 = 3;
const OTHER: ShardId = ShardId(1);
const HOME: ShardId = ShardId(2);
const THIRD: ShardId = ShardId(3);

/// Returns a key of a shard with this prefix.
fn key(prefix: &str, shard: ShardId) -> String {
    let mut keys = (0..).map(|number| format!("{prefix}{number}"));
    keys.find(|key| Sharding::new(SHARDS).shard_of(key.as_bytes()) == shard).expect("each shard has keys")
}

/// Returns the increments of a counter in each of these shards.
fn increments(shards: &[ShardId]) -> Vec<Op> {
    shards.iter().map(|shard| Op::Incr { key: key("counter", *shard).into(), by: 1 }).collect()
}

fn spawn_increments(client: &Client, shards: &[ShardId]) -> JoinHandle<Result<Vec<OpResult>, Error>> {
    let (client, ops) = (client.clone(), increments(shards));
    spawn_local(async move { client.batch(ops).await })
}

async fn counter(client: &Client, shard: ShardId) -> u64 {
    let found = client.get(key("counter", shard)).await.expect("the read succeeds");
    found.map_or(0, |record| String::from_utf8_lossy(&record.value).parse().expect("it is a number"))
}

/// Starts a client that repeats nothing because of a timeout.
async fn connect(cluster: &Cluster, host: &str) -> Client {
    let patient = |options: &mut ClientOptions| {
        (options.attempt_timeout, options.deadline) = (5 * SECOND, Some(60 * SECOND));
    };
    let client = cluster.client(host, patient).await.expect("the client starts");
    client.put(key("session", HOME), "").await.expect("the write succeeds");
    client
}

/// Starts a cluster whose messages are slow enough to fail between any two steps.
async fn start() -> (Cluster, Client) {
    let mut options = ClusterOptions::new(1, 9);
    options.config.cluster.shards = SHARDS;
    options.groups = (0..9).map(|at| GroupId(1 + at / 3)).collect();
    let cluster = Cluster::start(options);
    for from in cluster.nodes() {
        cluster.nodes().into_iter().for_each(|to| cluster.delay(from, to, 2 * MS..=2 * MS));
    }
    cluster.wait_for_leader(10 * SECOND).await.expect("leaders are elected");
    cluster.run_for(3 * SECOND).await;
    assert_eq!(cluster.replicas(OTHER), cluster.replicas(ShardId::SYSTEM));
    let client = connect(&cluster, "client").await;
    (cluster, client)
}

/// Returns the transactions at the leader of a shard.
fn status(cluster: &Cluster, shard: ShardId) -> TxnStatus {
    let status = |leader| cluster.watch().replica_of(shard, leader, |replica| replica.transactions.clone());
    cluster.leader_of(shard).and_then(status).unwrap_or_default()
}

/// Returns whether a transaction is open at its home, is reserved there, and is reserved at the other shard.
fn phase(cluster: &Cluster) -> [u64; 3] {
    [status(cluster, HOME).open, status(cluster, HOME).reserving, status(cluster, OTHER).reserving]
}

const PREPARED: [u64; 3] = [1, 1, 1];
/// Before or after all steps, and after Begin, Prepare, Decide and Finish.
const PHASES: [[u64; 3]; 5] = [[0, 0, 0], [1, 1, 0], PREPARED, [1, 0, 1], [1, 0, 0]];

/// Whether all shards have leaders, and these have no transactions.
fn is_idle(cluster: &Cluster) -> bool {
    let is_idle = |shard, leader| cluster.watch().replica_of(shard, leader, |replica| replica.is_idle());
    cluster
        .shards()
        .all(|shard| cluster.leader_of(shard).and_then(|leader| is_idle(shard, leader)) == Some(true))
}

async fn wait_until(cluster: &Cluster, limit: Duration, what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + limit;
    while !holds() {
        let all = || [OTHER, HOME, THIRD].map(|shard| status(cluster, shard));
        assert!(Instant::now() < deadline, "not within {limit:?}: {what}: {:?}", all());
        cluster.run_for(MS).await;
    }
}

#[test]
fn a_transaction_ends_at_once_whenever_a_leader_is_killed() {
    for victim in [HOME, OTHER] {
        simulate(async || {
            let (cluster, client) = start().await;
            let mut phases = BTreeSet::new();
            for round in 0..20 {
                let transaction = spawn_increments(&client, &[HOME, OTHER]);
                cluster.run_for(2 * round * MS).await;
                phases.insert(phase(&cluster));
                let what = format!("the end after killing the leader of {victim} at {:?}", phase(&cluster));
                let leader = cluster.leader_of(victim).expect("there is a leader");
                cluster.crash(leader);
                wait_until(&cluster, AT_ONCE, &what, || transaction.is_finished() && is_idle(&cluster)).await;
                transaction.await.expect("it does not panic").expect("the transaction succeeds");
                let counters = [counter(&client, HOME).await, counter(&client, OTHER).await];
                assert_eq!(counters, [u64::from(round) + 1; 2]);
                cluster.start_node(leader);
                cluster.run_for(2 * SECOND).await;
            }
            assert_eq!(phases, PHASES.into());
            assert_eq!(cluster.watch().violations(), []);
        });
    }
}

#[test]
fn a_client_that_is_killed_leaves_nothing_reserved() {
    simulate(async || {
        let (cluster, reader) = start().await;
        let mut phases = BTreeSet::new();
        for round in 0..20 {
            let host = format!("victim-{round}");
            let transaction = spawn_increments(&connect(&cluster, &host).await, &[HOME, OTHER]);
            cluster.run_for(2 * round * MS).await;
            phases.insert(phase(&cluster));
            for node in cluster.nodes().iter().map(NodeId::to_string) {
                cluster.network().partition(&[&host], &[&node], true);
                // Otherwise its machine has vanished without a word.
                if round % 2 == 0 {
                    cluster.network().break_connections(&host, &node);
                }
            }
            transaction.abort();
            cluster.run_for(AT_ONCE).await;
            assert!(is_idle(&cluster), "round {round}: {:?}", phase(&cluster));
            assert_eq!(counter(&reader, HOME).await, counter(&reader, OTHER).await);
        }
        assert_eq!(phases, PHASES.into());
        assert_eq!(cluster.watch().violations(), []);
    });
}

#[test]
fn a_late_prepare_of_an_earlier_leader_reserves_nothing() {
    simulate(async || {
        let (cluster, client) = start().await;
        // The home learns which node leads the other shard.
        client.batch(increments(&[HOME, OTHER])).await.expect("the transaction succeeds");
        cluster.run_for(SECOND).await;
        let [from, to] = [HOME, OTHER].map(|shard| cluster.leader_of(shard).expect("there is a leader"));
        let next =
            cluster.replicas(HOME).into_iter().find(|node| *node != from).expect("there are followers");
        cluster.delay(from, to, SECOND / 2..=SECOND / 2);
        let transaction = spawn_increments(&client, &[HOME, OTHER]);
        wait_until(&cluster, AT_ONCE, "the begin", || phase(&cluster) == [1, 1, 0]).await;
        client.with_shard(HOME).transfer_leader(next).await.expect("the follower answers");
        wait_until(&cluster, AT_ONCE, "the end", || transaction.is_finished() && is_idle(&cluster)).await;
        let applied = || cluster.watch().replica_of(OTHER, to, |replica| replica.applied);
        let before = applied();
        wait_until(&cluster, SECOND, "the late entry", || applied() > before).await;
        cluster.run_for(AT_ONCE).await;
        assert!(is_idle(&cluster), "{:?}", phase(&cluster));
        assert_eq!([counter(&client, HOME).await, counter(&client, OTHER).await], [2, 2]);
        assert_eq!(cluster.watch().violations(), []);
    });
}

#[test]
fn reservations_and_open_transactions_move_with_their_shards() {
    simulate(async || {
        let (cluster, client) = start().await;
        // The home waits for the vote of this shard.
        let freeze =
            |frozen| cluster.replicas(THIRD).into_iter().for_each(|node| cluster.freeze(node, frozen));
        freeze(true);
        let transaction = spawn_increments(&client, &[HOME, OTHER, THIRD]);
        wait_until(&cluster, AT_ONCE, "the reservations", || phase(&cluster) == PREPARED).await;
        let moves = [(HOME, GroupId(1)), (OTHER, GroupId(2))];
        for (shard, to) in moves {
            // The new replicas will get the transaction in a snapshot.
            for _ in 0..8 {
                client.put(key("filler", shard), vec![b'v'; 12_000]).await.expect("the key is not reserved");
            }
            client.change_cluster(ClusterChange::Move { shard, to }).await.expect("the group exists");
        }
        let has_moved = |(shard, _): &(ShardId, GroupId)| {
            let replicas = cluster.replicas(*shard);
            cluster.leader_of(*shard).is_some_and(|leader| replicas.contains(&leader))
                && cluster.members(*shard) == [replicas]
        };
        wait_until(&cluster, 4 * SECOND, "the moves", || moves.iter().all(has_moved)).await;
        for (shard, _) in moves {
            let leader = cluster.leader_of(shard).expect("there is a leader");
            assert_ne!(cluster.watch().replica_of(shard, leader, |replica| replica.log.base.index), Some(0));
        }
        assert_eq!(phase(&cluster), PREPARED);
        freeze(false);
        transaction.await.expect("it does not panic").expect("the transaction succeeds");
        for shard in [HOME, OTHER, THIRD] {
            assert_eq!(counter(&client, shard).await, 1);
        }
        wait_until(&cluster, SECOND, "the end", || is_idle(&cluster)).await;
        assert_eq!(cluster.watch().violations(), []);
    });
}

/// Starts a transaction, and kills all nodes of its home when it is prepared.
async fn lose_the_home(cluster: &Cluster, client: &Client) -> JoinHandle<Result<Vec<OpResult>, Error>> {
    let transaction = spawn_increments(client, &[HOME, OTHER]);
    wait_until(cluster, AT_ONCE, "the reservations", || phase(cluster) == PREPARED).await;
    cluster.replicas(HOME).into_iter().for_each(|node| cluster.crash(node));
    transaction
}

#[test]
fn a_home_without_a_majority_holds_only_its_keys() {
    simulate(async || {
        let (cluster, client) = start().await;
        let transaction = lose_the_home(&cluster, &client).await;
        let mut nodes = cluster.replicas(HOME).into_iter();
        cluster.start_node(nodes.next().expect("the shard has replicas"));
        let hasty = client.with_deadline(4 * SECOND);
        let reserved = key("counter", OTHER);
        let errors = [
            hasty.get(reserved.clone()).await.map(drop),
            hasty.put(reserved.clone(), "7").await.map(drop),
            hasty.batch(increments(&[THIRD, OTHER])).await.map(drop),
            hasty
                .batch(vec![Op::put(key("free", THIRD), ""), Op::put(key("free", HOME), "")])
                .await
                .map(drop),
        ];
        for error in errors.map(|result| result.expect_err("it needs the home")) {
            assert!(matches!(&error, Error::Timeout { cause, .. } if cause.contains("shard 2")), "{error}");
        }
        let free = vec![Op::put(key("free", OTHER), ""), Op::put(key("free", THIRD), "")];
        hasty.batch(free).await.expect("other keys are not reserved");
        assert_eq!(counter(&hasty, THIRD).await, 0);
        assert_eq!(counter(&hasty.with_consistency(Consistency::Stale), OTHER).await, 0);
        let stuck = status(&cluster, OTHER).stuck;
        assert_eq!((stuck.len(), stuck[0].home, &stuck[0].keys), (1, HOME, &vec![format!("{reserved:?}")]));

        nodes.for_each(|node| cluster.start_node(node));
        transaction.await.expect("it does not panic").expect("the transaction succeeds");
        assert_eq!([counter(&client, HOME).await, counter(&client, OTHER).await], [1, 1]);
        wait_until(&cluster, 2 * SECOND, "the end", || is_idle(&cluster)).await;
        assert_eq!(cluster.watch().violations(), []);
    });
}

#[test]
fn a_reserved_key_expires_only_after_its_transaction() {
    for has_lease in [false, true] {
        simulate(async || {
            let (cluster, client) = start().await;
            let lease = client.with_shard(OTHER).grant_lease(SECOND).await.expect("the grant succeeds");
            let lifetime = if has_lease { Lifetime::Lease(lease.id) } else { Lifetime::Ttl(1000) };
            client.put_for(key("counter", OTHER), "5", lifetime).await.expect("the write succeeds");
            let transaction = lose_the_home(&cluster, &client).await;
            cluster.run_for(3 * SECOND).await;
            assert_eq!(counter(&client.with_consistency(Consistency::Stale), OTHER).await, 5);
            cluster.replicas(HOME).into_iter().for_each(|node| cluster.start_node(node));
            let results = transaction.await.expect("it does not panic").expect("the transaction succeeds");
            assert!(
                matches!(&results[1], OpResult::Record(Some(record)) if record.value == "6"),
                "{results:?}"
            );
            cluster.run_for(SECOND).await;
            assert_eq!(counter(&client, OTHER).await, 0);
            assert_eq!(cluster.watch().violations(), []);
        });
    }
}

#[test]
fn continuous_transactions_starve_no_other_request() {
    simulate(async || {
        let (cluster, client) = start().await;
        let is_done = Cell::new(false);
        let increment = async |shards: [ShardId; 2]| {
            let mut count = 0;
            while !is_done.get() {
                client.batch(increments(&shards)).await.expect("the transaction succeeds");
                count += 1;
            }
            count
        };
        let others = async {
            let client = connect(&cluster, "other").await.with_deadline(SECOND);
            let Range { start, end, .. } = Range::prefix("counter");
            let moment = Txn { then: vec![Op::Moment { start, end }], ..Txn::default() };
            for _ in 0..4 {
                client.incr(key("counter", OTHER), 0).await.expect("a write gets its turn");
                client
                    .with_shard(OTHER)
                    .range(Range::prefix("counter"))
                    .await
                    .expect("a range gets its turn");
                client.write(Command::Txn(moment.clone())).await.expect("a moment gets its turn");
            }
            is_done.set(true);
        };
        let loops = [[HOME, OTHER], [OTHER, HOME], [THIRD, OTHER]].repeat(2);
        let (counts, ()) = tokio::join!(join_all(loops.into_iter().map(increment)), others);
        assert!(counts.iter().all(|count| *count > 1), "{counts:?}");
        assert_eq!(counter(&client, OTHER).await, counts.iter().sum::<u64>());
        assert_eq!(cluster.watch().violations(), []);
    });
}

#[test]
fn overlapping_fenced_transactions_do_not_keep_an_expired_lock() {
    simulate(async || {
        let (cluster, client) = start().await;
        let lock = key("lock", OTHER);
        let lease = client.with_shard(OTHER).grant_lease(SECOND / 2).await.expect("the grant succeeds");
        client.put_for(lock.clone(), "", Lifetime::Lease(lease.id)).await.expect("the write succeeds");
        let deadline = Instant::now() + 2 * SECOND;
        let write = async |number: u32| {
            cluster.run_for(5 * number * MS).await;
            // The first condition chooses the home, so the lock stays reserved for longer.
            let own = key(&format!("data-{number}-"), HOME);
            let compare = vec![
                Compare::new(own.clone(), Target::Lease(None)),
                Compare::new(lock.clone(), Target::Lease(Some(lease.id))),
            ];
            let txn = Txn { compare, then: vec![Op::put(own, "")], or_else: Vec::new() };
            let mut count = 0;
            while client.txn(txn.clone()).await.expect("the transaction has a result").0 {
                assert!(Instant::now() < deadline, "the lock has not expired");
                count += 1;
            }
            count
        };
        let counts = join_all((0..5).map(write)).await;
        assert!(counts.iter().all(|count| *count > 3), "{counts:?}");
        assert_eq!(client.get(lock).await, Ok(None));
        assert_eq!(cluster.watch().violations(), []);
    });
}

fn moment() -> Command {
    Command::Txn(Txn { then: vec![Op::Moment { start: "".into(), end: "".into() }], ..Txn::default() })
}

fn spawn_moment(client: &Client) -> JoinHandle<Result<(), Error>> {
    let client = client.with_shard(HOME);
    spawn_local(async move { client.write(moment()).await.map(drop) })
}

#[test]
fn a_moment_whose_home_dies_holds_up_no_write_and_no_expiry() {
    simulate(async || {
        let (cluster, client) = start().await;
        client.put_for(key("ttl", OTHER), "", Lifetime::Ttl(1000)).await.expect("the write succeeds");
        let _moment = spawn_moment(&client);
        wait_until(&cluster, AT_ONCE, "the reservations", || phase(&cluster) == PREPARED).await;
        cluster.replicas(HOME).into_iter().for_each(|node| cluster.crash(node));
        let hasty = client.with_deadline(2 * SECOND);
        hasty.batch(increments(&[OTHER, THIRD])).await.expect("the reservations lapse");
        cluster.run_for(SECOND).await;
        assert_eq!(hasty.get(key("ttl", OTHER)).await, Ok(None));
        assert_eq!(cluster.watch().violations(), []);
    });
}

#[test]
fn a_read_whose_part_has_lapsed_is_repeated() {
    simulate(async || {
        let (cluster, client) = start().await;
        let freeze =
            |frozen| cluster.replicas(THIRD).into_iter().for_each(|node| cluster.freeze(node, frozen));
        freeze(true);
        let gets = [HOME, OTHER, THIRD].map(|shard| Op::Get { key: key("counter", shard).into() });
        let reader = connect(&cluster, "reader").await;
        let read = spawn_local(async move { reader.batch(gets.into()).await });
        wait_until(&cluster, AT_ONCE, "the reservations", || phase(&cluster) == PREPARED).await;
        let hasty = client.with_deadline(SECOND);
        hasty.batch(increments(&[HOME, OTHER])).await.expect("a paused shard holds up no other");
        freeze(false);
        let results = read.await.expect("it does not panic").expect("the read succeeds");
        let found: Vec<bool> = results.iter().map(|it| matches!(it, OpResult::Record(Some(_)))).collect();
        assert_eq!(found, [true, true, false]);
        assert_eq!(cluster.watch().violations(), []);
    });
}

#[test]
fn steps_are_relayed_around_a_cut_link() {
    for is_connected in [false, true] {
        simulate(async || {
            let (cluster, client) = start().await;
            let [from, to] = [HOME, OTHER].map(|shard| cluster.leader_of(shard).expect("there is a leader"));
            if is_connected {
                cluster.link_faults(from, to).expect("there is a link").set_drop_permille(1000);
            } else {
                cluster.reject(from, to, true);
            }
            let hasty = client.with_deadline(3 * SECOND);
            hasty.batch(increments(&[HOME, OTHER])).await.expect("the first transaction finds a relay");
            let hasty = client.with_deadline(AT_ONCE);
            hasty.batch(increments(&[HOME, OTHER])).await.expect("the next one uses it at once");
            hasty.with_shard(HOME).write(moment()).await.expect("so does a moment");
            assert_eq!([HOME, OTHER].map(|shard| cluster.leader_of(shard)), [Some(from), Some(to)]);
            assert_eq!(cluster.watch().violations(), []);
        });
    }
}

#[test]
fn a_write_that_waits_for_a_reserved_key_is_not_overtaken_by_its_session() {
    simulate(async || {
        let (cluster, client) = start().await;
        let writer = connect(&cluster, "writer").await;
        let (reserved, free) = (key("counter", OTHER), key("free", OTHER));
        writer.put(free.clone(), "").await.expect("the write succeeds");
        for round in 0..20 {
            let transaction = spawn_increments(&client, &[HOME, OTHER]);
            cluster.run_for(2 * round * MS).await;
            let put = |key: &String| writer.write(Command::Do(Op::put(key.clone(), "0")));
            let (first, second) = tokio::join!(biased; put(&reserved), put(&free));
            let [first, second] = [first, second].map(|reply| reply.expect("the write succeeds").revision);
            assert!(first < second, "round {round}: revisions {first} and {second}");
            transaction.await.expect("it does not panic").expect("the transaction succeeds");
        }
        assert_eq!(cluster.watch().violations(), []);
    });
}

#[test]
fn transactions_on_a_hot_key_queue_for_seconds_and_none_fails() {
    simulate(async || {
        const CLIENTS: u32 = 200;
        let (cluster, client) = start().await;
        let applied = || {
            let applied =
                |shard| cluster.watch().replica_of(shard, cluster.leader_of(shard)?, |it| it.applied);
            [HOME, OTHER, THIRD].into_iter().filter_map(applied).sum::<u64>()
        };
        let before = applied();
        let transfer = |number: u32| {
            let account = key(&format!("account-{number}-"), [HOME, THIRD][number as usize % 2]);
            let mut ops = vec![Op::Incr { key: account.into(), by: -1 }];
            ops.extend(increments(&[OTHER]));
            client.batch(ops)
        };
        for result in join_all((0..CLIENTS).map(transfer)).await {
            result.expect("the transfer succeeds");
        }
        assert_eq!(counter(&client, OTHER).await, u64::from(CLIENTS));
        // Two attempts take 8 entries.
        let entries = (applied() - before) / u64::from(CLIENTS);
        assert!(entries <= 10, "{entries} entries for each transfer");
        assert_eq!(cluster.watch().violations(), []);
    });
}

#[test]
fn transactions_that_exceed_the_reserved_ranges_together_all_end() {
    simulate(async || {
        let (cluster, client) = start().await;
        let ranges = |number: usize| {
            let mut ops =
                vec![Op::put(key(&format!("home-{number}-"), [HOME, OTHER, THIRD][number % 3]), "")];
            ops.extend((0..1000).map(|at| Op::Range(Range::prefix(format!("user/{number}/{at}/")))));
            // No attempt has the time to be given up.
            let hasty = client.with_deadline(4 * SECOND);
            async move { hasty.batch(ops).await }
        };
        for result in join_all((0..9).map(ranges)).await {
            result.expect("the transaction succeeds");
        }
        assert_eq!(cluster.watch().violations(), []);
    });
}

#[test]
fn a_receipt_settles_a_transaction_whose_home_has_died_at_any_step() {
    let mut outcomes = BTreeSet::new();
    simulate(async || {
        let (cluster, client) = start().await;
        let command = Command::Txn(Txn { then: increments(&[HOME, OTHER]), ..Txn::default() });
        let mut executed = 0;
        for round in 0..8 {
            let receipt = client.receipt_for(&command).await.expect("the home has a leader");
            let payment = client.with_deadline(SECOND);
            let (written, ()) = tokio::join!(payment.write_once(receipt, command.clone()), async {
                cluster.run_for(3 * round * MS).await;
                cluster.replicas(HOME).into_iter().for_each(|node| cluster.crash(node));
            });
            payment.settle(receipt).await.expect_err("only the home can tell");
            // Longer than a receipt lives.
            cluster.run_for(if round == 3 { 70 * SECOND } else { SECOND }).await;
            cluster.replicas(HOME).into_iter().for_each(|node| cluster.start_node(node));

            let receipt = receipt.to_string().parse().expect("it is valid");
            let settlement = client.settle(receipt).await.expect("the home is back");
            let is_executed = matches!(settlement, Settlement::Executed(_));
            assert!(
                is_executed || (settlement == Settlement::NoEffect && written.is_err()),
                "{settlement:?}"
            );
            assert_eq!(client.write_once(receipt, command.clone()).await.is_ok(), is_executed);
            executed += u64::from(is_executed);
            outcomes.insert(is_executed);
            wait_until(&cluster, 5 * SECOND, "the end", || is_idle(&cluster)).await;
            assert_eq!([counter(&client, HOME).await, counter(&client, OTHER).await], [executed; 2]);
        }
        let receipt = client.receipt_for(&command).await.expect("the home has a leader");
        cluster.run_for(70 * SECOND).await;
        assert_eq!(client.settle(receipt).await, Ok(Settlement::Forgotten));
        assert_eq!(client.write_once(receipt, command).await, Err(Error::Maybe));
        assert_eq!(counter(&client, HOME).await, executed);
        assert_eq!(cluster.watch().violations(), []);
    });
    assert_eq!(outcomes.len(), 2, "some are executed, and some are not");
}

#[test]
fn a_moment_can_be_read_seconds_later_beside_writes_that_exceed_the_history() {
    simulate(async || {
        let mut options = ClusterOptions::new(1, 1);
        options.config.cluster.shards = SHARDS;
        options.config.history.max_bytes = 8 << 10;
        let cluster = Cluster::start(options);
        let client = connect(&cluster, "client").await;
        let overwrite = async || {
            for _ in 0..50 {
                client.put(key("busy", OTHER), vec![b'v'; 2000]).await.expect("the write succeeds");
                cluster.run_for(100 * MS).await;
            }
        };
        overwrite().await;
        let OpResult::Txn { results, .. } = client.write(moment()).await.expect("it is taken").result else {
            panic!("it is a transaction");
        };
        let [OpResult::Moment(revisions)] = &results[..] else { panic!("{results:?}") };
        let past = Op::Select(Box::new(Select { at: revisions[0].1, ..Select::default() }));
        overwrite().await;
        client.with_shard(OTHER).read(past.clone()).await.expect("the history has the moment");
        overwrite().await;
        overwrite().await;
        client.with_shard(OTHER).read(past).await.expect_err("the history is back within its limit");
    });
}
