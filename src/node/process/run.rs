//! Runs one node as a process.

use std::pin::pin;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use actix::System;
use actix_supervision::install_panic_hook;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use super::added::join_if_added;
use super::healing::run_and_heal;
use super::join::join;
use super::listen::avoid_loopback;
use super::{notify, status};
use crate::client::{ClientOptions, environment};
use crate::logic::ids::NodeId;
use crate::mapreduce::task::{raise_open_file_limit, return_freed_memory};
use crate::net::transport::TcpTransport;
use crate::node::assembly::Node;
use crate::node::config::Config;
use crate::node::exit::{Failure, INTERRUPTED, OUTDATED, REMOVED};
use crate::node::platform::environment::{NodeFiles, OperatingSystem};
use crate::node::platform::identity::{DataDir, RealFiles};
use crate::node::security::{check_exposure, peer_transport};

/// How long a graceful stop may take before the process ends anyway. `quorate up` and Docker wait 10 seconds.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// Runs the node that owns the data directory of `config`. If it has no owner yet, first joins the cluster at
/// `cluster.join`, as a replacement for the node `replace` if given.
///
/// # Errors
/// As for [`run`], and if the node cannot join.
pub fn join_and_run(config: Config, replace: Option<NodeId>) -> Result<(), Failure> {
    run_and_heal(&config, None, |config| join_and_run_once(config, replace))
}

/// Like [`join_and_run`], but damage ends the node.
pub(super) fn join_and_run_once(mut config: Config, replace: Option<NodeId>) -> Result<(), Failure> {
    let endpoints = std::mem::take(&mut config.cluster.join);
    // A node that joins and then cannot start would be a dead member.
    crate::node::etcd::check(&config, NodeId(1))?;
    if !config.listen.address.is_empty() && DataDir::owner(&config.node.data_dir)?.is_none() {
        check_exposure(&config.listen.address, &config.security)?;
        if config.node.address.is_empty() {
            return Err(Failure::usage(
                "with --listen or listen.address, a new node also needs the address at which others reach it: \
                 --address HOST:PORT",
            ));
        }
    }
    notify::waiting(format!("waiting to join the cluster at {}", endpoints.join(", ")));
    let joining = unless_stopped("joined the cluster", join(&config, &endpoints, replace));
    let (cluster, id) = System::new().block_on(joining)?;
    config.cluster.id = cluster;
    run_once(&config, id)
}

/// Runs node `id` until SIGTERM or SIGINT, or until it fails. If its data is damaged or lost, its cluster heals it.
///
/// # Errors
/// Why it did not start or had to stop, with the exit code.
pub fn run(config: &Config, id: NodeId) -> Result<(), Failure> {
    run_and_heal(config, Some(id), |config| run_once(&config, id))
}

