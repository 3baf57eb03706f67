//! The profiles of members, and the changes of the membership that etcd's operators know.
//!
//! ```text
//! Add ──▶ a profile without a node ── Start ──▶ a learner ── Promote ──▶ a node of the replica groups ── Remove
//! ```
//!
//! A member that was not added as a learner skips that step. Either way it votes only when it has caught up, because
//! the leaders of the shards follow the map by their usual rule.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, CatalogError, Configuration, invalid};
use super::{ClusterChange, ClusterMap, MAX_REPLICAS, check_zone};
use crate::ids::{GroupId, NodeId};
use crate::notation::parse_endpoint;

/// The maximum number of URLs of one kind that a member has.
const MAX_URLS: usize = 16;
/// The maximum length of a name or a URL, in bytes.
const MAX_TEXT: usize = 300;

/// How operators and clients of etcd know a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Profile {
    /// Its ID for clients of etcd.
    pub id: u64,
    /// Its node; `None` if the member was added and has not started yet.
    pub node: Option<NodeId>,
    /// Its name; may be empty.
    pub name: String,
    /// The URLs at which other nodes reach it. The first one is its address, which the node itself cannot change.
    /// Empty: the node chooses its address.
    pub peer_urls: Vec<String>,
    /// The URLs of its port for clients of etcd, as the node has announced them.
    pub client_urls: Vec<String>,
    /// Whether it gets replicas without a vote.
    pub is_learner: bool,
}

/// What a node says about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Description {
    /// The ID of its data directory.
    pub store: u64,
    /// See [`Profile::name`].
    pub name: String,
    /// See [`Profile::client_urls`].
    pub client_urls: Vec<String>,
    /// The label of its zone. Empty: the catalog keeps the zone that it has.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub zone: String,
}

/// A change of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the fields are those of a profile")]
pub enum MemberChange {
    /// Expects a new node at one of these URLs.
    Add { id: u64, peer_urls: Vec<String>, is_learner: bool },
    /// Admits the node that is expected at this address.
    Start { address: String, description: Description },
    /// Records what a node says about itself.
    Describe { node: NodeId, description: Description },
    /// Lets a learner vote.
    Promote { id: u64 },
    /// Moves a member to other URLs.
    Update { id: u64, peer_urls: Vec<String> },
    /// Takes the replicas from a member. The shard controller removes its node when it has left all shards.
    Remove { id: u64 },
}

/// Why a [`MemberChange`] is not possible.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum MemberError {
    #[error("the cluster has no such member")]
    NotFound,
    #[error("a member has this ID")]
    IdExists,
    #[error("a member has 1 to {MAX_URLS} peer URLs of the form http://HOST:PORT or https://HOST:PORT")]
    BadUrls,
    #[error("another member has this peer URL")]
    UrlExists,
    #[error("the member is not a learner")]
    NotLearner,
    #[error("the learner has not started, or does not answer")]
    LearnerNotReady,
    #[error("no majority of the remaining members answers; first start or remove the others")]
    NoMajority,
}

/// Returns the `host:port` of a peer URL, if it is valid.
pub fn address_of(url: &str) -> Option<String> {
    let address = url.strip_prefix("https://").or(url.strip_prefix("http://"))?;
    let is_plain = url.len() <= MAX_TEXT && !address.contains(['/', ',', '@', '?', '#']);
    parse_endpoint(address).ok().filter(|parsed| is_plain && parsed == address)
}

impl Profile {
    /// Returns the profile of a node that has none in the catalog.
    fn of(node: NodeId) -> Profile {
        Profile { id: node.0, node: Some(node), ..Profile::default() }
    }

    fn is_at(&self, address: &str) -> bool {
        self.peer_urls.iter().filter_map(|url| address_of(url)).any(|own| own.eq_ignore_ascii_case(address))
    }
}

