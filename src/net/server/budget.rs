//! Limits the total memory that the calls and watchers of a node hold. The limits derive from the node's memory
//! [plan](crate::logic::capacity).
//!
//! Work takes a [`Share`] of a [`Budget`] before it allocates. If the budget is used up, the work is refused, or waits
//! its turn. Memory that is already allocated is always charged, even if that overdraws the budget and delays further
//! work. Work that holds a share while it waits for a client must also wait [until the memory is
//! wanted](Budget::wait_until_wanted) by other work.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::net::wait::wait_until;

/// The maximum memory in which lists cache data only to avoid reading it twice.
const SPARE_BYTES: usize = 64 << 20;

/// A share above this size gets at most three quarters of its budget, so that small requests still get in.
const SMALL_BYTES: usize = 64 << 10;

/// The amount of working memory above which watchers get a larger fraction. Unlike requests, watchers cause no further
/// copies.
const AMPLE_BYTES: usize = 64 << 20;

/// The budget that is used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exhausted {
    Requests,
    Responses,
    Watchers,
}

/// Returns the working memory, from which all budgets are derived. It changes with the size of the stores.
type Work = Arc<dyn Fn() -> usize + Send + Sync>;

/// The budgets of a node. They are separate so that no kind of work can stop another one.
pub(crate) struct Memory {
    /// For calls and their requests.
    pub(crate) requests: Arc<Budget>,
    /// For responses and events that clients have not read.
    pub(crate) responses: Arc<Budget>,
    /// For the pages of lists and of large revisions.
    pub(crate) pages: Arc<Budget>,
    /// For the snapshots that clients download. A download can take minutes, and cannot release its memory early.
    pub(crate) snapshots: Arc<Budget>,
    /// For watchers, and for the calls that stay open, such as streams.
    pub(crate) watchers: Arc<Budget>,
}

/// A memory limit for one kind of work, with its current usage and the work that waits for memory.
pub(crate) struct Budget {
    work: Work,
    least: usize,
    pub(in crate::net) refusal: Exhausted,
    state: Mutex<State>,
    /// Notified when memory is wanted, or the budget is no longer overdrawn.
    changed: Notify,
}

#[derive(Default)]
struct State {
    used: usize,
    /// Whether usage exceeded the limit at the last check. The limit changes without a notification.
    is_overdrawn: bool,
    /// The number of refusals of work that retries instead of joining `waiting`.
    refusals: u64,
    waiting: VecDeque<(usize, oneshot::Sender<Share>)>,
}

/// A part of a budget, which is returned on drop.
pub(crate) struct Share {
    budget: Arc<Budget>,
    bytes: usize,
    is_urgent: bool,
}

impl Memory {
    /// Creates the budgets. Each gets at least a quarter of the working memory, and room for four of the largest
    /// requests.
    pub(crate) fn new(work: Work, max_request_bytes: usize) -> Arc<Memory> {
        let least = max_request_bytes.saturating_mul(4);
        let budget = |refusal| {
            Arc::new(Budget {
                work: work.clone(),
                least,
                refusal,
                state: Mutex::default(),
                changed: Notify::new(),
            })
        };
        Arc::new(Memory {
            requests: budget(Exhausted::Requests),
            responses: budget(Exhausted::Responses),
            pages: budget(Exhausted::Responses),
            snapshots: budget(Exhausted::Responses),
            watchers: budget(Exhausted::Watchers),
        })
    }

    /// Returns how far watchers may lag behind a compaction, in bytes of changes. Snapshots retain the same old
    /// records, and the memory plan allows for them.
    pub(crate) fn for_copies(&self) -> u64 {
        (self.watchers.work)() as u64 / 2
    }
}

impl Budget {
    pub(crate) fn limit(&self) -> usize {
        let work = (self.work)();
        let more = if self.refusal == Exhausted::Watchers { work.saturating_sub(AMPLE_BYTES) } else { 0 };
        (work / 4).saturating_add(more.saturating_mul(2)).max(self.least)
    }

    /// Returns the use beyond which only small shares may grow.
    pub(crate) fn limit_of_large_shares(&self) -> usize {
        self.limit() / 4 * 3
    }

    pub(crate) fn used(&self) -> usize {
        self.state.lock().used
    }

    pub(crate) fn is_overdrawn(&self) -> bool {
        let limit = self.limit();
        let mut state = self.state.lock();
        let is_overdrawn = state.used > limit;
        let has_changed = std::mem::replace(&mut state.is_overdrawn, is_overdrawn) != is_overdrawn;
        drop(state);
        // The limit has changed. Notify here, because no share will change while all holders wait for their clients.
        if has_changed {
            self.changed.notify_waiters();
        }
        is_overdrawn
    }

