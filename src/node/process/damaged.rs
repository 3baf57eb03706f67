//! A node that cannot trust its data: it listens at its address until the cluster has agreed to heal it.
//!
//! It changes no file, and takes no part in Raft. `net::server::healing` is the other side.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::future::ready;
use std::io;
use std::pin::pin;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, select_all, unfold};
use futures_util::{Stream, StreamExt};
use tokio::time::{Instant, interval, sleep, timeout};

use crate::logic::cluster::{Catalog, ClusterMap, Distrust, HealError, HealRequest};
use crate::logic::features::OLDEST;
use crate::logic::ids::NodeId;
use crate::messages::integrity::IntegrityMessage;
use crate::messages::wire::{Hello, Packet};
use crate::net::absence::WAITS_TO_HEAL;
use crate::net::exchange::{MAX_REPLY, REQUEST_TIMEOUT, receive, send, unexpected, within};
use crate::net::handshake::{MAX_HELLO, client_hello};
use crate::net::transport::{Acceptor, Incoming, Security, Transport};
use crate::node::config::Config;
use crate::node::exit::Failure;
use crate::node::platform::environment::NodeFiles;
use crate::node::platform::identity::Owner;

/// How long a node waits for a call if it knows of no majority that could heal it. Links dial once a second.
const SHORT_WAIT: Duration = Duration::from_secs(3);
/// How often the log says what the node waits for.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// How long a node looks for a recovered cluster. The dialling node waits meanwhile.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(800);
const MAX_CONNECTIONS: usize = 256;

/// The contents of the new data directory.
pub(crate) struct Healed {
    pub node: NodeId,
    pub store: u64,
    pub map: ClusterMap,
    pub catalog: Catalog,
    /// The distrust of the old directory. The cluster may have found that it has diverged.
    pub distrust: Distrust,
}

/// Why a node does not heal.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotHealed {
    #[error(transparent)]
    Refused(#[from] HealError),
    #[error("it does not know its address; pass it with --address")]
    NoAddress,
    #[error("it cannot listen on {0}: {1}")]
    CannotListen(String, io::Error),
}

pub(crate) struct DamagedNode {
    pub request: HealRequest,
    /// The map in the old directory, if it is readable.
    pub map: Option<ClusterMap>,
    /// Whether the directory has no map at all.
    pub is_empty: bool,
    /// Whether the cluster is known to be large enough to heal a node.
    expects_majority: Cell<bool>,
}

impl DamagedNode {
    /// Collects what a node that has ended with `failure` still knows. `founder` is its ID in the configuration.
    pub(crate) fn new(
        config: &Config,
        founder: Option<NodeId>,
        owner: Option<Owner>,
        files: &dyn NodeFiles,
        failure: &Failure,
        new_store: u64,
        unix_ms: u64,
    ) -> DamagedNode {
        let map = files.read_map();
        let is_empty = matches!(map, Ok(None));
        let map = map.ok().flatten();
        // Without a map, the identity may have been written just now, and say nothing about the lost directory.
        let established = if is_empty { None } else { owner.as_ref() };
        let cluster = owner.as_ref().map(|owner| &owner.cluster).or(map.as_ref().map(|map| &map.cluster));
        let found = Distrust { cause: failure.message.clone(), ..Distrust::default() };
        let request = HealRequest {
            cluster: cluster.or(founder.map(|_| &config.cluster.id)).cloned(),
            node: founder.or(established.map(|owner| owner.node)),
            name: config.member.name.clone(),
            old_store: established.map(|owner| owner.store),
            recovery: map.as_ref().map_or(0, |map| map.recovery),
            map_number: map.as_ref().map_or(0, |map| map.number),
            new_store,
            level: config.internal.level,
            distrust: Distrust { outdated: BTreeSet::new(), ..files.read_distrust().unwrap_or(found) },
            unix_ms,
            max_per_day: config.healing.max_per_day,
        };
        let expects_majority = match &map {
            Some(map) => map.members().count() > 2,
            None => {
                config.cluster.nodes.len().max(config.member.founders.len()) > 2
                    || !config.cluster.join.is_empty()
            }
        };
        DamagedNode { request, map, is_empty, expects_majority: Cell::new(expects_majority) }
    }

