//! Tests ports, dynamic children, threads, hangs and the watchdog.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use crate::support::{
    At, Boom, GetGeneration, Journal, Probe, Trio, failing, fixed_delays, ms, paths, paused, probe, settle,
    state,
};
use actix::prelude::*;
use actix_supervision::RestartPolicy;
use actix_supervision::{
    ActorSlot, AskError, Child, ChildError, Exit, Fair, Gone, Place, Port, Registry, Restart, Strategy, Tree,
    Watchdog,
};

#[test]
fn a_port_survives_restarts_and_rejects_messages_in_between() {
    paused(async {
        let policy = fixed_delays().delays(ms(20), ms(20), ms(20));
        let trio = Trio::start(Strategy::OneForOne, policy).await;
        let port: Port<GetGeneration> = trio.slots[0].port();
        assert!(port.is_up());
        assert_eq!(port.ask(GetGeneration, ms(5)).await, Ok(1));
        trio.boom(0);
        settle().await;
        assert!(!port.is_up());
        assert_eq!(port.tell(GetGeneration), Err(Gone));
        assert_eq!(port.ask(GetGeneration, ms(5)).await, Err(AskError::Gone));
        tokio::time::sleep(ms(20)).await;
        assert_eq!(port.ask(GetGeneration, ms(5)).await, Ok(2));
        trio.top.shutdown().await;
        assert_eq!(port.tell(GetGeneration), Err(Gone));
    });
}

#[test]
fn a_port_can_be_taken_before_the_actor_starts() {
    paused(async {
        let journal = Journal::new();
        let slot = ActorSlot::new("a");
        let port: Port<GetGeneration> = slot.port();
        assert_eq!((port.is_up(), port.tell(GetGeneration)), (false, Err(Gone)));
        let top = Tree::new("top").child(probe("a", &journal).slot(&slot));
        top.start_in(&Registry::new(1)).ready().await.expect("it starts");
        assert_eq!(port.ask(GetGeneration, ms(5)).await, Ok(1));
    });
}

#[test]
fn a_slot_can_be_reused_with_another_registry() {
    paused(async {
        let (journal, slot) = (Journal::new(), ActorSlot::new("a"));
        for _ in 0..2 {
            let top = Tree::new("top").policy(fixed_delays());
            let top =
                top.child(failing("a", &journal, At::Started, 3).slot(&slot)).start_in(&Registry::new(1));
            top.ready().await.expect("it starts");
            assert_eq!(slot.port::<GetGeneration>().ask(GetGeneration, ms(5)).await, Ok(4));
            top.shutdown().await;
        }
    });
}

#[test]
fn ports_do_not_affect_the_lifetime_of_an_actor() {
    paused(async {
        let journal = Journal::new();
        let top = Tree::new("top").policy(fixed_delays()).child(probe("a", &journal));
        let registry = Registry::new(1);
        let top = top.start_in(&registry);
        tokio::time::sleep(ms(1000)).await;
        assert_eq!(journal.text(), "+a1", "it runs without any address");
        let slot = ActorSlot::new("b");
        let port: Port<GetGeneration> = slot.port();
        top.start_child(probe("b", &journal).slot(&slot)).await.expect("it starts");
        assert_eq!(top.stop_child("b").await, Ok(Exit::Stopped));
        assert!(!port.is_up());
        assert_eq!(journal.text(), "+b1 -b1");
    });
}

#[test]
fn a_late_answer_is_a_timeout() {
    paused(async {
        let trio = Trio::start(Strategy::OneForOne, fixed_delays()).await;
        trio.registry.stall("top/a", ms(100)).expect("it runs");
        settle().await;
        assert_eq!(trio.slots[0].port().ask(GetGeneration, ms(50)).await, Err(AskError::Timeout));
        tokio::time::sleep(ms(60)).await;
        assert_eq!(trio.slots[0].port().ask(GetGeneration, ms(50)).await, Ok(1));
    });
}

