//! lock: runs a command while holding a lock.

mod once;
mod unrevoked;

use std::ffi::OsString;
use std::future::pending;
use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::cluster::{ClusterArgs, Target};
use super::output;
use super::process_tree::{ProcessTree, exit_code, has_own_proc, signal_exit_code};
use super::progress::Progress;
use super::relay::{CaughtStops, STOPS, SignalRelay};
use super::text::{Keep, escape, fence_text, parse_duration, parse_ttl};
use crate::client::environment::{
    CERTIFICATES_VARIABLE, ENDPOINTS_VARIABLE, FENCE_VARIABLE, LOCKS_VARIABLE, outer_locks,
};
use crate::client::{Client, Lock, LockGuard, LockHolder, LockQueue, LockStatus, Once, OuterLock};
use crate::launcher::end_with_parent;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::quoted;
use crate::mapreduce::Guarded;
use crate::node::exit::{self, Failure};

/// Gives the command the fencing token alone.
const TOKEN_VARIABLE: &str = "QUORATE_FENCING_TOKEN";
/// The time limit for leaving the queue, and then again for finding out who holds the lock.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the command can restore the terminal after Ctrl-Z, before it is stopped by force.
const STOP_DELAY: Duration = Duration::from_millis(100);
/// How often to check whether processes have ended, or a late renewal has succeeded.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Processes that survive SIGKILL for this long are reported.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long background processes may delay the release before a message names the cause.
const BACKGROUND_NOTICE: Duration = Duration::from_secs(3);
/// The signals that ask a command to end before it has finished.
const CANCELLATIONS: [i32; 4] = [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM];

/// Run a command while holding a distributed lock.
///
/// Waits until the lock is free (first come, first served), runs the command, releases the lock, and exits with the
/// exit code of the command (128 + N if signal N ended it). The lock is renewed while the command runs. If that fails,
/// the command and all processes that it has started get SIGTERM and then SIGKILL, and the exit code is 3.
///
/// The lock is held until the command's background processes have exited too, except daemons, such as those that setsid
/// starts. Signals are passed on to the command. When it ends after a signal, the processes that it leaves behind are
/// terminated before the lock is released. They are also terminated if `quorate lock` itself is killed.
///
/// A lock alone does not make a job run once: a caller that comes after the command has ended runs it again. With
/// --once-per, the first success in each period is recorded, and later callers exit with 0 and run nothing.
///
/// The changes that the command makes with Quorate's commands and clients carry the lock's fence, so they are rejected
/// once the lock is lost. To write without the fence, unset QUORATE_FENCE.
///
/// For other systems, QUORATE_FENCING_TOKEN has a number that increases from holder to holder. QUORATE_ENDPOINTS has
/// the addresses of the cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate lock nightly -- ./make-reports.sh
  quorate lock nightly --once-per 1d -- ./make-reports.sh   from cron on every machine; succeeds once a day
  quorate lock builds --limit 3 -- make                     at most three at a time
  quorate lock deploy --wait 30s -- ./deploy.sh             exit with code 1 if it is still held after 30 s
  quorate lock deploy --no-wait -- ./deploy.sh              exit with code 1 if it is held
  quorate lock nightly --status                             show the holder and the number of waiting clients")]
