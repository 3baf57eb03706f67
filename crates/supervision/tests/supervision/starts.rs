//! Tests that the start of a tree ends, also if a child stops itself at once.

use actix::prelude::*;
use actix_supervision::{Child, Exit, Strategy, TestKit, Tree};
use futures_util::stream;

use crate::worker::{SECOND, worker};

#[derive(Clone, Copy)]
enum Quitter {
    InStarted,
    WithItsStream,
    InItsSecondPoll,
}

impl Actor for Quitter {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        match self {
            Quitter::InStarted => ctx.stop(),
            Quitter::WithItsStream => drop(ctx.add_stream(stream::empty::<()>())),
            Quitter::InItsSecondPoll => {
                ctx.spawn(tokio::task::yield_now().into_actor(self).map(|(), _, ctx| ctx.stop()));
            }
        }
    }
}

impl StreamHandler<()> for Quitter {
    fn handle(&mut self, (): (), _: &mut Context<Self>) {}
}

#[test]
fn a_child_that_stops_itself_counts_as_started_and_is_restarted() {
    for quitter in [Quitter::InStarted, Quitter::WithItsStream, Quitter::InItsSecondPoll] {
        TestKit::run(1, async |kit| {
            let quitting = |name| Child::new(name, move |_| quitter);
            let below = Tree::new("below").child(quitting("a")).child(quitting("b")).child(worker("c").0);
            let last =
                Tree::new("group").strategy(Strategy::OneForAll).child(worker("a").0).child(quitting("b"));
            kit.start(Tree::new("top").child(below).child(last)).await.expect("it starts");
            kit.advance(600 * SECOND).await;
            assert!(kit.status("top/below/a").restarts > 100);
            assert_eq!(kit.status("top/below/c").generation, 1);
            assert_eq!(kit.status("top/group").restarts, 0);
        });
    }
}

#[test]
fn a_child_that_keeps_its_group_from_starting_fails_the_start() {
    for strategy in [Strategy::OneForAll, Strategy::RestForOne] {
        TestKit::run(1, async |kit| {
            let quitting = Child::new("a", |_| Quitter::InStarted);
            let started =
                kit.start(Tree::new("top").strategy(strategy).child(quitting).child(worker("b").0)).await;
            assert_eq!(started.err(), Some(Exit::GaveUp("stopped itself".into())));
        });
    }
}