#[test]
fn dynamic_children_can_be_started_and_stopped() {
    paused(async {
        let journal = Journal::new();
        let registry = Registry::new(1);
        let pool = Tree::new("pool");
        let pool_ref = pool.handle();
        let top = Tree::new("top").policy(fixed_delays()).child(pool).start_in(&registry);
        top.ready().await.expect("it starts");
        for n in 0..3 {
            let name = format!("c{n}");
            let journal = journal.clone();
            let child = Child::once(name.clone(), move |context| Probe {
                name,
                generation: context.generation,
                journal,
                panics: At::Never,
                log_drop: false,
            });
            drop(pool_ref.start_child(child));
        }
        settle().await;
        let children = ["top/pool", "top/pool/c0", "top/pool/c1", "top/pool/c2"];
        assert_eq!(paths(&registry, "top/pool"), children);
        let duplicate = pool_ref.start_child(probe("c1", &journal)).await;
        assert_eq!(duplicate, Err(ChildError::Duplicate("c1".into())));
        let misnamed = pool_ref.start_child(probe("a/b", &journal)).await;
        assert_eq!(misnamed, Err(ChildError::BadName("a/b".into())));
        registry.crash("top/pool/c1", "chaos").expect("it runs");
        settle().await;
        assert_eq!(paths(&registry, "top/pool"), ["top/pool", "top/pool/c0", "top/pool/c2"]);
        assert_eq!(pool_ref.stop_child("c0").await, Ok(Exit::Stopped));
        assert_eq!(pool_ref.stop_child("c0").await, Err(ChildError::Unknown("c0".into())));
        assert_eq!(registry.total_restarts(), 0);
        journal.take();
        let generation = pool_ref.start_child(probe("c1", &journal)).await.expect("the name can be reused");
        assert!(generation > 1, "generations of a name are never reused");
        assert_eq!(top.shutdown().await, Exit::Stopped);
        assert_eq!(journal.text(), "+c12 -c12 -c21");
    });
}

#[test]
fn the_name_of_a_dynamic_child_can_be_reused_immediately() {
    paused(async {
        let (journal, registry) = (Journal::new(), Registry::new(1));
        let pool = Tree::new("pool").start_in(&registry);
        let child = || probe("c", &journal).restart(Restart::Temporary);
        pool.start_child(child()).await.expect("it starts");
        registry.crash("pool/c", "chaos").expect("it runs");
        // This task runs after the child has ended, but before its supervisor runs, which then sees both events at
        // once.
        let (pool, child) = (pool.clone(), child());
        let again = tokio::task::spawn_local(async move { pool.start_child(child).await });
        assert_eq!(again.await.expect("it does not panic"), Ok(2));
    });
}

#[test]
fn a_start_request_fails_if_the_child_is_stopped_instead() {
    paused(async {
        let (journal, registry) = (Journal::new(), Registry::new(1));
        let policy = fixed_delays().delays(ms(500), ms(500), ms(500));
        let top = Tree::new("top")
            .strategy(Strategy::OneForAll)
            .policy(policy)
            .child(failing("a", &journal, At::Started, 1))
            .start_in(&registry);
        settle().await;
        let (start, stop) = (top.start_child(probe("b", &journal)), top.stop_child("b"));
        assert_eq!(stop.await, Ok(Exit::Stopped));
        assert_eq!(start.await, Err(ChildError::NotStarted(Exit::Stopped)));
        assert_eq!(journal.text(), "+a1");
    });
}

#[test]
fn thousands_of_dynamic_children() {
    paused(async {
        let registry = Registry::new(1);
        let journal = Journal::new();
        let pool = Tree::new("pool").start_in(&registry);
        pool.ready().await.expect("it starts");
        for n in 0..5000 {
            drop(pool.start_child(probe(&format!("c{n}"), &journal).restart(Restart::Temporary)));
        }
        settle().await;
        assert_eq!(registry.actors().len(), 5000);
        assert_eq!(pool.shutdown().await, Exit::Stopped);
        assert_eq!(paths(&registry, "pool"), ["pool"]);
        assert_eq!(journal.take().len(), 10_000, "all children stop gracefully");
    });
}