    /// Returns the addresses at which the node listens for other nodes.
    pub(crate) fn addresses(&self, config: &Config) -> Vec<String> {
        let id = self.request.node.unwrap_or(NodeId(0));
        let configured = config.cluster_node(id).map_or(&config.node.address, |node| &node.address);
        let recorded = self.map.as_ref().and_then(|map| map.nodes.get(&id)).map(|member| &member.address);
        let own = if configured.is_empty() { recorded } else { Some(configured) };
        config.listen_address(id).or(own.cloned()).into_iter().chain(config.further_addresses(id)).collect()
    }

    /// Waits until the cluster has committed the new directory.
    pub(crate) async fn wait(&self, config: &Config, transport: &dyn Transport) -> Result<Healed, NotHealed> {
        // A node that was running when it lost its trust has met another node, even if its map lists none.
        let is_alone = self.map.as_ref().is_some_and(|map| map.members().count() == 1);
        if is_alone && self.request.distrust.lineages.is_empty() {
            return Err(HealError::TooFewReplicas.into());
        }
        if self.map.as_ref().is_some_and(|map| self.request.level < map.level) {
            return Err(HealError::Level.into());
        }
        let calls = self.listen(config, transport).await?;
        let calls = calls.map(|incoming| within(REQUEST_TIMEOUT, self.answer(incoming, config, transport)));
        let mut answers = pin!(calls.buffer_unordered(MAX_CONNECTIONS));
        let mut short_wait = pin!(sleep(SHORT_WAIT));
        let mut reports = interval(REPORT_INTERVAL);
        reports.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        loop {
            tokio::select! {
                biased;
                _ = reports.tick() => tracing::warn!("this node {}", self.note()),
                () = &mut short_wait, if !self.expects_majority.get() => {
                    if self.expects_majority.get() {
                        continue;
                    }
                    return Err(HealError::NoMajority.into());
                }
                Some(answer) = answers.next() => match answer {
                    Ok(Ok(healed)) => return Ok(healed),
                    // Another cluster must not end the wait of a node that has data.
                    Ok(Err(HealError::Stranger)) if !self.is_empty => {}
                    // It would found a second cluster.
                    Ok(Err(HealError::NoMajority)) if self.is_empty && founds_alone(config) => {
                        short_wait.as_mut().reset(Instant::now() + SHORT_WAIT);
                    }
                    Ok(Err(HealError::NoMajority)) | Err(_) => {}
                    Ok(Err(error)) => return Err(error.into()),
                },
            }
        }
    }

    /// Whether the recovered cluster of a dialling node runs at an address in the configuration.
    async fn finds_recovery(&self, caller: &Hello, config: &Config, transport: &dyn Transport) -> bool {
        // With the ID of a data directory, a client needs no login for the welcome.
        let hello = Packet::Hello(Hello { store: caller.store, ..client_hello(&config.cluster.id) });
        let recovery_at = async |address: &str| {
            let mut stream = transport.dial(address).await?;
            send(&mut stream, &hello).await?;
            let Packet::Welcome(welcome) = receive(&mut stream, MAX_REPLY).await? else {
                return unexpected();
            };
            Ok(welcome.recovery)
        };
        let others = config.cluster.nodes.iter().filter(|node| Some(node.id) != self.request.node);
        let found: FuturesUnordered<_> =
            others.map(|node| within(SEARCH_TIMEOUT, recovery_at(&node.address))).collect();
        found.any(|recovery| ready(recovery.ok() == Some(caller.recovery))).await
    }

