//! A node whose replica is stuck acts like a node without one, in virtual time.

mod returned;

use std::time::Duration;

use quorate::Client;
use quorate::internal::messages::admin::ShardStatus;
use quorate::internal::sim::etcd::{EtcdClient, address, open_port};
use quorate::internal::sim::watch_delay::WatchDelays;
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::logic::ids::NodeId;
use quorate::node::config::{Config, SnapshotFormat};
use quorate_etcd::logic::method::Method;
use quorate_etcd::logic::proto::*;
use quorate_etcd::logic::status::Code;
use tokio::time::timeout;

const SECOND: Duration = Duration::from_secs(1);

/// How long a disk write hangs. A write that has begun to hang does so for this whole time.
const STALL: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Sickness {
    FullDisk,
    StalledDisk,
    /// The leader's messages do not arrive, although the connections stay.
    DeafToLeader,
    /// No packets pass between the node and the leader, so calls need a relay.
    CutFromLeader,
}

const SICKNESSES: [Sickness; 4] =
    [Sickness::FullDisk, Sickness::StalledDisk, Sickness::DeafToLeader, Sickness::CutFromLeader];

struct Rig {
    cluster: Cluster,
    leader: NodeId,
    sick: NodeId,
    at_leader: EtcdClient,
    at_sick: EtcdClient,
    native: Client,
}

impl Rig {
    async fn start(seed: u64) -> Rig {
        Rig::start_with(seed, |_| {}).await
    }

    async fn start_with(seed: u64, adjust: impl FnOnce(&mut Config)) -> Rig {
        let mut options = ClusterOptions::new(seed, 3);
        adjust(&mut options.config);
        open_port(&mut options.config);
        // A leader that has lost a link would hand over, which ends the sickness.
        options.config.leaders.hand_over_when_slow = false;
        options.config.etcd.snapshot_format = SnapshotFormat::Etcd;
        let cluster = Cluster::start(options);
        cluster.run_for(5 * SECOND).await;
        let leader = cluster.wait_for_leader(10 * SECOND).await.expect("a leader");
        let sick = NodeId(leader.0 % 3 + 1);
        let host = cluster.network().host("client");
        let connect = async |node| EtcdClient::dial(&*host, &address(node)).await.expect("the port is open");
        let native = cluster.client("native", |_| {}).await.expect("the client starts");
        Rig { native, at_leader: connect(leader).await, at_sick: connect(sick).await, cluster, leader, sick }
    }

    fn switch(&self, sickness: Sickness, is_on: bool) {
        let Rig { cluster, leader, sick, .. } = self;
        let machine = cluster.machine(*sick);
        match sickness {
            Sickness::FullDisk => {
                machine.disks().iter().for_each(|disk| disk.limit_space(if is_on { 0 } else { u64::MAX }));
            }
            Sickness::StalledDisk => machine.latency.stall(if is_on { STALL } else { Duration::ZERO }),
            Sickness::DeafToLeader => {
                let faults = cluster.link_faults(*leader, *sick).expect("a link");
                faults.set_drop_permille(if is_on { 1000 } else { 0 });
            }
            Sickness::CutFromLeader => cluster.partition(&[*leader], &[*sick], is_on),
        }
    }

    /// Refuses the sick node's outgoing connections. The other nodes can still reconnect to it.
    fn block_outward(&self) {
        for other in self.cluster.nodes().into_iter().filter(|node| *node != self.sick) {
            self.cluster.network().reject(&self.sick.to_string(), &other.to_string(), true);
            self.cluster.network().break_connections(&self.sick.to_string(), &other.to_string());
        }
    }

    /// Injects the sickness, and waits until the sick node's replica accepts no more entries.
    async fn freeze(&self, sickness: Sickness) {
        self.switch(sickness, true);
        for _ in 0..50 {
            for _ in 0..20 {
                put(&self.at_leader, "filler", vec![0; 4 << 10]).await;
            }
            if self.is_behind().await {
                return;
            }
        }
        panic!("{sickness:?} has not stopped the replica");
    }

    async fn status(&self, node: NodeId) -> ShardStatus {
        self.native.status(node).await.expect("it answers").shards.swap_remove(0)
    }

