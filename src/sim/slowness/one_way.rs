//! One member is cut off in one direction, and then the leader crashes and a member restarts. Clients read and watch at
//! every etcd port.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::{CLIENTS, MILLISECOND, Run, SECOND};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{WatchAction, WatchCreateRequest, WatchRequest, WatchResponse};
use crate::logic::etcd::status::Status;
use crate::logic::ids::NodeId;
use crate::sim::etcd::{EtcdClient, address, keyspace};
use crate::sim::port_readers::PortReaders;
use crate::sim::run::Broken;
use crate::sim::trace::Who;

const EVIDENCE: &str =
    "a member that reaches no leader reports no progress, and ends the streams that need one";
const IN_TOUCH: &str = "a member that reaches the leader reports progress, also on streams that need one";
pub(super) const CHECKS: &[&str] = &[EVIDENCE, IN_TOUCH];

/// The wait after a cut: enough for a leader to step down, and for a member to give up on its leader.
const ONSET: Duration = Duration::from_secs(9);

/// How long the streams are observed. Several progress notifications are due in this time.
const OBSERVATION: Duration = Duration::from_secs(3);

/// The wait after a restart: enough for a member to fall back to its own replica, and for its reader to read again.
const AFTERMATH: Duration = Duration::from_secs(9);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Cut {
    /// Connections to the member are refused.
    Inward,
    /// Connections from the member are refused.
    Outward,
    /// The member's packets to the other nodes are lost.
    Mute,
}

#[derive(Clone, Copy, Debug)]
enum End {
    Crash,
    PowerFailure,
    Stop,
}

/// A watch on a key that never changes.
struct Stream {
    node: NodeId,
    needs_leader: bool,
    is_open: Cell<bool>,
    reported_at: Cell<Option<Instant>>,
}

impl Run {
    pub(super) async fn cut_one_way(&self) -> Result<(), Broken> {
        let stream = |node, needs_leader| Stream {
            node,
            needs_leader,
            is_open: false.into(),
            reported_at: None.into(),
        };
        let nodes = self.cluster.nodes().into_iter();
        let streams =
            BTreeMap::from_iter(nodes.map(|node| (node, [stream(node, false), stream(node, true)])));
        let _readers = PortReaders::start(&self.cluster);
        let rounds = async {
            self.cut_and_fail(&streams).await?;
            self.cut_and_fail(&streams).await
        };
        let watching = join_all(streams.values().flatten().map(|stream| self.keep_open(stream)));
        tokio::select! {
            biased;
            checked = rounds => checked,
            never = self.write_in_bursts() => match never {},
            _ = watching => unreachable!("each node has streams, which are opened forever"),
        }
    }

    async fn cut_and_fail(&self, streams: &BTreeMap<NodeId, [Stream; 2]>) -> Result<(), Broken> {
        let cluster = &self.cluster;
        sleep(4 * SECOND).await;
        let node = self.choose(cluster.nodes());
        let cut = self.choose([Cut::Inward, Cut::Inward, Cut::Outward, Cut::Mute]);
        cluster.watch().fault(Who::Node(node), format!("is cut off: {cut:?}"));
        for other in cluster.nodes().into_iter().filter(|other| *other != node) {
            let (from, to) = if cut == Cut::Inward { (other, node) } else { (node, other) };
            if cut == Cut::Mute {
                cluster.cut(from, to, true);
            } else {
                cluster.network().reject(&from.to_string(), &to.to_string(), true);
                cluster.network().break_connections(&from.to_string(), &to.to_string());
            }
        }
        sleep(ONSET).await;
        let began = Instant::now();
        sleep(OBSERVATION).await;
        for (member, [plain, led]) in streams {
            let reports = [plain, led].map(|stream| stream.reported_at.get() > Some(began));
            let what =
                || format!("{member} reports {reports:?}, open: {}; {node} is {cut:?}", led.is_open.get());
            if *member == node && cut != Cut::Inward {
                self.check(EVIDENCE, reports == [false; 2] && !led.is_open.get(), what)?;
            } else {
                self.check(IN_TOUCH, reports == [true; 2], what)?;
            }
        }
        // With the leader gone, the member has only its replica. Any member may also start again without a leader.
        let leader = cluster.leader_of(keyspace(cluster.config()).shard);
        leader.into_iter().for_each(|leader| cluster.crash(leader));
        sleep(self.time_up_to(6000)).await;
        let restarted = self.choose([node].into_iter().chain(cluster.nodes()));
        let end = self.choose([End::Crash, End::Crash, End::PowerFailure, End::Stop]);
        cluster
            .watch()
            .fault(Who::Node(restarted), format!("starts again: {end:?}; the leader {leader:?} has crashed"));
        match end {
            End::Crash => cluster.crash(restarted),
            End::PowerFailure => cluster.lose_power(restarted),
            End::Stop => cluster.stop(restarted).await,
        }
        sleep(100 * MILLISECOND).await;
        cluster.start_node(restarted);
        sleep(AFTERMATH).await;
        cluster.heal_network();
        cluster
            .nodes()
            .into_iter()
            .filter(|node| !cluster.is_up(*node))
            .for_each(|node| cluster.start_node(node));
        self.wait_until_balanced().await
    }

    /// Keeps changing a key in etcd's key space. During the pauses, members persist the revision that they have
    /// returned.
    async fn write_in_bursts(&self) -> Infallible {
        let client = self.client(CLIENTS, true).await.with_deadline(2 * SECOND);
        let key = keyspace(self.cluster.config()).key(&"~written".into());
        loop {
            // Writes fail while there is no leader.
            let _ = client.put(key.clone(), "").await;
            sleep(10 * MILLISECOND + self.time_up_to(1200)).await;
        }
    }

    async fn keep_open(&self, stream: &Stream) -> Infallible {
        loop {
            // The checks look at the state of the stream, not at the reason for its end.
            let _ = self.follow(stream).await;
            stream.is_open.set(false);
            sleep(300 * MILLISECOND).await;
        }
    }

    async fn follow(&self, stream: &Stream) -> Result<(), Status> {
        let mut client =
            EtcdClient::dial(&*self.cluster.network().host(CLIENTS), &address(stream.node)).await?;
        if stream.needs_leader {
            client.require_leader();
        }
        let create = WatchCreateRequest { key: "~quiet".into(), progress_notify: true, ..Default::default() };
        let mut answers =
            client.stream(Method::Watch, &WatchRequest::from(WatchAction::Create(create))).await?;
        while let Some(WatchResponse { created, canceled: false, .. }) = answers.next().await? {
            stream.is_open.set(true);
            if !created {
                stream.reported_at.set(Some(Instant::now()));
            }
        }
        Ok(())
    }
}
