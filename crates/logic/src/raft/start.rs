//! Restores a replica from its disk.

use std::collections::BTreeMap;
use std::time::Duration;

use super::config::Config;
use super::durability::Disk;
use super::entry::{Entry, HardState, Payload, SnapshotMeta};
use super::input::{Restored, Unread};
use super::lineage::Lineage;
use super::log::Log;
use super::membership_change::History;
use super::output::{Output, Role, RoleChange};
use super::replica::{Arrival, LIMIT, Raft, State};
use crate::ids::LogPosition;

impl Raft {
    /// Restores a replica, which starts as a follower.
    ///
    /// # Errors
    /// An explanation, if the configuration is invalid or the restored state is inconsistent.
    pub fn new(config: Config, restored: Restored) -> Result<Self, String> {
        config.validate()?;
        let inconsistent = |problem: &str| format!("inconsistent Raft state on disk: {problem}");
        let Restored { mut hard_state, snapshot, entries, commit, applied, bootstrap, led, unread } =
            restored;
        let (base, entries, is_mismatch) = fit_log(snapshot.as_ref(), entries).map_err(inconsistent)?;
        check_unread(&unread, snapshot.as_ref(), base).map_err(inconsistent)?;
        // A committed entry may be applied, and a snapshot of it become durable, before this disk has stored the
        // entry's term. In that case this replica has not voted or acknowledged anything in that term.
        let is_term_behind = snapshot.as_ref().is_some_and(|meta| meta.last.term > hard_state.term);
        if is_term_behind && let Some(meta) = &snapshot {
            hard_state = HardState { term: meta.last.term, vote: None };
        }
        let last_term = entries.last().map_or(base.term, |entry| entry.term);
        if last_term > hard_state.term || hard_state.term > LIMIT {
            let term = hard_state.term;
            let problem = format!("the last log entry has term {last_term}, but the current term is {term}");
            return Err(inconsistent(&problem));
        }
        let mut history = match &snapshot {
            Some(meta) => History::new(meta.last.index, meta.membership.clone()),
            None => History::new(0, bootstrap),
        };
        for entry in &entries {
            if let Payload::Membership(membership) = &entry.payload
                && entry.index > history.current_index()
            {
                history.append(entry.index, membership.clone());
            }
        }
        let snapshot_index = snapshot.as_ref().map_or(0, |meta| meta.last.index);
        let applied = if mutant!(AppliesAgainAfterRestart) { 0 } else { applied };
        let applied = applied.max(snapshot_index);
        // A lease may depend on a reply that this replica sent just before it restarted. That is impossible if no
        // term was durable, or if this replica itself was the leader, because its own lease ended with it.
        let may_have_echoed = config.lease_reads && hard_state.term > 0 && led != Some(hard_state.term);
        let heard_at = (may_have_echoed && !mutant!(ForgetsLoyalty)).then_some(Duration::ZERO);
        let mut raft = Raft {
            rng: fastrand::Rng::with_seed(config.seed),
            now: Duration::ZERO,
            clock_is_fresh: false,
            heard: Arrival::new(heard_at),
            promised: Arrival::new(heard_at),
            unreported_backlog: Duration::ZERO,
            succession: None,
            hard_state,
            log: Log::new(base, entries, commit.max(applied), applied).after(unread),
            history,
            lineage: snapshot
                .as_ref()
                .map(|meta| Lineage::starting_at(meta.last, &meta.membership))
                .unwrap_or_default(),
            state: State::Follower,
            leader: None,
            election_at: Duration::ZERO,
            skips_terms: false,
            leader_is_idle: false,
            confirmed_round: 0,
            matched: 0,
            learned_commit: LogPosition::default(),
            announce_delay: None,
            node_clock_lead: None,
            incoming: None,
            transfers: 0,
            disk: Disk::new(is_term_behind, if is_mismatch { snapshot.clone() } else { None }),
            snapshot,
            compaction_target: 0,
            placement: None,
            losses: BTreeMap::new(),
            sender_births: BTreeMap::new(),
            has_stopped: false,
            has_withdrawn: false,
            successors: None,
            output: Output::default(),
            reported: RoleChange { role: Role::Follower, term: hard_state.term, leader: None },
            config,
        };
        raft.reset_election_timer();
        // The process may have ended after a snapshot and before the compaction. If the log is full, no other
        // snapshot would trigger it.
        raft.compact_log();
        Ok(raft)
    }
}

/// Checks that unread entries lead to the snapshot, and that the other entries follow it at `base`.
fn check_unread(
    unread: &Unread,
    snapshot: Option<&SnapshotMeta>,
    base: LogPosition,
) -> Result<(), &'static str> {
    let mut end = unread.base;
    for (last, _) in &unread.runs {
        if last.index <= end.index || last.term < end.term {
            return Err("the unread log entries are not consecutive");
        }
        end = *last;
    }
    let fits = end == base && snapshot.is_some_and(|meta| meta.last == end);
    if fits || unread.runs.is_empty() {
        Ok(())
    } else {
        Err("the unread log entries do not end with the snapshot")
    }
}

/// Checks a restored log against the snapshot. Returns the base, the entries after it, and whether the stored log
/// must be deleted because it does not match (the process ended between installing a snapshot and deleting the old
/// log).
fn fit_log(
    snapshot: Option<&SnapshotMeta>,
    mut entries: Vec<Entry>,
) -> Result<(LogPosition, Vec<Entry>, bool), &'static str> {
    let consecutive =
        |pair: &[Entry]| pair[1].index.checked_sub(1) == Some(pair[0].index) && pair[1].term >= pair[0].term;
    if entries.last().is_some_and(|entry| entry.index > LIMIT) || !entries.windows(2).all(consecutive) {
        return Err("the log entries are not consecutive");
    }
    let snapshot = snapshot.map_or(LogPosition::default(), |meta| meta.last);
    let Some(first) = entries.first().map(Entry::position) else {
        return Ok((snapshot, entries, false));
    };
    if first.index > snapshot.index + 1 || first.index == 0 {
        return Err("entries are missing between the snapshot and the log");
    }
    let last = entries[entries.len() - 1].index;
    if first.index == snapshot.index + 1 {
        return if first.term < snapshot.term {
            Err("the first log entry has a lower term than the snapshot")
        } else {
            Ok((snapshot, entries, false))
        };
    }
    if last < snapshot.index || entries[(snapshot.index - first.index) as usize].term != snapshot.term {
        return Ok((snapshot, Vec::new(), true));
    }
    // The term before the first entry is unknown, so the first entry becomes the base.
    entries.remove(0);
    Ok((first, entries, false))
}
