//! Tests of watches on clusters of real processes.
//!
//! For a longer run of faults, and for a larger deletion:
//! `QUORATE_FAULT_SECONDS=300 cargo test --test cluster a_copy_equals -- --nocapture`
//! `QUORATE_DELETED_KEYS=1000000 cargo test --test cluster a_large_deletion -- --nocapture`

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use common::Cluster;
use common::wait::wait_until;
use futures_util::FutureExt;
use futures_util::future::join_all;
use quorate::client::{Batch, Cursor, Update, Watch, WatchOptions};
use quorate::internal::logic::access::{Access, Token, User};
use quorate::internal::logic::cluster::ClusterChange;
use quorate::internal::logic::kv::op::{
    Changes, Command, Event, Op, OpResult, Range, Record, Reply, Revision,
};
use quorate::internal::messages::admin::{Chaos, ShardStatus};
use quorate::internal::messages::call::Action;
use quorate::internal::messages::client::{Answer, Consistency};
use quorate::logic::ids::{GroupId, NodeId, ShardId};
use quorate::{Client, ClientOptions, Error};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::random_faults::Run;

/// The time limit of everything that a test waits for.
const TIMEOUT: Duration = Duration::from_secs(60);
const SHARD: ShardId = ShardId(1);
const CHAOS: &str = "[chaos]\nenabled = true\n";
/// The shortest history, and frequent snapshots.
const SHORT: &str = "[history]\nmax_bytes = 1048576\n[storage]\nsegment_bytes = 4194304\nsnapshot_after_log_bytes = 1048576\n";

async fn client(cluster: &Cluster) -> Client {
    cluster.client().await.with_deadline(TIMEOUT)
}

/// Returns a client whose watches are not spread over the replicas.
fn at_leader(client: &Client) -> Client {
    client.with_consistency(Consistency::Lease)
}

async fn status(client: &Client, node: NodeId) -> ShardStatus {
    client.status(node).await.expect("the node answers").shards.remove(0)
}

async fn until_watchers(client: &Client, node: NodeId, count: u64) {
    let what = format!("{count} watchers at {node}");
    wait_until(&what, async || status(client, node).await.watchers == count).await;
}

/// Puts a key, and returns the revision.
async fn put(client: &Client, key: &str, value: impl Into<Vec<u8>>) -> Revision {
    client.write(Command::Do(Op::put(key, value))).await.expect("the put succeeds").revision
}

async fn compact(client: &Client, below: Revision) {
    client.write(Command::Compact { below }).await.expect("the revision exists");
}

async fn next(watch: &mut Watch) -> Result<Batch, Error> {
    timeout(TIMEOUT, watch.next()).await.expect("a batch arrives").expect("the watch has not ended")
}

/// Reads the next batch in another task.
fn next_later(mut watch: Watch) -> JoinHandle<Result<Batch, Error>> {
    tokio::spawn(async move { next(&mut watch).await })
}

async fn revisions(batch: JoinHandle<Result<Batch, Error>>) -> Vec<Revision> {
    let batch = batch.await.expect("no panic").expect("the watch goes on");
    batch.events.iter().map(Event::revision).collect()
}

