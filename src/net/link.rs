//! The dialling side of a node pair: keeps a connection to a peer open, and redials when it breaks.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::connection::{Connection, Disconnect, is_hang_up};
use super::faults::LinkFaults;
use super::handshake::Peer;
use super::log_limiter::LogLimiter;
use super::opening::{OpenError, dial};
use super::outbound::Outbound;
use super::server::healing;
use super::server::router::Router;
use super::settings::NetSettings;
use super::transport::Transport;
use crate::logic::ids::NodeId;
use crate::messages::integrity::IntegrityMessage;
use crate::messages::wire::{Hello, Packet};
use crate::net::backoff;

/// An event that a link reports to its owner.
#[derive(Debug)]
pub enum LinkEvent {
    /// The peer is connected. Raft messages queued before this event were dropped.
    Up {
        /// The ID of the peer's data directory.
        store: u64,
    },
    /// The connection ended; the link redials.
    Down {
        /// Why.
        reason: Disconnect,
    },
    /// The peer could not be reached, or one side refused the connection; the link retries.
    Failed {
        /// Why.
        reason: OpenError,
    },
    /// Packets from the peer, in order. These are cluster updates: the peer sends everything else over its own link.
    Packets(Vec<Packet>),
}

/// Failures to connect are not logged for this duration after the start, because nodes that start together do not reach
/// each other immediately.
const STARTUP_GRACE: Duration = Duration::from_secs(3);

/// A peer that has closed its connection is not reported as unreachable for this duration. The peer may be restarting,
/// or the whole cluster may be stopping, and this node may need a few seconds more to drain its etcd ports.
const HANG_UP_GRACE: Duration = Duration::from_secs(5);

/// After this many failed attempts to reach a peer that has left the cluster, it is dialled only when it has connected
/// to this node.
const REMOVED_PEER_ATTEMPTS: u32 = 3;

/// In a recovered cluster, removed peers are dialled for this time after the start. They may be running as a second
/// cluster, and both sides must raise an alarm as soon as they can reach each other.
const RECOVERY_SEARCH: Duration = Duration::from_secs(24 * 60 * 60);
/// The pause between these attempts.
const REMOVED_PEER_PAUSE: Duration = Duration::from_secs(30);

/// After a connection has ended, this many attempts that are reset are repeated without the usual pause. The kernel
/// closes the sockets of a process one by one, so its listener may still take a connection and then reset it.
const QUICK_RETRIES: u32 = 3;
const QUICK_RETRY_PAUSE: Duration = Duration::from_millis(1);

/// After this many attempts in a row that a peer has prompted, a link pauses before the next. With wrong names, each
/// attempt reaches a third node and prompts another one there, without end.
const PROMPT_RETRIES: u32 = 4;

/// The number of refusals after the end of a connection that raise an alarm. One is not enough: the last messages of
/// the peer come over another connection, and may arrive after it.
const ALARMS: u32 = 8;

/// Concludes from the events of a link that the process of the peer has ended: the connection broke, and a new one is
/// refused. A firewall or a proxy can cause the same.
#[derive(Debug, Default)]
pub(crate) struct ExitDetector {
    alarms_left: u32,
}

impl ExitDetector {
    /// Returns whether the event raises an alarm.
    pub fn is_alarm(&mut self, event: &LinkEvent) -> bool {
        match event {
            LinkEvent::Down { .. } => self.alarms_left = ALARMS,
            LinkEvent::Failed { reason: OpenError::Unreachable(error) }
                if error.kind() == ErrorKind::ConnectionRefused && self.alarms_left > 0 =>
            {
                self.alarms_left -= 1;
                return true;
            }
            _ => {}
        }
        false
    }
}

