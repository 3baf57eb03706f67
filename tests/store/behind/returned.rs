//! A member never returns older data than before, and reports when it cannot reach a leader.

use quorate_etcd::logic::status::Status;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Restart {
    None,
    Crash,
    PowerFailure,
    /// A clean stop, after which the machine is switched off.
    Shutdown,
}

const RESTARTS: [Restart; 4] = [Restart::None, Restart::Crash, Restart::PowerFailure, Restart::Shutdown];

impl Rig {
    /// Returns the sick node's response to a request for a path.
    async fn get(&self, path: &str) -> String {
        let mut stream =
            self.cluster.network().host("client").dial(&address(self.sick)).await.expect("it is open");
        let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        stream.writer.write_all(request.as_bytes()).await.expect("it is sent");
        let mut page = String::new();
        stream.reader.read_to_string(&mut page).await.expect("it is read");
        page
    }

    /// Returns the sick node's `etcd_server_has_leader` metric.
    async fn has_leader(&self) -> bool {
        let page = self.get("/metrics").await;
        page.lines().find_map(|line| line.strip_prefix("etcd_server_has_leader ")).expect("the metric") == "1"
    }

    /// Isolates the sick node, and returns a new connection to it.
    async fn lose_majority(&self, restart: Restart) -> EtcdClient {
        let Rig { cluster, sick, .. } = self;
        cluster.isolate(*sick, true);
        if restart != Restart::None {
            if restart == Restart::Shutdown {
                cluster.stop(*sick).await;
            }
            if restart == Restart::Crash {
                cluster.crash(*sick)
            } else {
                cluster.lose_power(*sick)
            }
            cluster.machine(*sick).latency.stall(Duration::ZERO);
            cluster.start_node(*sick);
            cluster.run_for(2 * SECOND).await;
        }
        EtcdClient::dial(&*cluster.network().host("client"), &address(*sick)).await.expect("the port is open")
    }
}

fn serializable(revision: i64) -> RangeRequest {
    RangeRequest { key: "key".into(), serializable: true, revision, ..RangeRequest::default() }
}

async fn read(client: &EtcdClient) -> Result<RangeResponse, Status> {
    client.call(Method::Range, &serializable(0)).await
}

/// Checks each call that a replica serves without a leader. `revision` is one that the replica may lack.
async fn assert_refuses(client: &EtcdClient, revision: i64, case: &str) {
    let range = RequestOp::from(Operation::Range(serializable(0)));
    let txn = TxnRequest { success: vec![range], ..TxnRequest::default() };
    let list = RangeRequest { range_end: "kez".into(), ..serializable(0) };
    let outcomes = [
        read(client).await.map(drop),
        client.call::<RangeResponse>(Method::Range, &list).await.map(drop),
        client.call::<RangeResponse>(Method::Range, &serializable(revision)).await.map(drop),
        client.call::<TxnResponse>(Method::Txn, &txn).await.map(drop),
        client.call::<LeaseLeasesResponse>(Method::LeaseLeases, &Empty {}).await.map(drop),
    ];
    for (number, outcome) in outcomes.into_iter().enumerate() {
        let error = outcome.expect_err(&format!("{case}: call {number}"));
        assert_eq!(error.code, Code::Unavailable, "{case}: call {number}: {error:?}");
        assert!(error.message.contains("use another member"), "{case}: call {number}: {error:?}");
    }
}

#[test]
fn a_member_that_was_ahead_of_its_replica_refuses_reads_until_it_has_a_leader_again() {
    for sickness in SICKNESSES {
        for restart in RESTARTS {
            simulate(async || {
                let case = format!("{sickness:?}, {restart:?}");
                let rig = Rig::start(1).await;
                put(&rig.at_sick, "key", Vec::new()).await;
                rig.cluster.run_for(SECOND).await;
                rig.freeze(sickness).await;
                let written = put(&rig.at_sick, "key", Vec::new()).await;
                rig.cluster.run_for(2 * SECOND).await;
                let client = rig.lose_majority(restart).await;
                assert_refuses(&client, written, &case).await;

                rig.switch(sickness, false);
                rig.cluster.isolate(rig.sick, false);
                rig.cluster.run_for(5 * SECOND).await;
                assert_eq!(read(&client).await.expect(&case).kvs[0].mod_revision, written, "{case}");
            });
        }
    }
}

#[test]
fn a_member_that_was_current_serves_without_a_leader_unless_it_has_restarted() {
    for restart in RESTARTS {
        simulate(async || {
            let rig = Rig::start(1).await;
            let written = put(&rig.at_sick, "key", Vec::new()).await;
            let before = read(&rig.at_sick).await.expect("it is read");
            rig.cluster.run_for(SECOND).await;
            let client = rig.lose_majority(restart).await;
            if restart != Restart::None {
                assert_refuses(&client, written, &format!("{restart:?}")).await;
                assert!(rig.get("/livez").await.starts_with("HTTP/1.1 200"), "{restart:?}");
                rig.cluster.isolate(rig.sick, false);
                rig.cluster.run_for(5 * SECOND).await;
                assert_eq!(
                    read(&client).await.expect("a leader has answered").kvs,
                    before.kvs,
                    "{restart:?}"
                );
                return;
            }
            assert_eq!(read(&client).await, Ok(before.clone()));
            rig.cluster.run_for(30 * SECOND).await;
            assert_eq!(read(&client).await, Ok(before));
        });
    }
}

