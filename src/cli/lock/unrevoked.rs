//! Revokes the leases that `quorate lock` could not revoke because of an outage.
//!
//! No lease expires during an outage, so an unrevoked lease would hold the lock afterwards for its whole time to live.
//! The client retries while this process runs. If the process must exit first, a background process takes over.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{LEAVE_TIMEOUT, POLL_INTERVAL};
use crate::cli::cluster::Target;
use crate::cli::output;
use crate::cli::relay::SignalRelay;
use crate::cli::text::age_text;
use crate::client::environment::{CERTIFICATES_VARIABLE, ENDPOINTS_VARIABLE};
use crate::client::{Client, LeaseId};
use crate::node::exit::Failure;

/// The longest delay of the exit while the lock is released. The background process retries for this long beyond the
/// time to live.
const PATIENCE: Duration = Duration::from_secs(60);
/// Larger exit codes say that a signal has ended the command.
const SIGNALLED: u8 = 128;

/// Waits until the lock is released, a signal arrives, or a timeout expires. Unless the command exited by itself, the
/// timeout is only as long as a responsive cluster needs.
pub(super) async fn linger(
    client: &Client,
    ttl: Duration,
    ended: &Result<u8, Failure>,
    relay: &mut SignalRelay,
) {
    let has_exited = ended.as_ref().is_ok_and(|code| *code <= SIGNALLED);
    let patience = if has_exited { ttl.min(PATIENCE) } else { LEAVE_TIMEOUT };
    let revoked = async {
        while !client.unrevoked_leases().is_empty() {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        _ = timeout(patience, revoked) => {}
        _ = relay.interruption() => {}
    }
}

/// Starts `quorate lease revoke` in the background for each unrevoked lease, and prints a warning.
pub(super) fn hand_over(client: &Client, target: &Target, ttl: Duration) {
    let patience = ttl.saturating_add(PATIENCE);
    for lease in client.unrevoked_leases() {
        let remedy = match start(lease, target, patience) {
            Ok(process) => {
                format!(
                    "process {process} tries `quorate lease revoke {lease}` for {}",
                    age_text(patience.as_millis() as u64)
                )
            }
            Err(_) => {
                format!("once it does, run `quorate lease revoke {lease}`, or wait for the lease to expire")
            }
        };
        output::warn(format_args!("cannot release the lock, because the cluster does not answer; {remedy}"));
    }
}

/// Returns the ID of the new process.
fn start(lease: LeaseId, target: &Target, timeout: Duration) -> io::Result<u32> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["lease", "revoke", &lease.to_string(), &format!("--timeout={}s", timeout.as_secs())]);
    command.env(ENDPOINTS_VARIABLE, target.endpoints.join(","));
    if let Some(certificates) = &target.certificates {
        command.env(CERTIFICATES_VARIABLE, certificates);
    }
    // A caller that reads the output of this program must not wait for the process.
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.process_group(0).spawn().map(|process| process.id())
}
