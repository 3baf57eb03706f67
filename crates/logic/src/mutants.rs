//! Mutants: intentional bugs that show whether the test suites would catch them.
//!
//! They exist only with the cargo feature `mutants`, which `tests/mutants.rs` enables; without it, `mutant!` expands
//! to `false` and the compiler removes them. The environment variable `QUORATE_MUTANT` selects one. It is read once,
//! here, so that the state machines stay free of outside input.

use std::sync::OnceLock;

/// Defines the mutants, each with a description of the bug.
macro_rules! mutants {
    ($($name:ident: $what:literal;)*) => {
        /// An intentional bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant {
            $(#[doc = $what] $name,)*
        }

        /// All mutants, with their names and descriptions.
        pub const ALL: &[(Mutant, &str, &str)] = &[$((Mutant::$name, stringify!($name), $what),)*];
    };
}

mutants! {
    // Elections.
    VotesTwice: "a voter votes for every candidate of a term";
    VotesForOlderLog: "a voter prefers a longer log to one with a newer last term";
    VotesForShorterLog: "a voter votes for a candidate with a shorter log of the same last term";
    VotesBeforeSync: "a vote is sent before it is durable";
    CampaignsBeforeSync: "a candidate requests votes before its own vote is durable";
    ForgetsVotes: "the vote is not persisted with the term";
    ForgetsTerm: "a new term without a vote is not persisted";
    ElectsUnderALeader: "a follower that has recently heard from a leader votes for another candidate";
    ForgetsLoyalty: "a restarted voter votes before a leader lease that it may have confirmed has expired";
    AlarmEndsLease: "a follower that believes its leader to be dead votes before the lease has expired";
    HalfIsAMajority: "half of an even number of voters counts as a majority";
    OneMajorityOfTwo: "a joint configuration needs only the majority of the new voters";
    LearnersCount: "learners count as voters";
    NeverStepsDown: "a leader that has lost its quorum does not step down";
    LeadsWithStuckDisk: "a leader with a stalled disk does not step down";
    // Replication.
    CountsOldTerms: "entries of earlier terms are committed by counting replicas (paper, figure 8)";
    CountsItselfBeforeSync: "a leader counts its own entries before they are durable";
    AcknowledgesBeforeSync: "a follower acknowledges entries before they are durable";
    AcknowledgesForgottenTerm: "a follower acknowledges in a term that is not durable";
    AnswersNewTermUnseen: "a follower accepts an append of a new term without storing its entries";
    LateRefusalRaisesMatch: "a delayed rejection raises the match index of the follower";
    IgnoresTermOfPrevious: "a follower appends entries after a previous entry of another term";
    TruncatesOnRepetition: "a repeated append truncates the entries after it";
    CommitsWhatItDidNotCheck: "a follower commits beyond the last entry that it compared with the leader";
    AppliesUncommitted: "entries are applied before they are committed";
    ServesAfterLoss: "a follower that has lost acknowledged entries continues to serve";
    AppliesAgainAfterRestart: "a restarted replica applies entries that the state machine has already applied";
    // Snapshots.
    SnapshotOfPresentTerm: "a snapshot has the current term instead of the term of its last entry";
    SnapshotKeepsTail: "a snapshot keeps a longer log without checking its term";
    SnapshotAcknowledgedBeforeSync: "a snapshot is acknowledged before it is installed durably";
    CutIsNotRetried: "a log that was not durable up to the snapshot is not compacted until the next snapshot";
    NewerSnapshotOfTheDead: "a follower waits for a snapshot that the leader no longer has";
    // Reads and leases.
    ReadsWithoutConfirmation: "a leader answers reads without confirming its leadership";
    ReadsJoinOldRound: "a read is confirmed by a heartbeat round that began before the read arrived";
    ReadsBeforeOwnEntry: "a new leader answers reads before it has committed an entry of its term";
    IgnoresTermOfWitness: "a follower of another term confirms a leader for its reads";
    CommitsLearnedIndexOnly: "a follower commits its entry at a read index without comparing the term";
    LeaseTooLong: "a leader's lease outlasts the time that its voters wait before they vote again";
    LeaseWithoutPromise: "a round for which the followers promise nothing extends the lease";
    LeaseByOldClock: "the lease is checked against a time taken before the read arrived";
    LeaseSurvivesTransfer: "a leader relies on its lease after it has started a leadership transfer";
    // Membership.
    ChangesBeforeOwnEntry: "a leader changes the membership before it has committed an entry of its own term";
    ChangesOverlap: "a second membership change begins before the first has completed";
    TruncatedMembershipStays: "a membership stays in effect after its entry was truncated";
    FollowsOldPlacement: "a leader moves replicas according to an outdated placement";
    PromotesTooEarly: "learners are promoted before they have caught up";
    TakesBackChangesOfOthers: "a leader reverts a membership change that another leader began";
    DropsReplicaForSilentNode: "a replica is removed although its replacement has never answered";
    VotesOfFormerReplica: "a new replica assumes the vote of an earlier replica on the same node";
    IgnoresBirths: "messages for an earlier replica of a node are delivered to the current one";
    FoundsAlone: "a founder does not wait for the other founders to agree";
    // The store.
    RetriesAgain: "a retried command of a session is executed again";
    LateDuplicates: "a duplicate of a command whose reply was acknowledged is executed again";
    RepliesPileUp: "acknowledged replies are never dropped";
    SnapshotWithoutSessions: "snapshots do not contain sessions";
    SnapshotWithoutReplies: "snapshots do not contain the replies of sessions";
    SnapshotWithoutOwners: "snapshots do not contain the owners of leases";
    IgnoresOwners: "a user can use the leases and sessions of other users";
    OwnersKeepKeys: "the owner of a lease renews and revokes it without the right to write its keys";
    DeadSessionsServe: "expired sessions are accepted";
    TxnByHalves: "a failed transaction keeps the changes of the operations before the failure";
    DeleteLeavesTheKey: "a deleted key remains, with an empty value";
    ConditionsAlwaysHold: "the conditions of a transaction are ignored";
    HidesMissingKeys: "a get of a missing key returns an empty value";
    CursorIgnored: "the next page of a range starts at the first key again";
    LeasesNeverEnd: "keys outlive their lease";
    RenewalsAreLost: "renewing a lease does not extend it";
    UndoneTxnEmits: "watchers receive the changes of a transaction that was undone";
    UptoOvertakes: "a reply to a watcher claims a revision whose events it does not have";
    HidesCompaction: "a watcher whose events were compacted continues after the gap";
    ListsBehindHistory: "a watcher lists its keys again at a replica that is behind the history of the others";
    TimeFromLocalClock: "a new leader uses its own clock instead of continuing log time";
    AnswersForOthers: "a client gets the result of another command that was committed at the index of its own";
    // The client.
    NewNumberPerRetry: "each retry of a command gets a new sequence number";
    RetriesWithoutSession: "an append without a session is retried although it may have been executed";
    AcknowledgesUnanswered: "the client acknowledges replies that it has not received";
    SureOfRefusals: "a rejection is reported as definite although an earlier attempt may have been executed";
    RetriesInNewSession: "a command that may have been executed in an expired session is retried in a new one";
    WindowIgnored: "the client has more commands in flight than the window of the session allows";
    // The log on disk.
    NeverSyncs: "a write to the log is acknowledged without a sync";
    FramesFitAnywhere: "a frame is valid in any segment and at any position";
    ManyUnsyncedFrames: "several frames can be unsynced at the same time";
    HardStateOnlyOnce: "a segment does not begin with the term and vote of every shard";
    RelocatesParts: "a relocation copies only a part of a shard's log";
    DemandsTheBeginning: "replay rejects a log whose first segments were reclaimed";
    NameBeforeHead: "a segment is renamed before its header is durable";
    ReusesBeforeSync: "a reclaimed segment is overwritten before its new name is durable";
    NamesUnsyncedAtOpen: "the directory is not synced before the files are read on open";
    FilesUnsyncedAtOpen: "files are not synced before they are read on open";
    StalePagesAtOpen: "recovery trusts the page cache";
    RetriesFailedSync: "a failed sync is retried";
    RotPassesForTornWrite: "damage to the last frame of a sealed log is taken for a torn write";
    // The actors.
    ServesStaleReads: "the KV server answers linearizable reads without asking the Raft peer";
    ServesLeaseReadsStale: "the KV server answers lease reads without asking the Raft peer";
    FollowerReadsWithoutWaiting: "a follower answers a linearizable read before it has applied the read index";
    HandsOverToDeadNode: "a leader ignores the alarm about a follower";
    TransferEndsSilently: "requests keep waiting for a leadership transfer that has failed";
    // Shards.
    ServesForeignKeys: "a shard accepts keys of another shard";
    OverwritesConfigurations: "the shard controller overwrites a newer configuration";
    PagesSkipKeys: "a page of keys from several shards ends at the last shard's end instead of the first's";
    LatePrepareReserves: "a participant prepares an attempt that it has already finished";
    ReadsPassReservations: "a linearizable read does not wait for a key that is reserved for writing";
    ReservedKeysExpire: "keys and leases expire while a transaction has reserved them";
    AnswersBeforeDecision: "a transaction over several shards is answered before its decision is committed";
    AnswersLapsedReads: "a transaction that only reads commits without asking whether its parts have lapsed";
    ReadsNeverLapse: "the reservations of a transaction that only reads stay until its home ends them";
    NeverRelays: "the steps of a transaction are only sent directly";
    WritesWhileReadOnly: "a store that is read-only accepts writes";
    // Copies to another number of shards.
    CopiesWhileWritable: "the old cluster is copied while it still accepts writes";
    LeavesLockEntries: "the entries of a lock keep their keys, although its queue has another name";
    // Plans of restores and copies.
    GivesUpOnPassingLimits: "a load fails when its shard has used up its current share of the free space";
    LeavesPermissions: "the keys of an etcd port move, but the permissions for them do not";
    OpensBesideOriginal: "the copy of a cluster opens although the original does not know that it is replaced";
    RetractsUsedCopies: "a copy is closed although clients have written to it";
    // Changes of the cluster.
    RemovesReplacedAtOnce: "a replaced node is removed from the cluster while it still votes or leads";
    RemovesVoters: "the shard controller removes a node that still votes or leads";
    WaitsForDeadVoters: "a learner that has caught up waits for a voter that is down";
    DrainsToDeadNode: "a drain ignores which nodes are down";
    RejectsNewerNodes: "a node rejects the nodes that joined while it was down";
    // Rights.
    ServesBeforeReplay: "a node that restarts goes by the users in its file, and ignores those in its log";
    LendsNodeRights: "the etcd port sends the requests of clients without a login with the rights of its node";
    IgnoresRightsNumber: "a request is executed although it was judged before the last change of rights";
    OpensBeforeLogins: "a restore opens the store before it turns logins on";
    // Members.
    ReadyWithoutCopy: "a member is ready, and is listed as a voter, as soon as it reaches a leader";
    FoundsBesideCluster: "a majority of members without data creates a cluster, although another one has answered";
    // Healing.
    HealingReplicaVotes: "a node that has lost its data keeps its vote, with an empty replica";
    ComparesNoHashes: "replicas ignore the hashes of each other";
    DeletesWithoutProof: "a replica takes the messages of another history";
    ServesOutdatedHistory: "a replica keeps serving after it has met a newer history of its shard";
    TakesTransferForSilence: "a follower campaigns while a long message of its leader is arriving";
    RelaysWithNodeRights: "a relay connects with the rights of its node instead of those of the user";
    ForgetsWatermarks: "a node accepts a peer whose data directory went back in time";
    // The etcd port.
    LeavesQueueForOthers: "a lock call that was given up deletes its key, although a later call uses the key";
    KeepsUnreadPages: "a call keeps its pages while its client does not read, although others wait for the memory";
    // MapReduce.
    UnstartedReducersHoldSlots: "reducers that cannot start keep their slots from the map tasks that they wait for";
    // Replicated machines of the user.
    QueriesWithoutWaiting: "a query runs before its copy has reached the head of the log";
    FreesLogEarly: "a snapshot also deletes the entries that were written while it was taken";
    SubmitsAgain: "a copy writes commands again although the outcome of their first write is unknown";
    TrustsOwnClock: "a copy writes the time of its own clock, however far that is ahead of the store";
    BeginsWithOwnDefault: "a copy begins with its own default instead of the recorded first state";
    StoresPartialState: "a copy writes snapshots although its code has ignored a field";
    IgnoresDigests: "a copy goes on although its state differs from the snapshot";
    DigestsOrderOfSets: "the digest of a state depends on the order of its sets";
    KeepsNoRoom: "a machine accepts commands until the store is full";
    OpensBeforeSnapshot: "a new copy serves before it has written the snapshot that is due";
    // Remote actors of the user.
    KeepsEarlierConnections: "a provider keeps delivering the messages of a connection that its caller has replaced";
    TimeoutsAreNotDelivered: "a message that has timed out is reported as not delivered, although it was written";
    DeletesLocks: "the deletion of a folder takes the lock with its name away";
    IgnoresOuterLocks: "a process that runs under a lock writes without its fence";
    TrustsFirstRevisions: "a listing reads each shard at a moment of its own";
    IgnoresFences: "the writes of a singleton are accepted after it has lost its lock";
}

/// Whether this mutant is the selected one.
///
/// # Panics
/// If `QUORATE_MUTANT` is not the name of a mutant.
pub fn is_on(mutant: Mutant) -> bool {
    static SELECTED: OnceLock<Option<Mutant>> = OnceLock::new();
    *SELECTED.get_or_init(selected) == Some(mutant)
}

fn selected() -> Option<Mutant> {
    let name = std::env::var("QUORATE_MUTANT").ok().filter(|name| !name.is_empty())?;
    let found = ALL.iter().find(|(_, known, _)| *known == name);
    Some(found.unwrap_or_else(|| panic!("QUORATE_MUTANT={name} is not a known mutant")).0)
}
