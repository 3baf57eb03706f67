//! A panic anywhere in an actor ends only its current incarnation, and is reported once.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::{
    At, Boom, GetGeneration, Journal, Probe, StopSelf, failing, fixed_delays, last_cause, ms, no_restarts,
    paused, probe, settle,
};
use actix::prelude::*;
use actix_supervision::{ActorSlot, AskError, Child, Exit, Registry, Restart, Tree, current_actor};

/// Starts a child next to a second one, `z`, and checks that `z` is not affected.
async fn start_with_bystander(child: Child<Probe>, journal: &Journal) -> std::sync::Arc<Registry> {
    let registry = Registry::new(1);
    let bystander = ActorSlot::<Probe>::new("z");
    let top = Tree::new("top")
        .policy(fixed_delays())
        .child(child)
        .child(probe("z", journal).slot(&bystander))
        .start_in(&registry);
    tokio::time::sleep(ms(200)).await;
    assert!(top.is_up());
    assert_eq!(bystander.port::<GetGeneration>().ask(GetGeneration, ms(100)).await, Ok(1));
    registry
}

fn cause(registry: &Registry, path: &str) -> String {
    last_cause(&registry.status(path).expect("the path exists")).expect("it has ended")
}

#[test]
fn panic_in_the_factory() {
    paused(async {
        let journal = Journal::new();
        let registry = start_with_bystander(failing("a", &journal, At::Factory, 2), &journal).await;
        assert_eq!(journal.text(), "+z1 +a3");
        assert!(cause(&registry, "top/a").contains("in the factory"));
    });
}

#[test]
fn panic_in_started() {
    paused(async {
        let journal = Journal::new();
        let registry = start_with_bystander(failing("a", &journal, At::Started, 2), &journal).await;
        assert_eq!(journal.text(), "+a1 +a2 +z1 +a3", "no hook runs after a panic");
        assert!(cause(&registry, "top/a").contains("in started"));
    });
}

/// Stops `a`, whose first incarnation panics at `at` while it stops. Returns the journal and the cause.
async fn stop_self_with_panic(at: At) -> (String, String) {
    let journal = Journal::new();
    let slot = ActorSlot::new("a");
    let child = failing("a", &journal, at, 1).slot(&slot).restart(Restart::Transient);
    let registry = start_with_bystander(child, &journal).await;
    journal.take();
    slot.port::<StopSelf>().tell(StopSelf).expect("up");
    settle().await;
    (journal.text(), cause(&registry, "top/a"))
}

#[test]
fn panic_in_stopping() {
    let (journal, cause) = paused(stop_self_with_panic(At::Stopping));
    assert_eq!(journal, "+a2");
    assert!(cause.contains("in stopping"), "{cause}");
}

#[test]
fn panic_in_stopped() {
    let (journal, cause) = paused(stop_self_with_panic(At::Stopped));
    assert_eq!(journal, "-a1 +a2");
    assert!(cause.contains("in stopped"), "{cause}");
}

#[test]
fn panic_in_the_destructor() {
    let (journal, cause) = paused(stop_self_with_panic(At::Drop));
    assert_eq!(journal, "-a1 +a2");
    assert!(cause.contains("in drop"), "{cause}");
}

#[test]
fn panic_in_a_handler_followed_by_one_in_a_hook() {
    for at in [At::Stopping, At::Stopped, At::Drop] {
        paused(async {
            let journal = Journal::new();
            let slot = ActorSlot::new("a");
            let registry = start_with_bystander(failing("a", &journal, at, 1).slot(&slot), &journal).await;
            slot.port::<Boom>().tell(Boom("first")).expect("up");
            settle().await;
            assert_eq!(journal.text(), "+a1 +z1 +a2");
            assert_eq!(cause(&registry, "top/a"), "panicked: first", "the first panic is the cause");
        });
    }
}

#[test]
fn queued_messages_are_rejected_after_a_panic() {
    paused(async {
        let journal = Journal::new();
        let slot = ActorSlot::new("a");
        let _registry = start_with_bystander(probe("a", &journal).slot(&slot), &journal).await;
        let which = slot.port::<GetGeneration>();
        let before = which.ask(GetGeneration, ms(100));
        slot.port::<Boom>().tell(Boom("poison")).expect("up");
        let behind = which.ask(GetGeneration, ms(100));
        assert_eq!(before.await, Ok(1));
        assert_eq!(behind.await, Err(AskError::Gone));
        settle().await;
        assert_eq!(which.ask(GetGeneration, ms(100)).await, Ok(2));
    });
}

