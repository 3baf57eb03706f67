//! Decodes commands a few entries ahead, so that the store can prefetch their records together. On the
//! leader, it reuses the commands that the KV server has decoded.

use std::collections::VecDeque;

use actix::Handler;

use super::Applier;
use crate::logic::ids::LogPosition;
use crate::logic::kv::PREFETCH_KEYS;
use crate::logic::kv::op::LogCommand;
use crate::logic::raft::entry::Payload;
use crate::messages::decoded::DecodedCommands;

/// The largest command that is decoded ahead. A larger one gains nothing, and would evict the prefetched records from
/// the CPU cache.
const MAX_BYTES: usize = 4 << 10;

/// Decoded commands by the positions of their entries, in ascending order. A position identifies one entry in all logs,
/// so a command whose entry was overwritten is never taken.
#[derive(Default)]
pub(super) struct ProposedCommands(VecDeque<(LogPosition, LogCommand)>);

impl ProposedCommands {
    fn push(&mut self, position: LogPosition, command: LogCommand) {
        while self.0.pop_back_if(|(last, _)| last.index >= position.index).is_some() {}
        self.0.push_back((position, command));
    }

    /// Returns the command at this position, if it is known, and drops the earlier ones.
    pub(super) fn take(&mut self, position: LogPosition) -> Option<LogCommand> {
        while let Some((first, command)) = self.0.pop_front_if(|(first, _)| first.index <= position.index) {
            if first == position {
                return Some(command);
            }
        }
        None
    }
}

impl Handler<DecodedCommands> for Applier {
    type Result = ();

    fn handle(&mut self, DecodedCommands(commands): DecodedCommands, _: &mut Self::Context) {
        for (position, command) in commands {
            self.proposed.push(position, command);
        }
    }
}

impl Applier {
    /// Returns the command of the entry that was just taken from the queue. If it cannot be decoded, the node stops.
    pub(super) fn next_command(&mut self, position: LogPosition, encoded: &[u8]) -> Option<LogCommand> {
        if self.ahead.is_empty() {
            let command = self.read_or_stop(position, encoded)?;
            self.ahead.push_back((position.index, command));
            self.read_ahead();
        }
        let (index, command) = self.ahead.pop_front().expect("it is not empty");
        assert_eq!(index, position.index, "commands are decoded in the order of the queue");
        Some(command)
    }

    fn read_ahead(&mut self) {
        for place in 0..self.queue.len().min(PREFETCH_KEYS - 1) {
            let position = self.queue[place].position();
            let encoded = match &self.queue[place].payload {
                Payload::Command(encoded) if encoded.len() <= MAX_BYTES => encoded.clone(),
                _ => break,
            };
            // A decoding error is reported later, once all earlier entries are applied.
            let Ok(command) = self.read(position, &encoded) else { break };
            self.ahead.push_back((position.index, command));
        }
        self.state.machine.prefetch(self.ahead.iter().flat_map(|(_, command)| command.command.ops()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::kv::op::Command;

    #[test]
    fn a_command_is_reused_only_for_the_entry_that_it_was_proposed_as() {
        let at = |index, term| LogPosition { index, term };
        let command = |time_ms| LogCommand::new(time_ms, None, Command::Advance);
        let mut proposed = ProposedCommands::default();
        for index in 1..=5 {
            proposed.push(at(index, 1), command(index));
        }
        // This node has lost its last entries, and leads again.
        proposed.push(at(4, 3), command(40));
        assert_eq!(proposed.take(at(2, 1)), Some(command(2)));
        assert_eq!(proposed.take(at(3, 2)), None, "another leader has overwritten the entry");
        assert_eq!(proposed.take(at(4, 3)), Some(command(40)));
        assert!(proposed.0.is_empty());
    }
}
