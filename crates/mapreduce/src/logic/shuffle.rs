//! Decides how a reduce task fetches its partition of all map outputs from the other workers.
//!
//! On a large cluster, hundreds of reducers start at the same time, and each needs data from every worker. So that they
//! do not all ask the same worker, each reducer asks the workers in its own random order, and a few of them at once. If
//! the map outputs are small, pieces of many of them are requested together.
//!
//! A worker that is busy is asked again later, and others are asked in the meantime. It is given up only if it cannot
//! be reached, or if it does not serve any reducer for a long time, because its disk hangs.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

/// The maximum delay before a request is repeated for the first time. It doubles with each failure. Each delay is
/// random, up to its maximum, so that reducers do not repeat their requests at the same time.
const FIRST_DELAY: Duration = Duration::from_millis(25);
/// The maximum number of times that the maximum delay doubles.
const MAX_DOUBLINGS: u32 = 5;

/// The limits of a shuffle.
#[derive(Clone, Copy, Debug)]
pub struct ShuffleLimits {
    /// The maximum number of requests at once, at least 1. They limit the memory use.
    pub requests: usize,
    /// The maximum number of bytes to request at once, at least 1.
    pub request_bytes: u64,
    /// The maximum number of outputs in a request, at least 1.
    pub request_outputs: usize,
    /// A worker that cannot be reached for this long is given up. It may be restarting.
    pub unreachable: Duration,
    /// A worker that can be reached, but does not serve any request for this long, is given up.
    pub stalled: Duration,
}

/// A request to a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The number of the worker.
    pub worker: usize,
    /// What to request.
    pub what: What,
    sent: Duration,
}

/// The contents of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
    /// Where the partition is in these outputs, and how long it is.
    Extents(Range<usize>),
    /// Parts of the partition, in order and without gaps.
    Parts(Vec<Part>),
}

/// A part of the partition in one output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// The number of the output on its worker.
    pub output: usize,
    /// The offset of the first byte in the partition.
    pub offset: u64,
    /// The length in bytes.
    pub length: u64,
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send a request.
    Send(Fetch),
    /// Wait for a response, but at most until this time.
    Wait(Duration),
    /// Everything was fetched.
    Done,
    /// The outputs of this worker cannot be fetched.
    GiveUp {
        /// The number of the worker.
        worker: usize,
        /// The cause.
        cause: GiveUp,
    },
}

/// Why a worker was given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GiveUp {
    /// It could not be reached.
    Unreachable,
    /// It was busy or did not respond, and served no request at all.
    Stalled,
}

/// The fetches of a reduce attempt.
#[derive(Clone, Debug)]
pub struct Shuffle {
    limits: ShuffleLimits,
    workers: Vec<Worker>,
    /// Workers that were not asked yet, in the order in which they will be.
    next: VecDeque<usize>,
    /// Workers that have requests to send or to answer.
    active: Vec<usize>,
    /// The number of requests without a response.
    open: usize,
    extents_only: bool,
    unreachable: Option<usize>,
    random: fastrand::Rng,
}

/// The state of the requests to a worker.
#[derive(Clone, Debug, Default)]
struct Worker {
    /// Requests to send, or to repeat.
    to_send: VecDeque<What>,
    /// What remains to be requested afterwards: the rest of the partition in each output.
    rest: VecDeque<Part>,
    open: usize,
    /// The number of failures since the last result.
    failures: u32,
    /// No request is sent before this time.
    not_before: Duration,
    /// When the first request was sent that failed because the worker could not be reached, since its last response.
    unreachable_since: Option<Duration>,
    /// Since when this reducer has waited without a sign that the worker serves requests.
    waiting_since: Option<Duration>,
    /// The number of requests that the worker had served when it was busy.
    served: Option<u64>,
}

impl Worker {
    fn has_more(&self) -> bool {
        !self.to_send.is_empty() || !self.rest.is_empty()
    }

