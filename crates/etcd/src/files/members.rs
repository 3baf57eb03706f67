//! Finds the members of etcd. No I/O.
//!
//! Their record in the database is incomplete before etcd 3.6, and outdated after a restore by 3.4. But every version
//! writes them into its snapshots of the v2 store, and has their later changes in the log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::Deserialize;

use super::agreement::Quorum;
use super::entries::{EntryError, decode};
use crate::logic::proto::stored::{Attributes, Change, SetAttributes, V2Request};

/// The maximum size of a replica group.
const MAX_MEMBERS: usize = 31;

/// The kinds of changes.
const ADD: i32 = 0;
const REMOVE: i32 = 1;
const UPDATE: i32 = 2;
const ADD_LEARNER: i32 = 3;

/// A member, or a part of one, in JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Member {
    pub name: String,
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    pub client_urls: Vec<String>,
    #[serde(rename = "isLearner")]
    pub is_learner: bool,
}

#[derive(Deserialize)]
struct Promotion {
    #[serde(default, rename = "isPromote")]
    is_promotion: bool,
}

/// A key or a directory of the v2 store, or that store, in JSON.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct V2Node {
    root: Option<Box<V2Node>>,
    value: String,
    children: Option<BTreeMap<String, V2Node>>,
}

/// The members as of some entry.
#[derive(Default)]
pub struct Members {
    pub by_id: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
    /// The voters before the last change, if that may be uncommitted.
    earlier_voters: Option<BTreeSet<u64>>,
    /// The present and former members according to the database.
    pub in_database: BTreeSet<u64>,
    /// Whether clients have written to the v2 store.
    pub has_v2_keys: bool,
}

pub fn parse_id(text: &[u8]) -> Option<u64> {
    u64::from_str_radix(str::from_utf8(text).ok()?, 16).ok()
}

fn parse_member(json: &[u8]) -> Result<Member, EntryError> {
    serde_json::from_slice(json).map_err(|_| EntryError::Unreadable)
}

/// Returns the member whose name and client URLs a request sets.
pub fn described_by(request: &V2Request) -> Option<u64> {
    let id = request.path.strip_prefix(b"/0/members/")?.strip_suffix(b"/attributes")?;
    if request.method == "PUT" { parse_id(id) } else { None }
}

/// Whether a request of a client writes to the v2 store.
pub fn writes_v2_key(request: &V2Request) -> bool {
    request.path.starts_with(b"/1/") && matches!(&*request.method, "PUT" | "POST")
}

impl V2Node {
    /// Returns the children of the directory with this path.
    fn list(&self, path: &[&str]) -> impl Iterator<Item = (&String, &V2Node)> {
        let directory = path.iter().try_fold(self, |node, name| node.children.as_ref()?.get(*name));
        directory.into_iter().flat_map(|directory| directory.children.iter().flatten())
    }
}

impl Members {
    /// Reads a snapshot of the v2 store.
    pub fn of_snapshot(json: &[u8]) -> Option<Members> {
        let root = serde_json::from_slice::<V2Node>(json).ok()?.root?;
        let mut members = Members { has_v2_keys: root.list(&["1"]).next().is_some(), ..Members::default() };
        for (id, node) in root.list(&["0", "members"]) {
            let part = |name: &str| parse_member(node.children.as_ref()?.get(name)?.value.as_bytes()).ok();
            let Member { name, client_urls, .. } = part("attributes").unwrap_or_default();
            let member = Member { name, client_urls, ..part("raftAttributes")? };
            members.by_id.insert(parse_id(id.as_bytes())?, member);
        }
        members
            .removed
            .extend(root.list(&["0", "removed_members"]).filter_map(|(id, _)| parse_id(id.as_bytes())));
        (1..=MAX_MEMBERS).contains(&members.by_id.len()).then_some(members)
    }

    pub fn voters(&self) -> BTreeSet<u64> {
        self.by_id.iter().filter(|(_, member)| !member.is_learner).map(|(id, _)| *id).collect()
    }

    pub fn quorum(&self) -> Quorum {
        Quorum(self.earlier_voters.iter().cloned().chain([self.voters()]).collect())
    }

