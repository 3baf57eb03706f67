//! Takes part in the agreement, until the directory is that of a node.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_etcd::files::agreement::{Ballot, Offer, Step};
use quorate_etcd::files::data::{Cluster, Data, Plan};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::blocking;
use super::directory::Directory;
use super::exchange::{Exchange, Heard, MAX_PEERS, Peers, Reply, Served, peers_at};
use crate::logic::cluster::{Catalog, ClusterMap, address_of};
use crate::logic::ids::LogPosition;
use crate::logic::kv::Machine;
use crate::logic::raft::entry::SnapshotMeta;
use crate::net::exchange::{serve, unexpected};
use crate::net::handshake::printable;
use crate::net::transport::Transport;
use crate::node::config::Config;
use crate::node::exit::{Failure, REMOVED};
use crate::node::platform::disk::storage_failure;
use crate::node::process::notify;
use crate::storage::write_first_snapshot;

/// The pause between two requests to a member, and to anything else that listens at its address.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How soon the log says for whom the member waits, if that has changed, and otherwise.
const NEWS_INTERVAL: Duration = Duration::from_secs(1);
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

const DIVERGED: &str =
    "it has other keys at the same revision, so one of the two is damaged; start a third member";

struct Participant {
    exchange: Arc<Exchange>,
    directory: Directory,
    offer: Offer,
    committed: LogPosition,
    /// The cluster that this member would propose, and its store until it accepts one.
    own: Cluster,
    own_store: Option<(Machine, SnapshotMeta)>,
    /// The last answer from each address that is asked.
    heard: BTreeMap<String, Heard>,
    /// What the log has last said about waiting, and when.
    reported: (String, Instant),
}

/// Returns when `directory` belongs to a node. `configured` are the members according to the flags.
pub(super) async fn run(
    config: &Config,
    configured: Peers,
    data: Data,
    directory: Directory,
    transport: &Arc<dyn Transport>,
) -> Result<(), Failure> {
    let Data { member, version, progress, digest, committed, replayed, cluster, machine, meta, .. } = data;
    tracing::info!(
        member = %format_args!("{member:x}"),
        %version,
        revision = progress.revision,
        keys = machine.stats().keys,
        replayed,
        "read the data of etcd"
    );
    let is_own = |name: &String| *name == config.member.name;
    let mut own_addresses = addresses_in(&cluster, member);
    own_addresses
        .extend(configured.iter().filter(|(_, name)| is_own(name)).map(|(address, _)| address.clone()));
    let mut served = Served::default();
    served.add_peers(peers_of(&cluster).chain(configured));
    let exchange = Arc::new(Exchange {
        transport: transport.clone(),
        cluster_id: cluster.catalog.cluster_id,
        member_id: member,
        snapshots: directory.snapshots.clone(),
        served: Mutex::new(served),
    });
    let mut participant = Participant {
        exchange: exchange.clone(),
        directory,
        offer: Offer { member, progress, digest, ..Offer::default() },
        committed,
        own: cluster,
        own_store: Some((machine, meta)),
        heard: BTreeMap::new(),
        reported: (String::new(), Instant::now()),
    };
    participant.publish();
    for address in [&config.listen.address].into_iter().chain(&config.listen.further_addresses) {
        let acceptor = transport.bind(address).await.map_err(|error| {
            Failure::unavailable(format!("cannot listen for the other members on {address}: {error}"))
        })?;
        let exchange = exchange.clone();
        tokio::spawn(serve(acceptor, MAX_PEERS, move |incoming| exchange.clone().answer(incoming)));
    }
    participant.agree(&own_addresses).await
}

fn addresses_in(cluster: &Cluster, member: u64) -> Vec<String> {
    let own = cluster.catalog.profiles.iter().filter(|profile| profile.id == member);
    own.flat_map(|profile| &profile.peer_urls).filter_map(|url| address_of(url)).collect()
}

fn peers_of(cluster: &Cluster) -> impl Iterator<Item = (String, String)> {
    cluster.catalog.profiles.iter().flat_map(|profile| peers_at(&profile.peer_urls, &profile.name))
}

