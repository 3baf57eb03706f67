//! Cheap timers for busy actors. Actix polls all timers of an actor whenever the actor gets a message; for these
//! timers, such a poll costs only one atomic load. Also, unlike actix's `run_interval`, [`every`] skips the ticks that
//! a paused process has missed.

use std::pin::{Pin, pin};
use std::task::{self, Poll, ready};
use std::time::Duration;

use actix::{Actor, ActorFuture, ActorFutureExt, AsyncContext, Context, SpawnHandle};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, Sleep, sleep};

use crate::logic::until_multiple;

/// Calls `tick` after each interval, until the handle is cancelled.
pub(crate) fn every<A: Actor<Context = Context<A>>>(
    ctx: &mut Context<A>,
    interval: Duration,
    tick: impl FnMut(&mut A, &mut Context<A>) + Unpin + 'static,
) -> SpawnHandle {
    ctx.spawn(Ticks { timer: Timer::new(interval), interval, tick })
}

/// Calls `action` once after a delay, unless the handle is cancelled.
pub(crate) fn after<A: Actor<Context = Context<A>>>(
    ctx: &mut Context<A>,
    delay: Duration,
    action: impl FnOnce(&mut A, &mut Context<A>) + 'static,
) -> SpawnHandle {
    ctx.spawn(actix::fut::wrap_future::<_, A>(Timer::new(delay)).map(|(), actor, ctx| action(actor, ctx)))
}

/// A sleep that registers its waker only once. The waker of an actor does not change.
struct Timer {
    sleep: Pin<Box<Sleep>>,
    is_registered: bool,
}

impl Timer {
    fn new(delay: Duration) -> Timer {
        Timer { sleep: Box::pin(sleep(delay)), is_registered: false }
    }

    fn reset(&mut self, at: Instant) {
        self.sleep.as_mut().reset(at);
        self.is_registered = false;
    }
}

impl Future for Timer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, task: &mut task::Context<'_>) -> Poll<()> {
        if std::mem::replace(&mut self.is_registered, true) && !self.sleep.is_elapsed() {
            return Poll::Pending;
        }
        // Without `unconstrained`, a task that has used up its tokio coop budget would not register the timer.
        pin!(unconstrained(self.sleep.as_mut())).poll(task)
    }
}

struct Ticks<F> {
    timer: Timer,
    interval: Duration,
    tick: F,
}

impl<A: Actor<Context = Context<A>>, F: FnMut(&mut A, &mut Context<A>) + Unpin> ActorFuture<A> for Ticks<F> {
    type Output = ();

    fn poll(
        self: Pin<&mut Self>,
        actor: &mut A,
        ctx: &mut Context<A>,
        task: &mut task::Context<'_>,
    ) -> Poll<()> {
        let Ticks { timer, interval, tick } = self.get_mut();
        ready!(Pin::new(&mut *timer).poll(task));
        // Keep the phase, so that the timers of all shards continue to fire together.
        let now = Instant::now();
        let next = now + until_multiple(now - timer.sleep.deadline(), *interval);
        timer.reset(next);
        // Tick at most once per poll: `tick` may cancel this future, and actix drops it only after the poll returns.
        if Pin::new(timer).poll(task).is_ready() {
            task.waker().wake_by_ref();
        }
        tick(actor, ctx);
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use tokio::task::LocalSet;
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    struct Ticking(Rc<RefCell<Vec<Instant>>>);

    impl Actor for Ticking {
        type Context = Context<Self>;

        fn started(&mut self, ctx: &mut Context<Self>) {
            every(ctx, SECOND, |actor, _| actor.0.borrow_mut().push(Instant::now()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_timer_that_is_first_polled_without_a_budget_still_fires() {
        let start = Instant::now();
        let mut timer = Timer::new(SECOND);
        let mut is_first = true;
        let wait = std::future::poll_fn(|task| {
            if std::mem::take(&mut is_first) {
                while pin!(tokio::task::coop::consume_budget()).poll(task).is_ready() {}
            }
            Pin::new(&mut timer).poll(task)
        });
        tokio::time::timeout(10 * SECOND, wait).await.expect("it fires");
        assert_eq!(start.elapsed(), SECOND);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_hours_costs_one_tick_and_keeps_the_phase() {
        let test = async {
            let start = Instant::now();
            let ticks = Rc::default();
            let _actor = Ticking(Rc::clone(&ticks)).start();
            sleep(SECOND * 5 / 2).await;
            advance(8 * 3600 * SECOND).await;
            sleep(SECOND).await;
            let times = Vec::from_iter(ticks.borrow().iter().map(|at| (*at - start).as_millis()));
            assert_eq!(times, [1000, 2000, 28_802_500, 28_803_000]);
        };
        LocalSet::new().run_until(test).await;
    }
}