#[test]
fn a_dynamic_child_is_not_restarted_with_its_supervisor() {
    paused(async {
        let journal = Journal::new();
        let registry = Registry::new(1);
        let pool = Tree::new("pool").policy(fixed_delays());
        let pool_ref = pool.handle();
        let top = Tree::new("top").policy(fixed_delays()).child(pool).start_in(&registry);
        top.ready().await.expect("it starts");
        pool_ref.start_child(probe("d", &journal)).await.expect("it starts");
        registry.crash("top/pool/d", "chaos").expect("it runs");
        settle().await;
        assert_eq!(journal.text(), "+d1 +d2");
        registry.crash("top/pool", "chaos").expect("it runs");
        settle().await;
        assert_eq!(journal.text(), "");
        assert_eq!(paths(&registry, "top"), ["top", "top/pool"]);
        pool_ref.start_child(probe("d", &journal)).await.expect("the handle still works");
        assert_eq!(journal.text(), "+d3");
    });
}

#[test]
fn a_failed_start_of_a_dynamic_child_is_an_error() {
    paused(async {
        let journal = Journal::new();
        let pool = Tree::new("pool").start_in(&Registry::new(1));
        let child = failing("c", &journal, At::Started, 1).restart(Restart::Temporary);
        match pool.start_child(child).await {
            Err(ChildError::NotStarted(Exit::Panicked(text))) => assert!(text.contains("in started")),
            other => panic!("{other:?}"),
        }
    });
}

/// Blocks its thread in its first incarnation until it is released.
struct Blocker {
    generation: u64,
    release: Arc<Mutex<mpsc::Receiver<()>>>,
    journal: Journal,
}

impl Actor for Blocker {
    type Context = Context<Self>;
}

#[derive(Message)]
#[rtype(result = "()")]
struct Block;

impl Handler<Block> for Blocker {
    type Result = ();

    fn handle(&mut self, Block: Block, _: &mut Self::Context) {
        let _ = self.release.lock().unwrap().recv();
    }
}

impl Handler<GetGeneration> for Blocker {
    type Result = u64;

    fn handle(&mut self, GetGeneration: GetGeneration, _: &mut Self::Context) -> u64 {
        self.generation
    }
}

impl Drop for Blocker {
    fn drop(&mut self) {
        self.journal.note(format!("~{}", self.generation));
    }
}

fn blocker(slot: &ActorSlot<Blocker>, journal: &Journal) -> (Child<Blocker>, mpsc::Sender<()>) {
    let (release, held) = mpsc::channel();
    let (held, journal) = (Arc::new(Mutex::new(held)), journal.clone());
    let spec = Child::new("x", move |context| Blocker {
        generation: context.generation,
        release: held.clone(),
        journal: journal.clone(),
    });
    (spec.slot(slot), release)
}

/// Uses real time: a paused clock would run ahead of the watchdog.
#[test]
fn the_watchdog_detects_a_blocked_supervisor_thread() {
    System::new().block_on(async {
        let registry = Registry::new(1);
        let (hung, reports) = mpsc::channel();
        let (slot, journal) = (ActorSlot::new("x"), Journal::new());
        let (spec, release) = blocker(&slot, &journal);
        let on_hang = move |path: &str| {
            let _ = hung.send(path.to_owned());
            let _ = release.send(());
        };
        let _watchdog = Watchdog::start(&registry, ms(40), on_hang).expect("a thread can be started");
        let top = Tree::new("top").child(spec).start_in(&registry);
        top.ready().await.expect("it starts");
        slot.port::<Block>().tell(Block).expect("up");
        assert_eq!(slot.port().ask(GetGeneration, Duration::from_secs(30)).await, Ok(1));
        assert_eq!(reports.recv(), Ok("top/x".to_owned()));
        top.shutdown().await;
    });
}

/// Blocks the thread that drops it until it is released.
struct BlocksOnDrop(Mutex<mpsc::Receiver<()>>, mpsc::Sender<bool>);