pub(super) struct Args {
    /// Name of the lock; keys that start with NAME// are reserved for it
    name: String,
    /// Command to run, with its arguments
    #[arg(last = true, required_unless_present = "status", conflicts_with = "status")]
    command: Vec<OsString>,
    /// Free the lock if its holder does not renew it for this time (500ms, 30s, 5m)
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_ttl)]
    ttl: Duration,
    /// Wait for the lock this long, also while the cluster does not answer
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    wait: Option<Duration>,
    /// Do not wait for the lock
    #[arg(long, conflicts_with = "wait")]
    no_wait: bool,
    /// Run the command only if it has not yet succeeded in this period (10m, 1h, 1d)
    ///
    /// The command succeeds once in each period of the local clock, such as each day from midnight, and the repeat of a
    /// failed run counts for the period of that run. Whatever the clock says, a call is skipped for 35% of a period
    /// after a successful run began, and runs after 65% of a period without any call.
    ///
    /// Only exit code 0 is recorded, in the key NAME/once, so the next caller repeats a run that has failed or was
    /// killed. A run that was asked to end, as by SIGTERM or Ctrl-C, counts as killed even if it exits with 0. Without
    /// --wait, a caller waits for one period and --ttl, and then exits with 1.
    #[arg(long, value_name = "PERIOD", value_parser = parse_ttl, conflicts_with = "limit")]
    once_per: Option<Duration>,
    /// Let up to N callers hold the lock at a time; all must give the same N
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// Name of the holder, as shown by --status [default: host name and process ID]
    #[arg(long, value_name = "TEXT")]
    owner: Option<String>,
    /// Time between SIGTERM and SIGKILL; at most a quarter of --ttl if the lock cannot be renewed
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    grace: Duration,
    /// Show the holder, the number of waiting clients, and a job's last success and next run, and exit
    #[arg(long)]
    status: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let target = self.cluster.target()?;
        self.cluster.run_at(&target, async |client| {
            if self.status {
                return self.show(client).await;
            }
            let ended = self.run_locked(client, &target).await;
            unrevoked::hand_over(client, &target, self.ttl);
            ended
        })
    }

    async fn show(&self, client: &Client) -> Result<u8, Failure> {
        let queue = client.lock_queue(self.name.clone()).await?;
        let (mut text, mut value) = (status_text(&queue), status_json(&queue));
        self.add_job_status(client, &mut text, &mut value).await?;
        output::print(self.cluster.json, text, &value)
    }

    async fn run_locked(&self, client: &Client, target: &Target) -> Result<u8, Failure> {
        let mut relay = SignalRelay::listen()?;
        let owner = self.owner.clone().unwrap_or_else(this_process);
        let lock = client.lock(self.name.clone()).with_owner(owner).with_ttl(self.ttl).with_limit(self.limit);
        let once = self.once_per.map(|period| client.once(self.name.clone(), period).with_ttl(self.ttl));
        let call = once.as_ref().map(Once::call).transpose()?;
        let guard = tokio::select! {
            guard = self.acquire(&lock, once.as_ref(), client) => guard?,
            number = relay.interruption() => {
                // If this fails, the entry in the queue expires after its time to live.
                let _ = leave_queue(client).await;
                return Ok(signal_exit_code(number));
            }
        };
        if let Some(call) = call {
            let ended = self.run_once(client, &call, &guard, target, &mut relay).await;
            // The outcome depends only on the recorded success. A lock that cannot be released expires.
            let _ = guard.release().await;
            unrevoked::linger(client, self.ttl, &ended, &mut relay).await;
            return ended;
        }
        let ended = self.run_command(client, &guard, target, &mut relay).await;
        let released = guard.release_checked().await;
        unrevoked::linger(client, self.ttl, &ended, &mut relay).await;
        let code = ended?;
        match released {
            // The client has retried the release, and any unrevoked lease is reported separately.
            Ok(())
            | Err(ClerkError::Timeout { .. } | ClerkError::Unavailable(_) | ClerkError::Overloaded { .. }) => {
                Ok(code)
            }
            Err(ClerkError::LockLost { .. }) => Err(self.lost("before the command ended")),
            Err(error) => {
                // The command has finished, so a failure to print the warning does not matter.
                let _ = writeln!(
                    std::io::stderr(),
                    "quorate: cannot release the lock: {error}; it expires within {:?}",
                    self.ttl
                );
                Ok(code)
            }
        }
    }

    /// Acquires the lock, waiting as long as the arguments allow.
    async fn acquire(&self, lock: &Lock, once: Option<&Once>, client: &Client) -> Result<LockGuard, Failure> {
        if self.no_wait || self.wait.is_some_and(|wait| wait.is_zero()) {
            return lock.try_acquire().await?.ok_or_else(|| self.held());
        }
        if self.limit == 1 && self.wait.is_none() && self.is_held_above(client).await {
            return Err(Failure::new(
                exit::REFUSED,
                format!(
                    "the lock {} is held by a `quorate lock` above this process, so the wait would never end; locks \
                     are not reentrant. A daemon that outlives that command must unset QUORATE_FENCE",
                    self.name_text()
                ),
            ));
        }
        let _progress = Progress::waiting(format!("waiting for the lock {}", self.name_text()));
        if let (Some(once), None) = (once, self.wait) {
            return self.acquire_for_period(lock, once, client).await;
        }
        match lock.acquire_within(self.wait).await {
            Ok(Some(guard)) => Ok(guard),
            Ok(None) => Err(self.timed_out(client).await),
            Err(ClerkError::Timeout { .. }) if self.wait.is_some() => Err(self.timed_out(client).await),
            Err(error) => Err(error.into()),
        }
    }

    /// Whether this process is known to run below the holder of the lock, which waits for it to end.
    async fn is_held_above(&self, client: &Client) -> bool {
        let outer = outer_locks();
        if outer.is_empty() {
            return false;
        }
        let status = client.with_deadline(LEAVE_TIMEOUT).lock_status(self.name.clone()).await;
        let Ok(LockStatus { holder: Some(holder), .. }) = status else { return false };
        outer.iter().any(|lock| (lock.fence.lease(), lock.fence.token) == (Some(holder.lease), holder.token))
    }

    /// Finds out why the wait for the lock timed out: the lock may be held, or the cluster may not answer.
    async fn timed_out(&self, client: &Client) -> Failure {
        let unknown = |why: &str| {
            let text = format!("cannot find out whether the lock {} is held: {why}", self.name_text());
            Failure::unavailable(text)
        };
        if !leave_queue(client).await {
            return unknown("the cluster did not answer in time. Is it running? See `quorate status`");
        }
        match client.with_deadline(LEAVE_TIMEOUT).lock_status(self.name.clone()).await {
            Ok(LockStatus { holder: Some(_), .. } | LockStatus { waiting: 1.., .. }) => self.held(),
            Ok(LockStatus { holder: None, .. }) => {
                let text = format!("timed out waiting for the lock {}, which is free now", self.name_text());
                Failure::unavailable(format!("{text}; try again"))
            }
            Err(error) => unknown(&Failure::from(error).message),
        }
    }

    fn held(&self) -> Failure {
        let state =
            if self.limit > 1 { "held, or its free slots are kept for earlier waiters" } else { "held" };
        let text = format!(
            "the lock {} is {state}; `quorate lock NAME --status` shows the holder",
            self.name_text()
        );
        Failure::new(exit::REFUSED, text)
    }

    /// Runs the command and returns its exit code. None of its processes is left, except the daemons of a command that
    /// has exited by itself.
    async fn run_command(
        &self,
        client: &Client,
        guard: &LockGuard,
        target: &Target,
        relay: &mut SignalRelay,
    ) -> Result<u8, Failure> {
        let lock = client.outer_lock(guard).await?;
        // If the cluster was slow to grant the lock, the first renewal is still on its way.
        while guard.time_left().is_some_and(|left| left <= self.margin()) {
            sleep(POLL_INTERVAL).await;
        }
        if !guard.is_held() {
            return Err(self.lost("before the command started"));
        }
        let stops = relay.catch_stops();
        // While the command runs, the lease has at least the margin left.
        let _guarded = has_own_proc().then(|| Guarded::with_grace(&lock.mark(), self.margin() / 2));
        let mut processes = self.start(guard, lock, target)?;
        self.supervise(&mut processes, guard, relay, &stops).await
    }

    /// Returns how long before the end of a lease that cannot be renewed the command gets SIGTERM.
    fn margin(&self) -> Duration {
        self.grace.min(self.ttl / 4)
    }

    fn start(&self, guard: &LockGuard, lock: OuterLock, target: &Target) -> Result<ProcessTree, Failure> {
        let (program, arguments) = self.command.split_first().expect("the parser requires a command");
        let mut command = Command::new(program);
        command.args(arguments);
        command.env(FENCE_VARIABLE, fence_text(&guard.fence()));
        let locks = Vec::from_iter(outer_locks().iter().chain([&lock]).map(OuterLock::text));
        command.env(LOCKS_VARIABLE, locks.join(" "));
        command.env(TOKEN_VARIABLE, guard.token().to_string());
        command.env(ENDPOINTS_VARIABLE, target.endpoints.join(","));
        if let Some(certificates) = &target.certificates {
            command.env(CERTIFICATES_VARIABLE, certificates);
        }
        // If this process dies, the lock is no longer renewed. The guard misses a command that clears its environment.
        end_with_parent(&mut command, libc::SIGTERM);
        let processes = ProcessTree::spawn(&mut command);
        processes.map_err(|error| Failure::usage(format!("cannot run {program:?}: {error}")))
    }

    /// Passes signals on to the command until its processes exit or the lock is lost. Returns its exit code.
    async fn supervise(
        &self,
        processes: &mut ProcessTree,
        guard: &LockGuard,
        relay: &mut SignalRelay,
        stops: &CaughtStops,
    ) -> Result<u8, Failure> {
        let mut is_interrupted = false;
        let mut cancellation = None;
        let mut stop = None;
        let mut background = Background::default();
        loop {
            if let Some(status) = processes.status() {
                // Ctrl-C may have ended the command before it was received here.
                is_interrupted |= relay.is_interrupted() || status.signal().is_some() || !guard.is_held();
                if is_interrupted || !background.remains(processes) {
                    if is_interrupted {
                        self.terminate(processes, guard).await;
                    }
                    // A cancelled job, or one whose background work was terminated, has not done its work even if it
                    // exits with 0.
                    let is_unfinished = self.once_per.is_some() || background.since.is_some();
                    let cancellation =
                        cancellation.or(CANCELLATIONS.into_iter().find(|it| relay.is_pending(*it)));
                    return Ok(match cancellation {
                        Some(number) if is_unfinished && status.success() => signal_exit_code(number),
                        _ => exit_code(status),
                    });
                }
            }
            tokio::select! {
                biased;
                () = guard.ends_within(self.margin()) => break,
                () = background.next_search() => {}
                signal = relay.next() => {
                    match signal.number {
                        libc::SIGCHLD => continue,
                        libc::SIGCONT => stop = None,
                        number if STOPS.contains(&number) => stop = Some((number, Instant::now() + STOP_DELAY)),
                        _ => is_interrupted = true,
                    }
                    if CANCELLATIONS.contains(&signal.number) {
                        cancellation = Some(signal.number);
                    }
                    processes.forward(signal);
                }
                Some(number) = when_due(stop) => {
                    // While this process is stopped, it does not renew the lock, so nothing else may run either.
                    stop = None;
                    processes.stop_all();
                    stops.stop(number);
                    if guard.is_held() {
                        processes.signal_all(libc::SIGCONT);
                    }
                }
            }
        }
        self.terminate(processes, guard).await;
        Err(self.lost("while the command ran, so the command was terminated"))
    }

    /// Ends all processes: with SIGTERM, and with SIGKILL after the grace period or just before the lease ends.
    async fn terminate(&self, processes: &mut ProcessTree, guard: &LockGuard) {
        // If the lock is gone already, there is no deadline left to meet.
        let is_held = guard.is_held();
        let lease_ends =
            async { if is_held { guard.ends_within(Duration::ZERO).await } else { pending().await } };
        processes.signal_all(libc::SIGTERM);
        processes.signal_all(libc::SIGCONT);
        tokio::select! {
            () = until_ended(processes, None) => return,
            () = sleep(self.grace) => {}
            () = lease_ends => {}
        }
        if timeout(KILL_TIMEOUT, until_ended(processes, Some(libc::SIGKILL))).await.is_err() {
            let _ = writeln!(
                std::io::stderr(),
                "quorate: waiting for the processes {:?} of the command, which cannot be killed; they may belong to \
                 another user",
                processes.processes()
            );
            until_ended(processes, Some(libc::SIGKILL)).await;
        }
    }

    fn lost(&self, when: &str) -> Failure {
        Failure::unavailable(format!(
            "the lock {} was lost {when}; unless it was deleted or revoked, check `quorate status`, or choose a \
             longer --ttl",
            self.name_text()
        ))
    }

    fn name_text(&self) -> String {
        quoted(self.name.as_bytes())
    }
}

