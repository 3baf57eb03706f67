//! Connections through another node, to a node that a call needs and that cannot be reached at its own address.
//!
//! A relayed connection is an endpoint of its own, which exists only while it is being opened or is open. The address
//! of the node is still dialled meanwhile. Once that works, the relayed connection takes no further requests, and is
//! closed after its last response.
//!
//! A direct connection that loses all packets stays open until its idle timeout. The connection has *stalled* if even a
//! cheap test request gets no answer. A stall alone changes nothing, because the node may only be slow. But if a full
//! handshake through a relay completes before the answer arrives, the relayed connection takes over, and the stalled
//! one is closed after its last response.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Endpoint, EndpointId, Endpoints, Link};
use crate::logic::ids::NodeId;

/// For this long, a node that is being dialled for the first time does not count as unreachable.
const DIRECT_HEAD_START: Duration = Duration::from_millis(250);
/// The number of relays that are tried in a row, and the time from one such round to the next. Usually the node is
/// down, and each attempt costs its relay a handshake.
const RELAYS_PER_ROUND: usize = 3;
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// A connection is tested after this much silence, and has stalled if the test gets no answer for the same time. Both
/// steps together are shorter than the default attempt timeout.
const STALL_STEP: Duration = Duration::from_millis(400);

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
        let is_missing = self.of_node(node).is_none_or(|id| self.has_stalled(id, now));
        let Some(direct) = direct.filter(|_| is_missing) else { return Search::Needless };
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
            let is_other = e.link == Link::Up && e.node != Some(node);
            is_other && !e.is_relayed && !round.tried.contains(id)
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

    /// Returns whether a liveness test of the connection is due, and if so records its start. `since` is the time since
    /// which a response has been expected, but none has arrived.
    pub(in crate::actors::clerk::core) fn begin_test(
        &mut self,
        id: EndpointId,
        since: Duration,
        now: Duration,
    ) -> bool {
        let Some(e) = self.table.get_mut(&id).filter(|e| !e.is_relayed) else {
            return false;
        };
        let is_due =
            e.tested_at.is_none() && now >= since.max(e.transferred_at.unwrap_or_default()) + STALL_STEP;
        if is_due {
            e.tested_at = Some(now);
        }
        is_due
    }

    fn has_stalled(&self, id: EndpointId, now: Duration) -> bool {
        self.table[&id].tested_at.is_some_and(|at| now >= at + STALL_STEP)
    }

    /// Retires the stalled connection to `node`, because `relayed` has reached that node. Returns the retired endpoint.
    /// A new endpoint takes over its address, and dials it again.
    pub(in crate::actors::clerk::core) fn retire_stalled(
        &mut self,
        node: NodeId,
        relayed: EndpointId,
        now: Duration,
    ) -> Option<EndpointId> {
        self.table.get(&relayed).filter(|e| e.is_relayed)?;
        let id = self.of_node(node).filter(|id| self.has_stalled(*id, now))?;
        let stalled = self.table.get_mut(&id)?;
        let retired = Endpoint {
            is_relayed: true,
            link: Link::Retired,
            node: stalled.node,
            level: stalled.level,
            in_flight: stalled.in_flight,
            ..Endpoint::default()
        };
        let Endpoint { address, configured, owner, node, store, level, .. } =
            std::mem::replace(stalled, retired);
        let failure = Some("the connection has stalled".to_owned());
        let again = EndpointId(self.next_id);
        self.next_id += 1;
        self.table.insert(
            again,
            Endpoint { address, configured, owner, node, store, level, failure, ..Endpoint::default() },
        );
        self.drop_twins(again);
        Some(id)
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
