//! The catalog: the part of the cluster configuration that only nodes receive.
//!
//! Every user may read the [`ClusterMap`], and its fields are fixed. The catalog changes in the same transaction as the
//! map, and travels and is stored with it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::healing::{HealError, HealRequest, Heals};
use super::identity::{Identity, Source, id_after};
use super::profiles::{MemberChange, MemberError, Profile};
use super::{ClusterChange, ClusterMap, Replaced, Vacancies, Zones};
use crate::access::{AccountChange, AccountError, Accounts, ROOT};
use crate::features::{IDENTITY, RIGHTS};
use crate::ids::{LogPosition, NodeId, ShardId};
use crate::is_default;

/// The key of the newest catalog in the system shard.
pub const CATALOG_KEY: &str = "_quorate/cluster/catalog";

/// The number of requests whose repetitions are recognized.
const REMEMBERED_REQUESTS: usize = 256;

/// See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Catalog {
    /// The number of the map with which it last changed; 0 if it never has.
    pub number: u64,
    /// Whether this only stands in for the catalog, on a node that has joined and has not received it yet. Such a node
    /// must not conclude anything from what the catalog lacks.
    pub is_awaited: bool,
    /// The ID by which clients of etcd know the cluster; 0 if it is derived from the map.
    pub cluster_id: u64,
    /// The last entry of etcd's log, if the cluster has taken over from etcd.
    pub last_of_etcd: LogPosition,
    /// The members that have a profile.
    pub profiles: Vec<Profile>,
    /// The peer URLs of each removed node that had several. The map keeps only the first, which may never have worked.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub removed_peer_urls: Vec<Vec<String>>,
    /// The IDs of the last requests that have changed the configuration.
    pub requests: VecDeque<u64>,
    /// Passwords and roles, and whether logins are on.
    pub accounts: Accounts,
    /// The nodes that have healed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub heals: BTreeMap<NodeId, Heals>,
    /// The nodes whose old files may have writes that the cluster lacks, each with the cause. They are an alarm.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub diverged: BTreeMap<NodeId, String>,
    /// How often an operator has cleared the alarms. Each node then forgets its own, too.
    #[serde(skip_serializing_if = "is_default")]
    pub alarms_cleared: u64,
    /// The replicas that were lost in a recovery, and are not replaced yet.
    #[serde(skip_serializing_if = "is_default")]
    pub vacancies: Vacancies,
    /// The nodes that lead a shard only while no other voter can.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub avoided: BTreeSet<NodeId>,
    /// The zones of the nodes.
    #[serde(skip_serializing_if = "Zones::is_empty")]
    pub zones: Zones,
    /// The nodes that were drained and have received no replicas since. An operator may be about to shut them down.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub drained: BTreeSet<NodeId>,
    /// A copy of [`Configuration::replaced`], so that each node knows whether it has been replaced.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub leaving: BTreeSet<NodeId>,
    /// The date of the last verified backup, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_backup_unix_ms: Option<u64>,
    /// Which data the cluster has; see [`identity`](Self::identity).
    #[serde(skip_serializing_if = "is_default")]
    pub identity: Identity,
}

impl Catalog {
    /// Returns the identity of the cluster. Its ID is recorded with the first change, and until then follows from the
    /// random ID of the first directory. So clients need not wait for that change.
    pub fn identity(&self, map: &ClusterMap) -> Identity {
        let store = self.first_store(map);
        if self.identity.id().is_some() || store == 0 || self.is_awaited || map.level < IDENTITY {
            return self.identity.clone();
        }
        Identity { id: id_after(store, map.recovery), source: None }
    }

    /// Whether a node that has `known` should replace it with this catalog.
    pub fn supersedes(&self, known: &Catalog) -> bool {
        !self.is_awaited && (known.is_awaited || self.number > known.number)
    }
}

/// A change of the catalog, and with it of the map.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CatalogChange {
    /// A read barrier: it changes nothing, and the answer has the newest map.
    #[serde(rename = "Nothing")]
    Barrier,
    /// Changes a member.
    Member(MemberChange),
    /// Changes a user or a role.
    Account(AccountChange),
    /// Gives a node a new, empty data directory.
    Heal {
        /// The node from whose address the request has come.
        node: NodeId,
        /// The request.
        request: Box<HealRequest>,
    },
    /// Clears the alarms of all nodes.
    ClearAlarms,
    /// Keeps a node from leading, or allows it again.
    AvoidLeader {
        /// The node.
        node: NodeId,
        /// Whether it should lead only while no other voter can.
        is_avoided: bool,
    },
    /// Records a verified backup. It replaces the previous record even if its date is earlier, so that one date from a
    /// wrong clock cannot hide missing backups.
    NoteBackup {
        /// The date of the backup, in milliseconds since 1970.
        unix_ms: u64,
    },
    /// Records what a restore or an import fills the cluster from.
    NoteSource(Box<Source>),
}

/// Why a [`CatalogChange`] is not possible.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum CatalogError {
    /// A reason that callers need not tell apart, with its remedy.
    #[error("{0}")]
    Invalid(String),
    /// See [`MemberError`].
    #[error(transparent)]
    Member(#[from] MemberError),
    /// See [`AccountError`].
    #[error(transparent)]
    Account(#[from] AccountError),
    /// See [`HealError`].
    #[error(transparent)]
    Heal(#[from] HealError),
    /// The change was made, but these shards may still serve what it denies.
    #[doc(hidden)]
    #[error(
        "the change is stored, but these shards have no reachable leader and have not confirmed it: {}. Their nodes go \
         by it as soon as they are connected; `quorate status` shows them",
        .0.iter().map(|shard| shard.0.to_string()).collect::<Vec<_>>().join(", ")
    )]
    Unconfirmed(Vec<ShardId>),
}