/// Panics in its first incarnation, in the given way.
struct Faulty {
    kind: FaultKind,
    generation: u64,
}

#[derive(Clone, Copy, Debug)]
enum FaultKind {
    RunLater,
    RunInterval,
    Spawn,
    Wait,
    ActFuture,
    StaysOnWhenStopped,
    BadPayload,
}

impl Actor for Faulty {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        if self.generation > 1 {
            return;
        }
        match self.kind {
            FaultKind::RunLater => {
                ctx.run_later(ms(10), |_, _| panic!("fault"));
            }
            #[allow(clippy::disallowed_methods, reason = "the actors of users may use it")]
            FaultKind::RunInterval => {
                ctx.run_interval(ms(10), |_, _| panic!("fault"));
            }
            FaultKind::Spawn => {
                ctx.spawn(actix::fut::wrap_future(async { panic!("fault") }));
            }
            FaultKind::Wait => ctx.wait(actix::fut::wrap_future(async {
                tokio::time::sleep(ms(10)).await;
                panic!("fault");
            })),
            FaultKind::ActFuture | FaultKind::StaysOnWhenStopped | FaultKind::BadPayload => {
                ctx.address().do_send(Fail)
            }
        }
    }

    fn stopping(&mut self, _: &mut Self::Context) -> Running {
        match self.kind {
            FaultKind::StaysOnWhenStopped => Running::Continue,
            _ => Running::Stop,
        }
    }
}

#[derive(Message)]
#[rtype(result = "()")]
struct Fail;

/// Panics when it is dropped.
struct PanickingPayload;

impl Drop for PanickingPayload {
    fn drop(&mut self) {
        panic!("panic in the payload of a panic");
    }
}

impl Handler<Fail> for Faulty {
    type Result = ResponseActFuture<Self, ()>;

    fn handle(&mut self, Fail: Fail, _: &mut Self::Context) -> Self::Result {
        match self.kind {
            FaultKind::ActFuture => Box::pin(
                async { tokio::time::sleep(ms(10)).await }.into_actor(self).map(|(), _, _| panic!("fault")),
            ),
            FaultKind::BadPayload => std::panic::panic_any(PanickingPayload),
            _ => panic!("fault"),
        }
    }
}

#[test]
fn panic_in_timers_futures_and_responses() {
    use FaultKind::*;
    for kind in [RunLater, RunInterval, Spawn, Wait, ActFuture, StaysOnWhenStopped, BadPayload] {
        paused(async {
            let registry = Registry::new(1);
            let faulty = Child::new("faulty", move |context| Faulty { kind, generation: context.generation })
                .shutdown_timeout(ms(50));
            let top = Tree::new("top").policy(fixed_delays()).child(faulty).start_in(&registry);
            tokio::time::sleep(ms(100)).await;
            let status = registry.status("top/faulty").expect("the path exists");
            assert_eq!((status.generation, status.restarts), (2, 1), "{kind:?}");
            let expected =
                if matches!(kind, BadPayload) { "panicked: (no message)" } else { "panicked: fault" };
            assert_eq!(last_cause(&status).as_deref(), Some(expected), "{kind:?}");
            let began = tokio::time::Instant::now();
            assert_eq!(top.shutdown().await, Exit::Stopped);
            let took = began.elapsed();
            if matches!(kind, StaysOnWhenStopped) {
                assert_eq!(took, ms(50), "it did not stop and was killed");
            } else {
                assert_eq!(took, Duration::ZERO, "{kind:?}");
            }
        });
    }
}

#[test]
fn a_factory_may_fail_with_an_error() {
    paused(async {
        let journal = Journal::new();
        let noted = journal.clone();
        let child = Child::fallible("a", move |context| {
            if context.generation < 3 {
                return Err(format!("no disk yet ({})", context.generation));
            }
            let (journal, generation) = (noted.clone(), context.generation);
            Ok(Probe { name: "a".into(), generation, journal, panics: At::Never, log_drop: false })
        });
        let registry = start_with_bystander(child, &journal).await;
        assert_eq!(journal.text(), "+z1 +a3");
        assert_eq!(cause(&registry, "top/a"), "failed to start: no disk yet (2)");
    });
}

#[test]
fn an_asynchronous_factory_may_fail_or_panic() {
    paused(async {
        let journal = Journal::new();
        let noted = journal.clone();
        let child = Child::prepared("a", move |context| {
            let (journal, generation) = (noted.clone(), context.generation);
            async move {
                journal.note(format!("?a{generation}"));
                tokio::time::sleep(ms(10)).await;
                assert_ne!(generation, 1, "while preparing");
                if generation == 2 {
                    return Err("read error");
                }
                Ok(Probe { name: "a".into(), generation, journal, panics: At::Never, log_drop: false })
            }
        });
        let registry = start_with_bystander(child, &journal).await;
        assert_eq!(journal.text(), "?a1 ?a2 +z1 ?a3 +a3");
        assert_eq!(cause(&registry, "top/a"), "failed to start: read error");
    });
}

