//! The decisions of a supervisor as a state machine, without tasks, actors, clocks or channels.
//!
//! The core receives events ([`Core::up`], [`Core::exited`], requests) and returns the next actions
//! ([`Core::advance`]). Each member has a desired state. `advance` takes the steps towards it that the start and stop
//! order allows. A crash during a group restart therefore needs no special case: it only changes the desired states.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::restart::{Decision, Intensity, RestartPolicy, Streak};

use super::child::{ChildOptions, Restart};
use super::exit::Exit;
use super::tree::Strategy;

pub(crate) use decision::{Action, Outcome};
use member::Member;
pub(crate) use member::Phase;

mod decision;
mod member;

/// A child that takes longer than this to start no longer delays siblings that do not depend on it. It is reported
/// each time this time has passed.
const SLOW_START: Duration = Duration::from_secs(30);

/// Identifies a child of a supervisor. Children start in ascending order.
pub(crate) type ChildId = u64;

#[derive(Debug)]
struct Closing {
    exit: Exit,
    immediate: bool,
}

#[derive(Debug)]
pub(crate) struct Core {
    strategy: Strategy,
    policy: RestartPolicy,
    seed: u64,
    intensity: Intensity,
    /// The restarts of child supervisors that gave up.
    escalations: Intensity,
    /// Replaces the streaks of the members if they restart as a group.
    group_streak: Streak,
    group_not_before: Duration,
    members: BTreeMap<ChildId, Member>,
    /// Members that may need an action. Running members are not in it, and so cost nothing.
    pending: BTreeSet<ChildId>,
    /// Members that were removed since the last [`Core::take_removed`].
    removed: Vec<ChildId>,
    closing: Option<Closing>,
}

impl Core {
    pub fn new(strategy: Strategy, policy: &RestartPolicy, seed: u64) -> Self {
        Self {
            strategy,
            policy: policy.clone(),
            seed,
            intensity: Intensity::new(policy),
            escalations: Intensity::of_groups(policy),
            group_streak: Streak::new(policy, seed),
            group_not_before: Duration::ZERO,
            members: BTreeMap::new(),
            pending: BTreeSet::new(),
            removed: Vec::new(),
            closing: None,
        }
    }

    /// Adds a member, which will be started with the generation after `generation`.
    pub fn add(&mut self, child: ChildId, options: ChildOptions, dynamic: bool, generation: u64) {
        // Any odd constant works. Children with equal seeds would restart after equal delays.
        let seed = self.seed ^ child.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let member = Member::new(options, dynamic, generation, Streak::new(&self.policy, seed));
        self.members.insert(child, member);
        self.pending.insert(child);
    }

    /// Handles that a member has started. Returns false if the event is outdated.
    pub fn up(&mut self, child: ChildId, generation: u64, now: Duration) -> bool {
        let Some(member) = self.members.get_mut(&child) else { return false };
        if member.generation != generation || member.phase != Phase::Starting {
            return false;
        }
        member.phase = Phase::Up;
        (member.deadline, member.first_start) = (None, false);
        member.up_since = now;
        self.update_pending(child);
        true
    }

    /// Handles that a member has ended.
    pub fn exited(&mut self, child: ChildId, generation: u64, exit: &Exit, now: Duration) -> Outcome {
        let closing = self.closing.is_some();
        let Some(member) = self.members.get_mut(&child) else { return Outcome::Stale };
        if member.generation != generation || !member.alive() {
            return Outcome::Stale;
        }
        let alive = if member.phase == Phase::Starting {
            Duration::ZERO
        } else {
            now.saturating_sub(member.up_since)
        };
        let planned = member.restarting;
        member.phase = Phase::Down;
        (member.deadline, member.restarting, member.first_start) = (None, false, false);
        let restarts = match member.options.restart {
            Restart::Permanent => true,
            Restart::Transient => planned || exit.is_failure(),
            Restart::Temporary => false,
        };
        let stopped = closing || !member.should_run;
        if stopped || !restarts {
            member.phase = Phase::Done;
        }
        let outcome = if stopped || planned {
            Outcome::Expected
        } else if restarts {
            self.restart(child, alive, exit, now)
        } else {
            Outcome::NotRestarted
        };
        self.update_pending(child);
        outcome
    }

