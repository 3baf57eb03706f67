//! lock --once-per: runs the command if its job is due, and shows when that is.

use std::io::IsTerminal;

use serde_json::{Value, json};

use super::Args;
use crate::cli::cluster::Target;
use crate::cli::relay::SignalRelay;
use crate::cli::text::{Keep, escape, shell_word};
use crate::cli::{output, times};
use crate::client::{Client, LastSuccess, Lock, LockGuard, Once, OnceCall};
use crate::logic::clerk_error::ClerkError;
use crate::node::exit::{self, Failure};

impl Args {
    /// Waits for the lock for about one period. By then the next caller has arrived, so callers do not pile up.
    pub(super) async fn acquire_for_period(
        &self,
        lock: &Lock,
        once: &Once,
        client: &Client,
    ) -> Result<LockGuard, Failure> {
        let failure = match lock.acquire_within(once.patience().await?).await {
            Ok(Some(guard)) => return Ok(guard),
            Ok(None) | Err(ClerkError::Timeout { .. }) => self.timed_out(client).await,
            Err(error) => return Err(error.into()),
        };
        if failure.code != exit::REFUSED {
            return Err(failure);
        }
        let text = format!(
            "the lock {} has been held for a whole period, so nothing was run; `quorate lock {} --status` shows the \
             holder. If it is stuck, end it, and otherwise choose a longer period",
            self.name_text(),
            shell_word(&self.name)
        );
        Err(Failure::new(exit::REFUSED, text))
    }

    /// Runs the command if the job is due, and records its success.
    pub(super) async fn run_once(
        &self,
        client: &Client,
        call: &OnceCall,
        guard: &LockGuard,
        target: &Target,
        relay: &mut SignalRelay,
    ) -> Result<u8, Failure> {
        // Both steps can wait through an outage.
        let is_due = tokio::select! {
            biased;
            is_due = call.is_due(guard.fence()) => is_due?,
            number = relay.interruption() => return Ok(super::signal_exit_code(number)),
        };
        if !is_due {
            if self.cluster.json {
                return output::print(true, "", &json!({"skipped": true}));
            }
            tell_terminal(call, &format!("nothing was run, because {} is not due", self.name_text()));
            return Ok(0);
        }
        if let Some(warning) = call.warning() {
            output::warn(warning);
        }
        let code = self.run_command(client, guard, target, relay).await?;
        if code != 0 {
            return Ok(code);
        }
        let mut recording = std::pin::pin!(call.record(guard.fence()));
        let recorded = tokio::select! {
            biased;
            recorded = &mut recording => recorded.map_err(|error| Failure::from(error).message),
            // The command has succeeded, so still try to record that, up to the timeout.
            _ = relay.interruption() => match tokio::time::timeout(self.cluster.timeout, recording).await {
                Ok(recorded) => recorded.map_err(|error| Failure::from(error).message),
                Err(_) => Err("a signal has ended the wait for the cluster".to_owned()),
            },
        };
        recorded.map_err(|cause| {
            Failure::unavailable(format!(
                "the command has succeeded, but recording that has failed, so the next caller may run it again: {cause}"
            ))
        })?;
        // Tell the user, because a manual run can cause the next run from cron to be skipped.
        tell_terminal(call, &format!("{} has succeeded", self.name_text()));
        Ok(0)
    }

    /// Adds the state of the job to that of its lock, if the lock has a job.
    pub(super) async fn add_job_status(
        &self,
        client: &Client,
        text: &mut String,
        value: &mut Value,
    ) -> Result<(), Failure> {
        let (last, tried_ms) = match client.job_status(&self.name, self.once_per).await {
            Ok(status) => status,
            Err(error) if self.once_per.is_some() => return Err(error.into()),
            // Not an error: the key may belong to an application, or the user may be allowed to read only the lock's
            // keys.
            Err(ClerkError::Invalid(_) | ClerkError::PermissionDenied(_)) => return Ok(()),
            Err(error) => {
                output::warn(format_args!(
                    "cannot read the record of a job: {}",
                    Failure::from(error).message
                ));
                return Ok(());
            }
        };
        if last.is_none() && tried_ms.is_none() && self.once_per.is_none() {
            return Ok(());
        }
        *text += &last
            .as_ref()
            .map_or("\nlast success: none\nnext due: now".to_owned(), |last| format!("\n{}", lines(last)));
        if let Some(tried_ms) = tried_ms {
            *text += &format!("\nrunning or failed: the call of {}", times::text(tried_ms));
        }
        let success = last.as_ref().map(|last| {
            let owner = String::from_utf8_lossy(&last.owner);
            json!({"began": times::exact(last.began_ms), "owner": owner, "token": last.token})
        });
        let due_ms = last.and_then(|last| last.due_ms);
        value["once"] = json!({
            "last_success": success,
            "next_due": due_ms.map(|(at_ms, _)| times::exact(at_ms)),
            "next_due_at_latest": due_ms.map(|(_, latest_ms)| times::exact(latest_ms)),
            "tried": tried_ms.map(times::exact),
        });
        Ok(())
    }
}

/// Prints the outcome and when the job is next due, but only on a terminal: cron would mail the output.
fn tell_terminal(call: &OnceCall, outcome: &str) {
    if std::io::stderr().is_terminal()
        && let Some(last) = call.last_success()
    {
        let key = shell_word(&String::from_utf8_lossy(call.key()));
        output::note(format_args!(
            "{outcome}\n{}\nearlier calls are skipped; `quorate del {key}` makes it due",
            lines(&last)
        ));
    }
}

fn lines(last: &LastSuccess) -> String {
    let by = if last.owner.is_empty() {
        String::new()
    } else {
        format!(" by {}", escape(&last.owner, Keep::Nothing))
    };
    let due = match last.due_ms {
        None => "unknown, because the record is from 0.7.0; add --once-per PERIOD".to_owned(),
        Some((at_ms, latest_ms)) if at_ms == latest_ms => times::text(at_ms),
        Some((at_ms, latest_ms)) => {
            format!("{}; if it is called before, by {}", times::text(at_ms), times::text(latest_ms))
        }
    };
    format!("last success: {}{by}, fencing token {}\nnext due: {due}", times::text(last.began_ms), last.token)
}