#[test]
fn a_new_watch_at_a_member_that_is_cut_off_gets_no_change_from_before_its_call() {
    for cut_off_s in [0, 2, 10] {
        simulate(async || {
            let rig = Rig::start(1).await;
            put(&rig.at_sick, "key", Vec::new()).await;
            rig.cluster.run_for(SECOND).await;
            let client = rig.lose_majority(Restart::None).await;
            let earlier = put(&rig.at_leader, "key", Vec::new()).await;
            rig.cluster.run_for(cut_off_s * SECOND).await;
            let watch = async {
                let mut stream = client.stream(Method::Watch, &create(false)).await.expect("it starts");
                let created = stream.next::<WatchResponse>().await.expect("no error").expect("a response");
                assert_eq!((created.created, created.header.expect("a header").revision), (true, earlier));
                let later = put(&rig.at_leader, "key", Vec::new()).await;
                let events =
                    stream.next::<WatchResponse>().await.expect("no error").expect("a response").events;
                assert_eq!(events[0].kv.as_ref().expect("a record").mod_revision, later, "{cut_off_s} s");
            };
            let heal = async {
                rig.cluster.run_for(20 * SECOND).await;
                rig.cluster.isolate(rig.sick, false);
            };
            tokio::join!(biased; watch, heal);
        });
    }
}

#[test]
fn an_event_counts_as_returned() {
    simulate(async || {
        let rig = Rig::start(1).await;
        let mut stream = rig.at_sick.stream(Method::Watch, &create(false)).await.expect("it starts");
        assert!(stream.next::<WatchResponse>().await.expect("no error").expect("a response").created);
        rig.cluster.run_for(SECOND).await;
        let written = put(&rig.at_leader, "key", Vec::new()).await;
        stream.next::<WatchResponse>().await.expect("no error").expect("the event");
        assert_refuses(&rig.lose_majority(Restart::Crash).await, written, "after an event").await;
    });
}

/// The member hears the heartbeats of the next leader, but takes none of its entries.
#[test]
fn a_member_does_not_report_a_term_that_it_has_only_heard_of() {
    simulate(async || {
        let rig = Rig::start_with(1, |_| {}).await;
        put(&rig.at_sick, "key", Vec::new()).await;
        rig.cluster.run_for(SECOND).await;
        let before = read(&rig.at_sick).await.expect("it is read");
        rig.block_outward();
        rig.freeze(Sickness::FullDisk).await;
        put(&rig.at_leader, "key", Vec::new()).await;
        let target_id = 6 - rig.leader.0 - rig.sick.0;
        rig.at_leader
            .call::<Done>(Method::MoveLeader, &MoveLeaderRequest { target_id })
            .await
            .expect("moved");
        rig.cluster.run_for(SECOND / 2).await;
        assert_eq!(rig.status(rig.sick).await.leader, Some(NodeId(target_id)));
        let after = read(&rig.at_sick).await.expect("the member has returned nothing newer");
        assert_eq!(after.kvs, before.kvs);
        let term = |response: &RangeResponse| response.header.as_ref().expect("a header").raft_term;
        assert_eq!(term(&after), term(&before));
        assert!(term(&read(&rig.at_leader).await.expect("it is read")) > term(&after));
    });
}

#[test]
fn a_member_that_hears_the_leader_but_cannot_reach_it_ends_streams_and_reports_no_progress() {
    simulate(async || {
        let mut rig = Rig::start(1).await;
        let mut plain = rig.at_sick.stream(Method::Watch, &create(true)).await.expect("it starts");
        rig.at_sick.require_leader();
        let mut led = rig.at_sick.stream(Method::Watch, &create(false)).await.expect("it starts");
        assert!(led.next::<WatchResponse>().await.expect("no error").expect("a response").created);
        rig.block_outward();
        let ended = timeout(5 * SECOND, led.next::<WatchResponse>()).await;
        assert_eq!(ended, Ok(Err(Status::NO_LEADER)));
        while timeout(SECOND / 10, plain.next::<WatchResponse>()).await.is_ok() {}
        assert!(timeout(20 * SECOND, plain.next::<WatchResponse>()).await.is_err(), "it reports progress");
        assert_eq!(rig.status(rig.sick).await.leader, Some(rig.leader), "the heartbeats arrive");
    });
}

/// The member's replica contains all that the member has returned, but Patroni would find a leader key that the cluster
/// has replaced.
#[test]
fn a_member_that_has_long_heard_a_leader_without_reaching_it_needs_one_to_serve_again() {
    for restart in RESTARTS {
        simulate(async || {
            let rig = Rig::start(1).await;
            let written = put(&rig.at_sick, "key", Vec::new()).await;
            rig.cluster.run_for(SECOND).await;
            rig.block_outward();
            rig.cluster.run_for(6 * SECOND).await;
            let client = rig.lose_majority(restart).await;
            assert_refuses(&client, written, &format!("{restart:?}")).await;
            rig.cluster.heal_network();
            rig.cluster.run_for(5 * SECOND).await;
            read(&client).await.expect("a leader has answered");
        });
    }
}

/// A client of such a member may only renew leases, so no watcher makes the replica check itself.
#[test]
fn a_member_without_watchers_notices_that_it_cannot_reach_the_leader() {
    simulate(async || {
        let mut rig = Rig::start(1).await;
        assert!(rig.has_leader().await);
        rig.block_outward();
        rig.cluster.run_for(5 * SECOND).await;
        assert!(!rig.has_leader().await);
        let status: StatusResponse = rig.at_sick.call(Method::Status, &Empty {}).await.expect("it answers");
        assert_eq!((status.leader, status.errors), (0, vec![Status::NO_LEADER.message.to_string()]));
        rig.at_sick.require_leader();
        assert_eq!(read(&rig.at_sick).await, Err(Status::NO_LEADER));
        rig.cluster.heal_network();
        rig.cluster.run_for(3 * SECOND).await;
        read(&rig.at_sick).await.expect("the leader answers again");
    });
}