    /// Restarts a member that ended by itself, unless the restart limit is reached.
    fn restart(&mut self, child: ChildId, alive: Duration, exit: &Exit, now: Duration) -> Outcome {
        let group = self.strategy != Strategy::OneForOne;
        let alive = if group { alive.min(self.stable_for(now)) } else { alive };
        let member = self.members.get_mut(&child).expect("the member that ended exists");
        let streak = if group { &mut self.group_streak } else { &mut member.streak };
        let decision = if member.options.unlimited_restarts || !exit.is_failure() {
            // An actor may stop itself any number of times, for example while it waits for free disk space.
            Decision::Restart(streak.ended(alive))
        } else if matches!(exit, Exit::GaveUp(_)) {
            let delay = streak.ended(alive);
            if self.escalations.admit(now) { Decision::Restart(delay) } else { Decision::GiveUp }
        } else {
            let decision = streak.failed(alive);
            if self.intensity.admit(now) { decision } else { Decision::GiveUp }
        };
        let Decision::Restart(delay) = decision else {
            self.close(Exit::GaveUp(format!("{exit}")), false);
            return Outcome::GiveUp;
        };
        let not_before = now.saturating_add(delay);
        if group {
            self.group_not_before = self.group_not_before.max(not_before);
            self.restart_group(if self.strategy == Strategy::RestForOne { child } else { 0 });
        } else {
            member.not_before = not_before;
        }
        Outcome::Restart(delay)
    }

    /// Marks the members from `first` on for a restart. Those that ended normally are started again, too.
    fn restart_group(&mut self, first: ChildId) {
        for (&id, member) in self.members.range_mut(first..) {
            if member.alive() {
                member.restarting = true;
            } else if member.should_run && member.options.restart != Restart::Temporary {
                member.phase = Phase::Down;
            }
            if member.phase != Phase::Done {
                self.pending.insert(id);
            }
        }
    }

    /// How long all static members have been up.
    fn stable_for(&self, now: Duration) -> Duration {
        let alive = self.members.values().filter(|member| member.alive() && !member.dynamic);
        let ages = alive.map(|member| match member.phase {
            Phase::Up => now.saturating_sub(member.up_since),
            _ => Duration::ZERO,
        });
        ages.min().unwrap_or(Duration::MAX)
    }

    /// Stops a member for good. Returns whether it is still running.
    pub fn stop_child(&mut self, child: ChildId) -> bool {
        let Some(member) = self.members.get_mut(&child) else { return false };
        member.should_run = false;
        let alive = member.alive();
        if !alive {
            member.phase = Phase::Done;
        }
        self.pending.insert(child);
        self.update_pending(child);
        alive
    }

    /// Stops all members in order, and then ends with `exit`. `immediate`: kills all members at once instead.
    pub fn close(&mut self, exit: Exit, immediate: bool) {
        match &mut self.closing {
            Some(closing) => closing.immediate |= immediate,
            None => self.closing = Some(Closing { exit, immediate }),
        }
        let ids: Vec<_> = self.members.keys().copied().collect();
        for id in ids {
            let member = self.members.get_mut(&id).expect("the member is listed above");
            if !member.alive() {
                member.phase = Phase::Done;
            }
            self.pending.insert(id);
            self.update_pending(id);
        }
    }

    pub fn is_closing(&self) -> bool {
        self.closing.is_some()
    }

    /// The exit of the supervisor, once all members have ended after [`Core::close`].
    pub fn ended(&self) -> Option<Exit> {
        let closing = self.closing.as_ref()?;
        self.pending.is_empty().then(|| closing.exit.clone())
    }

    /// Whether every member is in its desired state.
    pub fn is_settled(&self) -> bool {
        self.pending.is_empty() && self.closing.is_none()
    }

    pub fn phase(&self, child: ChildId) -> Phase {
        self.members.get(&child).map_or(Phase::Done, |member| member.phase)
    }

    /// Removes a member that has ended for good. Returns false if it has not.
    pub fn remove_ended(&mut self, child: ChildId) -> bool {
        let ended = self.phase(child) == Phase::Done;
        if ended && self.members.remove(&child).is_some() {
            self.removed.push(child);
        }
        ended
    }

    /// Returns the members that were removed.
    pub fn take_removed(&mut self) -> Vec<ChildId> {
        std::mem::take(&mut self.removed)
    }

