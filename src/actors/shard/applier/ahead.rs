//! Decodes commands a few entries ahead, so that the store can prefetch their records together.

use super::Applier;
use crate::logic::ids::LogPosition;
use crate::logic::kv::PREFETCH_KEYS;
use crate::logic::kv::op::LogCommand;
use crate::logic::raft::entry::Payload;

/// The largest command that is decoded ahead. A larger one gains nothing, and would evict the prefetched records from
/// the CPU cache.
const MAX_BYTES: usize = 4 << 10;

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
        for entry in self.queue.iter().take(PREFETCH_KEYS - 1) {
            let Payload::Command(encoded) = &entry.payload else { break };
            // A decoding error is reported later, once all earlier entries are applied.
            let Some(Ok(command)) = (encoded.len() <= MAX_BYTES).then(|| self.read(encoded)) else { break };
            self.ahead.push_back((entry.index, command));
        }
        self.state.machine.prefetch(self.ahead.iter().flat_map(|(_, command)| command.command.ops()));
    }
}