    /// Returns the next request.
    fn next_request(&mut self, limits: &ShuffleLimits) -> Option<What> {
        if !self.to_send.is_empty() {
            return self.to_send.pop_front();
        }
        let mut parts = Vec::new();
        let mut bytes = limits.request_bytes;
        while bytes > 0
            && parts.len() < limits.request_outputs
            && let Some(rest) = self.rest.front_mut()
        {
            let length = rest.length.min(bytes);
            parts.push(Part { length, ..*rest });
            bytes -= length;
            rest.offset += length;
            rest.length -= length;
            if rest.length == 0 {
                self.rest.pop_front();
            }
        }
        (!parts.is_empty()).then_some(What::Parts(parts))
    }
}

impl Shuffle {
    /// Creates the state of a shuffle in which nothing was fetched yet. `outputs` is the number of outputs on each
    /// worker. `seed` determines the order of the workers, and should be different for each reducer.
    pub fn new(seed: u64, outputs: &[usize], limits: ShuffleLimits) -> Shuffle {
        let mut random = fastrand::Rng::with_seed(seed);
        let worker = |outputs: &usize| {
            let starts = (0..*outputs).step_by(limits.request_outputs);
            let ranges = starts.map(|start| start..(start + limits.request_outputs).min(*outputs));
            Worker { to_send: ranges.map(What::Extents).collect(), ..Worker::default() }
        };
        let mut order: Vec<usize> = (0..outputs.len()).collect();
        random.shuffle(&mut order);
        Shuffle {
            limits,
            workers: outputs.iter().map(worker).collect(),
            next: order.into(),
            active: Vec::new(),
            open: 0,
            extents_only: false,
            unreachable: None,
            random,
        }
    }

    /// Returns what to do next. Call it again after a request was sent, and after each response.
    pub fn step(&mut self, now: Duration) -> Step {
        if let Some(worker) = self.unreachable {
            return Step::GiveUp { worker, cause: GiveUp::Unreachable };
        }
        let workers = &self.workers;
        self.active.retain(|worker| workers[*worker].open > 0 || workers[*worker].has_more());
        if self.open < self.limits.requests
            && let Some(worker) = self.choose(now)
            && let Some(what) = self.workers[worker].next_request(&self.limits)
        {
            self.open += 1;
            let state = &mut self.workers[worker];
            state.open += 1;
            state.waiting_since.get_or_insert(now);
            return Step::Send(Fetch { worker, what, sent: now });
        }
        if self.active.is_empty() {
            return Step::Done;
        }
        let mut until = Duration::MAX;
        for worker in &self.active {
            let state = &self.workers[*worker];
            if let Some(since) = state.waiting_since {
                let deadline = since + self.limits.stalled;
                if deadline <= now {
                    return Step::GiveUp { worker: *worker, cause: GiveUp::Stalled };
                }
                until = until.min(deadline);
            }
            if state.has_more() && state.not_before > now {
                until = until.min(state.not_before);
            }
        }
        Step::Wait(until)
    }

    /// Returns the worker for the next request: one without an open request if possible, because then several workers
    /// read from their disks at the same time.
    fn choose(&mut self, now: Duration) -> Option<usize> {
        let is_ready = |worker: &Worker| worker.has_more() && worker.not_before <= now;
        let ready = self.active.iter().copied().filter(|worker| is_ready(&self.workers[*worker]));
        let ready = ready.min_by_key(|worker| self.workers[*worker].open);
        if ready.is_some_and(|worker| self.workers[worker].open == 0) {
            return ready;
        }
        while let Some(worker) = self.next.pop_front() {
            if self.workers[worker].has_more() {
                self.active.push(worker);
                return Some(worker);
            }
        }
        ready
    }

    /// Handles the response to a request for extents: the length of the partition in each output.
    pub fn extents(&mut self, now: Duration, fetch: &Fetch, lengths: &[u64]) {
        self.served(now, fetch);
        let What::Extents(outputs) = &fetch.what else { return };
        if self.extents_only {
            return;
        }
        let parts = outputs.clone().zip(lengths).filter(|(_, length)| **length > 0);
        let parts = parts.map(|(output, length)| Part { output, offset: 0, length: *length });
        self.workers[fetch.worker].rest.extend(parts);
    }