    async fn is_behind(&self) -> bool {
        let newest = self.status(self.leader).await.revision;
        self.cluster.run_for(SECOND / 10).await;
        self.status(self.sick).await.revision < newest
    }
}

async fn put(client: &EtcdClient, key: &'static str, value: Vec<u8>) -> i64 {
    let request = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
    let done: Done = client.call(Method::Put, &request).await.expect("it is written");
    done.header.expect("a header").revision
}

fn create(progress_notify: bool) -> WatchRequest {
    WatchAction::Create(WatchCreateRequest { key: "key".into(), progress_notify, ..Default::default() })
        .into()
}

#[test]
fn watches_get_each_change_in_time_while_a_replica_falls_behind_and_catches_up() {
    for seed in seeds::draw(1) {
        for sickness in SICKNESSES {
            simulate(async || {
                let rig = Rig::start(seed).await;
                let mut delays = WatchDelays::start(&rig.cluster).await;
                let limit = 4 * SECOND;
                let mut check = async |rounds| {
                    for _ in 0..rounds {
                        let outcome = delays.check(&rig.cluster.nodes(), limit).await;
                        assert_eq!(outcome, Ok(true), "seed {seed}, {sickness:?}");
                        rig.cluster.run_for(SECOND / 2).await;
                    }
                };
                tokio::join!(rig.freeze(sickness), check(20));
                assert!(rig.is_behind().await, "seed {seed}, {sickness:?}");
                rig.switch(sickness, false);
                check(60).await;
                assert!(!rig.is_behind().await, "seed {seed}, {sickness:?}");
                assert_eq!(delays.ended(), 0, "seed {seed}, {sickness:?}");
                assert_eq!(rig.cluster.watch().violations(), [], "seed {seed}, {sickness:?}");
            });
        }
    }
}

/// The port still sends these gets to its replica, because it has not noticed the sickness yet.
#[test]
fn a_get_that_the_replica_cannot_answer_goes_to_the_leader() {
    for sickness in SICKNESSES {
        simulate(async || {
            let rig = Rig::start(1).await;
            rig.switch(sickness, true);
            let get = RangeRequest { key: "key".into(), ..RangeRequest::default() };
            for _ in 0..20 {
                let revision = put(&rig.at_leader, "key", vec![0; 4 << 10]).await;
                let read: RangeResponse = rig.at_sick.call(Method::Range, &get).await.expect("it is read");
                assert_eq!(read.kvs.first().map(|kv| kv.mod_revision), Some(revision), "{sickness:?}");
            }
        });
    }
}

#[test]
fn a_serializable_read_sees_the_put_before_it() {
    for sickness in SICKNESSES {
        simulate(async || {
            let rig = Rig::start(1).await;
            rig.freeze(sickness).await;
            let get = RangeRequest { key: "key".into(), serializable: true, ..RangeRequest::default() };
            let request = PutRequest { key: "key".into(), ..PutRequest::default() };
            let mut acknowledged = 0;
            for _ in 0..60 {
                if let Ok(Done { header: Some(header) }) = rig.at_sick.call(Method::Put, &request).await {
                    let read: RangeResponse =
                        rig.at_sick.call(Method::Range, &get).await.expect("it is read");
                    assert_eq!(
                        read.kvs.first().map(|kv| kv.mod_revision),
                        Some(header.revision),
                        "{sickness:?}"
                    );
                    acknowledged += 1;
                }
                rig.cluster.run_for(SECOND / 4).await;
            }
            assert!(acknowledged >= 58, "{sickness:?}: {acknowledged}");
        });
    }
}

#[test]
fn a_lock_passes_to_a_waiter_at_the_node() {
    for sickness in SICKNESSES {
        simulate(async || {
            let rig = Rig::start(1).await;
            let lock = CampaignRequest { name: "lock".into(), ..CampaignRequest::default() };
            let held: LockResponse = rig.at_leader.call(Method::Lock, &lock).await.expect("it is free");
            let waiter = async {
                let mut stream = rig.at_sick.stream(Method::Lock, &lock).await.expect("it is called");
                stream.next::<LockResponse>().await
            };
            let holder = async {
                rig.cluster.run_for(SECOND).await;
                rig.freeze(sickness).await;
                let unlock = UnlockRequest { key: held.key.clone() };
                rig.at_leader.call::<Done>(Method::Unlock, &unlock).await.expect("it is released");
                rig.cluster.run_for(10 * SECOND).await;
            };
            tokio::select! {
                biased;
                granted = waiter => assert!(matches!(granted, Ok(Some(_))), "{sickness:?}: {granted:?}"),
                () = holder => panic!("{sickness:?}: the waiter does not get the lock"),
            }
        });
    }
}