#[test]
fn stopping_drops_an_asynchronous_factory() {
    paused(async {
        let registry = Registry::new(1);
        let journal = Journal::new();
        let noted = journal.clone();
        let child = Child::prepared("a", move |_| {
            let held = Probe {
                name: "held".into(),
                generation: 0,
                journal: noted.clone(),
                panics: At::Never,
                log_drop: true,
            };
            async move {
                tokio::time::sleep(Duration::from_secs(3600)).await;
                Ok::<_, String>(held)
            }
        });
        let top = Tree::new("top").child(child).start_in(&registry);
        settle().await;
        assert_eq!(top.shutdown().await, Exit::Stopped);
        assert_eq!(journal.take_with_times(), [(1, "~held0".to_owned())]);
    });
}

/// Answers with the path and generation of the current actor.
struct CurrentActorProbe;

impl Actor for CurrentActorProbe {
    type Context = Context<Self>;
}

#[derive(Message)]
#[rtype(result = "String")]
struct WhoAmI;

impl Handler<WhoAmI> for CurrentActorProbe {
    type Result = String;

    fn handle(&mut self, WhoAmI: WhoAmI, _: &mut Self::Context) -> String {
        current_actor().map_or_else(String::new, |actor| format!("{}#{}", actor.path, actor.generation))
    }
}

#[test]
fn the_current_actor_is_known_only_while_it_runs() {
    paused(async {
        let registry = Registry::new(1);
        let slot = ActorSlot::new("mirror");
        let spec = Tree::new("top").child(Child::new("m", |_| CurrentActorProbe).slot(&slot));
        spec.start_in(&registry).ready().await.expect("it starts");
        assert_eq!(slot.port::<WhoAmI>().ask(WhoAmI, ms(10)).await.as_deref(), Ok("top/m#1"));
        assert_eq!(current_actor(), None);
    });
}

/// Panics when it is dropped.
struct PanicsOnDrop;

impl Drop for PanicsOnDrop {
    fn drop(&mut self) {
        panic!("panic in drop");
    }
}

/// The supervisor drops the factory of a removed child, and with it the value that panics.
#[test]
fn panic_in_the_root_supervisor() {
    paused(async {
        let (journal, exits) = (Journal::new(), Arc::new(Mutex::new(Vec::new())));
        let (slot, call) = (ActorSlot::<Probe>::new("a"), exits.clone());
        let top = Tree::new("top")
            .child(probe("a", &journal).slot(&slot))
            .on_give_up(move |exit| call.lock().unwrap().push(exit.clone()))
            .start_in(&Registry::new(1));
        let (noted, panics_on_drop) = (journal.clone(), PanicsOnDrop);
        let child = Child::new("b", move |context| {
            let (_kept, journal, generation) = (&panics_on_drop, noted.clone(), context.generation);
            Probe { name: "b".into(), generation, journal, panics: At::Never, log_drop: false }
        });
        top.start_child(child).await.expect("it starts");
        top.stop_child("b").await.expect("it stops");
        assert_eq!(top.ended().await, Exit::Panicked("panic in drop".into()));
        assert_eq!(*exits.lock().unwrap(), [Exit::Panicked("panic in drop".into())]);
        assert_eq!(slot.port::<GetGeneration>().ask(GetGeneration, ms(100)).await, Err(AskError::Gone));
    });
}

#[test]
fn panic_in_the_on_give_up_callback() {
    paused(async {
        let journal = Journal::new();
        let top = Tree::new("top")
            .policy(no_restarts())
            .child(failing("a", &journal, At::Started, 1))
            .on_give_up(|_| panic!("panic in callback"))
            .start_in(&Registry::new(1));
        assert!(matches!(top.ended().await, Exit::GaveUp(_)));
    });
}

#[test]
fn the_maximum_shutdown_timeout_does_not_overflow() {
    paused(async {
        let journal = Journal::new();
        let child = probe("a", &journal).shutdown_timeout(Duration::MAX);
        let top = Tree::new("top").child(child).start_in(&Registry::new(1));
        top.ready().await.expect("it starts");
        assert_eq!(top.stop_child("a").await, Ok(Exit::Stopped));
        assert_eq!(top.shutdown().await, Exit::Stopped);
    });
}
