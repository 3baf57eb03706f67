//! Audit reads: list changes of keys with their times and authors, newest first.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::changes::{EVENT_OVERHEAD, MAX_EXAMINED};
use super::history::Past;
use super::journal::Change;
use super::key::is_reserved;
use super::label::{Label, Mark};
use super::limits::caps;
use super::op::{Event, KvError, OpResult, Outcome, Record, Reply, Revision, Revisions};
use super::select::Source;
use super::{Frozen, blob};

/// The cost of a returned change, counted in examined changes. Building its entry needs several lookups.
const STEPS_OF_ENTRY: usize = 4;

/// A request for the changes of a key range, filtered by their labels (time and author).
///
/// A change without a label is selected only if the request names neither a time nor an author. The changes of the
/// oldest readable revision are left out, because the values that they replaced may be gone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Audit {
    /// The first key.
    #[serde(with = "blob")]
    pub start: Bytes,
    /// The exclusive end; empty for no end.
    #[serde(with = "blob")]
    pub end: Bytes,
    /// The revisions of the changes.
    pub revisions: Revisions,
    /// The number of changes in the highest of these revisions that earlier pages have covered, counted from its end.
    pub skip: u64,
    /// The earliest time of a change, in milliseconds since 1970.
    pub since_ms: Option<u64>,
    /// The latest time of a change.
    pub until_ms: Option<u64>,
    /// The user or host that has made the changes.
    pub by: Option<String>,
    /// The maximum number of changes in the reply; 0: only the size is limited.
    pub max_changes: u32,
    /// The size of the changes at which the reply ends, in bytes; 0: the limit of the server.
    pub max_bytes: u32,
    /// Reads from the copy that a replica keeps for some seconds after a compaction. It needs a highest revision.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub compacted: bool,
}

/// The reply to an [`Audit`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditPage {
    /// The changes, the newest first.
    pub entries: Vec<AuditEntry>,
    /// The highest revision and the `skip` of the next request, unless the reply is the last.
    pub next: Option<(Revision, u64)>,
    /// The oldest readable revision. The history contains all changes after it.
    pub oldest: Revision,
    /// See [`Stats::history_since_ms`](super::Stats::history_since_ms).
    pub since_ms: Option<u64>,
}

/// A change of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditEntry {
    /// The records before and after the change.
    pub event: Event,
    /// The time and author; `None` if the change was made before the cluster supported labels.
    pub label: Option<Label>,
    /// The revision of the key's previous change; 0 if the history has none.
    pub follows: Revision,
    /// The revision and the label of the key's latest change; `None` if this change is the latest.
    pub last: Option<(Revision, Option<Label>)>,
}

impl AuditEntry {
    pub(super) fn payload(&self) -> usize {
        let labels = self.label.iter().chain(self.last.iter().flat_map(|(_, label)| label));
        self.event.payload() + labels.map(|label| label.by.len()).sum::<usize>()
    }
}

impl Audit {
    fn selects(&self, mark: &Mark) -> bool {
        let unix_ms = mark.unix_ms();
        self.since_ms.is_none_or(|since_ms| unix_ms.is_some_and(|it| it >= since_ms))
            && self.until_ms.is_none_or(|until_ms| unix_ms.is_some_and(|it| it <= until_ms))
            && self.by.as_deref().is_none_or(|by| mark.by() == Some(by))
    }

    fn covers(&self, key: &[u8]) -> bool {
        *key >= *self.start && (self.end.is_empty() || *key < *self.end) && !is_reserved(key)
    }

    /// Returns the key, if the range covers a single key.
    pub(super) fn only_key(&self) -> Option<&[u8]> {
        self.end.strip_suffix(b"\0").filter(|key| **key == *self.start)
    }
}

/// A reply in progress.
struct Filling<'a> {
    request: &'a Audit,
    page: AuditPage,
    bytes: u64,
    steps: usize,
}

impl Filling<'_> {
    fn is_full(&self) -> bool {
        let Audit { max_changes, max_bytes, .. } = *self.request;
        let budget = if max_bytes == 0 { caps::REPLY_BYTES } else { caps::REPLY_BYTES.min(max_bytes.into()) };
        self.bytes >= budget
            || self.steps >= MAX_EXAMINED
            || (max_changes > 0 && self.page.entries.len() >= max_changes as usize)
    }

    fn add(&mut self, entry: AuditEntry) {
        self.bytes += entry.payload() as u64 + 4 * EVENT_OVERHEAD;
        self.steps += STEPS_OF_ENTRY;
        self.page.entries.push(entry);
    }
}

impl Frozen {
    /// Returns a page of changes, if this copy still contains the changes of the highest requested revision.
    pub(crate) fn audit(&self, request: &Audit) -> Option<Outcome> {
        let source = self.source();
        let revision = source.history.journal().revision();
        let page = |(page, _)| Reply { revision, result: OpResult::Audit(Box::new(page)) };
        let has_newest = (source.history.oldest() + 1..=revision).contains(&request.revisions.max);
        has_newest.then(|| source.audit(request).map(page))
    }
}