impl Catalog {
    /// Returns the profile of a node, if the catalog has one.
    pub fn profile(&self, node: NodeId) -> Option<&Profile> {
        self.profiles.iter().find(|profile| profile.node == Some(node))
    }

    /// Returns the ID by which clients of etcd know a node.
    pub fn member_id(&self, node: NodeId) -> u64 {
        self.profile(node).map_or(node.0, |profile| profile.id)
    }

    /// Returns a profile for each node of the map, and for each member that has not started yet.
    pub fn members(&self, map: &ClusterMap) -> Vec<Profile> {
        let profile = |(node, _)| self.profile(node).cloned().unwrap_or_else(|| Profile::of(node));
        let expected = self.profiles.iter().filter(|profile| profile.node.is_none());
        map.members().map(profile).chain(expected.cloned()).collect()
    }

    /// Returns the nodes that should have replicas of all shards, without a vote.
    pub fn learners(&self) -> BTreeSet<NodeId> {
        self.profiles.iter().filter(|profile| profile.is_learner).filter_map(|profile| profile.node).collect()
    }

    /// Whether only the map decides the address of a node.
    pub fn fixes_address(&self, node: NodeId) -> bool {
        self.profile(node).is_some_and(|profile| !profile.peer_urls.is_empty())
    }

    /// Whether the catalog and the map have what a node says about itself.
    pub fn has_description(&self, map: &ClusterMap, node: NodeId, description: &Description) -> bool {
        let Description { store, name, client_urls, zone } = description;
        let is_described = match self.profile(node) {
            Some(profile) => profile.name == *name && profile.client_urls == *client_urls,
            None => name.is_empty() && client_urls.is_empty(),
        };
        is_described && self.zones.has(node, zone) && map.node_of(*store) == Some(node)
    }
}

impl Configuration {
    /// Returns this configuration with the data directories of the founders that have connected since the cluster was
    /// created without them. Such a founder may vote before it describes itself, so no other directory may take its ID.
    #[doc(hidden)]
    pub fn with_stores(&self, store_of: impl Fn(NodeId) -> Option<u64>) -> Configuration {
        let mut known = self.clone();
        for (node, _) in self.map.members().filter(|(_, member)| member.store == 0) {
            if let Some(store) = store_of(node).filter(|store| known.map.node_of(*store).is_none()) {
                known.map.nodes.entry(node).and_modify(|member| member.store = store);
            }
        }
        known
    }

    pub(super) fn change_member(
        &mut self,
        change: &MemberChange,
        down: &BTreeSet<NodeId>,
    ) -> Result<(), CatalogError> {
        match change {
            MemberChange::Add { id, peer_urls, is_learner } => self.add(*id, peer_urls, *is_learner),
            MemberChange::Start { address, description } => self.start(address, description),
            MemberChange::Describe { node, description } => self.describe(*node, description),
            MemberChange::Promote { id } => self.promote(*id, down),
            MemberChange::Update { id, peer_urls } => self.update(*id, peer_urls),
            MemberChange::Remove { id } => self.remove(*id, down),
        }
    }

    /// Adapts the profiles to a change that was made to the map.
    pub(super) fn follow_map_change(&mut self, change: &ClusterChange) -> Result<(), CatalogError> {
        match *change {
            ClusterChange::Admit { store, ref address, .. } => {
                let node = self.map.node_of(store).expect("the node was admitted");
                match self.catalog.profile(node) {
                    Some(profile) if !profile.peer_urls.is_empty() && !profile.is_at(address) => {
                        return Err(invalid(format!(
                            "{node} has peer URLs; change them with `etcdctl member update`"
                        )));
                    }
                    Some(_) => {}
                    None => self.take_expected(node, address)?,
                }
            }
            ClusterChange::Drain { node, .. } => {
                let profiles = self.catalog.profiles.iter_mut();
                profiles.filter(|profile| profile.node == Some(node)).for_each(|own| own.is_learner = false);
            }
            ClusterChange::Remove { node } if self.catalog.learners().contains(&node) => {
                return Err(invalid(format!(
                    "{node} is a learner; first run `quorate node drain {}`",
                    node.0
                )));
            }
            _ => {}
        }
        Ok(())
    }