/// Sends one poll, and returns its events and its `upto`.
async fn poll(client: &Client, node: NodeId, after: Revision, wait_ms: u32) -> (Vec<Event>, Revision) {
    let op = Op::Changes(Box::new(Changes::of(&Range::prefix("k"), after)));
    match client.call(Action::Read { op, consistency: Consistency::Stale, wait_ms, node: Some(node) }).await {
        Ok(Answer::Kv(Reply { result: OpResult::Changes { events, upto, .. }, .. })) => (events, upto),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_watch_covers_all_shards_and_continues_from_its_cursor() {
    let cluster = Cluster::start_sharded(3, &[1], "").await;
    let client = client(&cluster).await;
    put(&client, "k/before", "0").await;
    let mut watch = client.watch(WatchOptions::prefix("k/").previous()).await.expect("it starts");
    let mut expected = Vec::new();
    for round in 0..2 {
        for number in 0..10 {
            put(&client, "other", "").await;
            put(&client, &format!("k/{number}"), round.to_string()).await;
            expected.push((Bytes::from(format!("k/{number}")), round + 1, (round > 0).then_some(round)));
        }
    }
    let mut seen = Vec::new();
    while seen.len() < expected.len() {
        let summary = |it: Event| (it.record.key, it.record.version, it.previous.map(|it| it.version));
        seen.extend(next(&mut watch).await.expect("a batch").events.into_iter().map(summary));
        let cursor: Cursor = watch.cursor().to_string().parse().expect("a cursor can be parsed");
        assert_eq!((&cursor, cursor.revisions().count()), (watch.cursor(), 3));
        watch = client.watch(WatchOptions::prefix("k/").previous().after(cursor)).await.expect("it resumes");
    }
    // The sort is stable, so the events of each key must be in order.
    [&mut seen, &mut expected].into_iter().for_each(|events| events.sort_by_key(|(key, ..)| key.clone()));
    assert_eq!(seen, expected);

    let one = client.watch(WatchOptions::key("k/1")).await.expect("it starts");
    assert_eq!(one.cursor().revisions().count(), 1, "a key has one shard");
    let refused = client.watch(WatchOptions::prefix("k/").after(one.cursor().clone())).await;
    assert!(refused.expect_err("two shards are missing").to_string().contains("has no revision for shard"));
    let future = WatchOptions::prefix("k/").after("1:9999,2:1,3:1".parse().expect("a cursor"));
    assert!(matches!(client.watch(future).await, Err(Error::FutureRevision { asked: 9999, .. })));
    for text in ["", "1:", "x", "1:2,1:3", "1:2+", "1:-2", "1:2:3"] {
        assert!(text.parse::<Cursor>().is_err(), "{text:?}");
    }
}

#[tokio::test]
async fn an_idle_watcher_survives_compaction_and_the_loss_of_leaders() {
    let mut cluster = Cluster::start_without_launcher(3, "").await;
    let client = client(&cluster).await;
    let options = WatchOptions::key("idle").progress(Duration::from_secs(10));
    let mut watch = at_leader(&client).watch(options).await.expect("it starts");
    let (reached, events) = (Cell::new(0), RefCell::new(Vec::new()));
    let follow = async {
        while events.borrow().is_empty() {
            let batch = next(&mut watch).await.expect("the watch has missed nothing");
            reached.set(batch.upto);
            events.borrow_mut().extend(batch.events.iter().map(Event::revision));
        }
    };
    let disturb = async {
        for round in 0..3 {
            let leader = cluster.leader(&client).await;
            until_watchers(&client, leader, 1).await;
            let mut revision = 0;
            for _ in 0..20 {
                revision = put(&client, "busy", "").await;
            }
            compact(&client, revision).await;
            wait_until("a newer cursor", async || reached.get() >= revision - 1).await;
            match round {
                0 => {}
                1 => client.transfer_leader(None).await.expect("there is a successor"),
                _ => cluster.kill_node(leader),
            }
            wait_until("the next leader", async || round != 1 || cluster.leader(&client).await != leader)
                .await;
        }
        put(&client, "idle", "").await
    };
    let ((), revision) = tokio::join!(follow, disturb);
    assert_eq!(*events.borrow(), [revision]);
}

#[tokio::test]
async fn a_poll_ends_early_when_its_cursor_ages_or_its_leader_is_deposed() {
    for is_deposed in [false, true] {
        let cluster = Cluster::start_without_launcher(3, "").await;
        let client = client(&cluster).await;
        let after = put(&client, "other", "").await;
        let leader = cluster.leader(&client).await;
        // Neither event concerns this poll, and its time ends before that of the other one.
        let earlier = poll(&client, leader, Revision::MAX, 9000);
        let ends_early = async {
            until_watchers(&client, leader, 1).await;
            let options = WatchOptions::key("k").progress(Duration::from_secs(10));
            let batch = next_later(at_leader(&client).watch(options).await.expect("it starts"));
            until_watchers(&client, leader, 2).await;
            put(&client, "other", "").await;
            let last = put(&client, "other", "").await;
            match is_deposed {
                true => client.transfer_leader(None).await.expect("there is a successor"),
                false => compact(&client, last).await,
            }
            batch.await.expect("no panic").expect("the watch goes on").upto
        };
        tokio::select! {
            _ = earlier => panic!("the poll has waited to the end; deposed: {is_deposed}"),
            upto = ends_early => assert_eq!(upto, after + 2),
        }
    }
}

#[tokio::test]
async fn a_lagging_replica_keeps_the_cursor_and_leaves_no_gap_after_a_snapshot() {
    let cluster = Cluster::start_without_launcher(3, &format!("{CHAOS}{SHORT}")).await;
    let client = client(&cluster).await;
    let start = put(&client, "k", "").await;
    let leader = cluster.leader(&client).await;
    let lagging = cluster.nodes().find(|node| *node != leader).expect("a follower");
    let cut = async |permille| {
        for node in cluster.nodes().filter(|node| *node != lagging) {
            client.chaos(node, Chaos::LinkDrop { peer: lagging, permille }).await.expect("chaos is enabled");
        }
    };
    wait_until("the replica", async || status(&client, lagging).await.revision == start).await;
    let mut early = client.reading_from(lagging).watch(WatchOptions::key("k")).await.expect("it starts");
    cut(1000).await;
    let missed = put(&client, "k", "").await;
    assert_eq!(poll(&client, lagging, start, 50).await, (Vec::new(), start), "it overtakes no event");
    assert_eq!(poll(&client, lagging, missed, 50).await, (Vec::new(), missed), "it does not go back");

    let behind = status(&client, lagging).await.last;
    let is_compacted = async |node| node == lagging || status(&client, node).await.compacted > behind;
    while join_all(cluster.nodes().map(&is_compacted)).await.contains(&false) {
        put(&client, "filler", vec![0; 256 << 10]).await;
    }
    let late = put(&client, "filler", "").await;
    let kept = put(&client, "k", "").await;
    let options = WatchOptions::key("k").after(Cursor::at(SHARD, late)).allow_future();
    let late = next_later(client.reading_from(lagging).watch(options).await.expect("it starts"));
    let heal = async {
        until_watchers(&client, lagging, 2).await;
        cut(0).await;
    };
    // The snapshot may be so early that its history has the event.
    match tokio::join!(next(&mut early), heal).0 {
        Ok(batch) => assert_eq!(batch.events[0].revision(), missed),
        Err(Error::Compacted { asked, oldest }) => assert!(asked == missed && oldest > missed),
        Err(error) => panic!("{error}"),
    }
    assert_eq!(revisions(late).await, [kept]);
}

#[tokio::test]
async fn removing_a_user_or_a_permission_ends_its_watches() {
    let cluster = Cluster::start_secure(1, "");
    let (admin, node) = (client(&cluster).await, NodeId(1));
    let certificates = cluster.certificates.as_ref().expect("the cluster uses TLS");
    let reader = |prefix: &str| Access { read: [prefix.to_owned()].into(), ..Access::default() };
    let root = Access { admin: true, ..Access::default() };
    // The last administrator cannot be removed.
    let user = User { token: Token::new([98; 32]).digest(), access: root.clone() };
    admin.change_cluster(ClusterChange::AddUser { name: "other".into(), user }).await.expect("added");
    // Each user, its permissions, those with which it is added again, and whether a change follows.
    let cases = [
        ("root", root.clone(), Some(root), true),
        ("removed", reader("k"), None, true),
        ("limited", reader("k"), Some(reader("other")), true),
        ("idle", reader("k"), None, false),
    ];
    for (number, (name, access, later, is_changed)) in (0..).zip(cases) {
        let add = async |token: &Token, access| {
            let user = User { token: token.digest(), access };
            admin.change_cluster(ClusterChange::AddUser { name: name.into(), user }).await.expect("added");
        };
        let token = Token::new([number; 32]);
        add(&token, access).await;
        let transport = certificates.transport(&certificates.authority().join("ca.crt"));
        let options = ClientOptions { transport, token: token.clone(), ..cluster.options() };
        let user = Client::connect(options).await.expect("the client starts").with_deadline(TIMEOUT);
        let watch = next_later(user.watch(WatchOptions::prefix("k")).await.expect("the user may read it"));
        until_watchers(&admin, node, 1).await;
        admin.change_cluster(ClusterChange::RemoveUser { name: name.into() }).await.expect("removed");
        if let Some(access) = later {
            // A namesake with another token is another user.
            add(&if access.admin { Token::new([99; 32]) } else { token }, access).await;
        }
        if is_changed {
            put(&admin, "k", "secret").await;
        }
        let ended = watch.await.expect("no panic");
        assert!(matches!(ended, Err(Error::PermissionDenied(_))), "{name}: {ended:?}");
    }

    let everything = next_later(admin.watch(WatchOptions::prefix("")).await.expect("it starts"));
    admin.change_cluster(ClusterChange::RemoveUser { name: "limited".into() }).await.expect("removed");
    let revision = put(&admin, "k", "").await;
    assert_eq!(revisions(everything).await, [revision], "the keys of the cluster are invisible");
}

#[tokio::test]
async fn a_watcher_that_never_reads_holds_nothing_and_delays_no_other() {
    // This node keeps less for watchers that lag than is written below.
    let cluster =
        Cluster::start_without_launcher(1, &format!("{SHORT}[node]\nmax_memory_bytes = \"256MiB\"")).await;
    let (client, node) = (client(&cluster).await, NodeId(1));
    let mut unread = client.watch(WatchOptions::key("k")).await.expect("it starts");
    let mut updates = client.list_and_watch(WatchOptions::key("k")).await.expect("it starts");
    let mut update = async || timeout(TIMEOUT, updates.next()).await.expect("in time").expect("no end");
    assert_eq!([update().await, update().await], [Ok(Update::Reset), Ok(Update::Synced)]);
    assert!(unread.next().now_or_never().is_none());
    until_watchers(&client, node, 2).await;
    let first = put(&client, "k", "").await;
    until_watchers(&client, node, 0).await;

    let mut reading = client.watch(WatchOptions::key("k")).await.expect("it starts");
    for _ in 0..64 {
        let revision = put(&client, "k", vec![0; 640 << 10]).await;
        assert_eq!(next(&mut reading).await.expect("a batch").upto, revision);
    }
    wait_until("a short history", async || status(&client, node).await.history_bytes <= 1 << 20).await;
    // Only the watch that has taken all its batches waits for another.
    until_watchers(&client, node, 1).await;
    let ShardStatus { watchers, watch_events, .. } = status(&client, node).await;
    assert_eq!((watchers, watch_events), (1, 2 + 64));
    assert_eq!(next(&mut unread).await.expect("the one batch that it had asked for").upto, first);
    assert!(matches!(next(&mut unread).await, Err(Error::Compacted { asked, .. }) if asked == first + 1));
    assert!(unread.next().await.is_none());

    assert!(matches!(update().await, Ok(Update::Changed(batch)) if batch.upto == first));
    assert_eq!(update().await, Ok(Update::Reset));
    assert!(matches!(update().await, Ok(Update::Listed(records)) if records[0].version == 65));
    assert_eq!(update().await, Ok(Update::Synced));
}

#[tokio::test]
async fn more_watches_than_a_connection_allows_all_wait_and_leave_with_their_client() {
    const WATCHES: u64 = 1100;
    let cluster = Cluster::start_without_launcher(1, "").await;
    let (observer, node) = (client(&cluster).await, NodeId(1));
    let client = client(&cluster).await;
    let start = async |number| {
        let options = WatchOptions::key(format!("k{number}"));
        let mut watch = client.watch(options).await.expect("it starts");
        assert!(watch.next().now_or_never().is_none());
        watch
    };
    // Each of these leaves a poll behind.
    for number in 0..WATCHES {
        drop(start(number).await);
    }
    let put_at_once = client.with_deadline(Duration::from_secs(3)).put("other", "").await;
    put_at_once.expect("abandoned polls leave room for other requests");
    let watches = join_all((0..WATCHES).map(&start)).await;
    let mut waiting: Vec<_> = watches.into_iter().map(next_later).collect();
    wait_until("all watchers", async || status(&observer, node).await.watchers >= WATCHES).await;
    let revision = put(&client, &format!("k{}", WATCHES - 1), "").await;
    assert_eq!(revisions(waiting.pop().expect("the last watch")).await, [revision]);
    waiting.iter().for_each(JoinHandle::abort);
    drop(client);
    until_watchers(&observer, node, 0).await;
}

#[tokio::test]
async fn a_panic_of_the_watch_server_leaves_raft_alone_and_no_panic_loses_an_event() {
    let cluster = Cluster::start_without_launcher(1, CHAOS).await;
    let (client, node) = (client(&cluster).await, NodeId(1));
    let generations = async || {
        let tree = client.tree(node).await.expect("the node answers");
        let shard = tree.children.into_iter().find(|child| child.name == "shard-1").expect("the replica");
        shard.children.iter().map(|child| child.generation).collect::<Vec<_>>()
    };
    let before = generations().await;
    for actor in ["watch/server", "watch/server", "watch/server", "raft"] {
        assert_eq!(generations().await, before);
        let watch = next_later(client.watch(WatchOptions::key("k")).await.expect("it starts"));
        until_watchers(&client, node, 1).await;
        let restarts = async || client.status(node).await.expect("the node answers").restarts;
        let earlier = restarts().await;
        client.chaos(node, Chaos::Panic { actor: format!("node/shard-1/{actor}") }).await.expect("it exists");
        wait_until("the restart", async || restarts().await > earlier).await;
        let revision = put(&client, "k", "").await;
        assert_eq!(revisions(watch).await, [revision], "{actor}");
    }
}

#[tokio::test]
async fn a_large_deletion_causes_no_election_and_a_watcher_receives_all_of_it() {
    let keys = std::env::var("QUORATE_DELETED_KEYS").map(|text| text.parse().expect("a number of keys"));
    // Only a run for this purpose has the default timeout: other tests may keep the machine busy for longer.
    let config = if keys.is_ok() { common::QUICK_FAILOVER } else { "" };
    let keys: usize = keys.unwrap_or(40_000);
    let cluster = Cluster::start_without_launcher(3, config).await;
    let client = client(&cluster).await;
    let key = |number: usize| format!("{{k}}{number:08}");
    for first in (0..keys).step_by(1000) {
        let puts = (first..keys.min(first + 1000)).map(|number| Op::put(key(number), "v"));
        client.batch(puts.collect()).await.expect("the puts succeed");
    }
    let terms =
        async || cluster.settled(&client).await.iter().map(|it| it.shards[0].term).collect::<Vec<_>>();
    let before = terms().await;
    let mut all = client.watch(WatchOptions::prefix("{k}")).await.expect("it starts");
    let last = next_later(client.watch(WatchOptions::key(key(keys - 1))).await.expect("it starts"));
    let began = Instant::now();
    let receive = async {
        let (mut received, mut parts) = (0, 0);
        loop {
            let batch = next(&mut all).await.expect("the history keeps the deletion");
            for event in &batch.events {
                assert!(event.is_deletion() && event.record.key == key(received), "{received}: {event:?}");
                received += 1;
            }
            parts += 1;
            if !batch.is_partial {
                return (received, parts, batch.upto);
            }
        }
    };
    let (deleted, (received, parts, upto)) =
        tokio::join!(client.write(Command::Do(Op::delete_prefix("{k}"))), receive);
    println!("{received} deletions in {parts} parts after {:.1?}", began.elapsed());
    let Reply { revision, result } = deleted.expect("the deletion succeeds");
    assert_eq!((result, received, upto), (OpResult::DeletedRange(keys as u64), keys, revision));
    assert_eq!(revisions(last).await, [revision]);
    assert_eq!(terms().await, before);
}

/// Applies an update, and checks that each event continues exactly where the copy is.
fn apply_checked(update: Update, copy: &mut BTreeMap<Bytes, Record>) {
    let Update::Changed(batch) = update else { return update.apply(copy) };
    for Event { record, previous } in batch.events {
        let had = match record.version {
            0 => copy.remove(&record.key),
            _ => copy.insert(record.key.clone(), record),
        };
        assert_eq!(had, previous, "an event is missing or repeated");
    }
}

async fn write_randomly(client: &Client, seed: u64, stop: &Cell<bool>) {
    let mut rng = fastrand::Rng::with_seed(seed);
    while !stop.get() {
        let key = format!("k/{{{}}}{}", rng.u8(..20), rng.u8(..10));
        let value = vec![rng.u8(..); rng.usize(..4000)];
        // The copy must also have the changes whose outcome the writer does not learn.
        let _ = match rng.u8(..20) {
            0 => client.execute(Op::delete_prefix(&key[..key.len() - 1])).await.map(drop),
            1..4 => client.delete(key).await.map(drop),
            4..7 => client.batch(vec![Op::put(key.clone() + "a", "a"), Op::put(key, value)]).await.map(drop),
            7..10 => client.append(key, "more").await.map(drop),
            _ => client.put(key, value).await.map(drop),
        };
        sleep(Duration::from_millis(rng.u64(..5))).await;
    }
}

#[tokio::test]
async fn a_copy_equals_the_store_after_kills_pauses_and_moves() {
    let run = Run::from_environment(6);
    let mut rng = fastrand::Rng::with_seed(run.seed);
    let mut cluster =
        Cluster::start_sharded(3, &[1, 1, 1, 2, 2, 2], &[SHORT, common::QUICK_FAILOVER].concat()).await;
    let (client, watcher) = (client(&cluster).await, client(&cluster).await);
    let (stop, events, listings) = (Cell::new(false), Cell::new(0), Cell::new(0));
    let copies = [RefCell::new(BTreeMap::new()), RefCell::new(BTreeMap::new())];
    // The second copy is read slowly and in small pages, so in a long run it falls behind the history.
    let follow = async |slowness: usize| {
        let range = Range { max_bytes: 16_000 * slowness as u32, ..Range::prefix("k/") };
        let mut updates =
            watcher.list_and_watch(WatchOptions::from(range).previous()).await.expect("it starts");
        while let Some(update) = updates.next().await {
            match &update {
                Ok(Update::Changed(batch)) => events.set(events.get() + batch.events.len()),
                Ok(Update::Synced) => listings.set(listings.get() + 1),
                _ => {}
            }
            apply_checked(update.expect("the watch goes on"), &mut copies[slowness].borrow_mut());
            if !stop.get() {
                sleep(Duration::from_millis(50 * slowness as u64)).await;
            }
        }
    };
    let disturb = async {
        let end = Instant::now() + Duration::from_secs(run.seconds);
        for round in (0..).take_while(|round| *round < 3 || Instant::now() < end) {
            let shard = ShardId(rng.u32(1..=3));
            let map = client.cluster().await.expect("the cluster answers");
            let replicas: Vec<NodeId> = map.replicas(shard).collect();
            let seen = client.with_deadline(Duration::from_secs(2)).status(replicas[0]).await.ok();
            let leader = seen.and_then(|it| it.shards.iter().find(|it| it.shard == shard)?.leader);
            let (node, pause) = (leader.unwrap_or(replicas[0]), Duration::from_millis(rng.u64(300..2000)));
            match round % 3 {
                0 => {
                    let to = GroupId(if node.0 <= 3 { 2 } else { 1 });
                    let moved = client.change_cluster(ClusterChange::Move { shard, to }).await;
                    // The controller may refuse while the previous move is in progress.
                    assert!(moved.is_ok() || round > 0, "{moved:?}");
                }
                1 => {
                    cluster.kill_node(node);
                    sleep(pause).await;
                    cluster.start_node(node);
                }
                _ => {
                    assert!(cluster.signal(node, libc::SIGSTOP));
                    sleep(pause).await;
                    assert!(cluster.signal(node, libc::SIGCONT));
                }
            }
            sleep(Duration::from_millis(rng.u64(..1000))).await;
        }
        stop.set(true);
    };
    let check = async {
        tokio::join!(
            disturb,
            join_all((0..4).map(|writer| write_randomly(&client, run.seed + writer, &stop)))
        );
        wait_until("copies that equal the store", async || {
            let all = client.pages(Range::prefix("k/")).all().await.expect("the cluster answers");
            !all.is_empty() && copies.iter().all(|copy| copy.borrow().values().eq(&all))
        })
        .await;
    };
    tokio::select! {
        () = check => {}
        _ = join_all([follow(0), follow(1)]) => panic!("the watches have ended"),
    }
    println!("seed {}: {} events and {} listings", run.seed, events.get(), listings.get());
    assert!(events.get() > 0);
}