impl Drop for BlocksOnDrop {
    fn drop(&mut self) {
        let let_go = self.0.get_mut().unwrap().recv_timeout(Duration::from_secs(30)).is_ok();
        let _ = self.1.send(let_go);
    }
}

/// A tree with a watchdog, and a value that blocks until the first hang is reported.
struct WatchedTree {
    registry: Arc<Registry>,
    reported: mpsc::Receiver<String>,
    let_go: mpsc::Receiver<bool>,
    _watchdog: Watchdog,
}

impl WatchedTree {
    fn new() -> (Self, BlocksOnDrop) {
        let registry = Registry::new(1);
        let (release, held) = mpsc::channel();
        let (report, reported) = mpsc::channel();
        let (drops, let_go) = mpsc::channel();
        let on_hang = move |path: &str| {
            let _ = report.send(path.to_owned());
            let _ = release.send(());
        };
        let watchdog = Watchdog::start(&registry, ms(40), on_hang).expect("a thread can be started");
        (Self { registry, reported, let_go, _watchdog: watchdog }, BlocksOnDrop(Mutex::new(held), drops))
    }

    /// The path that the watchdog reported.
    fn seen(&self) -> String {
        assert_eq!(self.let_go.recv(), Ok(true), "the watchdog reported no hang");
        self.reported.recv().expect("a hang was reported")
    }
}

/// An actor whose destructor blocks.
struct Holder {
    _with: BlocksOnDrop,
}

impl Actor for Holder {
    type Context = Context<Self>;
}

#[test]
fn the_watchdog_detects_a_blocking_destructor() {
    System::new().block_on(async {
        let (held, blocks_on_drop) = WatchedTree::new();
        let top = Tree::new("top").start_in(&held.registry);
        let holder = Child::once("x", move |_| Holder { _with: blocks_on_drop });
        top.start_child(holder).await.expect("it starts");
        top.stop_child("x").await.expect("it ends");
        assert_eq!(held.seen(), "top/x");
        top.shutdown().await;
    });
}

/// The supervisor drops the factory of a removed child, and with it the value that blocks.
#[test]
fn the_watchdog_detects_a_blocking_supervisor() {
    System::new().block_on(async {
        let (held, blocks_on_drop) = WatchedTree::new();
        let journal = Journal::new();
        let top = Tree::new("top").start_in(&held.registry);
        let child = Child::new("x", move |context| {
            let _kept = &blocks_on_drop;
            let (name, journal) = ("x".to_owned(), journal.clone());
            Probe { name, generation: context.generation, journal, panics: At::Never, log_drop: false }
        });
        top.start_child(child).await.expect("it starts");
        top.stop_child("x").await.expect("it ends");
        top.shutdown().await;
        assert_eq!(held.seen(), "top");
    });
}

#[test]
fn the_watchdog_detects_a_blocking_task() {
    System::new().block_on(async {
        let (held, blocks_on_drop) = WatchedTree::new();
        let top = Tree::new("top").start_in(&held.registry);
        top.ready().await.expect("it starts");
        tokio::task::spawn_local(async move { drop(blocks_on_drop) }).await.expect("it does not panic");
        assert_eq!(held.seen(), "top");
        top.shutdown().await;
    });
}

#[test]
fn a_supervisor_and_its_actors_run_on_the_given_arbiter() {
    System::new().block_on(async {
        let (registry, journal, slot) = (Registry::new(1), Journal::new(), ActorSlot::new("x"));
        let arbiter = Arbiter::new();
        let placed = Tree::new("placed").place(Place::On(arbiter.handle()));
        let exits = Arc::new(Mutex::new(None));
        let call = exits.clone();
        let top = Tree::new("top")
            .policy(RestartPolicy::intensity(2, Duration::from_secs(60)).delays(ms(0), ms(0), ms(0)))
            .on_give_up(move |exit| *call.lock().unwrap() = Some(exit.clone()))
            .child(placed.child(probe("a", &journal).slot(&slot)))
            .child(probe("b", &journal))
            .start_in(&registry);
        top.ready().await.expect("it starts");
        slot.port::<Boom>().tell(Boom("boom")).expect("up");
        while slot.port::<GetGeneration>().ask(GetGeneration, Duration::from_secs(5)).await != Ok(2) {
            tokio::task::yield_now().await;
        }
        // The actors on a stopped arbiter are lost, and cannot be restarted there.
        arbiter.stop();
        arbiter.join().expect("it ends");
        assert_eq!(top.ended().await, Exit::GaveUp("its thread terminated".into()));
        assert_eq!(*exits.lock().unwrap(), Some(Exit::GaveUp("its thread terminated".into())));
        assert_eq!(journal.text(), "+a1 +b1 +a2 -b1", "no hook runs on a stopped arbiter");
    });
}

