//! Connections through another node, to a node that a call needs and that cannot be reached at its own address.
//!
//! A relayed connection is an endpoint of its own, which exists only while it is being opened or is open. The address
//! of the node is still dialled meanwhile. Once that works, the relayed connection takes no further requests, and is
//! closed after its last response.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Endpoint, EndpointId, Endpoints, Link};
use crate::logic::features::RELAYS;
use crate::logic::ids::NodeId;

/// For this long, a node that is being dialled for the first time does not count as unreachable.
const DIRECT_HEAD_START: Duration = Duration::from_millis(250);
/// The number of relays that are tried in a row, and the time from one such round to the next. Usually the node is
/// down, and each attempt costs its relay a handshake.
const RELAYS_PER_ROUND: usize = 3;
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// The last attempts to reach a node through others.
#[derive(Debug)]
pub(super) struct Round {
    began: Duration,
    tried: BTreeSet<EndpointId>,
}

/// A connection to open through a relay.
#[derive(Debug)]
pub(crate) struct RelayedDial {
    pub endpoint: EndpointId,
    /// The address of the relay.
    pub via: String,
    /// The address of the node, as the cluster lists it.
    pub to: String,
}

/// The state of the search for a way to a node.
pub(in crate::actors::clerk::core) enum Search {
    Dial(RelayedDial),
    InProgress,
    /// Nothing can be tried before this time.
    PausedUntil(Duration),
    /// The node is connected, or has no known address.
    Needless,
}

impl Endpoints {
    /// Takes the next step towards a relayed connection to a node.
    pub(in crate::actors::clerk::core) fn search(
        &mut self,
        node: NodeId,
        now: Duration,
        rng: &mut fastrand::Rng,
    ) -> Search {
        let direct = self.table.values().find(|e| e.owner == Some(node));
        let Some(direct) = direct.filter(|_| self.of_node(node).is_none()) else { return Search::Needless };
        if self.table.values().any(|e| e.is_relayed && e.node == Some(node) && e.link == Link::Dialling) {
            return Search::InProgress;
        }
        if direct.failure.is_none() || direct.was_up {
            let began = if let Link::Down { dial_at } = direct.link { dial_at } else { direct.dialled_at };
            if now < began + DIRECT_HEAD_START {
                return Search::PausedUntil(began + DIRECT_HEAD_START);
            }
        }
        let to = direct.address.clone();
        self.rounds.retain(|_, round| now < round.began + ROUND_INTERVAL);
        let round = self.rounds.entry(node).or_insert(Round { began: now, tried: BTreeSet::new() });
        let can_relay = |(id, e): &(&EndpointId, &Endpoint)| {
            e.link == Link::Up && !e.is_relayed && e.level >= RELAYS && !round.tried.contains(id)
        };
        let relay = rng.choice(Vec::from_iter(self.table.iter().filter(can_relay)));
        let Some((relay, via)) = relay.filter(|_| round.tried.len() < RELAYS_PER_ROUND) else {
            return Search::PausedUntil(round.began + ROUND_INTERVAL);
        };
        round.tried.insert(*relay);
        let dial = RelayedDial { endpoint: EndpointId(self.next_id), via: via.address.clone(), to };
        self.next_id += 1;
        let relayed =
            Endpoint { is_relayed: true, node: Some(node), link: Link::Dialling, ..Endpoint::default() };
        self.table.insert(dial.endpoint, relayed);
        Search::Dial(dial)
    }

    /// Stops using the relayed connection to a node, because `direct` has reached that node. Returns it.
    pub(in crate::actors::clerk::core) fn retire_relay(
        &mut self,
        node: NodeId,
        direct: EndpointId,
    ) -> Option<EndpointId> {
        let id = self.of_node(node).filter(|_| self.table.get(&direct).is_some_and(|e| !e.is_relayed))?;
        self.table.get_mut(&id).filter(|e| e.is_relayed)?.link = Link::Retired;
        Some(id)
    }

    /// Drops the retired connections that owe no response, and returns them.
    pub(in crate::actors::clerk::core) fn drop_retired(&mut self) -> impl Iterator<Item = EndpointId> {
        self.table.extract_if(.., |_, e| e.link == Link::Retired && e.in_flight == 0).map(|(id, _)| id)
    }

    /// Says where and why a node cannot be reached; `None` if it is connected, or has no known address.
    pub(in crate::actors::clerk::core) fn describe_unreachable(&self, node: NodeId) -> Option<String> {
        let direct = self.table.values().find(|e| e.owner == Some(node) && self.of_node(node).is_none())?;
        let failure = direct.failure.as_deref().unwrap_or("no answer yet");
        Some(format!("{node} cannot be reached at {}: {failure}", direct.address))
    }
}
