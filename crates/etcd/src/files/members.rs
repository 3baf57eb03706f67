//! Finds the members of etcd. No I/O.
//!
//! Since 3.6, etcd reads them from its database. Earlier versions leave that record incomplete, and a restore by 3.4
//! leaves it outdated; they use their snapshots of the v2 store. Either way, the later changes are in the log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::Deserialize;

use super::agreement::Quorum;
use super::entries::{EntryError, decode};
use super::version::Version;
use crate::logic::proto::stored::{Attributes, Change, ChangeKind, SetAttributes, V2Request};

/// The maximum size of a replica group.
const MAX_MEMBERS: usize = 31;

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

fn is_promotion(json: &[u8]) -> bool {
    serde_json::from_slice(json).is_ok_and(|promotion: Promotion| promotion.is_promotion)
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

    /// Reads the buckets `members` and `members_removed`. They are empty until the first entries are applied.
    pub fn of_buckets(present: &[(Bytes, Bytes)], removed: &[(Bytes, Bytes)]) -> Option<Members> {
        let mut members = Members::default();
        for (id, json) in present {
            members.by_id.insert(parse_id(id)?, parse_member(json).ok()?);
        }
        members.removed.extend(removed.iter().filter_map(|(id, _)| parse_id(id)));
        (members.by_id.len() <= MAX_MEMBERS).then_some(members)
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
        let kind = ChangeKind::try_from(kind).map_err(|_| EntryError::Unreadable)?;
        // A leader proposes a change only when the previous one is committed.
        self.earlier_voters = (!is_committed).then(|| self.voters()).filter(|voters| !voters.is_empty());
        if kind == ChangeKind::Remove {
            self.removed.extend(self.by_id.remove(&id).map(|_| id));
            return Ok(());
        }
        if is_promotion(&json) {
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
            (ChangeKind::Add | ChangeKind::AddLearner, None)
                if !(is_taken || is_too_many || self.removed.contains(&id)) =>
            {
                self.by_id.insert(id, new);
            }
            // Some releases also forget that the member is a learner, although their Raft does not.
            (ChangeKind::Update, Some(member)) if !is_taken => member.peer_urls = new.peer_urls,
            _ => {}
        }
        if self.by_id.len() > MAX_MEMBERS {
            return Err(EntryError::TooManyMembers(MAX_MEMBERS));
        }
        Ok(())
    }

    /// Looks at a change that the members already include, for what their record may have lost.
    pub fn recall(&mut self, data: &Bytes, version: Version) {
        let Ok(change) = decode::<Change>(data) else { return };
        let Some(member) = self.by_id.get_mut(&change.id) else { return };
        // The snapshot of a restore has no names.
        if member.name.is_empty() {
            member.name = parse_member(&change.json).unwrap_or_default().name;
        }
        // An update may have recorded a learner as a voter. Only 3.7 builds the members of Raft from that record.
        if version < Version::V3_7 {
            if is_promotion(&change.json) {
                member.is_learner = false;
            } else if change.kind() == ChangeKind::AddLearner {
                member.is_learner = true;
            }
        }
    }

    /// Applies what a member has said about itself.
    pub fn describe(&mut self, request: SetAttributes) {
        let SetAttributes { id, attributes: Attributes { name, client_urls } } = request;
        self.by_id.entry(id).and_modify(|member| (member.name, member.client_urls) = (name, client_urls));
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

    fn change(members: &mut Members, kind: ChangeKind, id: u64, json: &str, is_committed: bool) {
        let change = Change { kind: kind.into(), id, json: json.to_owned().into() };
        members.change(&change.encode_to_vec().into(), is_committed).expect("it can be read");
    }

    #[test]
    fn a_learner_that_is_recorded_as_a_voter_votes_only_in_3_7_or_after_its_promotion() {
        let added = Change { kind: ChangeKind::AddLearner.into(), id: 2, json: "{}".into() };
        let promoted = Change { kind: ChangeKind::Add.into(), id: 2, json: r#"{"isPromote":true}"#.into() };
        let mut members = Members::of_buckets(&[("2".into(), "{}".into())], &[]).expect("valid");
        for (change, version, voters) in
            [(&added, Version::V3_7, 1), (&added, Version::V3_6, 0), (&promoted, Version::V3_6, 1)]
        {
            members.recall(&change.encode_to_vec().into(), version);
            assert_eq!(members.voters().len(), voters);
        }
    }

    #[test]
    fn changes_that_etcd_refuses_have_no_effect() {
        let mut members = Members { in_database: [6].into(), ..Members::default() };
        let learner = |host| format!(r#"{{"peerURLs":["http://{host}:1"],"isLearner":true}}"#);
        change(&mut members, ChangeKind::Add, 1, r#"{"peerURLs":["http://a:1"]}"#, true);
        change(&mut members, ChangeKind::Add, 2, r#"{"peerURLs":["http://b:1"]}"#, true);
        change(&mut members, ChangeKind::Add, 3, r#"{"peerURLs":["http://a:1"]}"#, true);
        change(&mut members, ChangeKind::Update, 1, r#"{"peerURLs":["http://b:1"]}"#, true);
        change(&mut members, ChangeKind::Remove, 2, "", true);
        change(&mut members, ChangeKind::Add, 2, r#"{"peerURLs":["http://b:1"]}"#, true);
        for id in 4..=6 {
            change(&mut members, ChangeKind::AddLearner, id, &learner(id), true);
        }
        assert!(members.by_id.keys().eq(&[1, 4, 6]));
        assert_eq!(members.by_id[&1].peer_urls, ["http://a:1"]);
        assert_eq!(members.quorum(), Quorum(vec![[1].into()]));
        change(&mut members, ChangeKind::Add, 4, r#"{"id":4,"peerURLs":null,"isPromote":true}"#, false);
        assert_eq!(members.quorum(), Quorum(vec![[1].into(), [1, 4].into()]));
    }
}
