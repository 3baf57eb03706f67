//! Leases and sessions. A lease is a time to live that several keys share, and that its holder can renew. A session
//! is a lease that also stores replies, so that a retried command takes effect only once (Raft dissertation, section
//! 6.3).
//!
//! As in that section, a client may have a window of commands in flight. The server stores each reply until the client
//! acknowledges it with `acked_below`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;

use super::holdings::Holdings;
use super::limits::{Limit, SESSION_WINDOW, at_most, caps};
use super::named;
use super::op::{KvError, LeaseId, Outcome};
use crate::clients::{ClientName, Held};

/// A lease.
#[derive(Clone, Debug)]
pub(super) struct Lease {
    /// The [user](super::op::LogCommand::user) of the grant. `None`: every user that may write its keys can use it.
    pub(super) owner: Option<String>,
    /// The client that requested the lease, if known. Unlike `owner`, this field grants no rights.
    pub(super) client: Option<Arc<ClientName>>,
    pub(super) ttl_ms: u64,
    /// The log time of the grant, the last renewal, or the last command of the session.
    pub(super) renewed_ms: u64,
    /// Maximum number of stored replies; 0 if it is not a session.
    pub(super) window: u32,
    /// The client has acknowledged the replies to all lower sequence numbers.
    pub(super) acked_below: u64,
    /// Unacknowledged replies, by sequence number. Boxed, because a node of the map has room for eleven.
    pub(super) replies: BTreeMap<u64, Box<Outcome>>,
    /// The approximate size of the replies in bytes.
    bytes: u64,
}

impl Lease {
    pub(super) fn new(ttl_ms: u64, window: u32, now_ms: u64) -> Lease {
        let replies = BTreeMap::new();
        Lease {
            owner: None,
            client: None,
            ttl_ms,
            renewed_ms: now_ms,
            window,
            acked_below: 1,
            replies,
            bytes: 0,
        }
    }

    /// Returns the log time at which the lease expires. It exists until it is removed.
    pub(super) fn deadline_ms(&self) -> u64 {
        self.renewed_ms.saturating_add(self.ttl_ms)
    }

    /// Returns the client whose holdings include the lease.
    fn holder(&self) -> Arc<ClientName> {
        let of_owner = || Arc::new(ClientName::new(self.owner.as_deref().unwrap_or_default(), ""));
        self.client.clone().unwrap_or_else(of_owner)
    }

    /// Returns what this lease, whose ID is `id`, adds to the holdings of its client.
    fn held(&self, id: LeaseId) -> Held {
        match self.window {
            0 => Held { leases: 1, ..Held::default() },
            _ if named::is_name(id) => remembered(named::OVERHEAD + self.bytes),
            _ => Held { sessions: 1, ..Held::default() },
        }
    }

    fn acknowledge(&mut self, acked_below: u64) {
        // A delayed command carries an older number. Going back to it would let a duplicate be executed again.
        self.acked_below = self.acked_below.max(acked_below);
        while let Some(first) = self.replies.first_entry()
            && *first.key() < self.acked_below
            && !mutant!(RepliesPileUp)
        {
            self.bytes -= footprint(&first.remove());
        }
    }

    /// Returns the outcome of a command that must not be executed: a retry, a late duplicate, or one whose reply the
    /// session could not store. Returns `None` for any other command.
    pub(super) fn outcome(&self, seq: u64) -> Option<Outcome> {
        if seq < self.acked_below && !mutant!(LateDuplicates) {
            return Some(Err(KvError::Duplicate));
        }
        if let Some(outcome) = self.replies.get(&seq) {
            return (!mutant!(RetriesAgain)).then(|| Outcome::clone(outcome));
        }
        // A full session refuses the command. Dropping a reply instead would let its retry be executed twice.
        let is_full = self.replies.len() >= self.window as usize || self.bytes >= caps::SESSION_BYTES;
        is_full.then(|| {
            let max = self.window.into();
            let what = "number of unacknowledged commands of the session".to_owned();
            Err(KvError::Limit { limit: SESSION_WINDOW.to_owned(), what, max, asked: max + 1 })
        })
    }
}

fn remembered(remembered_bytes: u64) -> Held {
    Held { remembered_bytes, ..Held::default() }
}

/// Returns the approximate size of a stored reply in bytes.
fn footprint(outcome: &Outcome) -> u64 {
    const PART: usize = 128;
    let bytes = match outcome {
        Ok(reply) => PART * reply.result.parts() + reply.result.payload(),
        Err(error) => 2 * PART + error.payload(),
    };
    bytes as u64
}

/// Leases by their IDs. Cloning it is cheap.
pub(super) type LeaseTable = OrdMap<LeaseId, Arc<Lease>>;

/// All leases. `table` is the replicated state; the rest is derived from it.
#[derive(Default)]
pub(super) struct Leases {
    table: LeaseTable,
    by_deadline: BTreeSet<(u64, LeaseId)>,
    /// The size of all stored replies.
    bytes: u64,
    sessions: u64,
    /// The number of named sessions, and the size of their replies. Both are included above.
    named: u64,
    named_bytes: u64,
    holdings: Holdings,
}

impl Leases {
    pub(super) fn table(&self) -> &LeaseTable {
        &self.table
    }

    pub(super) fn holdings(&self) -> &Holdings {
        &self.holdings
    }

