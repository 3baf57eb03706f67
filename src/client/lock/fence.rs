//! The fence of a lock, and the conditions under which it holds.
//!
//! The fence of a [singleton](crate::remote::Singleton) is stricter than others: it holds only until the holder's key
//! is written again. So the holder can revoke the fence of a failed actor, and keep both the lock and the token. The
//! next fence names the revision of that write, as in `NAME/{NAME}/singleton//LEASE@REVISION`.

use bytes::Bytes;

use super::{Limited, SEPARATOR};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Compare, LeaseId, Record, Relation, Revision, Target};

/// Identifies the holder of a lock to the store.
///
/// Changes of a client that [`Client::fenced`](crate::Client::fenced) returned are rejected once this entry no longer
/// holds the lock. A fence is plain data: a holder may pass it to other processes that work on its behalf.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The key of the holder in the queue of the lock. After a restart of a singleton's actor, `@` and a revision
    /// follow the key.
    pub place: Bytes,
    /// The fencing token: the revision that created the key. It increases from holder to holder.
    pub token: Revision,
}

impl Fence {
    /// Returns the present fence of an entry in the queue of a lock.
    pub(crate) fn of_entry(entry: &Record) -> Fence {
        let fence = Fence { place: entry.key.clone(), token: entry.created };
        if entry.modified == entry.created || !fence.is_of_singleton() {
            return fence;
        }
        Fence { place: [&entry.key, format!("@{}", entry.modified).as_bytes()].concat().into(), ..fence }
    }

    /// Parses the holder's key in the queue of a lock, a colon and the fencing token.
    pub(crate) fn parse(text: &str) -> Result<Fence, String> {
        let parts = text.rsplit_once(':').and_then(|(place, token)| Some((place, token.parse().ok()?)));
        match parts {
            Some((place, token)) if token > 0 => {
                Ok(Fence { place: Bytes::copy_from_slice(place.as_bytes()), token })
            }
            _ => Err(format!(
                "{text:?} is not a valid fence; use the value of QUORATE_FENCE, which `quorate lock` sets for its \
                 command"
            )),
        }
    }

    /// Returns the fence as conditions of a transaction: the key exists, and there is no older one.
    pub fn conditions(&self) -> [Compare; 2] {
        // A missing key has revision 0.
        let token = self.token.max(1);
        let not_older = Compare::new(self.queue(), Target::Created(token - 1)).every();
        let unchanged = if self.is_of_singleton() {
            Target::Modified(self.rewrite().map_or(token, |(_, revision)| revision.max(1)))
        } else {
            Target::Created(token)
        };
        [Compare::new(self.key(), unchanged), Compare { result: Relation::Greater, ..not_older }]
    }

    /// Returns the key of the holder.
    pub(crate) fn key(&self) -> Bytes {
        self.place.slice(..self.rewrite().map_or(self.place.len(), |(key_length, _)| key_length))
    }

    /// For a `place` of the form `KEY@REVISION` (a restarted singleton), returns the length of the key and the
    /// revision.
    fn rewrite(&self) -> Option<(usize, Revision)> {
        let at = self.place.iter().rposition(|byte| *byte == b'@').filter(|_| self.is_of_singleton())?;
        Some((at, str::from_utf8(&self.place[at + 1..]).ok()?.parse().ok()?))
    }

    /// Whether the name of the lock is `NAME/{NAME}/singleton`.
    fn is_of_singleton(&self) -> bool {
        let lock = &self.place[..self.name_length().unwrap_or(0)];
        let Some(names) = lock.strip_suffix(b"}/singleton") else { return false };
        let name = &names[..names.len().saturating_sub(2) / 2];
        names == [name, b"/{", name].concat()
    }

    /// Returns the common prefix of all keys in the queue of the lock.
    pub(super) fn queue(&self) -> Bytes {
        self.place.slice(..self.name_length().map_or(0, |length| length + SEPARATOR.len()))
    }

    /// Returns the length of the lock's name, which is the part of the key before the separator.
    fn name_length(&self) -> Option<usize> {
        self.place.windows(SEPARATOR.len()).rposition(|bytes| bytes == SEPARATOR)
    }

    /// Returns the lease that the key of the holder names.
    pub(crate) fn lease(&self) -> Option<LeaseId> {
        str::from_utf8(&self.key()[self.name_length()? + SEPARATOR.len()..]).ok()?.parse().ok()
    }

    /// Returns the error for a lost lock.
    #[doc(hidden)]
    pub fn lost(&self) -> ClerkError {
        ClerkError::LockLost { lock: self.name() }
    }

    /// Returns the name of the lock, as its keys have it.
    pub(super) fn name(&self) -> Bytes {
        let length = Limited::parse(&self.place).map(|slot| slot.name_length).or(self.name_length());
        self.place.slice(..length.unwrap_or(self.place.len()))
    }
}