/// The wait for the processes that a command has left in the background.
#[derive(Default)]
struct Background {
    since: Option<Instant>,
    is_reported: bool,
}

impl Background {
    /// Whether any of them still runs. Tells the user once if that takes long.
    fn remains(&mut self, processes: &mut ProcessTree) -> bool {
        let attached = processes.attached();
        if attached.is_empty() {
            return false;
        }
        if self.since.get_or_insert_with(Instant::now).elapsed() >= BACKGROUND_NOTICE && !self.is_reported {
            self.is_reported = true;
            output::note(format_args!(
                "quorate: the lock stays held for the background processes {attached:?} of the command; to leave a \
                 daemon running, start it with setsid"
            ));
        }
        true
    }

    /// Waits until it is time to look again. No signal says that a process has become a daemon.
    async fn next_search(&self) {
        let Some(since) = self.since else { return pending().await };
        sleep((since.elapsed() / 4).clamp(POLL_INTERVAL, Duration::from_secs(1))).await;
    }
}

/// Waits until this client has left the queue, so that it does not become the holder after it has exited. Returns false
/// on a timeout.
async fn leave_queue(client: &Client) -> bool {
    timeout(LEAVE_TIMEOUT, client.wait_for_released_locks()).await.is_ok()
}

/// Waits until the time of a stop has come, and returns its signal.
async fn when_due(stop: Option<(i32, Instant)>) -> Option<i32> {
    let (number, at) = stop?;
    sleep_until(at).await;
    Some(number)
}

