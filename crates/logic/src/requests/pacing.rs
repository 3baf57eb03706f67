//! How many of the waiting commands the leader proposes, and when it gives up on them.

use std::time::Duration;

use super::batching::Throttle;

/// When no command could be proposed for this time, waiting commands are refused, so that clients learn the reason.
const MAX_HOLD_TIME: Duration = Duration::from_secs(1);

/// What the log and the followers can accept.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    /// The free space in the log, in bytes.
    pub log_bytes: u64,
    /// How long a snapshot takes, after which the log has space again.
    pub snapshot: Duration,
    /// The bytes that may still be proposed before earlier commands are applied.
    pub uncommitted_bytes: usize,
}

/// What to do with the waiting commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The number of commands to propose now, oldest first. The remaining commands wait.
    pub count: usize,
    /// Whether the remaining commands wait for space in the log.
    pub is_slowed: bool,
    /// The name of the limit with which to refuse all waiting commands, if they have waited too long.
    pub refusal: Option<&'static str>,
}

/// Paces the proposals of a leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pacer {
    throttle: Throttle,
    /// The time since which no command could be proposed.
    held_since: Option<Duration>,
}

impl Pacer {
    /// Decides how many waiting commands to propose. `sizes` yields their sizes, and must not be empty.
    pub fn pace(
        &mut self,
        now: Duration,
        room: Room,
        mut sizes: impl ExactSizeIterator<Item = usize>,
    ) -> Pace {
        let allowance = self.throttle.allowance(now, room.log_bytes, room.snapshot);
        let most = allowance.min(room.uncommitted_bytes);
        let mut count = 0;
        let mut bytes = 0;
        while bytes < most
            && let Some(size) = sizes.next()
        {
            bytes += size;
            count += 1;
        }
        self.throttle.spend(bytes);
        let is_slowed = sizes.len() > 0 && most == allowance;
        let mut refusal = None;
        if count > 0 {
            self.held_since = None;
        } else if now.saturating_sub(*self.held_since.get_or_insert(now)) >= MAX_HOLD_TIME {
            refusal = Some(if is_slowed { "raft.max_log_bytes" } else { "uncommitted bytes" });
        }
        Pace { count, is_slowed, refusal }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOM: Room = Room { log_bytes: 1 << 30, snapshot: Duration::ZERO, uncommitted_bytes: 250 };

    fn pace(pacer: &mut Pacer, ms: u64, room: Room) -> Pace {
        pacer.pace(Duration::from_millis(ms), room, [100; 5].into_iter())
    }

    #[test]
    fn the_last_command_may_exceed_the_room() {
        assert_eq!(pace(&mut Pacer::default(), 0, ROOM), Pace { count: 3, is_slowed: false, refusal: None });
    }

    #[test]
    fn commands_are_refused_with_the_limit_that_held_them_for_a_second() {
        let full = [
            (Room { log_bytes: 0, ..ROOM }, "raft.max_log_bytes"),
            (Room { uncommitted_bytes: 0, ..ROOM }, "uncommitted bytes"),
        ];
        for (room, limit) in full {
            let mut pacer = Pacer::default();
            assert_eq!(
                [0, 999, 1000].map(|ms| pace(&mut pacer, ms, room).refusal),
                [None, None, Some(limit)]
            );
            assert_eq!(pace(&mut pacer, 1100, ROOM).count, 3);
            assert_eq!(pace(&mut pacer, 1200, room).refusal, None, "the time starts again");
        }
    }
}