pub(super) fn invalid(reason: impl Into<String>) -> CatalogError {
    CatalogError::Invalid(reason.into())
}

/// All that the shard controller changes in one transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configuration {
    /// The map.
    pub map: ClusterMap,
    /// The catalog.
    pub catalog: Catalog,
    /// The nodes that are removed as soon as they have left all shards.
    pub replaced: Replaced,
}

impl Configuration {
    /// Returns the configuration after a change of the map. `down` are the nodes that do not answer.
    ///
    /// # Errors
    /// See [`ClusterMap::change`].
    pub fn change_map(&self, change: &ClusterChange, down: &BTreeSet<NodeId>) -> Result<Self, CatalogError> {
        let (map, replaced) = self.map.change_with_replaced(change, down, &self.replaced, &self.catalog)?;
        let mut next = Configuration { map, catalog: self.catalog.clone(), replaced };
        next.map.number = self.map.number;
        next.follow_map_change(change)?;
        next.change_vacancies(&self.map, change);
        if let ClusterChange::Drain { node, .. } = change {
            next.catalog.drained.insert(*node);
        }
        if let ClusterChange::RemoveUser { name } = change {
            if name == ROOT && self.catalog.accounts.is_enabled {
                return Err(AccountError::RootIsNeeded.into());
            }
            next.catalog.accounts.forget(name);
        }
        Ok(self.succeed_with(next))
    }

    /// Returns the configuration after a change of the catalog. A repetition of a recent `request` has no effect; 0 is
    /// for changes that may take effect twice.
    ///
    /// # Errors
    /// If the change is not possible.
    pub fn change_catalog(
        &self,
        request: u64,
        change: &CatalogChange,
        down: &BTreeSet<NodeId>,
    ) -> Result<Self, CatalogError> {
        let mut next = self.clone();
        match change {
            _ if self.catalog.requests.contains(&request) => {}
            CatalogChange::Barrier => {}
            CatalogChange::Member(change) => next.change_member(change, down)?,
            CatalogChange::Heal { node, request } => next.heal(*node, request, down)?,
            CatalogChange::NoteBackup { unix_ms } => next.catalog.last_backup_unix_ms = Some(*unix_ms),
            CatalogChange::NoteSource(source) if self.map.level >= IDENTITY && source.is_plausible() => {
                next.catalog.identity.source = Some(Source::clone(source));
            }
            CatalogChange::NoteSource(_) => {
                return Err(invalid(format!("a source must be short, and needs feature level {IDENTITY}")));
            }
            CatalogChange::ClearAlarms => {
                next.catalog.diverged.clear();
                next.catalog.alarms_cleared += 1;
            }
            CatalogChange::AvoidLeader { node, is_avoided } => {
                self.map.member(*node)?;
                if *is_avoided {
                    next.catalog.avoided.insert(*node);
                } else {
                    next.catalog.avoided.remove(node);
                }
            }
            CatalogChange::Account(change) => {
                next.catalog.accounts.prepare();
                next.catalog.accounts.apply(&mut next.map.users, change)?;
            }
        }
        if request != 0 && next != *self {
            let requests = &mut next.catalog.requests;
            requests.drain(..(requests.len() + 1).saturating_sub(REMEMBERED_REQUESTS));
            requests.push_back(request);
        }
        Ok(self.succeed_with(next))
    }

    /// Gives `next`, which is this configuration or its successor, a secret for its tokens if that is due.
    #[doc(hidden)]
    pub fn with_secret(&self, mut next: Configuration, random: [u8; 32]) -> Configuration {
        if next.map.level >= RIGHTS && next.catalog.accounts.lack_secret() {
            next.catalog.accounts.set_secret(&mut next.map.users, random);
            next.map.number = next.map.number.max(self.map.number + 1);
            next.catalog.number = next.map.number;
        }
        next
    }

    /// Records the ID of the data in `next`, which is this configuration or its successor, if that is due.
    #[doc(hidden)]
    pub fn with_id(&self, mut next: Configuration) -> Configuration {
        if next.map.level >= IDENTITY && next.catalog.identity.id().is_none() && next != *self {
            // The first node may never start.
            let stores = next.map.nodes.values().map(|member| member.store);
            let store =
                [next.catalog.first_store(&next.map)].into_iter().chain(stores).find(|store| *store != 0);
            next.catalog.identity.id = store.map_or(0, |store| id_after(store, next.map.recovery));
            next.catalog.number = next.map.number;
        }
        next
    }

    /// Completes a changed configuration, which still has the numbers of this one.
    fn succeed_with(&self, mut next: Configuration) -> Configuration {
        next.replaced.retain(|node| next.map.is_unassigned(*node));
        next.catalog.leaving.clone_from(&next.replaced);
        next.catalog.drained.retain(|node| next.map.is_unassigned(*node));
        next.catalog.avoided.retain(|node| next.map.is_member(*node));
        next.catalog.zones.retain_members(&next.map);
        next.reconcile_profiles(&self.catalog);
        next.reconcile_vacancies(&self.map);
        if next != *self {
            next.map.number += 1;
        }
        if next.catalog != self.catalog {
            next.catalog.number = next.map.number;
        }
        next
    }
}