    pub(crate) fn is_short(&self) -> bool {
        self.is_overdrawn() || !self.state.lock().waiting.is_empty()
    }

    pub(crate) fn is_far_overdrawn(&self) -> bool {
        let limit = self.limit();
        self.state.lock().used > limit.saturating_add(limit / 2)
    }

    /// Waits until other work needs memory: the budget is overdrawn, or work is queued or has been refused.
    pub(crate) async fn wait_until_wanted(&self) {
        let refusals = || self.state.lock().refusals;
        let before = refusals();
        wait_until(&self.changed, || (self.is_short() || refusals() > before).then_some(())).await;
    }

    pub(crate) async fn wait_while_overdrawn(&self) {
        wait_until(&self.changed, || (!self.is_overdrawn()).then_some(())).await;
    }

    /// Returns an empty share.
    pub(crate) fn share(self: &Arc<Self>) -> Share {
        Share { budget: self.clone(), bytes: 0, is_urgent: false }
    }

    /// Returns an empty share that may also use a reserve above the limit.
    pub(crate) fn urgent_share(self: &Arc<Self>) -> Share {
        Share { budget: self.clone(), bytes: 0, is_urgent: true }
    }

    /// Returns a share for memory that is in use already.
    pub(crate) fn overdraw(self: &Arc<Self>, bytes: usize) -> Share {
        let mut share = self.share();
        share.set(bytes);
        share
    }

    /// Waits for a share, first come, first served. A very large request waits until others hold at most an eighth of
    /// the limit.
    pub(crate) async fn reserve(self: &Arc<Self>, bytes: usize) -> Share {
        let (sender, granted) = oneshot::channel();
        self.update(|state| state.waiting.push_back((bytes, sender)));
        granted.await.expect("the budget keeps the sender until it grants the share")
    }

    /// Applies `change`, and then grants the queued reservations that fit.
    fn update(self: &Arc<Self>, change: impl FnOnce(&mut State)) {
        let limit = self.limit();
        let mut granted = Vec::new();
        let mut state = self.state.lock();
        let condition = |state: &State| (state.is_overdrawn, state.waiting.is_empty());
        let before = condition(&state);
        change(&mut state);
        while let Some((bytes, sender)) = state.waiting.front() {
            let bytes = if sender.is_closed() { 0 } else { *bytes };
            if bytes > 0 && state.used > limit / 8 && state.used + bytes > limit / 4 * 3 {
                break;
            }
            state.used += bytes;
            granted.extend(state.waiting.pop_front().map(|(_, sender)| (sender, bytes)));
        }
        assert!(
            state.waiting.is_empty() || state.used > 0,
            "work may wait only for a share that will be returned"
        );
        state.is_overdrawn = state.used > limit;
        let has_changed = before != condition(&state);
        drop(state);
        for (sender, bytes) in granted {
            // If the receiver has just gone, the share is dropped, which returns it to the budget.
            let _ = sender.send(Share { budget: self.clone(), bytes, is_urgent: false });
        }
        if has_changed {
            self.changed.notify_waiters();
        }
    }
}

impl Drop for Budget {
    fn drop(&mut self) {
        let used = self.state.get_mut().used;
        debug_assert!(
            used == 0 || std::thread::panicking(),
            "a budget must return to zero with its last share"
        );
    }
}

impl Share {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn budget(&self) -> &Arc<Budget> {
        &self.budget
    }

    /// Changes the size. Only growth can fail.
    pub(crate) fn resize(&mut self, bytes: usize) -> Result<(), Exhausted> {
        if bytes == self.bytes {
            return Ok(());
        }
        let limit = self.budget.limit();
        let most = match bytes {
            _ if self.is_urgent => limit.saturating_add(limit / 4),
            0..=SMALL_BYTES => limit,
            _ => self.budget.limit_of_large_shares(),
        };
        if self.change(bytes, most) { Ok(()) } else { Err(self.budget.refusal) }
    }

    /// Like [`resize`](Self::resize), for a client that holds little. It may exceed the limit by a further eighth.
    pub(crate) fn resize_from_reserve(&mut self, bytes: usize) -> Result<(), Exhausted> {
        let limit = self.budget.limit();
        let most = limit.saturating_add(limit / 8 + if self.is_urgent { limit / 4 } else { 0 });
        if self.change(bytes, most) { Ok(()) } else { Err(self.budget.refusal) }
    }

    /// Grows only if the budget has memory to spare. Returns whether the share was resized.
    pub(crate) fn resize_if_spare(&mut self, bytes: usize) -> bool {
        self.change(bytes, SPARE_BYTES.min(self.budget.limit() / 2))
    }