/// A link to a peer node. Each node has a link to every other node, and sends its Raft messages over it. The peer's
/// messages arrive over the peer's link.
pub struct Link {
    /// The peer.
    pub to: NodeId,
    /// Holds the possible addresses of the peer, and checks its identity.
    pub router: Arc<Router>,
    /// The first frame that this node sends.
    pub hello: Hello,
    /// The transport.
    pub transport: Arc<dyn Transport>,
    /// Limits and timeouts.
    pub settings: NetSettings,
    /// The send queue. It outlives connections, and may be passed on to the next link after a restart.
    pub outbound: Outbound,
    /// Injected faults.
    pub faults: Arc<LinkFaults>,
    /// The seed for the jitter of the backoff.
    pub seed: u64,
}

impl Link {
    /// Keeps the peer connected until the queue is closed or the future is dropped. `on` is called on the current
    /// thread and must not block.
    pub async fn run(self, on: impl FnMut(LinkEvent)) {
        tokio::select! {
            biased;
            () = self.keep_connected(on) => {}
            () = self.router.expire_recovery_alarms() => {}
        }
    }

    async fn keep_connected(&self, mut on: impl FnMut(LinkEvent)) {
        let log = LogLimiter::default();
        let started = Instant::now();
        let mut backoff = Backoff::new(self.settings.retry_first, self.settings.retry_cap, self.seed);
        let mut attempts_left = REMOVED_PEER_ATTEMPTS;
        let mut quick_retries = 0;
        let mut prompted = 0;
        let mut grace_ends = started;
        while !self.outbound.is_closed() {
            let mut is_quick = false;
            let mut address = self.router.next_address(self.to);
            if self.has_left() && address == self.router.address(self.router.me().node) {
                // This node has replaced the peer at its address, and would connect to itself.
                address.clear();
            }
            let dialled = self.connect(&address).await;
            self.router.note_dialled(self.to, &address);
            match dialled {
                Ok(mut connection) => {
                    connection.traffic = self.router.traffic(self.to);
                    connection.load = Some(self.router.context.probes.sent_bytes.clone());
                    connection.is_shared = self.router.me().shards > 1;
                    let since = Instant::now();
                    let Peer::Node { store, .. } = connection.peer() else {
                        unreachable!("only nodes send a welcome");
                    };
                    let reason = {
                        self.router.context.trust.open_link(self.to, &self.outbound);
                        let _connected = Connected(self);
                        tracing::info!(peer = %self.to, %address, "link up");
                        on(LinkEvent::Up { store });
                        let sink = |packets| {
                            let others = self.deliver_responses(packets);
                            if !others.is_empty() {
                                on(LinkEvent::Packets(others));
                            }
                            Ok(())
                        };
                        let peer = connection.peer();
                        tokio::select! {
                            biased;
                            () = healing::replaced(&self.router, peer) => Disconnect::Stopped,
                            end = connection.run(&self.outbound, &self.faults, sink) => end,
                        }
                    };
                    if reason.is_hang_up() {
                        grace_ends = Instant::now() + HANG_UP_GRACE;
                        tracing::info!(peer = %self.to, %address, %reason, "link down");
                    } else {
                        tracing::warn!(peer = %self.to, %address, %reason, "link down");
                    }
                    on(LinkEvent::Down { reason });
                    quick_retries = QUICK_RETRIES;
                    // A connection that breaks quickly counts as a failed attempt.
                    if since.elapsed() >= self.settings.retry_cap {
                        backoff.reset();
                        prompted = 0;
                    }
                }
                Err(reason) => {
                    if !self.has_left()
                        && started.elapsed() >= STARTUP_GRACE
                        && (reason.is_answer() || Instant::now() >= grace_ends)
                        && let Some(repeats) = log.admit_as(reason.kind(), &reason.to_string())
                    {
                        tracing::warn!(peer = %self.to, %address, %reason, repeats, "cannot connect to peer");
                    }
                    is_quick = quick_retries > 0 && is_reset(&reason);
                    quick_retries = quick_retries.saturating_sub(1);
                    on(LinkEvent::Failed { reason });
                    // A removed peer that is still connected needs this link to learn that its replicas can go.
                    let is_expected = self.router.context.trust.has_process_of(self.to)
                        || self.router.catalog().vacancies.lost.contains(&self.to);
                    if self.has_left() && !is_expected {
                        attempts_left = attempts_left.saturating_sub(1);
                    }
                }
            }
            let pause = async {
                sleep(if is_quick { QUICK_RETRY_PAUSE } else { backoff.next() }).await;
                while attempts_left == 0 && self.has_left() && !self.outbound.is_closed() {
                    sleep(REMOVED_PEER_PAUSE).await;
                    let is_recovered = self.router.map().is_some_and(|map| map.recovery != 0);
                    if is_recovered && started.elapsed() < RECOVERY_SEARCH {
                        break;
                    }
                }
            };
            tokio::select! {
                biased;
                () = self.outbound.dial_requested() => {
                    attempts_left = REMOVED_PEER_ATTEMPTS;
                    prompted = (prompted + 1).min(PROMPT_RETRIES + 1);
                }
                () = pause => prompted = 0,
            }
            if prompted > PROMPT_RETRIES {
                sleep(self.settings.retry_first).await;
            }
        }
    }

