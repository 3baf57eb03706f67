//! Decides when writes are proposed.
//!
//! The writes of a shard wait by the rule of [`batching`](super::batching), except that writes in flight count only for
//! a few milliseconds. So no write waits a whole round trip for distant replicas, or for another shard that is stuck.
//!
//! With many shards, each shard has so few commands in flight that this rule would send nearly every command alone. So
//! the shards of a thread share a batcher, which applies the same rule again to their total. Their batches then share
//! system calls and syncs.
//!
//! After a batch, its clients move on to shards on other nodes, and return one by one. So a shared batch also waits
//! until it has the *usual* number of commands, which is a moving average. It waits at most twice as long as the last
//! batch took. A single client never waits.

use std::collections::BTreeMap;
use std::time::Duration;

use super::batching::should_send_batch;
use crate::ids::ShardId;

/// The longest time from one batch to the next, if commands wait. Commands in flight count only for this time.
const MAX_DELAY: Duration = Duration::from_millis(2);

/// Like `MAX_DELAY`, for a shared batcher. Several shards need more commands to fill a Raft round in each.
const MAX_SHARED_DELAY: Duration = Duration::from_millis(10);

/// The resolution of timers. If a batch took less time than this, the next batch does not wait for more commands.
const MIN_DELAY: Duration = Duration::from_millis(1);

/// How long a batch waits for the usual commands, as a multiple of the time that the last batch has taken.
const PATIENCE: u32 = 2;

/// A batch stops waiting once it has this many commands per shard. Beyond that, overlapping batches are better.
const AMPLE_COMMANDS: usize = 8;

/// The weight of a batch in the moving average, if it has more commands than usual.
const RISING_WEIGHT: f64 = 0.5;

/// The weight of a batch that has waited until its deadline.
const OVERDUE_WEIGHT: f64 = 0.3;

/// The weight of any other batch. It is low, because the missing clients may only be at other nodes.
const FALLING_WEIGHT: f64 = 0.1;

/// If a batch has less than this fraction of the usual commands at its deadline, the other clients are assumed to be
/// gone, and the average is reset.
const REMAINING_PART: f64 = 0.25;

/// The commands of a shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    /// The number of commands that wait to be proposed.
    pub waiting: usize,
    /// The size of the waiting commands in bytes.
    pub bytes: usize,
    /// The number of commands that are proposed, and not yet applied.
    pub in_flight: usize,
}

impl Load {
    fn is_ready(&self) -> bool {
        self.waiting > 0 && should_send_batch(self.waiting, self.bytes, self.in_flight)
    }
}

/// What the shards should do with their batches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// These shards propose their batches. The list is empty if no command waits.
    Propose(Vec<ShardId>),
    /// All shards wait for the next decision, which is due at this time at the latest.
    WaitUntil(Duration),
}

/// Follows the commands of one shard, or of the shards that [share](Self::shared) a thread.
#[derive(Debug, Default)]
pub struct Batcher {
    is_shared: bool,
    /// The shards with commands that wait or were recently proposed, each with the time of its last batch.
    shards: BTreeMap<ShardId, (Load, Duration)>,
    proposed_at: Duration,
    /// The time since which no command has been in flight.
    drained_at: Option<Duration>,
    /// The moving average of the commands that were ready or in flight when a batch was proposed.
    usual: f64,
}

impl Batcher {
    /// Creates a batcher for a cluster with several shards.
    pub fn shared() -> Batcher {
        Batcher { is_shared: true, ..Batcher::default() }
    }

    fn max_delay(&self) -> Duration {
        if self.is_shared { MAX_SHARED_DELAY } else { MAX_DELAY }
    }

    /// Notes the current load of a shard. Commands that the shard proposed without asking the batcher do not count as
    /// in flight.
    pub fn report(&mut self, shard: ShardId, load: Load) {
        if let Some((known, _)) = self.shards.get_mut(&shard) {
            *known = Load { in_flight: known.in_flight.min(load.in_flight), ..load };
        } else if load.waiting > 0 {
            self.shards.insert(shard, (Load { in_flight: 0, ..load }, Duration::ZERO));
        }
    }

    /// Returns the number of commands that wait or are in flight.
    pub fn commands(&self) -> usize {
        self.shards.values().map(|(load, _)| load.waiting + load.in_flight).sum()
    }

