//! What a machine is, as its copies record it, and whether some code is a release of the same machine.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::StateMachine;
use super::error::Reason;
use super::state::catch_panic;
use crate::encoding::{Digest, Outline, variant_of};

/// The types of a machine in one release of a program.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    pub kind: String,
    pub version: u32,
    pub state: Outline,
    pub command: Outline,
}

impl Identity {
    pub fn of<M: StateMachine>() -> Identity {
        Identity {
            kind: M::KIND.to_owned(),
            version: M::VERSION,
            state: catch_panic(Outline::of::<M>).unwrap_or_default(),
            command: catch_panic(Outline::of::<M::Command>).unwrap_or_default(),
        }
    }

    /// Checks that this code belongs to the recorded machine. Releases may rename a type or change its members, so
    /// without kinds it takes a difference in both, or no common member at all, to tell two machines apart.
    pub fn check(&self, recorded: &Identity) -> Result<(), Reason> {
        let is_related = if self.state.name == recorded.state.name { overlaps } else { nests };
        let is_same = if self.kind.is_empty() || recorded.kind.is_empty() {
            is_related(&self.state, &recorded.state) && is_related(&self.command, &recorded.command)
        } else {
            self.kind == recorded.kind
        };
        if is_same { Ok(()) } else { Err(Reason::OtherType { stored: recorded.text(), own: self.text() }) }
    }

    /// Returns the kind, or else the types.
    pub fn text(&self) -> String {
        let text = |Outline { name, form, members }: &Outline| {
            let name = [name, form].into_iter().find(|word| !word.is_empty()).map_or("_", String::as_str);
            let members: Vec<&str> = members.iter().map(String::as_str).collect();
            if members.is_empty() { name.to_owned() } else { format!("{name} {{{}}}", members.join(", ")) }
        };
        if self.kind.is_empty() {
            format!("{} / {}", text(&self.state), text(&self.command))
        } else {
            self.kind.clone()
        }
    }

    /// Returns what this code records with a snapshot at `version`. The record stays that of the machine's version, and
    /// has the commands of all its releases.
    pub fn following(&self, recorded: &Identity, version: u32) -> Identity {
        if self.version > version {
            return recorded.clone();
        }
        let mut next = self.clone();
        if recorded.version == version {
            next.command.members.extend(recorded.command.members.iter().cloned());
        }
        if next.kind.is_empty() {
            next.kind.clone_from(&recorded.kind);
        }
        next
    }

    /// Whether the record lacks something that this code would add at `version`.
    pub fn adds_to(&self, recorded: &Identity, version: u32) -> bool {
        self.version == version
            && (recorded.version < version
                || (recorded.kind.is_empty() && !self.kind.is_empty())
                || (recorded.command.is_enum() && !self.command.members.is_subset(&recorded.command.members)))
    }

    /// Returns the variant of a command if the code of the machine's `version` does not know it.
    pub fn early_variant(&self, recorded: &Identity, version: u32, command: &[u8]) -> Option<String> {
        let is_ahead = self.version > version && recorded.version == version;
        if !is_ahead || !recorded.command.is_enum() || !self.command.is_enum() {
            return None;
        }
        variant_of(command).filter(|variant| !recorded.command.members.contains(variant))
    }
}

fn overlaps(one: &Outline, other: &Outline) -> bool {
    one.members.is_empty() || other.members.is_empty() || !one.members.is_disjoint(&other.members)
}

fn nests(one: &Outline, other: &Outline) -> bool {
    let has_same_form = one.form == other.form || one.form.is_empty() || other.form.is_empty();
    has_same_form && (one.members.is_subset(&other.members) || other.members.is_subset(&one.members))
}

/// The value of the key `type`, which is written with the first entry and with each snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Description {
    pub identity: Identity,
    /// The segment of the snapshot that `digest` belongs to; 0 for the first state.
    pub segment: u64,
    /// `None` if the first state cannot be encoded.
    pub digest: Option<Digest>,
    /// `None` after a snapshot, and if the first state is too large.
    pub first_state: Option<Bytes>,
}

impl Description {
    /// Leaves something out, for a store with a low limit for values. Returns false if all the rest is needed.
    pub fn shrink(&mut self) -> bool {
        let clear = |outline: &mut Outline| std::mem::take(outline) != Outline::default();
        self.first_state.take().is_some()
            || clear(&mut self.identity.command)
            || clear(&mut self.identity.state)
    }
}
