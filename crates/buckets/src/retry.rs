//! Retries failed requests. The retries of `object_store` are not used, because they count the time of a slow transfer
//! as an outage, and resend an old signature.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use crate::clients::Client;
use crate::error::{Error, Kind, Result};
use crate::transport::{self, Fault, Terms};

const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The timeouts and retry limits of a [`Bucket`](crate::Bucket).
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// The idle timeout: a request is abandoned and retried if the store sends nothing for this long.
    pub silence: Duration,
    /// The idle timeout after a part was sent. The operating system may still be sending the end of the part.
    pub silence_after_part: Duration,
    /// The idle timeout while the store assembles or copies parts, and for a part or a listing that has timed out once.
    pub long_silence: Duration,
    /// How long a request is retried after the store has begun to fail. There is always at least one retry.
    pub outage: Duration,
    /// The time limit for a request, including all its retries.
    pub total: Option<Duration>,
}

impl Patience {
    /// For callers that cannot simply run again.
    pub const DEFAULT: Self = Self {
        silence: Duration::from_secs(14),
        silence_after_part: Duration::from_secs(30),
        long_silence: Duration::from_secs(300),
        outage: Duration::from_secs(30),
        total: None,
    };

    /// Outlasts a short outage or throttling, so that a task keeps its work. The total is shorter than the default
    /// timeout of tasks, so that the user sees which request failed.
    pub(crate) const OF_INPUTS: Self =
        Self { outage: Duration::from_secs(15), total: Some(Duration::from_secs(45)), ..Self::DEFAULT };
}

/// The kind of a request, which determines its idle timeout.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    /// A request that the store answers immediately.
    Query,
    /// A page of a listing. It is slow if the store must skip many deleted versions.
    Listing,
    /// An upload of up to several megabytes. A proxy or a tunnel may take it at once, and pass it on slowly.
    Part,
    /// The completion of an upload, or a copy of an object.
    Assembly,
    /// Like `Assembly`, but only if the name is free.
    Creation,
}

/// The retry state of one request.
pub(crate) struct Attempts {
    terms: Terms,
    work: Work,
    patience: Patience,
    deadline: Option<Instant>,
    failing_since: Option<Instant>,
    pause: Duration,
}

impl Attempts {
    pub(crate) fn new(client: Arc<Client>, patience: Patience, work: Work) -> Self {
        let silence = match work {
            Work::Query | Work::Listing => patience.silence,
            Work::Part => patience.silence_after_part,
            Work::Assembly | Work::Creation => patience.long_silence,
        };
        Self {
            terms: Terms { client, silence, only_new: work == Work::Creation },
            work,
            patience,
            deadline: patience.total.map(|total| Instant::now() + total),
            failing_since: None,
            pause: FIRST_PAUSE,
        }
    }

    /// Makes one attempt. Returns `None`, after the backoff delay, if the caller should retry.
    pub(crate) async fn make<T>(
        &mut self,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<Option<T>> {
        let observed = transport::observe(self.terms.clone(), request);
        let (response, reply) = match self.deadline.zip(self.patience.total) {
            Some((deadline, total)) => timeout_at(deadline, observed).await.map_err(|_| {
                Error::new(
                    Kind::Unavailable,
                    format!("the store did not respond within {} s", total.as_secs()),
                )
            })?,
            None => observed.await,
        };
        let error = match response {
            Ok(response) => return Ok(Some(response)),
            Err(error) => Error::of(&error, &reply, &self.terms.client, self.terms.only_new),
        };
        let is_hopeless = self.failing_since.is_some_and(|since| since.elapsed() > self.patience.outage);
        if is_hopeless || error.kind() != Kind::Unavailable || !reply.is_transient() {
            return Err(error);
        }
        let now = Instant::now();
        let was_silent = reply.fault == Some(Fault::Silent);
        let silent_since = now.checked_sub(self.terms.silence).filter(|_| was_silent);
        self.failing_since.get_or_insert(silent_since.unwrap_or(now));
        if was_silent && matches!(self.work, Work::Part | Work::Listing) {
            // The store may only be slow.
            self.terms.silence = self.patience.long_silence;
        }
        // Add jitter, because many workers are throttled at the same moment.
        sleep(self.pause.mul_f64(0.5 + fastrand::f64() / 2.0)).await;
        self.pause = MAX_PAUSE.min(self.pause * 2);
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_without_response_times_out() {
        let client = Arc::new(Client::plain(String::new(), Arc::new(InMemory::new())));
        let mut attempts = Attempts::new(client, Patience::OF_INPUTS, Work::Query);
        let error = attempts.make(std::future::pending::<object_store::Result<()>>()).await;
        assert_eq!(error.expect_err("no response").to_string(), "the store did not respond within 45 s");
    }
}
