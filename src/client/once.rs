//! Jobs that succeed once in each period, however many callers start them.
//!
//! A caller takes the ordinary lock of the job, and reads the key `NAME/once`. If the job is due, the caller runs it,
//! and records the success in that key with a fenced write. Until a run succeeds, `NAME/once/tried` stores the time of
//! the first attempt, so that a retry counts for the same period. `periods` has the rule, and `record` the format.

mod calendar;
mod periods;
mod record;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

pub(super) use self::calendar::{Zone, system_zone};
use self::periods::{Misfit, Rule};
use self::record::Success;
use super::{Client, Fence, IntoBytes, Lock};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::lock_keys::{ATTEMPT_SUFFIX, SUCCESS_SUFFIX};
use crate::logic::kv::op::Revision;
use crate::logic::kv::quoted;

/// A job that succeeds once in each period, as returned by [`Client::once`].
///
/// The job succeeds once in each period of the local clock, such as each day from midnight, and the repeat of a failed
/// run counts for the period of that run. Whatever the clock says, a call is skipped for 35% of a period after a
/// successful run began, and runs after 65% of a period without any call.
///
/// ```no_run
/// # async fn demo(client: quorate::Client) -> Result<(), quorate::Error> {
/// let nightly = client.once("nightly", std::time::Duration::from_secs(24 * 60 * 60));
/// let ran = nightly.run(async |fence| client.fenced(fence).put("reports/newest", "report-2").await).await?;
/// if ran.is_none() {
///     println!("another caller has made today's report");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Once {
    client: Client,
    name: Bytes,
    period: Duration,
    lock: Lock,
}

impl Client {
    /// Returns the job with this name, which is also the name of its [lock](Self::lock). This sends no request.
    pub fn once<K>(&self, name: impl IntoBytes<K>, period: Duration) -> Once {
        let name = name.into_bytes();
        let client = self.for_locks();
        Once { lock: client.lock(name.clone()), client, name, period }
    }
}

impl Once {
    /// Sets the time to live of the lock: see [`Lock::with_ttl`].
    pub fn with_ttl(self, ttl: Duration) -> Once {
        Once { lock: self.lock.with_ttl(ttl), ..self }
    }

    /// Sets the name of the lock's holder: see [`Lock::with_owner`].
    pub fn with_owner<K>(self, owner: impl IntoBytes<K>) -> Once {
        Once { lock: self.lock.with_owner(owner), ..self }
    }

    /// Waits for the lock, and runs the job with the lock's fence. Returns `None` without running the job if this
    /// call's period already has a success. Also returns `None`, and logs a warning, if other callers hold the lock for
    /// a whole period plus the lock's time to live; the callers of the next period then take over.
    ///
    /// Only a job that returns `Ok` is recorded. After an error, a panic or a crash, the next caller runs the job
    /// again. The job's future is dropped if the lock is lost.
    ///
    /// # Errors
    /// The error of the job, or a [`ClerkError`]: [`LockLost`](ClerkError::LockLost) if the lock was lost before the
    /// success was recorded, and [`Invalid`](ClerkError::Invalid) if the record is unreadable or from the future.
    pub async fn run<T, E, F>(&self, job: impl FnOnce(Fence) -> F) -> Result<Option<T>, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<ClerkError>,
    {
        let call = self.call()?;
        let Some(guard) = self.lock.acquire_within(self.patience().await?).await? else {
            self.client.warn(format!(
                "the job {} was not run, because its lock has been held for a whole period; if the holder is stuck, \
                 end it, and otherwise choose a longer period",
                quoted(&self.name)
            ));
            return Ok(None);
        };
        let outcome = async {
            if !call.is_due(guard.fence()).await? {
                return Ok(None);
            }
            let output = tokio::select! {
                biased;
                () = guard.lost() => return Err(guard.fence().lost().into()),
                output = job(guard.fence()) => output?,
            };
            call.record(guard.fence()).await?;
            Ok(Some(output))
        };
        let outcome = outcome.await;
        // The record decides the outcome. A lock that cannot be released expires.
        let _ = guard.release().await;
        outcome
    }

    /// Returns how long a caller waits for the lock: one period, plus the lock's time to live to outlast a crashed
    /// holder.
    ///
    /// Fails if the client has never reached a node, because a wrong address must not go unnoticed for that long.
    #[doc(hidden)]
    pub async fn patience(&self) -> Result<Duration, ClerkError> {
        let is_overloaded = |error: &ClerkError| matches!(error, ClerkError::Overloaded { .. });
        self.client.through_outages(|| self.client.sharding(), is_overloaded).await?;
        Ok(self.period.saturating_add(self.lock.ttl))
    }

    /// Begins a call whose caller takes the lock itself.
    #[doc(hidden)]
    pub fn call(&self) -> Result<OnceCall, ClerkError> {
        Ok(OnceCall {
            keys: Keys::of(&self.client, &self.name),
            rule: rule_of(&self.client, self.period)?,
            period: self.period,
            called_ms: self.client.unix_time_ms(),
            success: Arc::default(),
        })
    }
}

