//! Starts a node again on a new data directory when it cannot trust its old one.

use std::convert::Infallible;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use actix::System;

use super::damaged::{DamagedNode, Healed, NotHealed, connections, founds_alone};
use super::listen::avoid_loopback;
use super::notify;
use super::run::{stop_signal, unless_stopped};
use crate::logic::cluster::HealError;
use crate::logic::ids::NodeId;
use crate::net::transport::{TcpTransport, Transport};
use crate::node::config::{Config, ID_PLACEHOLDER};
use crate::node::exit::{DAMAGED, Failure};
use crate::node::http::waiting;
use crate::node::platform::environment::NodeFiles;
use crate::node::platform::identity::{DistrustedDir, RealFiles, check_unused, random_store};
use crate::node::platform::volume::check_mounted;
use crate::node::security::{check_exposure, peer_transport};

/// Calls `run`, and again after each heal. `founder` is the ID of the node in the configuration, if it is listed.
pub(super) fn run_and_heal(
    config: &Config,
    founder: Option<NodeId>,
    run: impl Fn(Config) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let path = founder.map_or_else(|| config.node.data_dir.clone(), |id| config.data_dir(id));
    let files = RealFiles(path.clone());
    check_mounted(config, founder, &path)?;
    loop {
        // A heal that was interrupted may have left any part of the files.
        let outcome = files
            .check_trusted()
            .and_then(|()| check_unexpected(config, founder, &files))
            .and_then(|()| run(config.clone()));
        let failure = match outcome {
            Err(failure) if failure.code == DAMAGED && config.healing.enabled => failure,
            outcome => return outcome,
        };
        let dir = DistrustedDir::lock(&path)?;
        let unix_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let node = DamagedNode::new(config, founder, dir.owner(), &files, &failure, random_store(), unix_ms);
        notify::waiting(format!("waiting for a majority of the other nodes to heal this one: {failure}"));
        let waiting = async {
            tokio::select! {
                biased;
                () = stop_signal()? => Ok(None),
                failure = displaced(&dir.files) => Err(failure),
                outcome = wait(&node, config.clone()) => outcome.map(Some),
            }
        };
        match System::new().block_on(waiting)? {
            None => return Ok(()),
            Some(Ok(Healed { node: id, store, map, catalog, distrust })) => {
                notify::working("setting its old files aside");
                let kept = dir.renew(&distrust, &map, &catalog, id, store)?;
                tracing::warn!(old_files = %kept.display(), "the cluster refills this node");
            }
            Some(Err(NotHealed::Refused(HealError::TooOften(limit)))) => {
                return Err(explain(&failure, &path, &HealError::TooOften(limit).into()));
            }
            // It may be a new node after all, which the cluster admits or refuses by its usual rules.
            Some(Err(why)) if node.is_empty => {
                drop(dir);
                tracing::warn!("this node does not heal: {why}");
                let mut config = config.clone();
                config.healing.enabled = false;
                return run(config);
            }
            Some(Err(why)) => return Err(explain(&failure, &path, &why)),
        }
    }
}

/// Fails if a lone founder without data is a member of a running cluster. The first member of a cluster that has grown,
/// as with kubeadm, keeps the settings of its first start.
fn check_unexpected(config: &Config, founder: Option<NodeId>, files: &RealFiles) -> Result<(), Failure> {
    let is_new = !files.0.exists() || check_unused(&files.0).is_ok();
    if !is_new || !founds_alone(config) || !config.healing.enabled {
        return Ok(());
    }
    let failure = Failure::damaged(
        "a running cluster has a member at this address, whose data is not in this directory".to_owned(),
    );
    let node = DamagedNode::new(config, founder, None, files, &failure, 0, 0);
    let addresses = node.addresses(config);
    // A node for development starts at once.
    let is_local = |address: &String| {
        ["localhost:", "127.0.0.1:", "[::1]:"].iter().any(|host| address.starts_with(host))
    };
    if addresses.iter().all(is_local) {
        return Ok(());
    }
    addresses.iter().try_for_each(|address| check_exposure(address, &config.security))?;
    let listening = async {
        let mut config = config.clone();
        avoid_loopback(&mut config, founder.unwrap_or(NodeId(0)), None).await;
        let transport = peer_transport(TcpTransport::shared(), &config)?;
        tracing::info!("listening for an existing cluster before creating one");
        if node.is_expected(&config, &*transport).await { Err(failure) } else { Ok(()) }
    };
    System::new().block_on(unless_stopped("created its cluster", listening))
}

/// Waits until a volume is mounted over the directory. That volume may have the data that the node is waiting for.
async fn displaced(files: &dyn NodeFiles) -> Failure {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if let Err(failure) = files.check_in_place() {
            return failure;
        }
    }
}

fn explain(failure: &Failure, path: &Path, why: &NotHealed) -> Failure {
    Failure::damaged(format!("{failure}. The node in {} does not heal: {why}", path.display()))
}

async fn wait(node: &DamagedNode, mut config: Config) -> Result<Result<Healed, NotHealed>, Failure> {
    for address in node.addresses(&config) {
        check_exposure(&address, &config.security)?;
    }
    avoid_loopback(&mut config, node.request.node.unwrap_or(NodeId(0)), node.map.as_ref()).await;
    let transport = peer_transport(TcpTransport::shared(), &config)?;
    tokio::select! {
        biased;
        outcome = node.wait(&config, &*transport) => Ok(outcome),
        never = answer_probes(node, &config, &*transport) => match never {},
    }
}

/// Serves the HTTP port, if the node can open it. A heal does not depend on that.
async fn answer_probes(node: &DamagedNode, config: &Config, transport: &dyn Transport) -> Infallible {
    let needs_id = config.http.address.contains(ID_PLACEHOLDER);
    let id = node.request.node.or((!needs_id).then_some(NodeId(0)));
    if let Some(address) = id.and_then(|id| config.http_address(id))
        && check_exposure(&address, &config.security).is_ok()
    {
        let native_address = node.addresses(config).into_iter().next().unwrap_or_default();
        match transport.bind(&address).await {
            Ok(acceptor) => waiting::serve(connections(acceptor), config, &native_address).await,
            Err(error) => tracing::warn!(address, %error, "cannot answer probes while waiting"),
        }
    }
    std::future::pending().await
}
