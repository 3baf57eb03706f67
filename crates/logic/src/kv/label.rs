//! Labels: the time and the author of each revision.
//!
//! The leader writes a [`Label`] into each entry, and the history stores it with the changes of that entry. Labels are
//! informational. They affect only how long the leader keeps a large deletion, so wrong clocks are tolerated.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::op::Command;
use crate::is_default;

/// The number of interned authors at which the table is cleared. Existing changes keep their authors.
const KNOWN_AUTHORS: usize = 1024;

/// The time and the author of a change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Label {
    /// The wall clock of the leader, in milliseconds since 1970.
    pub unix_ms: u64,
    /// The user, or the client's host if there is no user. Empty if the cluster itself made the change.
    pub by: String,
    /// Whether the change is the expiry of the key or of its lease.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_expiry: bool,
}

/// The compact form (16 bytes) in which the history stores a [`Label`]. The default means that there is no label.
#[derive(Clone, Debug, Default)]
pub(super) struct Mark {
    unix_ms: u64,
    author: Option<Arc<Author>>,
}

#[derive(Debug, PartialEq)]
struct Author {
    by: String,
    is_expiry: bool,
    digest: u64,
}

impl Mark {
    pub(super) fn unix_ms(&self) -> Option<u64> {
        self.author.as_ref().map(|_| self.unix_ms)
    }

    /// Returns the user or the host, unless it is not known or the change is an expiry.
    pub(super) fn by(&self) -> Option<&str> {
        self.author.as_ref().filter(|author| !author.is_expiry).map(|author| &*author.by)
    }

    pub(super) fn label(&self) -> Option<Label> {
        let Author { by, is_expiry, .. } = self.author.as_deref()?;
        Some(Label { unix_ms: self.unix_ms, by: by.clone(), is_expiry: *is_expiry })
    }

    /// Returns the label's contribution to the state hash. It is 0 without a label, so older states keep their hashes.
    pub(super) fn digest(&self) -> u128 {
        self.author.as_ref().map_or(0, |author| u128::from(author.digest) << 64 | u128::from(self.unix_ms))
    }
}

impl PartialEq for Mark {
    fn eq(&self, other: &Mark) -> bool {
        self.unix_ms == other.unix_ms && self.author == other.author
    }
}

/// Interns authors, so that the changes of one author share one copy of the name.
#[derive(Default)]
pub(super) struct Authors {
    known: BTreeMap<String, Arc<Author>>,
    expiry: Option<Arc<Author>>,
}

impl Authors {
    pub(super) fn mark(&mut self, label: Option<&Label>) -> Mark {
        let Some(Label { unix_ms, by, is_expiry }) = label else { return Mark::default() };
        let new = |by: &str| {
            let digest = xxh3_64_with_seed(by.as_bytes(), u64::from(*is_expiry));
            Arc::new(Author { by: by.to_owned(), is_expiry: *is_expiry, digest })
        };
        let author = if *is_expiry {
            self.expiry.get_or_insert_with(|| new("")).clone()
        } else if let Some(known) = self.known.get(by) {
            known.clone()
        } else {
            if self.known.len() >= KNOWN_AUTHORS {
                self.known.clear();
            }
            self.known.entry(by.clone()).or_insert(new(by)).clone()
        };
        Mark { unix_ms: *unix_ms, author: Some(author) }
    }
}

impl Command {
    /// Returns the command for the log, with the label of its changes.
    #[doc(hidden)]
    pub fn labeled(self, unix_ms: u64, by: String) -> Command {
        Command::Labeled(unix_ms, by, Box::new(self))
    }

    /// The inverse of [`labeled`](Self::labeled).
    #[doc(hidden)]
    pub fn without_label(self) -> (Command, Option<Label>) {
        match self {
            Command::Labeled(unix_ms, by, command) => {
                (*command, Some(Label { unix_ms, by, is_expiry: false }))
            }
            command => (command, None),
        }
    }
}