    /// Decides whether the batches that are ready are proposed now, or wait.
    pub fn decide(&mut self, now: Duration) -> Decision {
        let Load { waiting: ready, bytes, in_flight } = self.total(now);
        if in_flight == 0 {
            self.drained_at.get_or_insert(now);
        }
        if ready == 0 {
            let held = self.shards.values().filter(|(load, _)| load.waiting > 0);
            let due = held.map(|(_, proposed_at)| *proposed_at + self.max_delay()).min();
            return due.map_or(Decision::Propose(Vec::new()), Decision::WaitUntil);
        }
        let commands = (ready + in_flight) as f64;
        let weight = if should_send_batch(ready, bytes, in_flight.max(self.awaited())) {
            if commands > self.usual { RISING_WEIGHT } else { FALLING_WEIGHT }
        } else if now < self.deadline() {
            return Decision::WaitUntil(self.deadline());
        } else if commands < self.usual * REMAINING_PART {
            1.0
        } else {
            OVERDUE_WEIGHT
        };
        self.usual += (commands - self.usual) * weight;
        self.proposed_at = now;
        self.drained_at = None;
        let mut proposing = Vec::new();
        for (shard, (load, proposed_at)) in self.shards.iter_mut().filter(|(_, (load, _))| load.is_ready()) {
            *load = Load { in_flight: load.in_flight + load.waiting, ..Load::default() };
            *proposed_at = now;
            proposing.push(*shard);
        }
        Decision::Propose(proposing)
    }

    /// Returns the sum of the commands that are ready or in flight, and forgets those that no longer count.
    fn total(&mut self, now: Duration) -> Load {
        let max_delay = self.max_delay();
        let mut total = Load::default();
        self.shards.retain(|_, (load, proposed_at)| {
            if now >= *proposed_at + max_delay {
                load.in_flight = 0;
            }
            if load.is_ready() {
                total.waiting += load.waiting;
                total.bytes += load.bytes;
            }
            total.in_flight += load.in_flight;
            load.waiting + load.in_flight > 0
        });
        total
    }

    /// Returns the number of commands for which a batch waits, even if none is in flight.
    fn awaited(&self) -> usize {
        if !self.is_shared {
            return 0;
        }
        let shards = self.shards.values().filter(|(load, _)| load.is_ready()).count();
        (self.usual as usize).min(AMPLE_COMMANDS * shards)
    }

