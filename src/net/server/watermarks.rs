//! Blocks the packets of a peer that runs on an older copy of its data directory, or on a clone of it. Such a peer is
//! detected by its watermark, which says how far it has durably written its log.

use std::sync::Arc;

use thiserror::Error;

use super::router::Router;
use crate::logic::ids::NodeId;
use crate::logic::integrity::Alarm;
use crate::logic::watermark::{SenderState, Watermark};
use crate::messages::integrity::IntegrityMessage;
use crate::messages::wire::Packet;
use crate::net::handshake::printable;
use crate::net::outbound::Outbound;

#[derive(Debug, Error)]
#[error("{0} is still connected from another address; if two processes run as this node, stop the copy")]
pub(in crate::net) struct AlreadyConnected(NodeId);

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// No watermark has arrived yet.
    Unchecked,
    Accepted,
    /// The peer's data directory was rolled back. The connection stays open only to tell the peer so.
    WentBack,
}

/// Checks the watermarks on one accepted connection.
pub(in crate::net) struct WatermarkCheck<'a> {
    router: &'a Router,
    outbound: &'a Outbound,
    node: NodeId,
    store: u64,
    /// The address that the node has announced.
    address: String,
    state: State,
    /// The number of this connection among those accepted from the peer; 0 until it is accepted.
    number: u64,
    /// A token to which `Trust` keeps a weak reference, to tell whether this connection is still open.
    connection: Arc<()>,
}

impl<'a> WatermarkCheck<'a> {
    pub(in crate::net) fn new(
        router: &'a Router,
        outbound: &'a Outbound,
        node: NodeId,
        store: u64,
        address: String,
    ) -> Self {
        // A copy of a running node must not take over its address.
        if !router.context.trust.has_process_of(node) {
            router.set_address(node, &address);
        }
        WatermarkCheck {
            router,
            outbound,
            node,
            store,
            address,
            state: State::Unchecked,
            number: 0,
            connection: Arc::default(),
        }
    }

    /// Handles and removes the integrity messages in `packets`. Removes all packets if the peer's data was rolled back.
    pub(in crate::net) fn filter(&mut self, packets: &mut Vec<Packet>) -> Result<(), AlreadyConnected> {
        for packet in packets.extract_if(.., |packet| matches!(packet, Packet::Integrity(_))) {
            let Packet::Integrity(message) = packet else { unreachable!("only these are extracted") };
            match *message {
                IntegrityMessage::Watermark(mark) => self.check(mark)?,
                IntegrityMessage::Log { shard, summary } if self.state == State::Accepted => {
                    self.router.context.trust.receive_log(
                        self.node,
                        self.number,
                        shard,
                        summary.map(|summary| *summary),
                    );
                }
                IntegrityMessage::Probe { sent_us, report } if self.state == State::Accepted => {
                    // A lost sample does no harm.
                    let _ = self.outbound.try_send(IntegrityMessage::Echo(sent_us));
                    self.router.context.probes.with(|nodes, now| nodes.receive(self.node, report, now));
                }
                message if self.state == State::Accepted => self.router.deliver_integrity(self.node, message),
                _ => {}
            }
        }
        if self.state == State::WentBack {
            packets.clear();
        }
        Ok(())
    }

    fn check(&mut self, mark: Watermark) -> Result<(), AlreadyConnected> {
        let node = self.node;
        match self.router.context.trust.check_watermark(
            node,
            self.store,
            &self.address,
            mark,
            &self.connection,
        ) {
            SenderState::Twin => return Err(AlreadyConnected(node)),
            SenderState::WentBack => {
                self.state = State::WentBack;
                let answer = match self.router.map() {
                    Some(map) => IntegrityMessage::Outdated { placement: map.newest_placement() },
                    None => IntegrityMessage::WentBack,
                };
                // If this answer is lost, the peer's next watermark is answered again.
                let _ = self.outbound.try_send(answer);
            }
            SenderState::HasTwin(address) => {
                let text = format!(
                    "a second process has run as {node} at {}, on a copy of its data directory, and was refused. \
                     Stop that process, then run `quorate alarm clear`",
                    printable(&address)
                );
                self.router.context.trust.raise_alarm(Alarm::ClonedNode, text);
            }
            SenderState::Current => {}
        }
        if self.state == State::Unchecked {
            self.state = State::Accepted;
            self.number = self.router.context.trust.expect_logs(node);
            self.router.set_address(node, &self.address);
            let _ = self.outbound.try_send(IntegrityMessage::Accepted);
        }
        Ok(())
    }
}

impl Drop for WatermarkCheck<'_> {
    fn drop(&mut self) {
        self.router.context.trust.note_disconnect(self.node, self.number);
    }
}