    /// Grows the share of a response queue, and returns whether it has grown. A queue that is already long may fill
    /// only half of the budget, so that slow clients leave memory for the others. A short queue may grow to any size if
    /// others hold little.
    pub(crate) fn resize_modestly(&mut self, bytes: usize) -> bool {
        let limit = self.budget.limit();
        let is_long = self.bytes > SMALL_BYTES;
        let most = if is_long { limit / 2 } else { (limit / 4 * 3).max(bytes.saturating_add(limit / 8)) };
        let has_grown = self.change(bytes, most);
        if !has_grown && !is_long {
            self.budget.state.lock().refusals += 1;
            self.budget.changed.notify_waiters();
        }
        has_grown
    }

    /// Changes the size, even if that overdraws the budget.
    pub(crate) fn set(&mut self, bytes: usize) {
        self.change(bytes, usize::MAX);
    }

    fn change(&mut self, bytes: usize, most: usize) -> bool {
        if bytes != self.bytes {
            self.budget.update(|state| {
                assert!(state.used >= self.bytes, "a budget must include each of its shares");
                let used = state.used - self.bytes + bytes;
                if bytes < self.bytes || used <= most {
                    state.used = used;
                    self.bytes = bytes;
                }
            });
        }
        self.bytes == bytes
    }

    /// Returns an empty share of the same budget.
    pub(crate) fn another(&self) -> Share {
        Share { budget: self.budget.clone(), bytes: 0, is_urgent: self.is_urgent }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    fn memory() -> Arc<Memory> {
        Memory::new(Arc::new(|| 400), 0)
    }

    #[test]
    fn a_full_budget_refuses_growth_except_from_its_reserve() {
        let budget = &memory().requests;
        let (mut first, mut second, mut urgent) = (budget.share(), budget.share(), budget.urgent_share());
        assert_eq!(first.resize(100), Ok(()));
        assert_eq!(second.resize(1), Err(Exhausted::Requests));
        assert!(urgent.resize(26).is_err() && urgent.resize(25).is_ok());
        assert!(first.resize(99).is_ok(), "it may shrink while the budget is overdrawn");
        drop(first);
        assert!(second.resize(75).is_ok() && second.resize(76).is_err());
    }

    #[test]
    fn a_long_queue_leaves_memory_for_a_short_one_whose_refusal_wakes_the_holders() {
        let budget = &Memory::new(Arc::new(|| 64 << 20), 0).responses;
        let mut wanted = pin!(budget.wait_until_wanted());
        assert!(wanted.as_mut().now_or_never().is_none());
        let mut slow = budget.share();
        assert!(slow.resize_modestly(8 << 20) && !slow.resize_modestly(9 << 20));
        assert!(budget.share().resize_modestly(4 << 20) && wanted.as_mut().now_or_never().is_none());
        assert!(!budget.share().resize_modestly(5 << 20) && wanted.now_or_never().is_some());
    }

    #[test]
    fn a_call_that_finds_a_changed_limit_wakes_the_others() {
        let work = Arc::new(Mutex::new(400));
        let current = work.clone();
        let budget = &Memory::new(Arc::new(move || *current.lock()), 0).responses;
        let _unread = budget.overdraw(100);
        let mut holder = pin!(budget.wait_until_wanted());
        assert!(holder.as_mut().now_or_never().is_none());

        *work.lock() = 396;
        let mut watcher = pin!(budget.wait_while_overdrawn());
        assert!(watcher.as_mut().now_or_never().is_none());
        assert!(holder.now_or_never().is_some(), "a store has grown");

        *work.lock() = 400;
        assert!(budget.wait_until_wanted().now_or_never().is_none());
        assert!(watcher.now_or_never().is_some(), "it has shrunk before the holder gave way");
    }

    #[test]
    fn reservations_take_turns_and_one_that_has_left_holds_up_no_other() {
        let memory = memory();
        let held = memory.pages.overdraw(60);
        let mut left = Box::pin(memory.pages.reserve(90));
        let (mut large, mut small) = (pin!(memory.pages.reserve(500)), pin!(memory.pages.reserve(1)));
        assert!(left.as_mut().now_or_never().is_none() && memory.pages.is_short());
        assert!(large.as_mut().now_or_never().is_none() && small.as_mut().now_or_never().is_none());
        drop((left, held));
        let large = large.now_or_never().expect("it is the only one");
        assert!(small.as_mut().now_or_never().is_none());
        drop(large);
        assert!(small.now_or_never().is_some() && !memory.pages.is_short());
    }
}
