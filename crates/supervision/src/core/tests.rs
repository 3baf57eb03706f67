//! Tests the core against a model of children that fail, hang and answer late at random.

use std::collections::BTreeMap;

use super::*;
use crate::Strategy::{OneForAll, OneForOne, RestForOne};

const fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

fn options(restart: Restart) -> ChildOptions {
    ChildOptions { restart, shutdown: Some(ms(20)), ..ChildOptions::default() }
}

fn policy() -> RestartPolicy {
    let policy = RestartPolicy::intensity(6, ms(500)).delays(ms(0), ms(5), ms(40)).stable_after(ms(100));
    RestartPolicy { jitter_permille: 0, ..policy }
}

/// The phase of a running child, as it follows from the actions of the core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AlivePhase {
    Starting,
    Up,
    Stopping,
    Killed,
}

struct Model {
    core: Core,
    strategy: Strategy,
    rng: fastrand::Rng,
    now: Duration,
    alive: BTreeMap<ChildId, (u64, AlivePhase)>,
    last_generation: BTreeMap<ChildId, u64>,
    next: ChildId,
    starts: u64,
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let strategy = [OneForOne, OneForAll, RestForOne][rng.usize(..3)];
        let core = Core::new(strategy, &policy(), seed);
        let (alive, last_generation) = (BTreeMap::new(), BTreeMap::new());
        let now = Duration::ZERO;
        let mut model = Self { core, strategy, rng, now, alive, last_generation, next: 0, starts: 0 };
        for _ in 0..model.rng.u64(0..5) {
            model.add(false);
        }
        model
    }

    fn add(&mut self, dynamic: bool) {
        let restart = [Restart::Permanent, Restart::Transient, Restart::Temporary][self.rng.usize(..3)];
        self.core.add(self.next, options(restart), dynamic, 0);
        self.next += 1;
    }

    fn step(&mut self) {
        for _ in 0..1000 {
            let actions = self.core.advance(self.now);
            if actions.is_empty() {
                return;
            }
            for action in actions {
                self.perform(action);
            }
        }
        panic!("the core returns actions endlessly");
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Start { child, generation } => {
                self.check_start(child, generation);
                self.alive.insert(child, (generation, AlivePhase::Starting));
                self.starts += 1;
            }
            Action::Stop(child) => {
                self.check_stop(child);
                self.alive.get_mut(&child).expect("only running children are stopped").1 =
                    AlivePhase::Stopping;
            }
            Action::Kill(child) => {
                self.alive.get_mut(&child).expect("only running children are killed").1 = AlivePhase::Killed;
            }
            Action::ReportSlowStart(child) => {
                assert_eq!(self.alive[&child].1, AlivePhase::Starting);
            }
        }
    }

    fn check_start(&self, child: ChildId, generation: u64) {
        assert!(!self.alive.contains_key(&child), "{child} has two incarnations at once");
        assert!(
            self.last_generation.get(&child).is_none_or(|last| generation > *last),
            "the generation grows"
        );
        let restart = self.core.members[&child].options.restart;
        assert!(generation == 1 || restart != Restart::Temporary, "{child} is temporary, but restarts");
        if self.strategy == OneForOne {
            return;
        }
        for (id, (_, phase)) in &self.alive {
            assert_eq!(*phase, AlivePhase::Up, "{child} starts while {id} is {phase:?}");
            assert!(*id < child || self.strategy == RestForOne, "{child} starts after the later {id}");
        }
        for older in 0..child {
            let phase = self.core.phase(older);
            assert!(matches!(phase, Phase::Up | Phase::Done), "{child} starts while {older} is {phase:?}");
        }
    }

    fn check_stop(&self, child: ChildId) {
        if self.strategy == OneForOne && !self.core.is_closing() {
            return;
        }
        let is_dynamic = self.core.members[&child].dynamic;
        let going = self
            .alive
            .iter()
            .filter(|(_, (_, phase))| matches!(phase, AlivePhase::Stopping | AlivePhase::Killed));
        for (younger, _) in going.filter(|(id, _)| **id > child) {
            let both_dynamic = is_dynamic && self.core.members[younger].dynamic;
            assert!(both_dynamic, "{child} is stopped while the later {younger} is still stopping");
        }
    }

    fn exit(&mut self, child: ChildId, exit: &Exit) {
        if let Some((generation, _)) = self.alive.remove(&child) {
            self.last_generation.insert(child, generation);
            self.core.exited(child, generation, exit, self.now);
        }
    }

    fn random_event(&mut self) {
        let ids: Vec<_> = self.alive.keys().copied().collect();
        let child = if ids.is_empty() { 0 } else { ids[self.rng.usize(..ids.len())] };
        match self.rng.u32(..24) {
            0 => self.exit(child, &Exit::Panicked("chaos".into())),
            1 => self.exit(child, &Exit::Normal),
            3 if self.next < 12 && !self.core.is_closing() => self.add(true),
            4 => {
                self.core.stop_child(self.next.saturating_sub(1));
            }
            5..=9 => self.now += ms(self.rng.u64(1..10)),
            10 => self.now += ms(40),
            _ => self.follow_signals(child),
        }
    }

    /// The child does what it was told to.
    fn follow_signals(&mut self, child: ChildId) {
        let Some((generation, phase)) = self.alive.get(&child).copied() else { return };
        match phase {
            AlivePhase::Starting => {
                assert!(self.core.up(child, generation, self.now));
                self.alive.insert(child, (generation, AlivePhase::Up));
            }
            AlivePhase::Up => {}
            AlivePhase::Stopping => self.exit(child, &Exit::Stopped),
            AlivePhase::Killed => self.exit(child, &Exit::Killed),
        }
    }

    /// From now on all children follow their signals.
    fn run_until_settled(&mut self) {
        for _ in 0..1000 {
            self.step();
            if self.core.is_settled() || self.core.ended().is_some() {
                return;
            }
            for child in self.alive.keys().copied().collect::<Vec<_>>() {
                self.follow_signals(child);
            }
            self.step();
            if let Some(deadline) = self.core.next_deadline(self.now) {
                self.now = self.now.max(deadline);
            }
        }
        panic!("the members never settle: {:?} {:?}", self.core, self.alive);
    }

    fn check_settled(&self) {
        for (id, member) in &self.core.members {
            let up = self.alive.get(id).is_some_and(|(_, phase)| *phase == AlivePhase::Up);
            assert_eq!(member.phase == Phase::Up, up);
            let may_end = member.options.restart != Restart::Permanent;
            assert!(up || !member.should_run || may_end, "{id} should be up: {member:?}");
        }
    }
}

