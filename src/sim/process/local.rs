//! Runs the local tasks of a process, in an order that the seed varies.
//!
//! A `LocalSet` always polls its tasks in the order of their wake-ups. To vary the order, each task gets its own set:
//! an empty *spare* set is entered while the process runs, and is replaced as soon as a spawn wakes it.
//!
//! Only the order that is arbitrary in production is shuffled: the order of tasks woken by timers, the network or the
//! test. Tasks that the process itself spawns or wakes keep their order, as they do under actix.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, ThreadId};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::task::{LocalEnterGuard, LocalSet};

/// After this many polls, the other processes get their turn.
const POLLS_PER_TURN: usize = 64;

thread_local! {
    /// The process whose spare set receives the tasks of `spawn_local`.
    static ENTERED: RefCell<Option<(Rc<LocalTasks>, LocalEnterGuard)>> = const { RefCell::new(None) };
}

/// The local tasks of one process. Dropping this value drops the tasks.
pub(super) struct LocalTasks {
    /// The sets by number, except for the set that is being polled.
    sets: RefCell<BTreeMap<u64, Set>>,
    spare: RefCell<Set>,
    /// The numbers of the sets to poll, in order.
    ready: RefCell<VecDeque<u64>>,
    wakes: Arc<Wakes>,
    random: RefCell<fastrand::Rng>,
}

struct Set {
    number: u64,
    tasks: LocalSet,
    waker: Waker,
}

struct SetWaker {
    number: u64,
    wakes: Arc<Wakes>,
}

/// The wake-ups of all sets of a process.
struct Wakes {
    /// The numbers of the sets that have been woken, but are not in `ready` yet.
    new: Mutex<Vec<u64>>,
    /// The highest number of a set that has been woken. If it is the spare set's number, the spare set has received a
    /// task.
    highest: AtomicU64,
    driver: Arc<AtomicWaker>,
    thread: ThreadId,
    has_other_thread: AtomicBool,
}

/// A guard that makes `spawn_local` spawn into a process.
pub(super) struct Entered(());

impl LocalTasks {
    /// `driver` is woken whenever a task becomes ready.
    pub fn new(seed: u64, driver: Arc<AtomicWaker>) -> Rc<LocalTasks> {
        let wakes = Arc::new(Wakes {
            new: Mutex::default(),
            highest: AtomicU64::new(0),
            driver,
            thread: thread::current().id(),
            has_other_thread: AtomicBool::new(false),
        });
        Rc::new(LocalTasks {
            sets: RefCell::default(),
            spare: RefCell::new(Set::new(1, &wakes)),
            ready: RefCell::default(),
            wakes,
            random: RefCell::new(fastrand::Rng::with_seed(seed)),
        })
    }

    pub fn enter(self: &Rc<Self>) -> Entered {
        self.enter_spare();
        Entered(())
    }

    pub fn has_ready(&self) -> bool {
        !self.ready.borrow().is_empty() || !self.wakes.new.lock().is_empty()
    }

    /// Whether another thread has woken a task.
    pub fn has_other_thread(&self) -> bool {
        self.wakes.has_other_thread.load(Relaxed)
    }

    /// Polls tasks that are ready.
    pub fn run(self: &Rc<Self>) {
        let mut woken = std::mem::take(&mut *self.wakes.new.lock());
        // The order in which timers fire must not matter: it can depend on when their runtime was built.
        woken.sort_unstable();
        self.random.borrow_mut().shuffle(&mut woken);
        self.ready.borrow_mut().extend(woken);
        for _ in 0..POLLS_PER_TURN {
            let Some(number) = self.ready.borrow_mut().pop_front() else { break };
            self.poll(number);
            self.keep_order();
        }
    }

    /// Queues the tasks that have been woken so far, without shuffling them.
    pub fn keep_order(&self) {
        self.ready.borrow_mut().extend(self.wakes.new.lock().drain(..));
    }

    fn poll(self: &Rc<Self>, number: u64) {
        self.renew_spare();
        let Some(mut set) = self.sets.borrow_mut().remove(&number) else { return };
        let context = &mut Context::from_waker(&set.waker);
        {
            // `run_until` enters the set, polls its argument, and then polls the tasks. The spare set's guard must
            // therefore outlive `run_until`, and `_outer` restores the set that was entered before both.
            let _outer = set.tasks.enter();
            let mut entered = None;
            let enter = poll_fn(|_| {
                entered.get_or_insert_with(|| self.enter());
                Poll::<()>::Pending
            });
            let _ = pin!(set.tasks.run_until(enter)).poll(context);
        }
        let is_empty = Pin::new(&mut set.tasks).poll(context).is_ready();
        if !is_empty {
            self.sets.borrow_mut().insert(number, set);
        }
    }

    fn enter_spare(self: &Rc<Self>) {
        self.renew_spare();
        let guard = self.spare.borrow().tasks.enter();
        let other = ENTERED.replace(Some((self.clone(), guard)));
        assert!(other.is_none(), "one process runs at a time");
    }

    fn renew_spare(&self) {
        let number = self.spare.borrow().number;
        if self.wakes.highest.load(Relaxed) == number {
            let used = self.spare.replace(Set::new(number + 1, &self.wakes));
            self.sets.borrow_mut().insert(number, used);
        }
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        drop(ENTERED.take());
    }
}

impl Set {
    fn new(number: u64, wakes: &Arc<Wakes>) -> Set {
        let waker = Waker::from(Arc::new(SetWaker { number, wakes: wakes.clone() }));
        let mut tasks = LocalSet::new();
        // The first poll registers the waker with the set.
        let _ = Pin::new(&mut tasks).poll(&mut Context::from_waker(&waker));
        Set { number, tasks, waker }
    }
}

impl Wake for SetWaker {
    fn wake(self: Arc<Self>) {
        let SetWaker { number, wakes } = &*self;
        wakes.new.lock().push(*number);
        if thread::current().id() != wakes.thread {
            wakes.has_other_thread.store(true, Relaxed);
        }
        wakes.driver.wake();
        let is_spawn = wakes.highest.fetch_max(*number, Relaxed) < *number;
        if is_spawn && let Some((tasks, guard)) = ENTERED.take() {
            drop(guard);
            tasks.enter_spare();
        }
    }
}
