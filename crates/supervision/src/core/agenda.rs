//! The members of a supervisor by what they wait for, so that an event costs the same with any number of members.

use std::collections::BTreeSet;
use std::time::Duration;

use super::member::{Member, Phase};
use super::{ChildId, Closing};

/// Members that are up, or have ended for good, are in none of these sets.
#[derive(Debug, Default)]
pub(super) struct Agenda {
    /// Not in their desired state.
    pub pending: BTreeSet<ChildId>,
    /// Starting or stopping, by their deadlines.
    pub deadlines: BTreeSet<(Duration, ChildId)>,
    /// Alive, but must end.
    pub leaving: BTreeSet<ChildId>,
    /// Those of `leaving` that still need their stop or kill.
    pub unsignalled: BTreeSet<ChildId>,
    /// Starting or to be started, each after the previous one.
    pub in_line: BTreeSet<ChildId>,
    /// To be started regardless of the others, by their earliest times.
    pub independent: BTreeSet<(Duration, ChildId)>,
}

impl Agenda {
    /// Call this before the member changes.
    pub fn remove(&mut self, child: ChildId, member: &Member) {
        if !self.pending.remove(&child) {
            return;
        }
        if let Some(deadline) = member.deadline {
            self.deadlines.remove(&(deadline, child));
        }
        self.leaving.remove(&child);
        self.unsignalled.remove(&child);
        self.in_line.remove(&child);
        self.independent.remove(&(member.not_before, child));
    }

    pub fn insert(&mut self, child: ChildId, member: &Member, is_group: bool, closing: Option<&Closing>) {
        if member.phase == Phase::Done || (member.settled() && closing.is_none()) {
            return;
        }
        self.pending.insert(child);
        if let Some(deadline) = member.deadline {
            self.deadlines.insert((deadline, child));
        }
        if member.alive() && (closing.is_some() || member.restarting || !member.should_run) {
            self.leaving.insert(child);
            let must_kill =
                closing.is_some_and(|closing| closing.immediate) && member.phase != Phase::Killing;
            if must_kill || matches!(member.phase, Phase::Starting | Phase::Up) {
                self.unsignalled.insert(child);
            }
        }
        let must_start = member.phase == Phase::Down && member.should_run;
        let is_ordered = is_group || (member.first_start && !member.dynamic);
        if is_ordered && (must_start || member.phase == Phase::Starting) {
            self.in_line.insert(child);
        } else if must_start {
            self.independent.insert((member.not_before, child));
        }
    }
}