#[test]
fn random_events_break_no_rule_and_settle() {
    let (mut starts, mut gave_up) = (0, 0);
    for seed in 0..3000 {
        let mut model = Model::new(seed);
        for _ in 0..150 {
            model.step();
            model.random_event();
        }
        model.run_until_settled();
        if let Some(exit) = model.core.ended() {
            assert!(matches!(exit, Exit::GaveUp(_)), "seed {seed}");
            gave_up += 1;
        } else {
            model.check_settled();
            model.core.close(Exit::Stopped, seed % 5 == 0);
            model.run_until_settled();
            assert_eq!(model.core.ended(), Some(Exit::Stopped), "seed {seed}");
        }
        assert!(model.alive.is_empty(), "seed {seed}: a child outlives its supervisor");
        starts += model.starts;
    }
    assert!(starts > 20_000 && (100..2900).contains(&gave_up), "{starts} starts, {gave_up} gave up");
}

#[test]
fn a_stop_becomes_a_kill_after_the_shutdown_timeout() {
    let mut core = Core::new(OneForAll, &policy(), 1);
    core.add(0, options(Restart::Permanent), false, 0);
    core.advance(ms(0));
    core.up(0, 1, ms(0));
    core.close(Exit::Stopped, false);
    assert_eq!(core.advance(ms(10)), [Action::Stop(0)]);
    assert_eq!(core.next_deadline(ms(10)), Some(ms(30)));
    assert_eq!(core.advance(ms(30)), [Action::Kill(0)]);
    assert_eq!((core.advance(ms(999)), core.next_deadline(ms(999))), (vec![], None));
    assert_eq!(core.exited(0, 1, &Exit::Killed, ms(999)), Outcome::Expected);
    assert_eq!(core.ended(), Some(Exit::Stopped));
}

#[test]
fn stale_reports_change_nothing() {
    let mut core = Core::new(OneForOne, &policy(), 1);
    core.add(0, options(Restart::Permanent), false, 0);
    core.advance(ms(0));
    core.up(0, 1, ms(0));
    assert_eq!(core.exited(0, 1, &Exit::Lost, ms(1)), Outcome::Restart(ms(0)));
    assert_eq!(core.exited(0, 1, &Exit::Lost, ms(1)), Outcome::Stale);
    core.advance(ms(1));
    assert_eq!(core.exited(0, 1, &Exit::Lost, ms(2)), Outcome::Stale);
    assert!(!core.up(0, 1, ms(2)));
    assert!(core.up(0, 2, ms(2)));
    assert_eq!(core.exited(7, 1, &Exit::Lost, ms(3)), Outcome::Stale, "an unknown child");
}

#[test]
fn a_slow_start_is_reported_and_delays_only_dependent_siblings() {
    for (strategy, younger) in [(OneForOne, Phase::Starting), (RestForOne, Phase::Down)] {
        let mut core = Core::new(strategy, &policy(), 1);
        core.add(0, options(Restart::Permanent), false, 0);
        core.add(1, options(Restart::Permanent), false, 0);
        assert_eq!(core.advance(ms(0)), [Action::Start { child: 0, generation: 1 }]);
        assert_eq!(core.next_deadline(ms(0)), Some(SLOW_START));
        assert_eq!(core.advance(SLOW_START)[0], Action::ReportSlowStart(0));
        assert_eq!(core.phase(1), younger, "{strategy:?}");
        assert_eq!(core.advance(SLOW_START * 2)[0], Action::ReportSlowStart(0), "again");
    }
}

/// A member that fails repeatedly must reach the limit, even if another member fails in between after a long uptime.
#[test]
fn a_group_is_stable_only_if_all_its_members_are() {
    let mut core = Core::new(RestForOne, &policy(), 1);
    for child in 0..2 {
        core.add(child, options(Restart::Permanent), false, 0);
    }
    let (mut now, mut generations) = (ms(0), [0, 0]);
    let crash = Exit::Panicked("again".into());
    // The failures are too far apart for the window, but no uptime is stable. The fourth is that of the earlier
    // member, which was up all the time.
    for (failure, child) in [1, 1, 1, 0, 1, 1, 1].into_iter().enumerate() {
        while !core.is_settled() {
            for action in core.advance(now) {
                match action {
                    Action::Start { child, generation } => {
                        generations[child as usize] = generation;
                        assert!(core.up(child, generation, now));
                    }
                    Action::Stop(child) => {
                        core.exited(child, generations[child as usize], &Exit::Stopped, now);
                    }
                    other => panic!("{other:?}"),
                }
            }
            now = core.next_deadline(now).unwrap_or(now);
        }
        now += ms(99);
        let outcome = core.exited(child, generations[child as usize], &crash, now);
        assert_eq!(outcome == Outcome::GiveUp, failure == 6, "failure {failure}: {outcome:?}");
    }
}