impl<'a> Source<'a> {
    /// Returns a page of changes, and the number of changes that it has looked at.
    pub(super) fn audit(self, request: &Audit) -> Result<(AuditPage, u64), KvError> {
        let Revisions { min, max } = request.revisions;
        let current = self.history.journal().revision();
        let oldest = self.history.oldest();
        if max > current {
            return Err(KvError::FutureRevision { asked: max, current });
        }
        let newest = if max == 0 { current } else { max };
        // The client has read only part of this revision, and must not mistake that part for the whole.
        if request.skip > 0 && newest <= oldest {
            return Err(KvError::Compacted { asked: newest, oldest: oldest + 1 });
        }
        let page = AuditPage { oldest, since_ms: self.history.since_ms(), ..AuditPage::default() };
        let mut filling = Filling { request, page, bytes: 0, steps: 0 };
        let after = oldest.max(min.saturating_sub(1));
        match request.only_key() {
            Some(key) => self.audit_key(key, after, newest, &mut filling),
            None => self.audit_range(after, newest, &mut filling),
        }
        Ok((filling.page, filling.steps as u64))
    }

    fn audit_range(self, after: Revision, newest: Revision, filling: &mut Filling<'_>) {
        let request = filling.request;
        let journal = self.history.journal();
        let end = journal.position_after(newest);
        let skipped = request.skip.min((end - journal.position_after(newest.saturating_sub(1))) as u64);
        let mut revision = newest;
        let mut passed = skipped;
        for position in (journal.position_after(after)..end - skipped as usize).rev() {
            let change = &journal.changes[position];
            if change.revision < revision {
                revision = change.revision;
                passed = 0;
            }
            if filling.is_full() {
                filling.page.next = Some((revision, passed));
                return;
            }
            passed += 1;
            filling.steps += 1;
            let key = change.key();
            if request.selects(&change.mark) && request.covers(key) {
                filling.add(self.entry(self.event(change, true), &change.mark));
            }
        }
    }

    /// Walks back through the changes of one key, without examining the changes of other keys.
    fn audit_key(self, key: &[u8], after: Revision, mut upto: Revision, filling: &mut Filling<'_>) {
        let mut steps = 0;
        let read = |at, steps: &mut u64| self.history.read(key, self.rows.get(key), at, steps);
        let record = |past: Past<'_>| past.record(self.time_ms, false);
        while upto > after && !is_reserved(key) {
            let state = read(upto, &mut steps);
            let revision = self.change_of(key, state.map(|past| past.head.modified()), upto);
            let Some(Change { mark, .. }) = self.first_change_of(revision).filter(|_| revision > after)
            else {
                return;
            };
            if filling.is_full() {
                filling.page.next = Some((revision, 0));
                return;
            }
            if filling.request.selects(mark) {
                let deletion =
                    || Record { key: Bytes::copy_from_slice(key), modified: revision, ..Record::default() };
                let previous = read(revision - 1, &mut steps).map(record);
                filling
                    .add(self.entry(Event { record: state.map_or_else(deletion, record), previous }, mark));
            }
            filling.steps += 1 + std::mem::take(&mut steps) as usize;
            upto = revision - 1;
        }
    }

    fn entry(self, event: Event, mark: &Mark) -> AuditEntry {
        let key = &event.record.key;
        let modified = event.previous.as_ref().map(|previous| previous.modified);
        let follows = self.change_of(key, modified, event.revision() - 1);
        let last = Some(self.last_change(key)).filter(|last| *last > event.revision());
        let last = last.map(|last| (last, self.first_change_of(last).and_then(|change| change.mark.label())));
        AuditEntry { event, label: mark.label(), follows, last }
    }

    /// Returns the revision of a key's last change at or before `upto`, or 0. `modified` comes from the key's record at
    /// `upto`, if the key existed then.
    fn change_of(self, key: &[u8], modified: Option<Revision>, upto: Revision) -> Revision {
        // The last change of an absent key is a deletion, which always leaves a checkpoint.
        modified.or_else(|| self.history.last_checkpoint(key, upto)).unwrap_or(0)
    }

    /// Returns the revision that [`Target::Changed`](super::op::Target::Changed) compares for a key.
    pub(super) fn last_change(self, key: &[u8]) -> Revision {
        match self.rows.get(key) {
            Some(row) => row.modified(),
            None => self.change_of(key, None, Revision::MAX).max(self.history.oldest()),
        }
    }

    /// Returns the first change of a revision. Its label is the label of the whole revision.
    fn first_change_of(self, revision: Revision) -> Option<&'a Change> {
        let journal = self.history.journal();
        let first = journal.changes.get(journal.position_after(revision.checked_sub(1)?));
        first.filter(|change| change.revision == revision)
    }
}