    /// Applies a change of the members. etcd checks it only then, so the log also has those that it has refused.
    pub fn change(&mut self, data: &Bytes, is_committed: bool) -> Result<(), EntryError> {
        let Change { kind, id, json } = decode(data)?;
        // A leader proposes a change only when the previous one is committed.
        self.earlier_voters = (!is_committed).then(|| self.voters()).filter(|voters| !voters.is_empty());
        if kind == REMOVE {
            self.removed.extend(self.by_id.remove(&id).map(|_| id));
            return Ok(());
        }
        if serde_json::from_slice(&json).is_ok_and(|promotion: Promotion| promotion.is_promotion) {
            self.by_id.entry(id).and_modify(|member| member.is_learner = false);
            return Ok(());
        }
        let new = parse_member(&json)?;
        let mut others = self.by_id.iter().filter(|(other, _)| **other != id);
        let is_taken = others.any(|(_, other)| other.peer_urls.iter().any(|url| new.peer_urls.contains(url)));
        // The limit of learners is a flag of etcd, and 1 by default. The database shows whether it has allowed more.
        let has_learner = self.by_id.values().any(|member| member.is_learner);
        let is_too_many = new.is_learner && has_learner && !self.in_database.contains(&id);
        match (kind, self.by_id.get_mut(&id)) {
            (ADD | ADD_LEARNER, None) if !(is_taken || is_too_many || self.removed.contains(&id)) => {
                self.by_id.insert(id, new);
            }
            // etcd would also forget that the member is a learner, although its Raft does not.
            (UPDATE, Some(member)) if !is_taken => member.peer_urls = new.peer_urls,
            (ADD | ADD_LEARNER | UPDATE, _) => {}
            _ => return Err(EntryError::Unreadable),
        }
        if self.by_id.len() > MAX_MEMBERS {
            return Err(EntryError::TooManyMembers(MAX_MEMBERS));
        }
        Ok(())
    }

    /// Applies what a member has said about itself.
    pub fn describe(&mut self, data: &Bytes) -> Result<(), EntryError> {
        let SetAttributes { id, attributes: Attributes { name, client_urls } } = decode(data)?;
        self.by_id.entry(id).and_modify(|member| (member.name, member.client_urls) = (name, client_urls));
        Ok(())
    }

    /// The same before etcd 3.6.
    pub fn describe_v2(&mut self, request: &V2Request) -> Result<(), EntryError> {
        let Some(id) = described_by(request) else { return Ok(()) };
        let Member { name, client_urls, .. } = parse_member(&request.value)?;
        self.by_id.entry(id).and_modify(|member| (member.name, member.client_urls) = (name, client_urls));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    fn change(members: &mut Members, kind: i32, id: u64, json: &str, is_committed: bool) {
        let change = Change { kind, id, json: json.to_owned().into() };
        members.change(&change.encode_to_vec().into(), is_committed).expect("it can be read");
    }

    #[test]
    fn changes_that_etcd_refuses_have_no_effect() {
        let mut members = Members { in_database: [6].into(), ..Members::default() };
        let learner = |host| format!(r#"{{"peerURLs":["http://{host}:1"],"isLearner":true}}"#);
        change(&mut members, ADD, 1, r#"{"peerURLs":["http://a:1"]}"#, true);
        change(&mut members, ADD, 2, r#"{"peerURLs":["http://b:1"]}"#, true);
        change(&mut members, ADD, 3, r#"{"peerURLs":["http://a:1"]}"#, true);
        change(&mut members, UPDATE, 1, r#"{"peerURLs":["http://b:1"]}"#, true);
        change(&mut members, REMOVE, 2, "", true);
        change(&mut members, ADD, 2, r#"{"peerURLs":["http://b:1"]}"#, true);
        for id in 4..=6 {
            change(&mut members, ADD_LEARNER, id, &learner(id), true);
        }
        assert!(members.by_id.keys().eq(&[1, 4, 6]));
        assert_eq!(members.by_id[&1].peer_urls, ["http://a:1"]);
        assert_eq!(members.quorum(), Quorum(vec![[1].into()]));
        change(&mut members, ADD, 4, r#"{"id":4,"peerURLs":null,"isPromote":true}"#, false);
        assert_eq!(members.quorum(), Quorum(vec![[1].into(), [1, 4].into()]));
    }
}