    async fn connect(&self, address: &str) -> Result<Connection, OpenError> {
        let expected = Some((self.to, &*self.router));
        let (connection, _) =
            dial(&*self.transport, address, &self.current_hello(), expected, &self.settings).await?;
        Ok(connection)
    }

    /// If the map decides the address of this node, that may have changed since the node started.
    fn current_hello(&self) -> Hello {
        let me = self.router.me().node;
        let mut hello = self.hello.clone();
        if self.router.catalog().fixes_address(me) {
            hello.address = self.router.announced_address();
        }
        hello
    }

    /// Passes responses to the router, and returns the packets that it did not take.
    fn deliver_responses(&self, packets: Vec<Packet>) -> Vec<Packet> {
        let deliver = |packet| match packet {
            Packet::Response(response) => self.router.deliver_response(response).map(Packet::Response),
            Packet::Integrity(message) => {
                match *message {
                    IntegrityMessage::Echo(sent_us) => {
                        self.router.context.probes.receive_echo(self.to, sent_us)
                    }
                    message => self.router.context.trust.receive_report(self.to, &message),
                }
                None
            }
            other => Some(other),
        };
        packets.into_iter().filter_map(deliver).collect()
    }

    /// Returns whether the peer has left the cluster, or is not listed in the map at all.
    fn has_left(&self) -> bool {
        self.router.map().is_some_and(|map| !map.is_member(self.to))
    }
}

/// Returns whether an attempt reached a listener, which then dropped it.
fn is_reset(error: &OpenError) -> bool {
    matches!(error, OpenError::Unreachable(error) | OpenError::Broken(error)
        if is_hang_up(error))
}

/// Marks the queue as disconnected on drop, which also happens when the link's future is dropped.
struct Connected<'a>(&'a Link);

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        self.0.router.context.trust.close_link(self.0.to, &self.0.outbound);
    }
}

/// Exponential backoff with full jitter: each pause is random, up to a bound that doubles until it reaches a cap.
#[derive(Debug)]
pub struct Backoff {
    first: Duration,
    cap: Duration,
    /// The number of pauses since the last success.
    pauses: u32,
    random: fastrand::Rng,
}

impl Backoff {
    /// Creates a backoff whose first pause is at most `first`, and whose later pauses are at most `cap`.
    pub fn new(first: Duration, cap: Duration, seed: u64) -> Self {
        Backoff { first, cap, pauses: 0, random: fastrand::Rng::with_seed(seed) }
    }

    /// Returns the next pause, at least a millisecond.
    #[expect(clippy::should_implement_trait, reason = "not an iterator")]
    pub fn next(&mut self) -> Duration {
        let pause = backoff::pause(self.first, self.cap, self.pauses, &mut self.random);
        self.pauses = self.pauses.saturating_add(1);
        // A link whose attempts fail immediately must not keep the thread busy.
        pause.max(Duration::from_millis(1))
    }

    /// Resets the bound after a success.
    pub fn reset(&mut self) {
        self.pauses = 0;
    }
}