#[test]
fn progress_is_not_older_than_a_put_through_the_node_and_ends_without_a_leader() {
    simulate(async || {
        let rig = Rig::start(1).await;
        let mut stream = rig.at_sick.stream(Method::Watch, &create(true)).await.expect("it starts");
        let mut next = async |wait| {
            let response = timeout(wait, stream.next::<WatchResponse>()).await.ok()?;
            Some(response.expect("no error").expect("a response").header.expect("a header").revision)
        };
        rig.freeze(Sickness::FullDisk).await;
        let written = put(&rig.at_sick, "other", Vec::new()).await;
        while next(SECOND / 10).await.is_some() {}
        assert_eq!(next(5 * SECOND).await, Some(written));

        rig.cluster.isolate(rig.sick, true);
        rig.cluster.run_for(5 * SECOND).await;
        while next(SECOND / 10).await.is_some() {}
        assert_eq!(next(20 * SECOND).await, None);
    });
}

#[test]
fn the_replica_serves_its_history_to_watchers_when_the_majority_is_lost_too() {
    simulate(async || {
        let rig = Rig::start(1).await;
        let old = put(&rig.at_sick, "key", Vec::new()).await;
        let _in_use = rig.at_sick.stream(Method::Watch, &create(false)).await.expect("it starts");
        rig.freeze(Sickness::FullDisk).await;
        put(&rig.at_sick, "key", Vec::new()).await;
        rig.cluster.run_for(5 * SECOND).await;
        rig.cluster.isolate(rig.sick, true);
        rig.cluster.run_for(5 * SECOND).await;

        let past = WatchCreateRequest { key: "key".into(), start_revision: old, ..Default::default() };
        let request = WatchRequest::from(WatchAction::Create(past));
        let mut stream = rig.at_sick.stream(Method::Watch, &request).await.expect("it starts");
        assert!(stream.next::<WatchResponse>().await.expect("no error").expect("a response").created);
        let events = stream.next::<WatchResponse>().await.expect("no error").expect("a response").events;
        assert_eq!(events[0].kv.as_ref().expect("a key").mod_revision, old);
    });
}

#[test]
fn compactions_overtake_no_watcher_while_it_moves() {
    for sickness in [Sickness::FullDisk, Sickness::DeafToLeader, Sickness::CutFromLeader] {
        simulate(async || {
            let rig = Rig::start(1).await;
            let watch = async |key: &'static str| {
                let create = WatchCreateRequest { key: key.into(), ..Default::default() };
                let request = WatchRequest::from(WatchAction::Create(create));
                let mut stream = rig.at_sick.stream(Method::Watch, &request).await.expect("it starts");
                assert!(stream.next::<WatchResponse>().await.expect("no error").expect("a response").created);
                stream
            };
            let busy = watch("key").await;
            let idle = watch("idle").await;
            let mut written = Vec::new();
            let mut last = Vec::new();
            rig.switch(sickness, true);
            for step in 0..600 {
                // The values fill the files that the log has reserved.
                let revision = put(&rig.at_leader, "key", vec![0; 4 << 10]).await;
                let compact = RevisionRequest { revision };
                rig.at_leader.call::<Done>(Method::Compact, &compact).await.expect("compacted");
                written.push(revision);
                if step == 299 {
                    assert_eq!(
                        rig.status(rig.sick).await.watchers,
                        0,
                        "{sickness:?}: they have left the replica"
                    );
                    last.push(put(&rig.at_leader, "idle", Vec::new()).await);
                    rig.switch(sickness, false);
                }
                rig.cluster.run_for(SECOND / 25).await;
            }
            last.push(put(&rig.at_leader, "idle", Vec::new()).await);
            for (mut stream, expected) in [(busy, written), (idle, last)] {
                let mut seen = Vec::new();
                while seen.len() < expected.len() {
                    let response =
                        stream.next::<WatchResponse>().await.expect("no error").expect("a response");
                    assert!(!response.canceled, "{sickness:?}: after {} events", seen.len());
                    seen.extend(response.events.iter().flat_map(|event| &event.kv).map(|kv| kv.mod_revision));
                }
                assert_eq!(seen, expected, "{sickness:?}");
            }
        });
    }
}

