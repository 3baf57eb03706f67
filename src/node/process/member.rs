//! Runs a node that knows the members of its cluster as etcd does: by names and peer URLs.

use std::collections::BTreeMap;

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use xxhash_rust::xxh3::xxh3_64;

use super::healing::run_and_heal;
use super::run::{join_and_run_once, run_once};
use crate::logic::cluster::{Profile, address_of};
use crate::logic::ids::NodeId;
use crate::node::config::{ClusterNode, Config};
use crate::node::exit::Failure;
use crate::node::platform::environment::NodeFiles;
use crate::node::platform::identity::{DataDir, RealFiles};

/// How a node finds its cluster. The list of members has no effect once the node has data.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bootstrap {
    /// Tells new clusters with the same members apart.
    pub(crate) token: String,
    /// The peer URLs of all members, by name. `member.name` is that of this node.
    pub(crate) members: BTreeMap<String, Vec<String>>,
    /// Whether the node was added to a running cluster. Otherwise these members create one.
    pub(crate) cluster_exists: bool,
    /// Whether the member should continue alone with the data that it has.
    pub(crate) forces_new_cluster: bool,
}

/// Runs the node that owns `node.data_dir`. If that has no cluster yet, first creates or joins one. The values of
/// `cluster.id`, `cluster.nodes`, `cluster.join` and `node.address` are replaced.
///
/// # Errors
/// As for [`join_and_run`](super::run::join_and_run).
pub(crate) fn run_member(mut config: Config, bootstrap: &Bootstrap) -> Result<(), Failure> {
    (config.cluster.nodes, config.cluster.join, config.node.address) = Default::default();
    config.member.founders = bootstrap.profiles();
    run_and_heal(&config, None, |config| run_member_once(config, bootstrap))
}

fn run_member_once(mut config: Config, bootstrap: &Bootstrap) -> Result<(), Failure> {
    let dir = config.node.data_dir.clone();
    if let Some((cluster, node)) = DataDir::owner(&dir)? {
        if RealFiles(dir.clone()).read_map()?.is_some() {
            bootstrap.resume(&mut config, cluster);
            return run_once(&config, node);
        }
        // A removed member has no map either, and this says so.
        drop(DataDir::open(&dir, &cluster, node)?);
    }
    match bootstrap.configure(&mut config)? {
        FirstStart::Found(id) => run_once(&config, id),
        FirstStart::Join => join_and_run_once(config, None),
    }
}

/// What a member without a cluster does.
pub(crate) enum FirstStart {
    /// It creates the cluster with the others, as this node.
    Found(NodeId),
    /// It joins the members in `cluster.join`.
    Join,
}

impl Bootstrap {
    /// Completes the configuration of a member of `cluster`.
    pub(crate) fn resume(&self, config: &mut Config, cluster: String) {
        config.cluster.id = cluster;
        // A member that has just joined may know the further URLs of the others only from its flags.
        config.member.founders = self.profiles();
    }

    /// Returns the members that the flags list.
    pub(crate) fn profiles(&self) -> Vec<Profile> {
        self.founders().unwrap_or_default().into_iter().map(|(_, profile)| profile).collect()
    }

    /// Completes the configuration of a member that has no cluster yet.
    pub(crate) fn configure(&self, config: &mut Config) -> Result<FirstStart, Failure> {
        let founders = self.founders()?;
        let name = &config.member.name;
        let Some(own) = founders.iter().position(|(_, profile)| profile.name == *name) else {
            return Err(Failure::usage(format!("the initial cluster has no member with the name {name:?}")));
        };
        let (mut nodes, mut profiles): (Vec<ClusterNode>, Vec<Profile>) = founders.into_iter().unzip();
        if self.cluster_exists {
            config.node.address = nodes.remove(own).address;
            profiles.remove(own);
            if profiles.is_empty() {
                return Err(Failure::usage("the initial cluster exists, but lists no other member to join"));
            }
            let urls = profiles.iter().flat_map(|profile| &profile.peer_urls);
            config.cluster.join = urls.filter_map(|url| address_of(url)).collect();
            config.member.founders = profiles;
            config.member.was_added = true;
            return Ok(FirstStart::Join);
        }
        config.cluster.id = self.cluster_name(&profiles);
        config.member.cluster_id = Some(cluster_id(&profiles));
        let id = nodes[own].id;
        config.cluster.nodes = nodes;
        config.member.founders = profiles;
        config.member.found_with_majority = true;
        Ok(FirstStart::Found(id))
    }

    /// Returns the name by which the nodes recognize each other. It must be the same in all releases: a founder that
    /// starts late, or has lost its data, finds its cluster by this name, and takes the IDs from there.
    fn cluster_name(&self, founders: &[Profile]) -> String {
        let hash =
            |founder: &Profile| xxh3_64(format!("{} {}", founder.peer_urls.join(","), self.token).as_bytes());
        let hashes: Vec<u8> = founders.iter().map(hash).flat_map(u64::to_be_bytes).collect();
        format!("{:x}", xxh3_64(&hashes))
    }

    /// Returns the same on all members, whatever the order of their lists.
    fn founders(&self) -> Result<Vec<(ClusterNode, Profile)>, Failure> {
        let founder = |(id, (name, urls)): (NodeId, (&String, &Vec<String>))| {
            let mut peer_urls = urls.clone();
            peer_urls.sort();
            let addresses: Option<Vec<String>> = peer_urls.iter().map(|url| address_of(url)).collect();
            let Some(address) = addresses.and_then(|all| all.into_iter().next()) else {
                let text = format!(
                    "the peer URLs of {name:?} must have the form http://HOST:PORT or https://HOST:PORT"
                );
                return Err(Failure::usage(text));
            };
            let member_id = etcd_id(format!("{}{}", peer_urls.concat(), self.token).as_bytes());
            let profile = Profile {
                id: member_id,
                node: Some(id),
                name: name.clone(),
                peer_urls,
                ..Profile::default()
            };
            Ok((ClusterNode { id, address, ..ClusterNode::default() }, profile))
        };
        (1..).map(NodeId).zip(&self.members).map(founder).collect()
    }
}

/// Derives an ID as etcd does, because scripts and dashboards know the IDs that their flags lead to.
fn etcd_id(bytes: &[u8]) -> u64 {
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes);
    u64::from_be_bytes(*hash.as_ref().first_chunk().expect("SHA-1 has 20 bytes"))
}

fn cluster_id(founders: &[Profile]) -> u64 {
    let mut ids: Vec<[u8; 8]> = founders.iter().map(|founder| founder.id.to_be_bytes()).collect();
    ids.sort_unstable();
    etcd_id(ids.as_flattened())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_cluster_has_the_ids_of_etcd_and_the_name_of_earlier_releases() {
        let members = [("default".to_owned(), vec!["http://localhost:2380".to_owned()])].into();
        let bootstrap = Bootstrap { token: "etcd-cluster".to_owned(), members, ..Bootstrap::default() };
        let mut config = Config::default();
        config.member.name = "default".to_owned();
        assert!(bootstrap.configure(&mut config).is_ok());
        let catalog = config.initial_catalog();
        assert_eq!(catalog.profiles[0].id, 0x8e9e_05c5_2164_694d);
        assert_eq!(catalog.cluster_id, 0xcdf8_1819_4e3a_8c32);
        let earlier_id = xxh3_64(b"http://localhost:2380 etcd-cluster");
        assert_eq!(config.cluster.id, format!("{:x}", xxh3_64(&earlier_id.to_be_bytes())));
    }
}