    /// Listens for a short time, and returns whether a cluster has dialled one of its members at this address.
    pub(super) async fn is_expected(&self, config: &Config, transport: &dyn Transport) -> bool {
        let Ok(calls) = self.listen(config, transport).await else { return false };
        let is_for_member = async |incoming: Incoming| {
            let Ok(mut stream) = incoming.stream.await else { return false };
            let Ok(Packet::Hello(hello)) = receive(&mut stream, MAX_HELLO as u32).await else { return false };
            hello.node.is_some() && hello.peer_store != 0 && stream.security != Security::Client
        };
        let found = calls.map(is_for_member).buffer_unordered(MAX_CONNECTIONS).any(ready);
        timeout(SHORT_WAIT, found).await == Ok(true)
    }

    async fn listen(
        &self,
        config: &Config,
        transport: &dyn Transport,
    ) -> Result<impl Stream<Item = Incoming>, NotHealed> {
        let mut listeners = Vec::new();
        for address in self.addresses(config) {
            let bound = transport.bind(&address).await;
            listeners
                .push(Box::pin(connections(bound.map_err(|error| NotHealed::CannotListen(address, error))?)));
        }
        if listeners.is_empty() {
            return Err(NotHealed::NoAddress);
        }
        Ok(select_all(listeners))
    }

    fn note(&self) -> String {
        format!(
            "waits for a working majority of the other replicas to reach it at its address in the cluster, and \
             then heals by itself. Act on the cause only if that cannot happen: {}",
            self.request.distrust.cause
        )
    }

    /// Asks the node that has dialled to heal this one. Clients learn what it waits for.
    async fn answer(
        &self,
        incoming: Incoming,
        config: &Config,
        transport: &dyn Transport,
    ) -> io::Result<Result<Healed, HealError>> {
        let mut stream = incoming.stream.await?;
        let Packet::Hello(hello) = receive(&mut stream, MAX_HELLO as u32).await? else { return unexpected() };
        if hello.node.is_none() || stream.security == Security::Client {
            // The cause has paths, and the client is not authenticated.
            let reason = WAITS_TO_HEAL.to_owned();
            send(&mut stream, &Packet::Goodbye { reason, fatal: false }).await?;
            return unexpected();
        }
        if hello.level < OLDEST {
            return Ok(Err(HealError::Stranger));
        }
        if hello.node.zip(self.map.as_ref()).is_some_and(|(node, map)| !map.nodes.contains_key(&node)) {
            // The cluster has grown since this directory was copied.
            self.expects_majority.set(true);
        }
        let mut request = self.request.clone();
        if self.is_empty && hello.recovery != 0 && self.finds_recovery(&hello, config, transport).await {
            request.recovery = hello.recovery;
        }
        send(&mut stream, &Packet::from(IntegrityMessage::Heal(request))).await?;
        let Packet::Integrity(message) = receive(&mut stream, MAX_REPLY).await? else { return unexpected() };
        match *message {
            IntegrityMessage::NotHealed(error) => Ok(Err(error)),
            IntegrityMessage::Configuration { map, catalog } => {
                let store = self.request.new_store;
                match map.node_of(store) {
                    // Without its heal in the catalog, the node would start as an empty voter.
                    Some(node) if catalog.heals.contains_key(&node) => {
                        let mut distrust = self.request.distrust.clone();
                        distrust.has_diverged |=
                            catalog.diverged.get(&node) == Some(&catalog.heals[&node].cause);
                        Ok(Ok(Healed { node, store, map: *map, catalog: *catalog, distrust }))
                    }
                    _ => unexpected(),
                }
            }
            _ => unexpected(),
        }
    }
}

/// Whether a node without data would create a cluster without asking another node.
pub(super) fn founds_alone(config: &Config) -> bool {
    config.cluster.nodes.len().max(config.member.founders.len()) == 1 && config.cluster.join.is_empty()
}

pub(super) fn connections(acceptor: Box<dyn Acceptor>) -> impl Stream<Item = Incoming> {
    unfold(acceptor, async |mut acceptor| {
        loop {
            match acceptor.accept().await {
                Ok(incoming) => return Some((incoming, acceptor)),
                Err(_) => sleep(Duration::from_millis(50)).await,
            }
        }
    })
}
