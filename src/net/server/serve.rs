//! Handles an accepted connection, from the handshake until it ends.

use std::future::pending;
use std::mem::discriminant;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::authentication::Authentication;
use super::gate::Gate;
use super::intake::Intake;
use super::router::{Announcement, Router};
use super::watermarks::WatermarkCheck;
use super::{healing, relay};
use crate::logic::access::Principal;
use crate::net::connection::Disconnect;
use crate::net::faults::LinkFaults;
use crate::net::handshake::Peer;
use crate::net::listener::NewConnection;
use crate::net::log_limiter::LogLimiter;
use crate::net::opening::{OpenError, accept_arrival};
use crate::net::outbound::{Closing, Outbound, SendError};
use crate::net::settings::NetSettings;
use crate::net::transport::Transport;

/// How long an announcement waits before the next attempt if the send queue is full.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long a client without a login stays connected after it may have turned logins on, so that it gets the answer.
const LAST_ANSWER_TIME: Duration = Duration::from_secs(10);

/// Performs the handshake, passes incoming packets through the gate and sends the responses, until the connection
/// ends. Dropping the future closes the connection. With a `transport`, a client can be relayed to another node.
///
/// # Errors
/// If the handshake fails. The error is already logged.
pub async fn serve_connection(
    accepted: NewConnection,
    router: Arc<Router>,
    settings: &NetSettings,
    log: &LogLimiter,
    transport: Option<&dyn Transport>,
) -> Result<Disconnect, OpenError> {
    let usage = Arc::new(router.context.clients.count_connection(&accepted.arrival.remote));
    let over_limit = accepted.limit_for(&usage);
    let NewConnection { arrival, permit, .. } = accepted;
    // Subscribe before the welcome is sent, so that no later change is missed.
    let mut announcements = router.announcements();
    let mut connection = accept_arrival(arrival, over_limit, &router, settings, log, transport).await?;
    if let Some(node) = connection.relayed_to.take() {
        let _second_socket = permit.another();
        usage.account(&connection.login.take().map_or(Principal::Anonymous, Principal::User));
        return Ok(Box::pin(relay::run(connection, *node, usage.host(), settings)).await);
    }
    let peer = connection.peer();
    let remote = connection.remote().to_owned();
    let login = connection.login.take();
    usage.account(&login.clone().map_or(Principal::Anonymous, Principal::User));
    if peer == Peer::Client {
        connection.intake = Some(Intake { router: router.clone(), usage: usage.clone() });
    }
    connection.load = Some(router.context.probes.sent_bytes.clone());
    let outbound = Outbound::new(settings, true);
    let mut watermarks = None;
    if let Peer::Node { node, store, .. } = peer {
        usage.mark_as_node();
        // A client has the current state from the welcome; a node needs the announcement.
        announcements.mark_changed();
        watermarks = Some(WatermarkCheck::new(&router, &outbound, node, store, connection.address.clone()));
        connection.traffic = router.traffic(node);
        // The peer is up, so dial it immediately: Raft replies to it go over this node's own link.
        router.outbound(node).inspect(Outbound::dial_now);
    }
    tracing::debug!(%peer, %remote, "connected");
    if peer == Peer::Client
        && let Some(memory) = router.context.memory.get()
    {
        outbound.charge_to(memory.responses.share());
        connection.budget = Some(memory.requests.clone());
    }
    let _closing = Closing(&outbound);
    let mut gate = Gate::new(
        router.clone(),
        peer,
        login,
        connection.authentication,
        outbound.clone(),
        settings.max_in_flight,
    )
    .counted_in(usage.clone(), connection.is_on_behalf);
    let faults = LinkFaults::default();
    let has_asked_for_change = gate.has_asked_for_change.clone();
    let receive = |mut packets| {
        if let Some(watermarks) = &mut watermarks {
            watermarks.filter(&mut packets).map_err(|error| error.to_string())?;
        }
        gate.receive(packets)
    };
    let end = tokio::select! {
        biased;
        () = lapse(&router, connection.authentication, has_asked_for_change) => Disconnect::Stopped,
        () = healing::replaced(&router, peer) => Disconnect::Stopped,
        end = connection.run(&outbound, &faults, receive) => end,
        end = announce(&router, announcements, peer, &outbound) => end,
    };
    drop(permit);
    if let Peer::Node { node, .. } = peer {
        // Find out at once whether its process has ended. All that it has sent is delivered by now.
        router.outbound(node).inspect(Outbound::dial_now);
    }
    match &end {
        Disconnect::Closed | Disconnect::Stopped | Disconnect::Goodbye(_) => {
            tracing::debug!(%peer, %remote, %end, "disconnected");
        }
        reset if reset.is_hang_up() => tracing::debug!(%peer, %remote, %end, "disconnected"),
        fault => {
            let frame = if let Disconnect::Codec(error) = fault { Some(discriminant(error)) } else { None };
            let kind = (discriminant(&peer), discriminant(fault), frame);
            if let Some(repeats) = log.admit_as(kind, &fault.to_string()) {
                let remedy = remedy(fault);
                tracing::warn!(%peer, %remote, reason = %fault, remedy, repeats, "connection closed");
            }
        }
    }
    Ok(end)
}

fn remedy(fault: &Disconnect) -> &'static str {
    match fault {
        Disconnect::Codec(_) | Disconnect::NotAllowed(_) => {
            "check the version and the user of the other side"
        }
        Disconnect::Overrun | Disconnect::WriteTimeout(_) => {
            "check the network; the other side must read faster, or send fewer requests at once"
        }
        _ => "check whether the other side runs, and the network",
    }
}

/// Returns when the connection must end, because logins were turned on.
async fn lapse(router: &Router, authentication: Authentication, has_asked_for_change: Arc<AtomicBool>) {
    let Authentication::Unproven(_) = authentication else { return pending().await };
    router.wait_until(|| authentication.has_lapsed(router).then_some(())).await;
    if has_asked_for_change.load(Ordering::Relaxed) {
        sleep(LAST_ANSWER_TIME).await;
    }
}

/// Sends cluster announcements to the other side. Never returns.
async fn announce(
    router: &Router,
    mut announcements: watch::Receiver<Announcement>,
    peer: Peer,
    outbound: &Outbound,
) -> Disconnect {
    loop {
        router.announced(&announcements).await;
        let announcement = announcements.borrow_and_update().clone();
        let mut packets = router.packets_for(&announcement, peer).into_iter();
        if packets.any(|packet| outbound.try_send(packet) == Err(SendError::Full)) {
            // There may be no further change for a long time, so the peer must get this one.
            announcements.mark_changed();
            sleep(RETRY_DELAY).await;
        }
    }
}