    fn update_pending(&mut self, child: ChildId) {
        let Some(member) = self.members.get(&child) else { return };
        let closing = self.closing.is_some();
        if member.phase == Phase::Done || (member.settled() && !closing) {
            self.pending.remove(&child);
        } else {
            self.pending.insert(child);
        }
        if member.dynamic {
            self.remove_ended(child);
        }
    }

    /// Returns the next actions. Call this after every event, and at [`Core::next_deadline`].
    pub fn advance(&mut self, now: Duration) -> Vec<Action> {
        let mut actions = Vec::new();
        if self.pending.is_empty() {
            return actions;
        }
        self.check_deadlines(now, &mut actions);
        self.stop_members(now, &mut actions);
        self.start_members(now, &mut actions);
        actions
    }

    /// Handles expired deadlines: kills members that do not stop, and reports those that start slowly.
    fn check_deadlines(&mut self, now: Duration, actions: &mut Vec<Action>) {
        for &child in &self.pending {
            let member = self.members.get_mut(&child).expect("pending members exist");
            if member.deadline.is_none_or(|deadline| now < deadline) {
                continue;
            }
            if member.phase == Phase::Starting {
                member.first_start = false;
                member.deadline = Some(now.saturating_add(SLOW_START));
                actions.push(Action::ReportSlowStart(child));
            } else {
                member.phase = Phase::Killing;
                member.deadline = None;
                actions.push(Action::Kill(child));
            }
        }
    }

    /// Stops members in reverse start order, each after the next one is down. Dynamic members, and those that do not
    /// depend on each other, are stopped together.
    fn stop_members(&mut self, now: Duration, actions: &mut Vec<Action>) {
        let closing = self.closing.is_some();
        let immediate = self.closing.as_ref().is_some_and(|closing| closing.immediate);
        let independent = immediate || (self.strategy == Strategy::OneForOne && !closing);
        let mut waiting = false;
        for &child in self.pending.iter().rev() {
            let member = self.members.get_mut(&child).expect("pending members exist");
            if !member.alive() || !(closing || member.restarting || !member.should_run) {
                continue;
            }
            if waiting && !independent && !member.dynamic {
                break;
            }
            waiting = true;
            if immediate && member.phase != Phase::Killing {
                member.phase = Phase::Killing;
                member.deadline = None;
                actions.push(Action::Kill(child));
            } else if matches!(member.phase, Phase::Starting | Phase::Up) {
                member.phase = Phase::Stopping;
                member.deadline = member.options.shutdown.map(|timeout| now.saturating_add(timeout));
                actions.push(Action::Stop(child));
            }
        }
    }

    /// Starts members in order.
    fn start_members(&mut self, now: Duration, actions: &mut Vec<Action>) {
        if self.closing.is_some() {
            return;
        }
        let group = self.strategy != Strategy::OneForOne;
        if group && self.pending.iter().any(|child| self.is_stopping(*child)) {
            return;
        }
        let mut blocked = false;
        for &child in &self.pending {
            let not_before = self.not_before(child);
            let member = self.members.get_mut(&child).expect("pending members exist");
            // Whether it waits for earlier members, and later members wait for it.
            let ordered = group || (member.first_start && !member.dynamic);
            match member.phase {
                Phase::Starting => blocked |= ordered,
                Phase::Down if member.should_run && !(blocked && ordered) => {
                    blocked |= ordered;
                    if now >= not_before {
                        member.phase = Phase::Starting;
                        member.deadline = Some(now.saturating_add(SLOW_START));
                        member.generation += 1;
                        actions.push(Action::Start { child, generation: member.generation });
                    }
                }
                _ => {}
            }
        }
    }

    fn is_stopping(&self, child: ChildId) -> bool {
        let member = &self.members[&child];
        member.alive() && (member.restarting || matches!(member.phase, Phase::Stopping | Phase::Killing))
    }

    fn not_before(&self, child: ChildId) -> Duration {
        let own = self.members[&child].not_before;
        if self.strategy == Strategy::OneForOne { own } else { own.max(self.group_not_before) }
    }

    /// When [`Core::advance`] must be called even without an event.
    pub fn next_deadline(&self, now: Duration) -> Option<Duration> {
        let due = |child: &ChildId| {
            let member = &self.members[child];
            let start = (member.phase == Phase::Down).then(|| self.not_before(*child)).filter(|at| *at > now);
            member.deadline.or(start)
        };
        self.pending.iter().filter_map(due).min()
    }
}

#[cfg(test)]
mod tests;