    /// Drops the profiles of removed nodes, and lets the shards follow a change of the learners.
    pub(super) fn reconcile_profiles(&mut self, before: &Catalog) {
        let Configuration { map, catalog, replaced } = self;
        let is_removed = |profile: &mut Profile| profile.node.is_some_and(|node| !map.is_member(node));
        for Profile { peer_urls, .. } in catalog.profiles.extract_if(.., is_removed) {
            catalog.removed_peer_urls.retain(|known| known.first() != peer_urls.first());
            if peer_urls.len() > 1 {
                catalog.removed_peer_urls.push(peer_urls);
            }
        }
        for profile in &mut catalog.profiles {
            let stays_out = |node| map.is_unassigned(node) && !replaced.contains(&node);
            profile.is_learner &= profile.node.is_none_or(stays_out);
        }
        if catalog.learners() != before.learners() {
            let since = map.next_number();
            map.groups.values_mut().for_each(|group| group.since = since);
        }
    }

    fn find(&self, id: u64) -> Result<Profile, MemberError> {
        let members = self.catalog.members(&self.map);
        members.into_iter().find(|profile| profile.id == id).ok_or(MemberError::NotFound)
    }

    /// Adds a profile, or replaces the one with its ID.
    fn store(&mut self, profile: Profile) {
        match self.catalog.profiles.iter_mut().find(|known| known.id == profile.id) {
            Some(known) => *known = profile,
            None => self.catalog.profiles.push(profile),
        }
    }

    /// Checks the peer URLs of the member with this ID, and returns its address.
    fn check_urls(&self, id: u64, urls: &[String]) -> Result<String, MemberError> {
        let addresses: Option<Vec<String>> =
            urls.iter().take(MAX_URLS + 1).map(|url| address_of(url)).collect();
        let addresses = addresses.filter(|all| (1..=MAX_URLS).contains(&all.len()));
        let mut addresses = addresses.ok_or(MemberError::BadUrls)?;
        let is_at = |other: &Profile, address: &String| {
            other.is_at(address) || other.node.is_some_and(|node| self.map.nodes[&node].address == *address)
        };
        let mut others = self.catalog.members(&self.map).into_iter().filter(|other| other.id != id);
        if others.any(|other| addresses.iter().any(|address| is_at(&other, address))) {
            Err(MemberError::UrlExists)
        } else {
            Ok(addresses.swap_remove(0))
        }
    }

    fn add(&mut self, id: u64, peer_urls: &[String], is_learner: bool) -> Result<(), CatalogError> {
        self.check_urls(id, peer_urls)?;
        if id == 0 || self.find(id).is_ok() {
            return Err(MemberError::IdExists.into());
        }
        if self.map.data_groups().count() > 1 {
            let text = "the cluster has several replica groups; add the node with `quorate node --join`, and choose \
                        its group with `quorate group add`";
            return Err(invalid(text));
        }
        if self.catalog.members(&self.map).len() >= MAX_REPLICAS {
            return Err(invalid(format!(
                "the cluster has {MAX_REPLICAS} members, which is the maximum; remove one"
            )));
        }
        self.store(Profile { id, peer_urls: peer_urls.to_vec(), is_learner, ..Profile::default() });
        Ok(())
    }