/// Asks one address again and again, so that a machine that is down does not delay the answers of the others.
async fn poll(exchange: Arc<Exchange>, address: String, answers: mpsc::Sender<(String, Heard)>) {
    let mut failures = 0_u32;
    loop {
        let (heard, has_failed) = match exchange.ask(&address).await {
            Ok(heard @ Heard::Problem(_)) => (heard, true),
            Ok(heard) => (heard, false),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                (Heard::Problem("it does not run".to_owned()), false)
            }
            Err(error) => (Heard::Problem(format!("{error}; does etcd still run there?")), true),
        };
        failures = if has_failed { failures.saturating_add(1) } else { 0 };
        if answers.send((address.clone(), heard)).await.is_err() {
            return;
        }
        // One connection breaks when a member has finished, and starts its node.
        sleep(if failures > 1 { SLOW_POLL_INTERVAL } else { POLL_INTERVAL }).await;
    }
}

impl Participant {
    async fn agree(&mut self, own_addresses: &[String]) -> Result<(), Failure> {
        let (sender, mut answers) = mpsc::channel(1);
        loop {
            let peers = self.exchange.served.lock().peers.clone();
            for address in peers.keys().filter(|address| !own_addresses.contains(address)) {
                self.heard.entry(address.clone()).or_insert_with(|| {
                    tokio::spawn(poll(self.exchange.clone(), address.clone(), sender.clone()));
                    Heard::Problem("no answer yet".to_owned())
                });
            }
            let offer_of = |heard: &Heard| if let Heard::Offer(offer) = heard { Some(*offer) } else { None };
            let others: Vec<Offer> = self.heard.values().filter_map(offer_of).collect();
            assert_eq!(
                self.offer.promised, self.directory.state.promised,
                "an offer says only what is on disk"
            );
            let quorum = self.cluster().quorum.clone();
            self.offer.is_candidate = self.offer.can_lead(&quorum, &others);
            self.exchange.served.lock().offer = self.offer;
            match self.offer.next_step(&quorum, &others) {
                Step::Finish => return self.finish(&self.cluster().map, &self.cluster().catalog),
                Step::CopyFrom(member) => self.copy_from(member).await?,
                Step::Promise(ballot) => self.directory.promise(ballot)?,
                Step::Propose => self.propose().await?,
                Step::Wait => {
                    self.report(&peers);
                    let Ok(Some((address, heard))) = timeout(NEWS_INTERVAL, answers.recv()).await else {
                        continue;
                    };
                    match heard {
                        Heard::Running(cluster) => return self.finish(&cluster.0, &cluster.1),
                        Heard::Refused(reason) => {
                            let text = format!("the cluster at {address} refuses this member: {reason}");
                            return Err(Failure::damaged(text));
                        }
                        Heard::Offer(offer) if offer.contradicts(&self.offer) => {
                            self.heard.insert(address, Heard::Problem(DIVERGED.to_owned()));
                        }
                        heard => drop(self.heard.insert(address, heard)),
                    }
                    continue;
                }
            }
            self.publish();
        }
    }

    /// Returns the cluster that this member has accepted, or else its own.
    fn cluster(&self) -> &Cluster {
        self.directory.state.accepted.as_ref().map_or(&self.own, |(_, plan)| &plan.cluster)
    }

    /// Lets the others see what is on disk.
    fn publish(&mut self) {
        let accepted = self.directory.state.accepted.clone();
        self.offer.promised = self.directory.state.promised;
        self.offer.accepted = accepted.as_ref().map_or_else(Ballot::default, |(ballot, _)| *ballot);
        self.own_store.take_if(|_| accepted.is_some());
        let mut served = self.exchange.served.lock();
        served.add_peers(peers_of(self.cluster()));
        served.offer = self.offer;
        served.accepted = accepted;
    }

    async fn propose(&mut self) -> Result<(), Failure> {
        let plan = match (self.directory.state.accepted.clone(), self.own_store.take()) {
            (Some((_, plan)), _) => plan,
            (None, store) => {
                let (machine, meta) = store.expect("a member keeps its store until it accepts one");
                tracing::info!("this member has the newest data of a majority, and proposes it");
                notify::working("writing the data of etcd");
                let writer = self.directory.snapshots.create(meta).map_err(storage_failure)?;
                let write = move || write_first_snapshot(writer, &machine, &|_| {}).map_err(storage_failure);
                let mark = blocking(write).await?;
                Plan { cluster: self.own.clone(), snapshot: (mark.meta, mark.name, mark.digest) }
            }
        };
        self.directory.accept(self.offer.promised, plan)
    }

