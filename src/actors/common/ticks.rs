//! Timers that repeat. Unlike actix's `run_interval`, they do not make up for the ticks that a paused process has
//! missed.

use std::pin::Pin;
use std::task::{self, Poll, ready};
use std::time::Duration;

use actix::{Actor, ActorFuture, AsyncContext, Context, SpawnHandle};
use tokio::time::{Instant, Sleep, sleep};

use crate::logic::until_multiple;

/// Calls `tick` after each interval, until the handle is cancelled.
pub(crate) fn every<A: Actor<Context = Context<A>>>(
    ctx: &mut Context<A>,
    interval: Duration,
    tick: impl FnMut(&mut A, &mut Context<A>) + Unpin + 'static,
) -> SpawnHandle {
    ctx.spawn(Ticks { timer: Box::pin(sleep(interval)), interval, tick })
}

struct Ticks<F> {
    timer: Pin<Box<Sleep>>,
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
        ready!(timer.as_mut().poll(task));
        // The timer keeps its phase, so that those of all shards go on firing together.
        let now = Instant::now();
        let next = now + until_multiple(now - timer.deadline(), *interval);
        timer.as_mut().reset(next);
        // Actix drops a cancelled future only after this call, so there must be no second tick in it.
        if timer.as_mut().poll(task).is_ready() {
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