/// The leader keeps the changes before a compaction only for the watchers that were running.
#[test]
fn a_new_watcher_below_a_compaction_is_cancelled_at_a_node_that_uses_the_leader() {
    simulate(async || {
        let rig = Rig::start(1).await;
        rig.freeze(Sickness::DeafToLeader).await;
        rig.cluster.run_for(5 * SECOND).await;
        let start_revision = put(&rig.at_leader, "key", Vec::new()).await;
        let revision = put(&rig.at_leader, "key", Vec::new()).await;
        rig.at_leader.call::<Done>(Method::Compact, &RevisionRequest { revision }).await.expect("compacted");
        let create = WatchCreateRequest { key: "key".into(), start_revision, ..Default::default() };
        let request = WatchRequest::from(WatchAction::Create(create));
        let mut stream = rig.at_sick.stream(Method::Watch, &request).await.expect("it starts");
        assert!(stream.next::<WatchResponse>().await.expect("no error").expect("a response").created);
        let response = stream.next::<WatchResponse>().await.expect("no error").expect("a response");
        assert_eq!((response.canceled, response.compact_revision), (true, revision));
    });
}

#[test]
fn a_replica_that_catches_up_over_a_narrow_link_keeps_its_watchers() {
    simulate(async || {
        let rig = Rig::start_with(1, |config| {
            // The replica catches up from the log.
            config.storage.snapshot_after_log_bytes = 64 << 20;
            config.internal.max_uncommitted_bytes = 64 << 20;
        })
        .await;
        let mut stream = rig.at_sick.stream(Method::Watch, &create(false)).await.expect("it starts");
        assert!(stream.next::<WatchResponse>().await.expect("no error").expect("a response").created);
        rig.cluster.network().set_bandwidth(&rig.leader.to_string(), &rig.sick.to_string(), Some(60_000));
        let write = async {
            loop {
                tokio::join!(
                    put(&rig.at_leader, "other", vec![0; 4 << 10]),
                    rig.cluster.run_for(SECOND / 10)
                );
            }
        };
        let check = async {
            // The replica then gets what it has missed in appends that each take more than a second.
            rig.switch(Sickness::DeafToLeader, true);
            rig.cluster.run_for(4 * SECOND).await;
            rig.switch(Sickness::DeafToLeader, false);
            rig.cluster.run_for(2 * SECOND).await;
            let mut seconds = 0;
            while rig.status(rig.sick).await.revision + 5 < rig.status(rig.leader).await.revision {
                rig.cluster.run_for(SECOND).await;
                seconds += 1;
                assert!(seconds < 30, "the replica does not catch up");
                assert_eq!(rig.status(rig.sick).await.watchers, 1, "after {seconds} s");
            }
            assert!(seconds > 3, "the link is not the limit");
        };
        tokio::select! {
            biased;
            () = check => {}
            _ = write => {}
        }
    });
}

/// The replica applies nothing for seconds, but its link is in use.
#[test]
fn a_replica_that_receives_a_long_append_keeps_its_watchers() {
    simulate(async || {
        let rig = Rig::start_with(1, |config| {
            config.storage.segment_bytes = 4 << 20;
            config.storage.snapshot_after_log_bytes = 64 << 20;
            config.internal.max_uncommitted_bytes = 64 << 20;
        })
        .await;
        let mut stream = rig.at_sick.stream(Method::Watch, &create(false)).await.expect("it starts");
        assert!(stream.next::<WatchResponse>().await.expect("no error").expect("a response").created);
        rig.cluster.network().set_bandwidth(&rig.leader.to_string(), &rig.sick.to_string(), Some(160_000));
        put(&rig.at_leader, "other", vec![7; 1_000_000]).await;
        let mut seconds = 0;
        while rig.is_behind().await {
            assert_eq!(rig.status(rig.sick).await.watchers, 1, "after {seconds} s");
            rig.cluster.run_for(SECOND).await;
            seconds += 1;
        }
        assert!(seconds > 4, "the link is not the limit");
    });
}