/// Like [`run`], but damage ends the node.
pub(super) fn run_once(config: &Config, id: NodeId) -> Result<(), Failure> {
    // A node that joined the cluster may have its address only in the map.
    let is_configured = config.cluster_node(id).is_some() || !config.node.address.is_empty();
    let map = RealFiles(config.data_dir(id)).read_map()?;
    let has_only_map = !is_configured && config.listen_address(id).is_none();
    let recorded = match &map {
        Some(map) if has_only_map => map.nodes.get(&id).map(|member| member.address.clone()),
        _ => None,
    };
    for address in config.addresses(id).chain(recorded) {
        check_exposure(&address, &config.security)?;
    }
    notify::working("reading its data");
    install_panic_hook();
    raise_open_file_limit();
    if config.mapreduce.enabled {
        return_freed_memory();
    }
    let outcome = System::new().block_on(async {
        // Installed first: without a handler, an early signal would kill the process.
        let mut stop = pin!(stop_signal()?);
        let starting = report_periodically(Duration::from_secs(30), || {
            tracing::warn!(
                "the node is still starting; reading a large log takes a while, but the disk may also be stuck"
            );
        });
        let start = async {
            let mut config = config.clone();
            avoid_loopback(&mut config, id, map.as_ref()).await;
            let secured = peer_transport(TcpTransport::shared(), &config)?;
            let processors = std::thread::available_parallelism().map_or(1, usize::from);
            let machine = OperatingSystem::new(TcpTransport::shared()).with_processors(processors);
            Node::start_in(&machine.secured(secured), &config, id).await
        };
        let mut node = tokio::select! {
            biased;
            () = &mut stop => return Ok(()),
            started = start => started?,
        };
        drop(starting);
        let dir = std::path::absolute(config.data_dir(id)).unwrap_or_else(|_| config.data_dir(id));
        let version = env!("CARGO_PKG_VERSION");
        tracing::info!(node = id.0, version, data_dir = %dir.display(), "node is up");
        let router = node.router();
        let ready = status::report(node.ready(), &router);
        let joining = async {
            if map.is_some() {
                return Ok(());
            }
            let transport = peer_transport(TcpTransport::shared(), config)?;
            let token = environment::token().map_err(|error| Failure::usage(error.to_string()))?;
            let options = ClientOptions { transport, token, ..ClientOptions::new([""; 0]) };
            join_if_added(config, &router, options).await
        };
        let (outcome, is_down) = tokio::select! {
            Err(failure) = joining => (Err(failure), timeout(STOP_TIMEOUT, node.stop_now()).await),
            never = ready => match never {},
            failure = node.failed() => match failure.code {
                // The rest of the cluster works, so the calls at this node can finish.
                REMOVED => (Err(failure), timeout(STOP_TIMEOUT, node.stop()).await),
                _ => (Err(failure), timeout(STOP_TIMEOUT, node.stop_now()).await),
            },
            () = &mut stop => (Ok(()), timeout(STOP_TIMEOUT, node.stop()).await),
        };
        if is_down.is_err() {
            tracing::warn!(
                "the node did not stop within {STOP_TIMEOUT:?}; exiting anyway, acknowledged writes are on disk"
            );
        }
        outcome
    });
    let open = || DataDir::open(&config.data_dir(id), &config.cluster.id, id);
    match &outcome {
        Err(failure) if failure.code == REMOVED && !DataDir::finish_deletion(&config.data_dir(id)) => {
            // If this fails, the next start deletes the rest.
            let retired = open().and_then(|dir| dir.retire(&config.mapreduce.dir));
            if !DataDir::finish_deletion(&config.data_dir(id)) {
                retired?;
            }
        }
        Err(failure) if failure.code == OUTDATED => open()?.mark_outdated(&failure.message)?,
        _ => {}
    }
    outcome
}

/// Calls `report` at regular intervals until the returned value is dropped. It runs on a separate thread, because
/// this one may be blocked.
fn report_periodically(every: Duration, report: impl Fn() + Send + 'static) -> Option<Sender<()>> {
    let (end, ended) = channel();
    let calls = move || {
        while ended.recv_timeout(every) == Err(RecvTimeoutError::Timeout) {
            report();
        }
    };
    // If no thread can be started, nothing is reported.
    std::thread::Builder::new().name("starting".to_owned()).spawn(calls).ok().map(|_| end)
}

/// Runs a step that precedes the start of a node, until SIGTERM or SIGINT. `done` says what the node has then done.
pub(crate) async fn unless_stopped<T>(
    done: &str,
    step: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::select! {
        biased;
        () = stop_signal()? => Err(Failure::new(INTERRUPTED, format!("the node was stopped before it had {done}"))),
        result = step => result,
    }
}

/// Starts to listen for SIGTERM and SIGINT. The returned future completes when one arrives.
pub(crate) fn stop_signal() -> Result<impl Future<Output = ()>, Failure> {
    let no_signals =
        |error: std::io::Error| Failure::internal(format!("cannot install signal handlers: {error}"));
    let mut terminate = signal(SignalKind::terminate()).map_err(no_signals)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(no_signals)?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        tracing::info!("stopping");
        notify::ending("");
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_start_is_reported_until_it_is_over() {
        let (report, reports) = channel();
        let starting = report_periodically(Duration::from_millis(1), move || {
            let _ = report.send(());
        });
        assert_eq!((reports.recv(), reports.recv()), (Ok(()), Ok(())));
        drop(starting);
        // The thread ends and closes this channel.
        reports.into_iter().for_each(drop);
    }
}