    fn start(&mut self, address: &str, description: &Description) -> Result<(), CatalogError> {
        if let Some(node) = self.map.node_of(description.store)
            && description.store != 0
        {
            return self.map.member(node).map(drop);
        }
        let Some(profile) = self.catalog.profiles.iter().find(|profile| profile.is_at(address)) else {
            let text =
                format!("no member has the peer address {address}; first add it with `etcdctl member add`");
            return Err(invalid(text));
        };
        let address = address_of(&profile.peer_urls[0]).ok_or(MemberError::BadUrls)?;
        let node = match profile.node {
            // A founder that was absent when the others created the cluster.
            Some(node) if self.map.nodes[&node].store == 0 => node,
            Some(_) => {
                return Err(invalid(format!(
                    "the member {:x} at {address} has started before, with another data directory; restore that \
                     directory, or run `etcdctl member remove {0:x}` and `etcdctl member add`",
                    profile.id
                )));
            }
            None => {
                self.map.admit(description.store, &address, None)?;
                let node = self.map.node_of(description.store).expect("the node was admitted");
                self.take_expected(node, &address)?;
                node
            }
        };
        self.describe(node, description)
    }

    /// Gives a new node the profile of the member that is expected at its address, if there is one.
    fn take_expected(&mut self, node: NodeId, address: &str) -> Result<(), CatalogError> {
        let mut profiles = self.catalog.profiles.iter_mut();
        let Some(profile) = profiles.find(|profile| profile.node.is_none() && profile.is_at(address)) else {
            return Ok(());
        };
        profile.node = Some(node);
        if profile.is_learner { Ok(()) } else { self.join_groups(node) }
    }

    fn join_groups(&mut self, node: NodeId) -> Result<(), CatalogError> {
        let groups: Vec<GroupId> = self.map.groups.keys().copied().collect();
        groups.into_iter().try_for_each(|group| self.map.extend(group, node))
    }

    fn describe(&mut self, node: NodeId, description: &Description) -> Result<(), CatalogError> {
        let Description { store, name, client_urls, zone } = description.clone();
        if client_urls.len() > MAX_URLS || client_urls.iter().chain([&name]).any(|text| text.len() > MAX_TEXT)
        {
            let text = format!("a member has at most {MAX_URLS} client URLs, and texts of {MAX_TEXT} bytes");
            return Err(invalid(text));
        }
        let known = self.map.member(node)?.store;
        if store == 0 || known != store && (known != 0 || self.map.node_of(store).is_some()) {
            return Err(invalid(format!("{node} has another data directory")));
        }
        self.map.nodes.entry(node).and_modify(|member| member.store = store);
        check_zone(&zone).map_err(invalid)?;
        self.catalog.zones.set(node, &zone);
        if !self.catalog.has_description(&self.map, node, description) {
            self.store(Profile { name, client_urls, ..self.find(self.catalog.member_id(node))? });
        }
        Ok(())
    }

    fn promote(&mut self, id: u64, down: &BTreeSet<NodeId>) -> Result<(), CatalogError> {
        let profile = self.find(id)?;
        if !profile.is_learner {
            return Err(MemberError::NotLearner.into());
        }
        self.join_groups(
            profile.node.filter(|node| !down.contains(node)).ok_or(MemberError::LearnerNotReady)?,
        )
    }

    fn update(&mut self, id: u64, peer_urls: &[String]) -> Result<(), CatalogError> {
        let address = self.check_urls(id, peer_urls)?;
        let profile = self.find(id)?;
        if let Some(node) = profile.node {
            self.map.nodes.entry(node).and_modify(|member| member.address = address);
        }
        self.store(Profile { peer_urls: peer_urls.to_vec(), ..profile });
        Ok(())
    }

    fn remove(&mut self, id: u64, down: &BTreeSet<NodeId>) -> Result<(), CatalogError> {
        let Some(node) = self.find(id)?.node else {
            self.catalog.profiles.retain(|profile| profile.id != id);
            return Ok(());
        };
        for group in self.map.groups_of(node).collect::<Vec<_>>() {
            self.map.replace_member(group, Some(node), None);
            let nodes = &self.map.groups[&group].nodes;
            if 2 * nodes.intersection(down).count() >= nodes.len() {
                return Err(MemberError::NoMajority.into());
            }
        }
        self.replaced.insert(node);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
