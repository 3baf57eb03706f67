//! Leader election. An election is a lock: its holder leads, and the value of its key in the queue names it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::{Fence, Lock, LockGuard, client_closed};
use crate::client::watch::apply_events;
use crate::client::{Batch, Client, IntoBytes, ListAndWatch, Update, WatchOptions};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::Record;

/// A named election, with at most one leader at a time. Creating it sends no request.
///
/// ```no_run
/// # async fn demo(client: quorate::Client) -> Result<(), quorate::Error> {
/// let leadership = client.election("scheduler").campaign("10.0.0.7:8080").await?;
/// // Rejected once another candidate leads, even if this process has not noticed.
/// client.fenced(leadership.fence()).put("{scheduler}/plan", "...").await?;
/// leadership.resign().await
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Election {
    lock: Lock,
}

/// The leader of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The value with which it has campaigned, such as its address.
    pub value: Bytes,
    /// Its fence, whose token increases from leader to leader.
    pub fence: Fence,
}

impl Client {
    /// Returns the election with this name. It is the same as the [lock](Self::lock) with this name.
    pub fn election<K>(&self, name: impl IntoBytes<K>) -> Election {
        Election { lock: self.lock(name) }
    }
}

impl Election {
    /// Sets how long a leader that has stopped responding stays the leader; see [`Lock::with_ttl`].
    pub fn with_ttl(self, ttl: Duration) -> Election {
        Election { lock: self.lock.with_ttl(ttl) }
    }

    /// Waits until this candidate leads. Candidates lead in the order in which they began to campaign. Dropping the
    /// future ends the campaign. Every user of the cluster can see the `value` of the leader.
    ///
    /// # Errors
    /// As for [`Lock::acquire`].
    pub async fn campaign<K>(&self, value: impl IntoBytes<K>) -> Result<Leadership, ClerkError> {
        Ok(Leadership { guard: self.lock.clone().with_owner(value).acquire().await? })
    }

    /// Like [`campaign`](Self::campaign), but waits as [`Lock::acquire_within`] does: for at most `wait`, even through
    /// outages. Returns `None` if another candidate still leads when the time is up.
    ///
    /// # Errors
    /// As for [`Lock::acquire_within`].
    pub async fn campaign_within<K>(
        &self,
        value: impl IntoBytes<K>,
        wait: impl Into<Option<Duration>>,
    ) -> Result<Option<Leadership>, ClerkError> {
        Ok(self.lock.clone().with_owner(value).acquire_within(wait).await?.map(|guard| Leadership { guard }))
    }

    /// Returns the current leader, if there is one.
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn leader(&self) -> Result<Option<Leader>, ClerkError> {
        Ok(leader_of(&self.lock.entries().await?))
    }

    /// Follows the leaders of the election, without being a candidate.
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn observe(&self) -> Result<Observer, ClerkError> {
        let queue = WatchOptions::prefix(self.lock.prefix().await?);
        let updates = self.lock.client.list_and_watch(queue).await?;
        Ok(Observer { updates, queue: BTreeMap::new(), last: None, unread: VecDeque::new() })
    }
}

/// Returns the leader, given the entries of the queue.
fn leader_of<'a>(entries: impl IntoIterator<Item = &'a Record>) -> Option<Leader> {
    let entry = entries.into_iter().min_by_key(|entry| entry.created)?;
    Some(Leader { value: entry.value.clone(), fence: Fence::of_entry(entry) })
}

/// The role of the leader. Dropping it resigns in the background, as with a [`LockGuard`].
#[derive(Debug)]
pub struct Leadership {
    guard: LockGuard,
}

impl Leadership {
    /// The fence for [`Client::fenced`], which makes the store reject the changes of a former leader.
    pub fn fence(&self) -> Fence {
        self.guard.fence()
    }

    /// Whether this candidate still leads, as far as it knows; see [`LockGuard::is_held`].
    pub fn is_held(&self) -> bool {
        self.guard.is_held()
    }

    /// Waits until the leadership is lost; see [`LockGuard::lost`].
    pub async fn lost(&self) {
        self.guard.lost().await;
    }

    /// Lets the next candidate lead.
    ///
    /// # Errors
    /// As for [`LockGuard::release`].
    pub async fn resign(self) -> Result<(), ClerkError> {
        self.guard.release().await
    }
}

/// The leaders of an election, one after the other; see [`Election::observe`].
#[derive(Debug)]
pub struct Observer {
    updates: ListAndWatch,
    queue: BTreeMap<Bytes, Record>,
    /// The newest state that was found; `None` before the first.
    last: Option<Option<Leader>>,
    unread: VecDeque<Option<Leader>>,
}

impl Observer {
    /// Returns the current leader at the first call, and then waits for each next one. `None` means that there is no
    /// candidate. An observer that falls behind the history of the store skips to the current leader. Dropping the
    /// future loses nothing.
    ///
    /// # Errors
    /// [`PermissionDenied`](ClerkError::PermissionDenied) if the user may no longer read the queue. While the cluster
    /// is unavailable, it waits.
    pub async fn next(&mut self) -> Result<Option<Leader>, ClerkError> {
        loop {
            if let Some(leader) = self.unread.pop_front() {
                return Ok(leader);
            }
            match self.updates.next().await.ok_or_else(client_closed)?? {
                Update::Changed(batch) => self.apply(&batch),
                Update::Synced => self.note_leader(),
                listing => listing.apply(&mut self.queue),
            }
        }
    }

    /// Notes the leader after each whole revision: within one, the queue has states that never existed.
    fn apply(&mut self, batch: &Batch) {
        for events in batch.revisions() {
            apply_events(events.to_vec(), &mut self.queue);
            if events[0].revision() <= batch.upto {
                self.note_leader();
            }
        }
        if !batch.is_partial {
            self.note_leader();
        }
    }

    fn note_leader(&mut self) {
        let leader = leader_of(self.queue.values());
        if self.last.as_ref() != Some(&leader) {
            self.unread.push_back(leader.clone());
            self.last = Some(leader);
        }
    }
}
