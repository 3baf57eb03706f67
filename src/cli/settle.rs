//! settle: finds out whether a change has taken effect, after exit code 4.

use std::sync::OnceLock;

use serde_json::json;

use super::cluster::ClusterArgs;
use super::output;
use crate::client::{Client, OpResult, Receipt, Settlement};
use crate::node::exit::{self, Failure};

/// The receipts of the changes whose outcome the running command has left unknown, for its error in JSON.
pub(super) static RECEIPTS: OnceLock<Vec<String>> = OnceLock::new();

/// Find out for certain whether a change took effect, after exit code 4.
///
/// The error of the change names its receipt. If the change has not taken effect yet, this command prevents it. The
/// exit code is 0 if it took effect, and 1 if it did not or its conditions did not hold. With 4, the outcome is still
/// unknown, and the message says what to do.
///
/// A receipt expires after a minute (limits.session_ttl_ms). The time in which its shard has no majority does not
/// count. After that, this command still makes sure that the change cannot come later, so that a read is conclusive.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate settle 1:42/1
  quorate settle 1:42/1 --timeout 1h     wait until the shard is back")]
pub(super) struct Args {
    /// The receipt from the error of the change
    receipt: Receipt,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let settlement = self.cluster.run(async |client| {
            // Codes 1 and 3 would tell a script that the change has had no effect.
            client.settle(self.receipt).await.map_err(|error| {
                Failure::new(
                    exit::MAYBE,
                    format!("the outcome is still unknown; repeat this command ({error})"),
                )
            })
        })?;
        let (code, outcome, text) = match &settlement {
            Settlement::Executed(reply) if matches!(reply.result, OpResult::Txn { succeeded: false, .. }) => {
                (exit::REFUSED, "executed", "the transaction was executed, and its conditions did not hold")
            }
            Settlement::Executed(_) => (exit::OK, "executed", "the change took effect"),
            Settlement::NoEffect => {
                (exit::REFUSED, "no_effect", "the change did not take effect, and never will")
            }
            Settlement::Forgotten => (
                exit::MAYBE,
                "forgotten",
                "the cluster no longer has the reply, but the change cannot come later; read the keys to find out",
            ),
        };
        let reply = if let Settlement::Executed(reply) = &settlement { Some(reply) } else { None };
        output::print(self.cluster.json, text, &json!({"outcome": outcome, "reply": reply}))?;
        Ok(code)
    }
}

/// Adds to a failure with an unknown outcome how to settle it.
pub(super) fn name_receipts(client: &Client, failure: &mut Failure) {
    if failure.code != exit::MAYBE {
        return;
    }
    let receipts: Vec<String> = client.take_receipts().iter().map(Receipt::to_string).collect();
    if receipts.is_empty() {
        return;
    }
    let commands: Vec<String> =
        receipts.iter().map(|receipt| format!("`quorate settle {receipt}`")).collect();
    failure.message += &format!("; to find out, run {}", commands.join(" and "));
    RECEIPTS.get_or_init(|| receipts);
}
