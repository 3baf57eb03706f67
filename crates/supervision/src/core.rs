//! The decisions of a supervisor as a state machine, without tasks, actors, clocks or channels.
//!
//! The core receives events ([`Core::up`], [`Core::exited`], requests) and returns the next actions
//! ([`Core::advance`]). Each member has a desired state. `advance` takes the steps towards it that the start and stop
//! order allows. A crash during a group restart therefore needs no special case: it only changes the desired states.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::restart::{Decision, Intensity, RestartPolicy, Streak};

use super::child::{ChildOptions, Restart};
use super::exit::Exit;
use super::tree::Strategy;

use agenda::Agenda;
pub(crate) use decision::{Action, Outcome};
use member::Member;
pub(crate) use member::Phase;

mod agenda;
mod decision;
mod drain;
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
    agenda: Agenda,
    /// Whether all members have started once.
    has_started: bool,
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
            agenda: Agenda::default(),
            has_started: false,
            removed: Vec::new(),
            closing: None,
        }
    }

    /// Adds a member, which will be started with the generation after `generation`.
    pub fn add(&mut self, child: ChildId, options: ChildOptions, dynamic: bool, generation: u64) {
        // Any odd constant works. Children with equal seeds would restart after equal delays.
        let seed = self.seed ^ child.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let member = Member::new(options, dynamic, generation, Streak::new(&self.policy, seed));
        self.agenda.insert(child, &member, self.is_group(), self.closing.as_ref());
        self.members.insert(child, member);
    }

    fn is_group(&self) -> bool {
        self.strategy != Strategy::OneForOne
    }

    /// Changes a member, and keeps the agenda up to date. A dynamic member that has ended for good is removed.
    fn change<T>(&mut self, child: ChildId, change: impl FnOnce(&mut Member) -> T) -> T {
        let is_group = self.is_group();
        let member = self.members.get_mut(&child).expect("only known members are changed");
        self.agenda.remove(child, member);
        let result = change(member);
        self.agenda.insert(child, member, is_group, self.closing.as_ref());
        if member.dynamic {
            self.remove_ended(child);
        }
        result
    }

    /// Handles that a member has started. Returns false if the event is outdated.
    pub fn up(&mut self, child: ChildId, generation: u64, now: Duration) -> bool {
        let Some(member) = self.members.get(&child) else { return false };
        if member.generation != generation || member.phase != Phase::Starting {
            return false;
        }
        self.change(child, |member| {
            member.phase = Phase::Up;
            member.deadline = None;
            member.first_start = false;
            member.up_since = now;
        });
        true
    }

    /// Notes that an incarnation has taken a message from its address. Call this before [`Core::exited`].
    pub fn took_message(&mut self, child: ChildId, generation: u64) {
        if let Some(member) = self.members.get_mut(&child)
            && member.generation == generation
        {
            member.took_message = true;
        }
    }

    /// Handles that a member has ended.
    pub fn exited(&mut self, child: ChildId, generation: u64, exit: &Exit, now: Duration) -> Outcome {
        let Some(member) = self.members.get(&child) else { return Outcome::Stale };
        if member.generation != generation || !member.alive() {
            return Outcome::Stale;
        }
        let alive = if member.phase == Phase::Starting {
            Duration::ZERO
        } else {
            now.saturating_sub(member.up_since)
        };
        let planned = member.restarting;
        let restarts = match member.options.restart {
            Restart::Permanent => true,
            Restart::Transient => planned || exit.is_failure(),
            Restart::Temporary => false,
        };
        let stopped = self.closing.is_some() || !member.should_run;
        self.change(child, |member| {
            member.phase = if stopped || !restarts { Phase::Done } else { Phase::Down };
            member.deadline = None;
            member.restarting = false;
            member.first_start = false;
        });
        if stopped || planned {
            Outcome::Expected
        } else if restarts {
            self.restart(child, alive, exit, now)
        } else {
            Outcome::NotRestarted
        }
    }

    /// Restarts a member that ended by itself, unless the restart limit is reached.
    fn restart(&mut self, child: ChildId, alive: Duration, exit: &Exit, now: Duration) -> Outcome {
        let Decision::Restart(delay) = self.decide(child, alive, exit, now) else {
            self.close(Exit::GaveUp(format!("{exit}")), false);
            return Outcome::GiveUp;
        };
        let not_before = now.saturating_add(delay);
        if self.is_group() {
            self.group_not_before = self.group_not_before.max(not_before);
            self.restart_group(if self.strategy == Strategy::RestForOne { child } else { 0 });
        } else {
            self.change(child, |member| member.not_before = not_before);
        }
        Outcome::Restart(delay)
    }

    /// Counts an exit towards the limits that apply to it.
    fn decide(&mut self, child: ChildId, alive: Duration, exit: &Exit, now: Duration) -> Decision {
        let is_group = self.is_group();
        let alive = if is_group { alive.min(self.stable_for(now)) } else { alive };
        let member = self.members.get_mut(&child).expect("the member that ended exists");
        let stopped_itself_before = std::mem::replace(&mut member.stopped_itself, !exit.is_failure());
        if member.blames_message(exit.is_failure()) {
            // Each of these restarts uses up a message, so they cannot go on by themselves.
            return Decision::Restart(Duration::ZERO);
        }
        // An actor may stop itself any number of times, for example while it waits for free disk space. But if that
        // keeps the rest of its group from ever starting, the start must end.
        let blocks_start = is_group && !self.has_started && stopped_itself_before;
        let streak = if is_group { &mut self.group_streak } else { &mut member.streak };
        if member.options.unlimited_restarts || !(exit.is_failure() || blocks_start) {
            Decision::Restart(streak.ended(alive))
        } else if matches!(exit, Exit::GaveUp(_)) {
            let delay = streak.ended(alive);
            if self.escalations.admit(now) { Decision::Restart(delay) } else { Decision::GiveUp }
        } else {
            let decision = streak.failed(alive);
            if self.intensity.admit(now) { decision } else { Decision::GiveUp }
        }
    }

    /// Marks the members from `first` on for a restart. Those that ended normally are started again, too.
    fn restart_group(&mut self, first: ChildId) {
        let group: Vec<ChildId> = self.members.range(first..).map(|(child, _)| *child).collect();
        for child in group {
            self.change(child, |member| {
                if member.alive() {
                    member.restarting = true;
                } else if member.should_run && member.options.restart != Restart::Temporary {
                    member.phase = Phase::Down;
                }
            });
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
        if !self.members.contains_key(&child) {
            return false;
        }
        self.change(child, |member| {
            member.should_run = false;
            if !member.alive() {
                member.phase = Phase::Done;
            }
            member.alive()
        })
    }

    /// Stops all members in order, and then ends with `exit`. `immediate`: kills all members at once instead.
    pub fn close(&mut self, exit: Exit, immediate: bool) {
        let closing = self.closing.get_or_insert(Closing { exit, immediate });
        closing.immediate |= immediate;
        let ids: Vec<_> = self.members.keys().copied().collect();
        for id in ids {
            self.change(id, |member| {
                if !member.alive() {
                    member.phase = Phase::Done;
                }
            });
        }
    }

    pub fn is_closing(&self) -> bool {
        self.closing.is_some()
    }

    /// The exit of the supervisor, once all members have ended after [`Core::close`].
    pub fn ended(&self) -> Option<Exit> {
        let closing = self.closing.as_ref()?;
        self.agenda.pending.is_empty().then(|| closing.exit.clone())
    }

    /// Whether every member is in its desired state.
    #[cfg(test)]
    pub fn is_settled(&self) -> bool {
        self.agenda.pending.is_empty() && self.closing.is_none()
    }

    /// Whether the start of the supervisor is complete. A member that stops itself may never be seen up, and no limit
    /// ends its restarts, so it is not waited for.
    pub fn has_started(&mut self) -> bool {
        if !self.has_started && self.closing.is_none() {
            self.has_started =
                self.agenda.pending.iter().rev().all(|child| self.members[child].stopped_itself);
        }
        self.has_started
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

    /// Returns the next actions. Call this after every event, and at [`Core::next_deadline`].
    pub fn advance(&mut self, now: Duration) -> Vec<Action> {
        let mut actions = Vec::new();
        self.check_deadlines(now, &mut actions);
        self.stop_members(now, &mut actions);
        self.start_members(now, &mut actions);
        actions
    }

    /// Handles expired deadlines: kills members that do not stop, and reports those that start slowly.
    fn check_deadlines(&mut self, now: Duration, actions: &mut Vec<Action>) {
        let expired: Vec<_> = self.agenda.deadlines.range(..=(now, ChildId::MAX)).copied().collect();
        for (_, child) in expired {
            self.change(child, |member| {
                if member.phase == Phase::Starting {
                    member.first_start = false;
                    member.deadline = Some(now.saturating_add(SLOW_START));
                    actions.push(Action::ReportSlowStart(child));
                } else {
                    member.phase = Phase::Killing;
                    member.deadline = None;
                    actions.push(Action::Kill(child));
                }
            });
        }
    }

    /// Stops members in reverse start order, each after the next one is down. Dynamic members, and those that do not
    /// depend on each other, are stopped together.
    fn stop_members(&mut self, now: Duration, actions: &mut Vec<Action>) {
        let immediate = self.closing.as_ref().is_some_and(|closing| closing.immediate);
        let independent = immediate || (!self.is_group() && self.closing.is_none());
        while let Some(&child) = self.agenda.unsignalled.last() {
            let is_next = self.agenda.leaving.last() == Some(&child);
            if !is_next && !independent && !self.members[&child].dynamic {
                break;
            }
            self.change(child, |member| {
                if immediate {
                    member.phase = Phase::Killing;
                    member.deadline = None;
                    actions.push(Action::Kill(child));
                } else {
                    member.phase = Phase::Stopping;
                    member.deadline = member.options.shutdown.map(|timeout| now.saturating_add(timeout));
                    actions.push(Action::Stop(child));
                }
            });
        }
    }

    /// Starts members in order.
    fn start_members(&mut self, now: Duration, actions: &mut Vec<Action>) {
        if self.closing.is_some() || (self.is_group() && !self.agenda.leaving.is_empty()) {
            return;
        }
        let independent = self.agenda.independent.range(..=(now, ChildId::MAX));
        let mut due: Vec<ChildId> = independent.map(|(_, child)| *child).collect();
        if let Some((not_before, child)) = self.next_in_line()
            && now >= not_before
        {
            due.push(child);
        }
        due.sort_unstable();
        for child in due {
            let generation = self.change(child, |member| member.start(now));
            actions.push(Action::Start { child, generation });
        }
    }

    /// Returns the first of the members that start in order, with its earliest time, unless it is starting.
    fn next_in_line(&self) -> Option<(Duration, ChildId)> {
        let child = *self.agenda.in_line.first()?;
        let member = &self.members[&child];
        (member.phase == Phase::Down).then_some((member.not_before.max(self.group_not_before), child))
    }

    /// When [`Core::advance`] must be called even without an event.
    pub fn next_deadline(&self, now: Duration) -> Option<Duration> {
        let starts = self.agenda.independent.first().copied().into_iter().chain(self.next_in_line());
        let starts = starts.filter(|(at, _)| *at > now);
        starts.chain(self.agenda.deadlines.first().copied()).map(|(at, _)| at).min()
    }
}

#[cfg(test)]
mod tests;