    /// Handles any other response with a result.
    pub fn served(&mut self, now: Duration, fetch: &Fetch) {
        let worker = self.close(fetch);
        worker.failures = 0;
        worker.served = None;
        worker.unreachable_since = None;
        worker.waiting_since = (worker.open > 0).then_some(now);
    }

    /// Handles the response that the worker is busy, and how many requests it has served. The request will be repeated.
    /// Returns whether the worker has served requests in the meantime. Waiting for it then counts as progress.
    pub fn busy(&mut self, now: Duration, fetch: Fetch, served: u64) -> bool {
        let worker = self.close(&fetch);
        worker.unreachable_since = None;
        let advanced = worker.served.is_some_and(|before| before != served);
        worker.served = Some(served);
        if advanced {
            worker.waiting_since = Some(now);
        }
        self.repeat(now, fetch);
        advanced
    }

    /// Handles a request that got no response, because there is no connection to the worker. It will be repeated.
    pub fn disconnected(&mut self, now: Duration, fetch: Fetch) {
        let unreachable = self.limits.unreachable;
        let worker = self.close(&fetch);
        let since = *worker.unreachable_since.get_or_insert(fetch.sent);
        if now.saturating_sub(since) >= unreachable {
            self.unreachable = Some(fetch.worker);
        }
        self.repeat(now, fetch);
    }

    /// Requests only extents from now on, because some output is lost: the attempt fails, and should report all lost
    /// outputs at once.
    pub fn request_only_extents(&mut self) {
        self.extents_only = true;
        for worker in &mut self.workers {
            worker.to_send.retain(|what| matches!(what, What::Extents(_)));
            worker.rest.clear();
        }
    }

    fn close(&mut self, fetch: &Fetch) -> &mut Worker {
        self.open -= 1;
        let worker = &mut self.workers[fetch.worker];
        worker.open -= 1;
        worker
    }

