//! Decides which worker is to blame for a failed fetch, so that other tasks need not find that out again.
//!
//! Other failures have one suspect, and `assign` keeps the task away from that worker. A failed fetch has two suspects:
//! the source and the fetcher. Success on another worker does not tell them apart, because a reducer that cannot fetch
//! from an unreachable worker succeeds when it runs on that very worker.
//!
//! The source is blamed if two workers cannot fetch from it, or if the only other worker cannot. The fetcher is blamed
//! if it fails to fetch from two sources that are not blamed. This blame applies to all jobs. If a client cannot
//! collect a part, the source is blamed only for that client's job, because the client may be behind a firewall.
//!
//! A blamed worker still gets the tasks that better workers cannot run or have failed, so wrong blame never stops a
//! job.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Coordinator, Worker};
use crate::logic::job::Phase;
use crate::logic::record::{JobId, WorkerId};
use crate::logic::report::Work;

/// How long a failed fetch counts, unless its source or fetcher restarts. The time is long because only another fetch
/// shows whether the fault is repaired, and that fetch may delay a job again.
const BLAME_TIME: Duration = Duration::from_secs(600);

/// Slightly less than the timeout of a fetch. A failed fetch counts only if both workers have been reporting for this
/// duration, because otherwise a restart or a pause explains it.
const STEADY_TIME: Duration = Duration::from_secs(3);

/// Why a worker should not get tasks. Later variants are more severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Blame {
    /// The worker cannot fetch the output of other workers.
    Fetcher,
    /// Other workers cannot fetch this worker's output.
    Source,
}

/// The recent failed fetches between live workers.
#[derive(Clone, Debug, Default)]
pub(super) struct Reachability {
    /// The time of the last failure, by source and fetcher.
    failures: BTreeMap<(WorkerId, WorkerId), Duration>,
    /// The blamed workers, derived from `failures`.
    blamed: BTreeMap<WorkerId, Blame>,
}

impl Reachability {
    /// Forgets the failures of a worker that has restarted, perhaps with another address.
    pub(super) fn forget(&mut self, worker: WorkerId) {
        self.failures.retain(|(source, fetcher), _| *source != worker && *fetcher != worker);
    }

    /// Drops expired failures, and recomputes the blame from the remaining ones.
    pub(super) fn review(&mut self, now: Duration, workers: &BTreeMap<WorkerId, Worker>) {
        self.failures.retain(|(source, fetcher), at| {
            now < *at + BLAME_TIME && workers.contains_key(source) && workers.contains_key(fetcher)
        });
        let mut sources = repeated(self.failures.keys().map(|(source, _)| *source));
        let is_open = |(source, fetcher): &&(WorkerId, WorkerId)| {
            !sources.contains(source) && !sources.contains(fetcher)
        };
        let open: Vec<(WorkerId, WorkerId)> = self.failures.keys().filter(is_open).copied().collect();
        if workers.len() - sources.len() == 2 {
            // There is no second witness. The fetcher reaches the coordinator, so the source is the likelier cause.
            sources.extend(open.iter().map(|(source, _)| *source));
        }
        let fetchers = repeated(open.iter().map(|(_, fetcher)| *fetcher));
        self.blamed = fetchers.into_iter().map(|worker| (worker, Blame::Fetcher)).collect();
        self.blamed.extend(sources.into_iter().map(|worker| (worker, Blame::Source)));
    }

    fn blame(&self, worker: WorkerId) -> Option<Blame> {
        self.blamed.get(&worker).copied()
    }
}

/// Returns the workers that occur more than once.
fn repeated(workers: impl Iterator<Item = WorkerId>) -> BTreeSet<WorkerId> {
    let mut seen = BTreeSet::new();
    workers.filter(|worker| !seen.insert(*worker)).collect()
}

impl Coordinator {
    /// Returns whether a worker gets no tasks that another one can run, because fetches from it or by it have failed.
    #[doc(hidden)]
    pub fn avoids(&self, worker: WorkerId) -> bool {
        let blame = self.reachability.blame(worker);
        blame.is_some() && self.workers().any(|(other, ..)| self.reachability.blame(other) < blame)
    }

    /// Returns whether this worker is blamed, and a worker with less blame can run the job.
    pub(super) fn is_avoided(&self, job: JobId, worker: WorkerId) -> bool {
        let blame = self.blame(job, worker);
        let is_better = |other: &WorkerId| self.can_run(job, *other) && self.blame(job, *other) < blame;
        blame.is_some() && self.workers.keys().any(is_better)
    }

    /// Returns whether other workers cannot fetch from this worker, and one of them can recompute its output for the
    /// job.
    pub(super) fn is_unreachable(&self, job: JobId, worker: WorkerId) -> bool {
        self.reachability.blame(worker) == Some(Blame::Source) && self.is_avoided(job, worker)
    }

    fn blame(&self, job: JobId, worker: WorkerId) -> Option<Blame> {
        let missed = self.jobs.get(&job).and_then(|entry| entry.missed_parts.get(&worker));
        if missed.is_some_and(|at| self.now < *at + BLAME_TIME) {
            return Some(Blame::Source);
        }
        self.reachability.blame(worker)
    }

    /// Takes note that one worker got no response from another.
    pub(super) fn add_unanswered_fetch(&mut self, source: WorkerId, fetcher: WorkerId) {
        if source != fetcher && self.is_steady(source) && self.is_steady(fetcher) {
            self.reachability.failures.insert((source, fetcher), self.now);
            self.reachability.review(self.now, &self.workers);
            self.jobs.values_mut().for_each(|entry| entry.outputs_checked = false);
        }
    }

    /// Takes note that the client could not collect the output of an attempt.
    pub(super) fn add_missed_part(&mut self, Work { job, attempt }: Work) {
        let source = self.output_worker(job, attempt).filter(|worker| self.is_steady(*worker));
        if let (Some(source), Some(entry)) = (source, self.jobs.get_mut(&job)) {
            entry.missed_parts.insert(source, self.now);
        }
    }

    /// Returns whether a worker has reported without a gap for as long as a fetch is retried.
    fn is_steady(&self, worker: WorkerId) -> bool {
        self.workers.get(&worker).is_some_and(|worker| {
            worker.is_alive(self.now) && self.now.saturating_sub(worker.alive_since) >= STEADY_TIME
        })
    }

    /// Returns whether the output of a phase stays on its workers, and is not written to a shared directory.
    pub(super) fn keeps_output(&self, job: JobId, phase: Phase) -> bool {
        self.table(job)
            .is_some_and(|table| table.tasks(Phase::Commit).is_empty() || phase < table.output_phase())
    }

    /// Explains why the output of a lost or unreachable worker is not available.
    pub(super) fn why_unavailable(&self, worker: WorkerId) -> String {
        match self.workers.get(&worker) {
            Some(Worker { address, .. }) => {
                format!("other workers cannot fetch from its worker at {address}; see `quorate mr workers`")
            }
            None => format!("its worker did not report for {:?}", self.timeouts.worker),
        }
    }
}