    async fn copy_from(&mut self, member: u64) -> Result<(), Failure> {
        let is_source = |heard: &Heard| matches!(heard, Heard::Offer(offer) if offer.member == member);
        let source =
            self.heard.iter().find(|(_, heard)| is_source(heard)).map(|(address, _)| address.clone());
        let address = source.expect("its offer came from an address");
        if let Err(error) = self.try_to_copy(&address).await? {
            // Its next offer starts another attempt.
            self.heard.insert(address, Heard::Problem(format!("cannot copy its data: {error}")));
        }
        Ok(())
    }

    /// The inner error is one of the other member or of the connection.
    async fn try_to_copy(&mut self, address: &str) -> Result<io::Result<()>, Failure> {
        let (ballot, plan, mut stream) = match self.exchange.copy(address).await {
            Ok(answer) if self.offer.may_accept(answer.0) => answer,
            Ok(_) => return Ok(Err(io::Error::other("it has changed"))),
            Err(error) => return Ok(Err(error)),
        };
        self.check_included(&plan.cluster.catalog)?;
        if self.directory.plan_of(&plan.cluster.map).is_none() {
            tracing::info!("copying the newest data from {address}");
            notify::working(format!("copying the newest data from {address}"));
            let mut writer = self.directory.snapshots.receive(plan.mark().meta).map_err(storage_failure)?;
            loop {
                match Reply::next(&mut stream).await {
                    Ok(Some(Reply::Chunk(chunk))) => writer.push_stored(&chunk).map_err(storage_failure)?,
                    Ok(Some(_)) => return Ok(unexpected()),
                    Ok(None) => break,
                    Err(error) => return Ok(Err(error)),
                }
            }
            writer.finish().map_err(storage_failure)?;
        }
        self.directory.accept(ballot, plan).map(Ok)
    }

    /// Checks that a cluster has all that this member knows to be committed.
    fn check_included(&self, catalog: &Catalog) -> Result<(), Failure> {
        if !self.committed.is_later_than(catalog.last_of_etcd) {
            return Ok(());
        }
        let text = format!(
            "etcd has committed entry {} here, but the other members have taken over only up to entry {}: etcd has run \
             again since. To go on with the data of etcd, stop all members, and move the directory `quorate` in the \
             data directory away on each. To go on with that of Quorate, move the data directory of this member \
             aside, and start it with --initial-cluster-state=existing",
            self.committed, catalog.last_of_etcd
        );
        Err(Failure::damaged(text))
    }

    fn finish(&self, map: &ClusterMap, catalog: &Catalog) -> Result<(), Failure> {
        self.check_included(catalog)?;
        let member = self.offer.member;
        let node =
            catalog.profiles.iter().find(|profile| profile.id == member).and_then(|profile| profile.node);
        let Some(node) = node.filter(|node| map.is_member(*node)) else {
            return Err(Failure::new(REMOVED, format!("the member {member:x} was removed from its cluster")));
        };
        self.directory.establish(map, catalog, node)?;
        tracing::info!("took over from etcd as {node} of cluster {:?}", map.cluster);
        Ok(())
    }

    /// Logs for whom this member waits.
    fn report(&mut self, peers: &Peers) {
        let waited = self.reported.1.elapsed();
        if waited < NEWS_INTERVAL {
            return;
        }
        let offers = self.heard.iter().filter(|(_, heard)| matches!(heard, Heard::Offer(_)));
        let present: Vec<&String> = offers.filter_map(|(address, _)| peers.get(address)).collect();
        let absent = self.heard.iter().filter_map(|(address, heard)| {
            let Heard::Problem(problem) = heard else { return None };
            let name = match peers.get(address).filter(|name| !name.is_empty()) {
                Some(name) if present.contains(&name) => return None,
                Some(name) => name.as_str(),
                None => "a new member",
            };
            Some(format!("{} at {} ({problem})", printable(name), printable(address)))
        });
        let absent = absent.collect::<Vec<_>>().join(", ");
        let has_candidate =
            self.heard.values().any(|it| matches!(it, Heard::Offer(offer) if offer.is_candidate));
        let has_majority = has_candidate || self.offer.is_candidate || absent.is_empty();
        let text = if has_majority {
            "waiting for the other members to write or copy the newest data".to_owned()
        } else {
            format!(
                "waiting for a majority of the members: {absent}. Quorate cannot form a cluster with etcd, so stop \
                 etcd there, and start this program with the same flags"
            )
        };
        if has_majority {
            notify::working(&text);
        } else {
            notify::waiting(&text);
        }
        if text != self.reported.0 || waited >= REMINDER_INTERVAL {
            tracing::info!("{text}");
            self.reported = (text, Instant::now());
        }
    }
}