    /// Returns the time at which the next batch is proposed, however small it is.
    fn deadline(&self) -> Duration {
        let latest = self.proposed_at + self.max_delay();
        let Some(drained_at) = self.drained_at else { return latest };
        let took = drained_at.saturating_sub(self.proposed_at);
        if took < MIN_DELAY { drained_at } else { latest.min(drained_at + took * PATIENCE) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports the commands of a shard at this time in microseconds, and returns the decision.
    fn step(batch: &mut Batcher, us: u64, shard: u32, ready: usize, in_flight: usize) -> Decision {
        batch.report(ShardId(shard), Load { waiting: ready, bytes: 100 * ready, in_flight });
        batch.decide(Duration::from_micros(us))
    }

    fn propose<const N: usize>(shards: [u32; N]) -> Decision {
        Decision::Propose(shards.map(ShardId).to_vec())
    }

    fn wait_until(us: u64) -> Decision {
        Decision::WaitUntil(Duration::from_micros(us))
    }

    #[test]
    fn a_single_client_never_waits() {
        let mut batch = Batcher::shared();
        for number in 0..100 {
            let (us, shard) = (3000 * u64::from(number), number % 7);
            assert_eq!(step(&mut batch, us, shard, 1, 0), propose([shard]));
            assert_eq!(step(&mut batch, us + 2900, shard, 0, 0), propose([]));
        }
    }

    #[test]
    fn a_single_shard_waits_only_for_commands_in_flight_and_not_for_a_long_round_trip() {
        let mut batch = Batcher::default();
        assert_eq!(step(&mut batch, 0, 1, 20, 0), propose([1]));
        assert_eq!(step(&mut batch, 100, 1, 19, 20), wait_until(2000));
        assert_eq!(step(&mut batch, 200, 1, 20, 20), propose([1]));
        assert_eq!(step(&mut batch, 300, 1, 9, 40), wait_until(2200));
        assert_eq!(batch.decide(Duration::from_micros(2200)), propose([1]));
        assert_eq!(step(&mut batch, 3500, 1, 0, 0), propose([]));
        assert_eq!(step(&mut batch, 3600, 1, 1, 0), propose([1]), "it expects no further commands");
    }

    #[test]
    fn shards_wait_for_as_many_commands_as_are_in_flight() {
        let mut batch = Batcher::shared();
        assert_eq!(step(&mut batch, 0, 1, 3, 0), propose([1]));
        assert_eq!(step(&mut batch, 100, 2, 1, 0), wait_until(10_000));
        assert_eq!(step(&mut batch, 200, 3, 1, 0), wait_until(10_000));
        assert_eq!(step(&mut batch, 300, 4, 1, 0), propose([2, 3, 4]));
        assert_eq!(step(&mut batch, 400, 5, 3, 0), wait_until(10_300));
        assert_eq!(step(&mut batch, 500, 1, 0, 0), propose([5]), "the first three are applied");
        batch.report(ShardId(6), Load { waiting: 1, bytes: 1 << 20, in_flight: 0 });
        assert_eq!(batch.decide(Duration::from_micros(600)), propose([6]), "a large command is a batch");
    }

    #[test]
    fn a_stuck_shard_delays_the_others_once() {
        let mut batch = Batcher::shared();
        assert_eq!(step(&mut batch, 0, 1, 500, 0), propose([1]));
        assert_eq!(step(&mut batch, 100, 2, 1, 0), wait_until(10_000));
        assert_eq!(batch.decide(Duration::from_millis(10)), propose([2]));
        assert_eq!(step(&mut batch, 11_000, 1, 0, 500), propose([]));
        assert_eq!(step(&mut batch, 12_000, 2, 1, 0), propose([2]));
    }

    /// Returns the state after many batches of 20 commands that took this long. The last was proposed at 0.1 s.
    fn busy(took_us: u64) -> Batcher {
        let mut batch = Batcher::shared();
        for us in (0..=100_000).step_by(5000) {
            assert_eq!(step(&mut batch, us, 1, 20, 0), propose([1]));
            assert_eq!(step(&mut batch, us + took_us, 1, 0, 0), propose([]));
        }
        batch
    }

    #[test]
    fn a_batch_waits_for_the_usual_commands_twice_as_long_as_the_last_one_took() {
        let mut batch = busy(2000);
        for shard in 2..6 {
            assert_eq!(step(&mut batch, 102_100, shard, 4, 0), wait_until(106_000));
        }
        assert_eq!(step(&mut batch, 102_200, 6, 4, 0), propose([2, 3, 4, 5, 6]));

        let mut batch = busy(2000);
        assert_eq!(step(&mut batch, 102_100, 2, 1, 0), wait_until(106_000));
        assert_eq!(batch.decide(Duration::from_millis(106)), propose([2]));
        assert_eq!(step(&mut batch, 108_000, 2, 1, 0), propose([2]), "the last client waits only once");

        assert_eq!(step(&mut busy(300), 100_400, 2, 1, 0), propose([2]), "a timer would take longer");
        assert_eq!(step(&mut busy(2000), 102_100, 2, 8, 0), propose([2]), "one busy shard batches by itself");
    }

    #[test]
    fn one_overdue_batch_lowers_the_usual_commands_only_in_part() {
        let mut batch = busy(2000);
        assert_eq!(step(&mut batch, 102_100, 2, 6, 0), wait_until(106_000));
        assert_eq!(step(&mut batch, 102_100, 3, 4, 0), wait_until(106_000));
        assert_eq!(batch.decide(Duration::from_millis(106)), propose([2, 3]));
        for shard in [2, 3] {
            assert_eq!(step(&mut batch, 108_000, shard, 0, 0), propose([]));
        }
        // Ten commands came instead of twenty, and now the batch waits for sixteen.
        for shard in 2..5 {
            assert_eq!(step(&mut batch, 108_100, shard, 5, 0), wait_until(112_000));
        }
        assert_eq!(step(&mut batch, 108_200, 5, 1, 0), propose([2, 3, 4, 5]));
    }
}
