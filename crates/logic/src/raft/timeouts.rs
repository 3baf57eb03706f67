//! The heartbeat interval and the timeouts of a replica. All of them follow from the election timeout, so this file
//! shows what a change of that setting affects.

use std::ops::Range;
use std::time::Duration;

/// The maximum heartbeat interval of an idle shard, unless the normal interval is longer.
const MAX_IDLE_HEARTBEAT: Duration = Duration::from_secs(1);

/// The time before the first election of a new shard, unless the election timeout is shorter.
const FIRST_ELECTION: Range<Duration> = Duration::from_millis(300)..Duration::from_millis(600);

/// The longest time for which a leader without answers outlasts the election timeout.
const MAX_QUORUM_GRACE: Duration = Duration::from_millis(300);

/// A healthy disk can take this long for one write.
const MIN_DISK_STALL: Duration = Duration::from_secs(5);

/// The durations that govern a replica. `t` is the shortest election timeout, `raft.election_timeout_ms` in the
/// configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// `t / 5`: the interval between heartbeats. A follower can miss several of them without starting an election.
    pub heartbeat: Duration,
    /// The interval between heartbeats while the shard is idle; see [`for_shards`](Self::for_shards). A follower that
    /// knows of no uncommitted entry extends its election timeout by the difference.
    pub idle_heartbeat: Duration,
    /// `t` to `2t`: followers whose leader has been silent for `t` campaign in an agreed order. A replica without a
    /// leader starts an election after a random time in this range, because equal timeouts would split the vote again
    /// and again. A candidate whose election was not decided in time, because disks are slow, waits longer in the next.
    pub election: Range<Duration>,
    /// `t`: a replica that has heard from a leader within this time ignores other candidates (dissertation, section
    /// 4.2.3).
    pub leader_contact: Duration,
    /// `0.9 t`: how long after the start of a confirmed heartbeat round the leader may answer lease reads without
    /// another round. Shorter than `leader_contact`, which protects the lease, because clocks drift.
    pub lease: Duration,
    /// `2t`, but at most `t` and 300 ms: a leader that does not hear from a quorum for this time steps down. If its
    /// followers still hear it, the shard stands still until then.
    pub quorum_contact: Duration,
    /// `2t`: a follower that has not answered for this time is considered unreachable. It is sent no snapshot, and does
    /// not become a voter or the leader.
    pub follower_contact: Duration,
    /// `2t`: snapshot chunks that are not acknowledged within this time are sent again. It is also the first pause
    /// before another attempt to send a snapshot that the follower cannot store.
    pub snapshot_retry: Duration,
    /// `2t`: a leadership transfer fails if its target has made no progress for this time.
    pub leadership_transfer: Duration,
    /// `20t`: a new learner that has not answered for this time is added again. It may have been added by an earlier
    /// leader whose entry was lost, and then ignores messages for an older incarnation. It is also how long new members
    /// that have caught up wait for one that does not answer.
    pub learner_contact: Duration,
    /// `40t`: log and snapshot are kept for a follower that is catching up until it has made no progress for this time.
    /// It also limits a leadership transfer whose target makes progress.
    pub catch_up: Duration,
    /// `200t`: how long new members that have caught up wait for one that answers, but is still catching up.
    pub placement: Duration,
    /// At least `2t`: a leader whose disk has completed no write for this time transfers leadership. The other replicas
    /// can commit without its disk, but its log could not be compacted and would fill the memory.
    pub disk_stall: Duration,
}

impl Timeouts {
    /// Derives all durations from the shortest election timeout.
    pub fn new(shortest: Duration) -> Self {
        let longest = shortest * 2;
        Timeouts {
            heartbeat: shortest / 5,
            idle_heartbeat: shortest / 5,
            election: shortest..longest,
            leader_contact: shortest,
            lease: shortest / 10 * 9,
            quorum_contact: shortest + shortest.min(MAX_QUORUM_GRACE),
            follower_contact: longest,
            snapshot_retry: longest,
            leadership_transfer: longest,
            learner_contact: longest * 10,
            catch_up: longest * 20,
            placement: longest * 100,
            disk_stall: longest.max(MIN_DISK_STALL),
        }
    }

    /// Sets the idle heartbeat for a cluster with this many shards. The heartbeats of hundreds of idle shards would add
    /// up.
    pub fn for_shards(self, shards: u32) -> Self {
        let idle = (self.heartbeat * shards.clamp(1, 16)).min(MAX_IDLE_HEARTBEAT);
        Timeouts { idle_heartbeat: idle.max(self.heartbeat), ..self }
    }

    /// Replaces `election` until a replica has entered its first term. A long timeout spares a slow leader, and a new
    /// shard has none. If the other replicas already have a leader, they refuse the pre-vote.
    pub(super) fn first_election(&self) -> Range<Duration> {
        if self.election.start > FIRST_ELECTION.start { FIRST_ELECTION } else { self.election.clone() }
    }

    /// How much longer followers and leader tolerate silence while the shard is idle.
    pub(super) fn idle_grace(&self) -> Duration {
        self.idle_heartbeat.saturating_sub(self.heartbeat)
    }
}