fn rule_of(client: &Client, period: Duration) -> Result<Rule, ClerkError> {
    let rule =
        u64::try_from(period.as_millis()).ok().and_then(|period_ms| Rule::new(period_ms, client.zone()));
    rule.ok_or_else(|| {
        ClerkError::Invalid(format!("the period must be between 1 ms and 100 years, not {period:?}"))
    })
}

/// The last success of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg(feature = "cli")]
pub(crate) struct LastSuccess {
    /// When the run began, as a Unix time.
    pub began_ms: u64,
    pub token: Revision,
    /// The name of the lock's holder. Empty if the holder had no name, or ran 0.7.0.
    pub owner: Bytes,
    /// When the job is next due: first if no call comes before then, and second at the latest, however many calls come.
    /// `None` if the period is unknown, as in a record of 0.7.0.
    pub due_ms: Option<(u64, u64)>,
}

#[cfg(feature = "cli")]
impl LastSuccess {
    fn of(success: Success, rule: Option<Rule>) -> LastSuccess {
        let due_ms = rule.map(|rule| rule.due(&success)).map(|due| (due.at_ms, due.latest_ms));
        LastSuccess { began_ms: success.began_ms, token: success.token, owner: success.owner, due_ms }
    }
}

#[cfg(feature = "cli")]
impl Client {
    /// Returns the last success of a job, and the time of the first call since then that has not succeeded.
    pub(crate) async fn job_status(
        &self,
        name: &str,
        period: Option<Duration>,
    ) -> Result<(Option<LastSuccess>, Option<u64>), ClerkError> {
        let keys = Keys::of(self, name.as_bytes());
        let given = period.map(|period| rule_of(self, period)).transpose()?;
        let last = keys.last_success().await?;
        let is_open = |tried_ms: &u64| last.as_ref().is_none_or(|last| last.began_ms < *tried_ms);
        let tried_ms = keys.attempt().await?.time_ms().filter(is_open);
        let recorded = last.as_ref().and_then(|last| Rule::new(last.schedule?.period_ms, self.zone()));
        Ok((last.map(|last| LastSuccess::of(last, given.or(recorded))), tried_ms))
    }
}

/// The keys of a job.
#[derive(Clone, Debug)]
struct Keys {
    client: Client,
    record: Bytes,
    attempt: Bytes,
}

/// What the key of an attempt contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attempt {
    None,
    CalledAt(u64),
    /// The key contains other data, or the user may access only the key that 0.7.0 needed. A retry then counts for its
    /// own period.
    Unusable,
}

impl Attempt {
    fn time_ms(self) -> Option<u64> {
        if let Attempt::CalledAt(time_ms) = self { Some(time_ms) } else { None }
    }
}

impl Keys {
    fn of(client: &Client, name: &[u8]) -> Keys {
        let [record, attempt] = [SUCCESS_SUFFIX, ATTEMPT_SUFFIX].map(|suffix| [name, suffix].concat().into());
        Keys { client: client.clone(), record, attempt }
    }

    async fn last_success(&self) -> Result<Option<Success>, ClerkError> {
        let Some(record) = self.client.get(self.record.clone()).await? else { return Ok(None) };
        Success::parse(&record.value).map(Some).ok_or_else(|| {
            ClerkError::Invalid(format!(
                "the key {} is needed for the last success of the job, but contains something else; give the job \
                 another name, or move the value to another key",
                quoted(&self.record)
            ))
        })
    }

    async fn attempt(&self) -> Result<Attempt, ClerkError> {
        match self.client.get(self.attempt.clone()).await {
            Ok(None) => Ok(Attempt::None),
            Ok(Some(found)) => {
                Ok(record::number(&found.value, "tried").map_or(Attempt::Unusable, Attempt::CalledAt))
            }
            Err(ClerkError::PermissionDenied(_)) => Ok(Attempt::Unusable),
            Err(error) => Err(error),
        }
    }
}

/// One call of a [`Once`]. Its methods need the fence of the job's lock, and wait through outages while it is held.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct OnceCall {
    keys: Keys,
    rule: Rule,
    period: Duration,
    called_ms: u64,
    /// The earlier success that this call has found, or the success to record if its run succeeds. Clones share this
    /// state.
    success: Arc<Mutex<Option<Planned>>>,
}

#[derive(Clone, Debug)]
struct Planned {
    success: Success,
    has_attempt: bool,
    misfit: Option<Misfit>,
}