#[test]
fn a_short_lease_and_streams_that_require_a_leader_outlast_a_link_that_loses_all_packets() {
    // The cut comes at different times between two renewals.
    for (seed, phase) in [(1, 0), (2, 1), (3, 3)] {
        simulate(async || {
            let mut rig = Rig::start(seed).await;
            rig.at_sick.require_leader();
            let grant = LeaseGrantRequest { ttl: 5, id: 0 };
            let granted: LeaseResponse =
                rig.at_sick.call(Method::LeaseGrant, &grant).await.expect("it is granted");
            let lease = Lease { id: granted.id };
            let mut renewals = rig.at_sick.stream(Method::LeaseKeepAlive, &lease).await.expect("it starts");
            let renew = async {
                for _ in 0..8 {
                    let renewed: LeaseResponse =
                        renewals.next().await.expect("no error").expect("a response");
                    assert_eq!(renewed.ttl, 5, "seed {seed}");
                    rig.cluster.run_for(5 * SECOND / 3).await;
                    renewals.send(&lease).expect("the stream is open");
                }
            };
            let mut stream = rig.at_sick.stream(Method::Watch, &create(true)).await.expect("it starts");
            let cut = async {
                rig.cluster.run_for(2 * SECOND + phase * SECOND / 2).await;
                rig.switch(Sickness::CutFromLeader, true);
                let written = put(&rig.at_leader, "key", Vec::new()).await;
                let event = async {
                    loop {
                        let response: WatchResponse =
                            stream.next().await.expect("no error").expect("a response");
                        if let Some(kv) = response.events.iter().find_map(|event| event.kv.as_ref()) {
                            return kv.mod_revision;
                        }
                    }
                };
                assert_eq!(timeout(4 * SECOND, event).await, Ok(written), "seed {seed}");
            };
            tokio::join!(biased; renew, cut);
        });
    }
}

#[test]
fn a_snapshot_and_a_transfer_that_need_the_replica_name_its_problem() {
    for (sickness, problem) in [(Sickness::FullDisk, "is full; free space"), (Sickness::StalledDisk, "disk")]
    {
        simulate(async || {
            let rig = Rig::start(1).await;
            rig.freeze(sickness).await;
            let transfer = MoveLeaderRequest { target_id: rig.sick.0 };
            let transfer = rig.at_leader.call::<Done>(Method::MoveLeader, &transfer).await;
            let snapshot = async {
                rig.at_sick.stream(Method::Snapshot, &Empty {}).await?.next::<SnapshotResponse>().await
            };
            for error in
                [transfer.expect_err("it lacks entries"), snapshot.await.expect_err("it lacks writes")]
            {
                // etcd's client would retry a call that failed with `Unavailable`.
                assert_eq!(error.code, Code::FailedPrecondition, "{error:?}");
                assert!(
                    error.message.contains(problem) && error.message.contains("another node"),
                    "{error:?}"
                );
            }
            rig.switch(sickness, false);
            rig.cluster.run_for(STALL).await;
            let transfer = MoveLeaderRequest { target_id: rig.sick.0 };
            rig.at_leader.call::<Done>(Method::MoveLeader, &transfer).await.expect("it has caught up");
        });
    }
}

/// The commit index arrives with the same delay as each entry, as it also does over a narrow uplink.
#[test]
fn a_replica_that_has_all_committed_entries_keeps_its_watchers() {
    simulate(async || {
        let rig = Rig::start(1).await;
        let mut stream = rig.at_sick.stream(Method::Watch, &create(false)).await.expect("it starts");
        assert!(stream.next::<WatchResponse>().await.expect("no error").expect("a response").created);
        // The delay grows slowly, because a pause would cause an election.
        for step in 0..=200 {
            for follower in rig.cluster.nodes().into_iter().filter(|node| *node != rig.leader) {
                rig.cluster.link_faults(rig.leader, follower).expect("a link").set_delay_ms(step * 10);
            }
            rig.cluster.run_for(SECOND / 25).await;
        }
        for _ in 0..10 {
            put(&rig.at_leader, "key", Vec::new()).await;
            assert_eq!(rig.status(rig.sick).await.watchers, 1);
        }
    });
}
