//! Keeps the archive's follower (`quorate backup --follow`) running beside the nodes. The follower is a separate
//! process, so that the nodes survive if the archive's storage hangs or the follower runs out of memory.

use std::pin::pin;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::child::{Child, Ending};
use super::console::{Console, Source};
use super::{Order, Settings, exit_action};
use crate::logic::restart::{Decision, RestartState};

/// How long a follower may take to stop before it is killed. Within this time, it gives up saving its last changes.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// Why an archive lacks the last changes.
#[derive(Debug)]
pub(crate) enum Unsaved {
    /// The follower rejected its options at its first start.
    Rejected(Ending),
    /// The last process has failed, before or during the stop.
    Failed(Ending),
}

/// Starts the follower, and restarts it until it is told to stop. Its process has ended when this returns.
pub(crate) async fn run(
    command: impl Fn() -> Command,
    Settings { policy, .. }: Settings,
    console: Console,
    mut orders: mpsc::Receiver<Order>,
) -> Result<(), Unsaved> {
    let began = Instant::now();
    let mut restarts = RestartState::new(&policy, 0);
    let mut is_first = true;
    loop {
        let since = Instant::now();
        let (ending, is_stopped) = run_once(command(), &console, &mut orders).await;
        if std::mem::take(&mut is_first) && exit_action::is_rejection(&ending) {
            return Err(Unsaved::Rejected(ending));
        }
        if is_stopped {
            return if ending.code == Some(0) { Ok(()) } else { Err(Unsaved::Failed(ending)) };
        }
        let healthy_time = exit_action::healthy_time(&ending, since.elapsed());
        let delay = match restarts.failed(began.elapsed(), healthy_time) {
            Decision::Restart(delay) => delay,
            Decision::GiveUp => policy.window.max(policy.max_delay),
        };
        console.say(&format!("the follower {ending}; restarting in {} ms", delay.as_millis()));
        tokio::select! {
            biased;
            order = orders.recv() => if order != Some(Order::Retry) {
                return Err(Unsaved::Failed(ending));
            },
            () = sleep(delay) => {}
        }
    }
}

/// Runs one process to its end. Also returns whether it was told to stop.
async fn run_once(command: Command, console: &Console, orders: &mut mpsc::Receiver<Order>) -> (Ending, bool) {
    let (child, ending) = match Child::spawn(command, Bytes::new(), Source::Follower, console) {
        Ok(spawned) => spawned,
        Err(error) => return (Ending::not_started(&error), false),
    };
    console.say(&format!("the follower started (process {})", child.pid()));
    let mut ending = pin!(ending);
    let order = tokio::select! {
        biased;
        order = next_end(orders) => order,
        ending = &mut ending => return (ending, false),
    };
    if order == Order::Stop {
        child.signal(libc::SIGTERM);
        tokio::select! {
            biased;
            ending = &mut ending => return (ending, true),
            _ = next_end(orders) => {}
            () = sleep(STOP_TIMEOUT) => console.say("the follower did not stop in time; killing it"),
        }
    }
    child.signal(libc::SIGKILL);
    (ending.await, true)
}

/// Waits for a `Stop` or `Kill` order. A closed channel counts as `Kill`.
async fn next_end(orders: &mut mpsc::Receiver<Order>) -> Order {
    loop {
        match orders.recv().await {
            Some(Order::Retry) => {}
            order => return order.unwrap_or(Order::Kill),
        }
    }
}