    /// Returns the approximate size of all stored replies and named sessions in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes + self.named * named::OVERHEAD
    }

    /// Returns the part of [`bytes`](Self::bytes) that named sessions take.
    pub(super) fn named_bytes(&self) -> u64 {
        self.named_bytes + self.named * named::OVERHEAD
    }

    /// Returns the number of leases and sessions, without the named ones.
    pub(super) fn count(&self) -> u64 {
        self.table.len() as u64 - self.named
    }

    /// Returns the number of sessions, without the named ones.
    pub(super) fn sessions(&self) -> u64 {
        self.sessions - self.named
    }

    /// Checks that this many more leases stay within the cap.
    pub(super) fn check_room_for(&self, more: usize) -> Result<(), KvError> {
        at_most(Limit::Leases, "number of leases", caps::LEASES, self.count() + more as u64)
    }

    /// Adds a new lease.
    pub(super) fn add(&mut self, id: LeaseId, mut lease: Lease) {
        lease.client = lease.client.map(|name| self.holdings.shared(name));
        self.holdings.replace(&lease.holder(), Held::default(), lease.held(id));
        self.bytes += lease.bytes;
        self.sessions += u64::from(lease.window > 0);
        if lease.window > 0 && named::is_name(id) {
            self.named += 1;
            self.named_bytes += lease.bytes;
        }
        if lease.window == 0 || !mutant!(DeadSessionsServe) {
            self.by_deadline.insert((lease.deadline_ms(), id));
        }
        let old = self.table.insert(id, Arc::new(lease));
        assert!(old.is_none(), "the lease {id} was granted twice");
    }

    /// Renews a lease and drops the replies below `acked_below`. Returns `None` if the lease does not exist.
    pub(super) fn renew(&mut self, id: LeaseId, now_ms: u64, acked_below: u64) -> Option<&Lease> {
        let lease = Arc::make_mut(self.table.get_mut(&id)?);
        if lease.renewed_ms != now_ms && !(lease.window == 0 && mutant!(RenewalsAreLost)) {
            let was_due = self.by_deadline.remove(&(lease.deadline_ms(), id));
            assert!(was_due || mutant!(DeadSessionsServe), "the lease {id} must be indexed by its deadline");
            lease.renewed_ms = now_ms;
            if was_due {
                self.by_deadline.insert((lease.deadline_ms(), id));
            }
        }
        let before = lease.bytes;
        lease.acknowledge(acked_below);
        debug_assert!(!lease.replies.is_empty() || lease.bytes == 0, "only stored replies may take space");
        self.bytes -= before - lease.bytes;
        if named::is_name(id) && lease.bytes < before {
            self.named_bytes -= before - lease.bytes;
            self.holdings.replace(&lease.holder(), remembered(before), remembered(lease.bytes));
        }
        Some(lease)
    }

    /// Keeps the outcome of a command of a session for its retries.
    pub(super) fn remember(&mut self, id: LeaseId, seq: u64, outcome: Outcome) {
        if let Some(session) = self.table.get_mut(&id) {
            let session = Arc::make_mut(session);
            let added = footprint(&outcome);
            let replaced = session.replies.insert(seq, Box::new(outcome)).as_deref().map_or(0, footprint);
            session.bytes = session.bytes + added - replaced;
            self.bytes = self.bytes + added - replaced;
            if session.window > 0 && named::is_name(id) {
                self.named_bytes = self.named_bytes + added - replaced;
                self.holdings.replace(&session.holder(), remembered(replaced), remembered(added));
            }
        }
    }

    /// Like [`remember`](Self::remember), unless the outcome says that the command must be tried again.
    pub(super) fn remember_final(&mut self, id: LeaseId, seq: u64, outcome: &Outcome) {
        if !matches!(outcome, Err(KvError::Reserved { .. } | KvError::Deferred(_))) {
            self.remember(id, seq, outcome.clone());
        }
    }

    /// Removes a lease, if it exists.
    pub(super) fn remove(&mut self, id: LeaseId) {
        let Some(lease) = self.table.remove(&id) else { return };
        assert!(self.bytes >= lease.bytes, "the replies of the session {id} must have been counted");
        self.bytes -= lease.bytes;
        self.holdings.replace(&lease.holder(), lease.held(id), Held::default());
        self.sessions -= u64::from(lease.window > 0);
        if lease.window > 0 && named::is_name(id) {
            self.named -= 1;
            self.named_bytes -= lease.bytes;
        }
        self.by_deadline.remove(&(lease.deadline_ms(), id));
        if self.table.is_empty() {
            assert_eq!((self.bytes, self.sessions), (0, 0), "only existing sessions may be counted");
            assert!(self.holdings.is_empty(), "only existing leases may be held");
            assert!(self.by_deadline.is_empty(), "only existing leases may have deadlines");
        }
    }

    /// Returns the leases that have expired at this time, the earliest first.
    pub(super) fn due(&self, now_ms: u64) -> impl Iterator<Item = LeaseId> {
        self.by_deadline.iter().take_while(move |(at, _)| *at <= now_ms).map(|(_, id)| *id)
    }

    /// Returns the earliest deadline and its lease.
    pub(super) fn next_deadline(&self) -> Option<(u64, LeaseId)> {
        self.by_deadline.first().copied()
    }
}