    fn repeat(&mut self, now: Duration, fetch: Fetch) {
        let worker = &mut self.workers[fetch.worker];
        let longest = FIRST_DELAY * (1 << worker.failures.min(MAX_DOUBLINGS));
        worker.failures += 1;
        worker.not_before = now + longest.mul_f64(self.random.f64());
        if !self.extents_only || matches!(fetch.what, What::Extents(_)) {
            worker.to_send.push_front(fetch.what);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn limits() -> ShuffleLimits {
        ShuffleLimits {
            requests: 4,
            request_bytes: 100,
            request_outputs: 3,
            unreachable: 3 * SECOND,
            stalled: 30 * SECOND,
        }
    }

    /// Sends everything that can be sent now.
    fn send(shuffle: &mut Shuffle, now: Duration) -> Vec<Fetch> {
        let next = || match shuffle.step(now) {
            Step::Send(fetch) => Some(fetch),
            _ => None,
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn every_byte_is_requested_once_with_small_outputs_together() {
        let lengths = [vec![10, 0, 250, 90, 10], vec![], vec![1, 1, 1, 1, 1, 1, 1]];
        let outputs: Vec<usize> = lengths.iter().map(Vec::len).collect();
        let mut shuffle = Shuffle::new(1, &outputs, limits());
        let mut received: BTreeMap<(usize, usize), u64> = BTreeMap::new();
        let mut requests = 0;
        loop {
            let sent = send(&mut shuffle, SECOND);
            assert!(sent.len() <= 4);
            if sent.is_empty() {
                break;
            }
            for fetch in sent {
                match &fetch.what {
                    What::Extents(outputs) => {
                        shuffle.extents(SECOND, &fetch, &lengths[fetch.worker][outputs.clone()]);
                    }
                    What::Parts(parts) => {
                        requests += 1;
                        assert!(parts.iter().map(|part| part.length).sum::<u64>() <= 100 && parts.len() <= 3);
                        for part in parts {
                            let so_far = received.entry((fetch.worker, part.output)).or_default();
                            assert_eq!(part.offset, *so_far, "parts are in order");
                            *so_far += part.length;
                        }
                        shuffle.served(SECOND, &fetch);
                    }
                }
            }
        }
        assert_eq!(shuffle.step(SECOND), Step::Done);
        for (worker, lengths) in lengths.iter().enumerate() {
            for (output, length) in lengths.iter().enumerate() {
                assert_eq!(received.get(&(worker, output)).copied().unwrap_or(0), *length);
            }
        }
        assert_eq!(requests, 3 + 1 + 3, "as few requests as the limits allow");
    }

    #[test]
    fn reducers_start_at_different_workers_and_ask_several_at_once() {
        let mut asked = vec![0; 100];
        for seed in 0..800 {
            let sent = send(&mut Shuffle::new(seed, &[10; 100], limits()), SECOND);
            assert_eq!(sent.len(), 4);
            sent.iter().for_each(|fetch| asked[fetch.worker] += 1);
        }
        // On average, 32 reducers begin with the same worker.
        assert!(asked.iter().all(|count| (10..64).contains(count)), "{asked:?}");
    }

    #[test]
    fn a_busy_worker_is_asked_for_as_long_as_it_serves_others() {
        let mut shuffle = Shuffle::new(1, &[1], limits());
        let mut now = Duration::ZERO;
        let mut busy = |shuffle: &mut Shuffle, served: &dyn Fn(Duration) -> u64, until: Duration| loop {
            match shuffle.step(now) {
                Step::Send(fetch) => {
                    shuffle.busy(now, fetch, served(now));
                }
                Step::Wait(time) => now = time,
                other => return (other, now),
            }
            if now >= until {
                return (Step::Wait(now), now);
            }
        };
        let advances = |now: Duration| now.as_secs();
        let (step, _) = busy(&mut shuffle, &advances, 600 * SECOND);
        assert!(matches!(step, Step::Wait(_)), "{step:?}");
        let hangs = |_: Duration| 7;
        let (step, at) = busy(&mut shuffle, &hangs, 1200 * SECOND);
        assert_eq!(step, Step::GiveUp { worker: 0, cause: GiveUp::Stalled });
        assert!((629 * SECOND..633 * SECOND).contains(&at), "{at:?}");
    }

    #[test]
    fn a_worker_that_cannot_be_reached_is_given_up_unless_it_returns_in_time() {
        for back_after in [2 * SECOND, 4 * SECOND] {
            let mut shuffle = Shuffle::new(1, &[1, 1], limits());
            // Long after the last response of this worker, its process is restarted.
            let mut now = 100 * SECOND;
            let step = loop {
                match shuffle.step(now) {
                    Step::Send(fetch) if fetch.worker == 0 && now < 100 * SECOND + back_after => {
                        shuffle.disconnected(now, fetch);
                    }
                    Step::Send(fetch) => shuffle.extents(now, &fetch, &[0]),
                    Step::Wait(time) => now = time,
                    end => break end,
                }
            };
            if back_after > limits().unreachable {
                assert_eq!(step, Step::GiveUp { worker: 0, cause: GiveUp::Unreachable })
            } else {
                assert_eq!(step, Step::Done)
            }
        }
    }

    #[test]
    fn after_a_loss_only_extents_are_requested() {
        let mut shuffle = Shuffle::new(1, &[1, 1, 1, 1, 1, 1], limits());
        let mut sent = send(&mut shuffle, SECOND);
        shuffle.extents(SECOND, &sent.remove(0), &[500]);
        shuffle.request_only_extents();
        let mut asked = 1;
        while let Some(fetch) = sent.pop() {
            assert!(matches!(fetch.what, What::Extents(_)));
            shuffle.extents(SECOND, &fetch, &[500]);
            asked += 1;
            sent.extend(send(&mut shuffle, SECOND));
        }
        assert_eq!((asked, shuffle.step(SECOND)), (6, Step::Done));
    }
}