#[test]
fn supervision_needs_no_actix_system() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let host = tokio::task::LocalSet::new();
    host.block_on(&runtime, async {
        let journal = Journal::new();
        let registry = Registry::new(1);
        let top = Tree::new("top")
            .strategy(Strategy::OneForAll)
            .policy(fixed_delays())
            .child(probe("a", &journal))
            .child(probe("b", &journal))
            .start_in(&registry);
        top.ready().await.expect("it starts");
        registry.crash("top/a", "chaos").expect("it runs");
        settle().await;
        assert_eq!(journal.text(), "+a1 +b1 -b1 +a2 +b2");
    });
}

#[test]
fn dropping_the_task_set_runs_no_hooks() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let (registry, slot) = (Registry::new(1), ActorSlot::<Probe>::new("a"));
    let (host, journal) = runtime.block_on(async {
        let host = tokio::task::LocalSet::new();
        let journal = Journal::new();
        let spec = Tree::new("top").child(probe("a", &journal).slot(&slot));
        let top = host.run_until(async { spec.start_in(&registry) }).await;
        host.run_until(top.ready()).await.expect("it starts");
        (host, journal)
    });
    runtime.block_on(async { drop(host) });
    assert_eq!(journal.text(), "+a1");
    assert_eq!(slot.port::<GetGeneration>().tell(GetGeneration), Err(Gone));
    assert_eq!(state(&registry, "top"), "stopped");
}

/// An actor that is flooded with messages.
struct Flooded {
    fair: Option<Fair>,
    ticks: Arc<AtomicU64>,
}

impl Actor for Flooded {
    type Context = Context<Self>;
}

#[derive(Message)]
#[rtype(result = "()")]
struct Work;

impl Handler<Work> for Flooded {
    type Result = ();

    fn handle(&mut self, Work: Work, ctx: &mut Self::Context) {
        if let Some(fair) = &mut self.fair {
            fair.handled(ctx);
        }
    }
}

#[derive(Message)]
#[rtype(result = "u64")]
struct Ticks;

impl Handler<Ticks> for Flooded {
    type Result = u64;

    fn handle(&mut self, Ticks: Ticks, _: &mut Self::Context) -> u64 {
        self.ticks.load(Ordering::Relaxed)
    }
}

/// Returns how often another task of the thread is polled while 640 messages are handled.
fn turns_during_a_flood(fair: bool) -> u64 {
    paused(async move {
        let (slot, ticks) = (ActorSlot::new("f"), Arc::new(AtomicU64::new(0)));
        let counter = ticks.clone();
        let child = Child::new("f", move |_| Flooded {
            fair: fair.then(|| Fair::every(64.try_into().expect("not zero"))),
            ticks: counter.clone(),
        });
        let top = Tree::new("top").child(child.slot(&slot)).start_in(&Registry::new(1));
        top.ready().await.expect("it starts");
        for _ in 0..640 {
            slot.port::<Work>().tell(Work).expect("up");
        }
        let answer = slot.port::<Ticks>().ask(Ticks, ms(1000));
        let other = tokio::task::spawn_local(async move {
            loop {
                ticks.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
            }
        });
        let turns = answer.await.expect("it answers");
        other.abort();
        turns
    })
}

#[test]
fn a_fair_actor_yields_to_others_during_a_flood() {
    assert!(turns_during_a_flood(false) <= 1);
    assert!(turns_during_a_flood(true) >= 9);
}
