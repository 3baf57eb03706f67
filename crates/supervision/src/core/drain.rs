//! The restarts that let a drain go on behind a message that ended its actor.
//!
//! The runner asks for them, because it knows the mailboxes. Each uses up a message, and none extends the shutdown
//! timeout. A member restarts alone, because its group is stopping.

use std::time::Duration;

use super::{ChildId, Core, Phase};
use crate::child::Restart;
use crate::exit::Exit;

impl Core {
    /// Replaces the incarnation of a member that is to be drained, if a message ended it. Returns the generation to
    /// start. Otherwise, the exit is for [`Core::exited`].
    pub fn replace(&mut self, child: ChildId, generation: u64, exit: &Exit, now: Duration) -> Option<u64> {
        let member = self.members.get(&child)?;
        let is_replaced = member.generation == generation
            && matches!(member.phase, Phase::Up | Phase::Stopping)
            && member.blames_message(exit.is_failure())
            && member.options.restart != Restart::Temporary
            && !member.restarting
            && !self.closing.as_ref().is_some_and(|closing| closing.immediate);
        is_replaced.then(|| self.change(child, |member| member.start(now)))
    }

    /// Starts a member that a message ended just before its drain, unless it needs earlier members that are restarting.
    /// Returns the generation to start.
    pub fn resume(&mut self, child: ChildId, now: Duration) -> Option<u64> {
        let member = self.members.get(&child)?;
        let is_resumed = member.phase == Phase::Down
            && member.blames_message(!member.stopped_itself)
            && (!self.is_group() || self.agenda.pending.first() == Some(&child));
        is_resumed.then(|| self.change(child, |member| member.start(now)))
    }
}