impl OnceCall {
    /// Whether the caller must now run the job.
    pub async fn is_due(&self, fence: Fence) -> Result<bool, ClerkError> {
        let Keys { client, record, attempt: attempt_key } = &self.keys;
        let fenced = client.fenced(fence.clone());
        let last = self.while_held(&fence, || self.keys.last_success()).await?;
        if let Some(last) = &last {
            self.check_clock(last)?;
            if !self.rule.is_due(Some(last), self.called_ms) {
                let updated = self.rule.after_skip(last, self.called_ms);
                if let Some(updated) = &updated {
                    // If this write is lost, a later call may wrongly conclude that there was a long gap without calls.
                    let _ = fenced.put(record.clone(), updated.to_string()).await;
                }
                let success = updated.unwrap_or_else(|| last.clone());
                *self.success.lock() = Some(Planned { success, has_attempt: false, misfit: None });
                return Ok(false);
            }
        }
        let place = self.while_held(&fence, || client.get(fence.place.clone())).await?;
        let owner = place.ok_or_else(|| fence.lost())?.value;
        let attempt = self.while_held(&fence, || self.keys.attempt()).await?;
        let success = self.rule.run(last.as_ref(), attempt.time_ms(), self.called_ms, client.unix_time_ms());
        let schedule = success.schedule.expect("a new record has a schedule");
        if attempt != Attempt::Unusable && attempt != Attempt::CalledAt(schedule.first_ms) {
            // If this write is lost and the run fails, the retry counts for its own period.
            let _ = fenced.put(attempt_key.clone(), format!("tried={}", schedule.first_ms)).await;
        }
        let success = Success { token: fence.token, owner, ..success };
        let misfit = self.rule.misfit(last.as_ref(), schedule);
        *self.success.lock() = Some(Planned { success, has_attempt: attempt != Attempt::Unusable, misfit });
        if let Some(warning) = self.warning() {
            client.warn(warning);
        }
        Ok(true)
    }

    /// Returns a warning if this call is due, and its schedule does not run the job once in each period.
    pub(crate) fn warning(&self) -> Option<String> {
        let problem = match self.success.lock().as_ref()?.misfit? {
            Misfit::TooOften => {
                "runs more often than once in each period, because its calls are only a little less than a period \
                 apart; call it once in each period, or at least twice"
            }
            Misfit::TooRarely => {
                "skips some calls, although other periods have no call; if each call should run it, make the period \
                 the shortest time between two calls"
            }
            Misfit::RetryRuns => {
                "runs again soon after its last success, because a new period has begun; if this call is meant as a \
                 retry, move it into the period of the run, or set a TZ in which it is"
            }
        };
        let name = &self.keys.record[..self.keys.record.len() - SUCCESS_SUFFIX.len()];
        Some(format!("the job {} {problem}", quoted(name)))
    }

    /// Records that the job has succeeded, after [`is_due`](Self::is_due) has returned true.
    pub async fn record(&self, fence: Fence) -> Result<(), ClerkError> {
        let planned = self.success.lock().clone().filter(|planned| planned.success.token == fence.token);
        let Planned { success, has_attempt, .. } =
            planned.expect("only a call that was due records a success");
        let fenced = self.keys.client.fenced(fence.clone());
        self.while_held(&fence, || self.write(&fenced, &success, fence.token)).await?;
        if has_attempt {
            // If this deletion is lost, the key is ignored, because it is older than the success.
            let _ = fenced.delete(self.keys.attempt.clone()).await;
        }
        Ok(())
    }

    async fn write(&self, fenced: &Client, success: &Success, token: Revision) -> Result<(), ClerkError> {
        // An earlier attempt may have succeeded unnoticed, and the lock may have been lost since.
        while self.keys.last_success().await?.is_none_or(|last| last.token != token) {
            match fenced.put(self.keys.record.clone(), success.to_string()).await {
                Err(ClerkError::Maybe) => {}
                outcome => return outcome.map(drop),
            }
        }
        Ok(())
    }

    /// Returns the success for which this call was skipped, or which it has recorded.
    #[cfg(feature = "cli")]
    pub(crate) fn last_success(&self) -> Option<LastSuccess> {
        self.success.lock().clone().map(|planned| LastSuccess::of(planned.success, Some(self.rule)))
    }

    /// Returns the key of the record.
    pub fn key(&self) -> &[u8] {
        &self.keys.record
    }

    async fn while_held<T, F>(&self, fence: &Fence, attempt: impl FnMut() -> F) -> Result<T, ClerkError>
    where
        F: Future<Output = Result<T, ClerkError>>,
    {
        let client = &self.keys.client;
        client.through_outages(attempt, |_| client.runtime.held.lock().contains(&fence.place)).await
    }

    /// Fails if the last success is dated in the future. Otherwise one wrong clock would silently keep all other
    /// callers from running the job.
    fn check_clock(&self, last: &Success) -> Result<(), ClerkError> {
        let now_ms = self.keys.client.unix_time_ms();
        let Some(ahead) = last.ahead_of(now_ms, self.period.as_millis() as u64) else { return Ok(()) };
        Err(ClerkError::Invalid(format!(
            "the last success of the job is dated {} s in the future; correct the clock of this machine or of the one \
             that ran the job. If that one was wrong, delete the key {}, and the next call runs the job",
            ahead.as_secs(),
            quoted(&self.keys.record)
        )))
    }
}
