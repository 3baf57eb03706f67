//! The leases that an outage has kept `quorate lock` from revoking.
//!
//! The client keeps trying while this process runs. No lease expires during an outage, so a lease that is left can hold
//! the lock afterwards, for its whole time to live.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::POLL_INTERVAL;
use crate::cli::output;
use crate::cli::relay::Relay;
use crate::cli::text::age_text;
use crate::client::Client;
use crate::node::exit::Failure;

/// The longest time for which a release delays the exit.
const PATIENCE: Duration = Duration::from_secs(60);
/// Larger exit codes say that a signal has ended the command.
const SIGNALLED: u8 = 128;

/// Waits for the release of the lock after its command has `ended` by itself, until a signal arrives.
pub(super) async fn linger(client: &Client, ttl: Duration, ended: &Result<u8, Failure>, relay: &mut Relay) {
    if !ended.as_ref().is_ok_and(|code| *code <= SIGNALLED) {
        return;
    }
    let revoked = async {
        while !client.unrevoked_leases().is_empty() {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        _ = timeout(ttl.min(PATIENCE), revoked) => {}
        _ = relay.interruption() => {}
    }
}

/// Names the leases that are left, and the remedy.
pub(super) fn report(client: &Client, ttl: Duration) {
    for lease in client.unrevoked_leases() {
        output::warn(format_args!(
            "cannot release the lock, because the cluster does not answer; once it does, the lock may stay held for \
             up to {}, or until `quorate lease revoke {lease}`",
            age_text((ttl.as_millis() as u64).max(1000))
        ));
    }
}