/// Waits until all processes have ended. Sends `signal` repeatedly, because they may start others.
async fn until_ended(processes: &mut ProcessTree, signal: Option<i32>) {
    while !processes.has_ended() {
        if let Some(number) = signal {
            processes.signal_all(number);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the host name and process ID, to identify the holder of a lock.
fn this_process() -> String {
    format!("{}:{}", rustix::system::uname().nodename().to_string_lossy(), std::process::id())
}

fn status_text(queue: &LockQueue) -> String {
    let describe = |holder: &LockHolder| {
        let owner = escape(&holder.owner, Keep::Nothing);
        format!("held by {owner}, fencing token {}, lease {}", holder.token, holder.lease)
    };
    let holders: Vec<String> = queue.holders.iter().map(|(_, holder)| describe(holder)).collect();
    if queue.limit > 1 {
        let summary = format!("{} of {} held; waiting: {}", holders.len(), queue.limit, queue.waiting);
        return [vec![summary], holders].concat().join("\n");
    }
    holders.first().map_or("free".to_owned(), |holder| format!("{holder}; waiting: {}", queue.waiting))
}

fn status_json(queue: &LockQueue) -> Value {
    let describe = |holder: &LockHolder| {
        let owner = String::from_utf8_lossy(&holder.owner);
        json!({"owner": owner, "token": holder.token, "lease": holder.lease})
    };
    let holders: Vec<Value> = queue.holders.iter().map(|(_, holder)| describe(holder)).collect();
    let mut status = json!({"holder": holders.first(), "waiting": queue.waiting});
    if queue.limit > 1 {
        status["limit"] = queue.limit.into();
        status["holders"] = holders.into();
    }
    status
}
