//! The connection to the cluster: how commands find it and call it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;

use super::settle;
use super::text::{option, parse_duration};
use crate::actors::cluster::controller::FIRST_USER;
use crate::client::environment::{self, ENDPOINTS_VARIABLE};
use crate::client::{Client, ClientOptions};
use crate::logic::access::Token;
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::ClusterMap;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::op::Range;
use crate::logic::notation;
use crate::messages::admin::NodeStatus;
use crate::net::transport::{TcpTransport, Transport};
use crate::node::config::Config;
use crate::node::exit::Failure;
use crate::node::monitoring::cluster_status::{NodeResponse, ask_statuses};
use crate::node::security;

/// The time limit for closing a session.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);

/// The variable with which `quorate up` gives its archive follower the rights of a node. The value is the ID of a data
/// directory.
pub(super) const NODE_STORE_VARIABLE: &str = "QUORATE_INTERNAL_STORE";

// How to reach the cluster. Not a doc comment, which would replace the description of commands that flatten this.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Cluster")]
pub(super) struct ClusterArgs {
    /// Addresses of one or more nodes of the cluster [env: QUORATE_ENDPOINTS]
    #[arg(
        long,
        global = true,
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        value_parser = parse_endpoint,
        conflicts_with = "config"
    )]
    endpoints: Vec<String>,
    /// Read the addresses of the nodes from this configuration file
    #[arg(long, global = true, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Certificate of the cluster's authority, ca.crt [env: QUORATE_CERTIFICATES]
    ///
    /// Requires the token of a user in QUORATE_TOKEN. The directory with the certificates of a node can be used
    /// instead, and gives full access without a token.
    #[arg(long, global = true, value_name = "PATH")]
    certificates: Option<PathBuf>,
    /// Fail if a request takes longer than this (250ms, 30s, 5m)
    #[arg(long, global = true, value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    pub(super) timeout: Duration,
    /// Send requests to this shard [default: the shard of the key]
    #[arg(long, global = true, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) shard: Option<u32>,
    /// Write without a session: saves a round trip, but a lost answer leaves the result unknown
    #[arg(long, global = true)]
    pub(super) stateless: bool,
    /// Print results and errors as JSON
    #[arg(long, global = true)]
    pub(super) json: bool,
}

/// Parses a node ID such as `2` or `n2`.
pub(super) fn parse_node(text: &str) -> Result<NodeId, Failure> {
    match text.trim_prefix('n').parse() {
        Ok(id) if id > 0 => Ok(NodeId(id)),
        _ => {
            Err(Failure::usage(format!("{text:?} is not a valid node ID; write its number, such as 2 or n2")))
        }
    }
}

/// Checks what is between two commas in a list of addresses: any number of them, which spaces separate.
pub(super) fn parse_endpoint(text: &str) -> Result<String, Failure> {
    text.split_whitespace()
        .try_for_each(|part| notation::parse_endpoint(part).map(drop))
        .map_err(Failure::usage)?;
    Ok(text.to_owned())
}

/// Returns the addresses in the results of [`parse_endpoint`].
pub(super) fn each_endpoint(parsed: &[String], has_tls: bool) -> Result<Vec<String>, Failure> {
    environment::endpoints(Some(&parsed.join(",")), has_tls).map_err(Failure::usage)
}

/// The address of a cluster, and the credentials for it.
#[derive(Clone, Debug, Default)]
pub(super) struct Target {
    /// The addresses to connect to.
    pub(super) endpoints: Vec<String>,
    /// The name of the cluster. Empty unless it comes from a configuration.
    pub(super) cluster: String,
    /// The nodes of the configuration, if there is one.
    pub(super) nodes: Vec<(NodeId, String)>,
    /// The certificate of the authority, or the directory with those of a node. `None`: connect without TLS.
    pub(super) certificates: Option<PathBuf>,
    /// The token of the user, or an empty one.
    pub(super) token: Token,
}

impl Target {
    pub(super) fn of(config: &Config) -> Self {
        let nodes = config.cluster.nodes.iter().map(|node| (node.id, node.address.clone()));
        let certificates = Some(&config.security.certificates).filter(|path| !path.as_os_str().is_empty());
        Self {
            endpoints: config.cluster.nodes.iter().map(|node| node.address.clone()).collect(),
            cluster: config.cluster.id.clone(),
            nodes: nodes.collect(),
            certificates: certificates.cloned(),
            token: Token::default(),
        }
    }

    /// Returns the transport for connections to the cluster: TCP, with TLS if there are certificates.
    pub(super) fn transport(&self) -> Result<Arc<dyn Transport>, Failure> {
        match &self.certificates {
            Some(certificates) => security::client_transport(TcpTransport::shared(), certificates),
            None => Ok(TcpTransport::shared()),
        }
    }

    /// Creates a client on this thread. It connects when the first request is sent.
    pub(super) async fn client(&self, timeout: Duration, stateless: bool) -> Result<Client, Failure> {
        let options = ClientOptions {
            cluster: self.cluster.clone(),
            deadline: Some(timeout),
            stateless,
            transport: self.transport()?,
            token: self.token.clone(),
            ..ClientOptions::new(self.endpoints.clone())
        };
        Ok(Client::local(options).await?)
    }

    /// Returns the target without its token, if the cluster refuses that because it has no users of its own yet. A
    /// restore or a reshard is about to add them, so the operator still has the token of the old cluster.
    pub(super) async fn before_users(&self, timeout: Duration) -> Result<Target, Failure> {
        let map_for = async |target: &Target| {
            Ok::<_, Failure>(target.client(timeout, true).await?.await_cluster().await)
        };
        if self.token.is_empty() || !matches!(map_for(self).await?, Err(ClerkError::PermissionDenied(_))) {
            return Ok(self.clone());
        }
        let without = Target { token: Token::default(), ..self.clone() };
        let is_new =
            map_for(&without).await?.is_ok_and(|map| map.users.keys().all(|name| name == FIRST_USER));
        Ok(if is_new { without } else { self.clone() })
    }
}

impl ClusterArgs {
    /// Returns the addresses of the cluster, and the certificates and the token for it.
    pub(super) fn target(&self) -> Result<Target, Failure> {
        let mut target = self.locate(std::env::var(ENDPOINTS_VARIABLE).ok())?;
        let named = self.certificates.clone().or(target.certificates);
        target.certificates = named.or_else(environment::certificates);
        target.token = environment::token().map_err(|error| Failure::usage(error.to_string()))?;
        if let Some(store) = std::env::var(NODE_STORE_VARIABLE).ok().and_then(|store| store.parse().ok()) {
            target.token = target.token.within_node(store);
        }
        Ok(target)
    }

    /// Finds the cluster through `--endpoints`, `--config` or the environment, in this order, or on this machine.
    fn locate(&self, environment: Option<String>) -> Result<Target, Failure> {
        if let Some(path) = &self.config {
            return Ok(Target::of(&Config::load(path)?));
        }
        let given = (!self.endpoints.is_empty()).then(|| self.endpoints.join(","));
        let list = given.or(environment.filter(|list| !list.is_empty()));
        let has_tls = self.certificates.is_some() || environment::certificates().is_some();
        let endpoints = environment::endpoints(list.as_deref(), has_tls).map_err(Failure::usage)?;
        // The local cluster may have another name, so none is expected.
        Ok(Target { endpoints, ..Target::default() })
    }

    /// Returns the options with which another command reaches the same keys.
    pub(super) fn words(&self) -> Vec<String> {
        let path = |path: &PathBuf| path.display().to_string();
        let options = [
            ("endpoints", each_endpoint(&self.endpoints, true).ok().map(|all| all.join(","))),
            ("config", self.config.as_ref().map(path)),
            ("certificates", self.certificates.as_ref().map(path)),
            ("shard", self.shard.map(|shard| shard.to_string())),
        ];
        options.into_iter().filter_map(|(name, value)| Some(option(name, &value?))).collect()
    }

    /// Connects to the cluster, runs `work` and closes the session.
    pub(super) fn run<T>(&self, work: impl AsyncFnOnce(&Client) -> Result<T, Failure>) -> Result<T, Failure> {
        self.run_at(&self.target()?, work)
    }

    /// Like [`run`](Self::run), for a command that fills a new cluster; see [`Target::before_users`].
    pub(super) fn fill<T>(
        &self,
        work: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let target = actix::System::new().block_on(self.target()?.before_users(self.timeout))?;
        self.run_at(&target, work)
    }

    /// Like [`run`](Self::run), for commands that need the [`target`](Self::target), too.
    pub(super) fn run_at<T>(
        &self,
        target: &Target,
        work: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut result = None;
        let slot = &mut result;
        let work = async move |client: Client| {
            *slot = Some(work(&client).await?);
            Ok(())
        };
        self.run_boxed(target, Box::new(|client| Box::pin(work(client))))?;
        Ok(result.expect("the work has succeeded"))
    }

    /// The part of [`run_at`](Self::run_at) that would otherwise be compiled again for each of forty commands.
    fn run_boxed<'a>(
        &self,
        target: &Target,
        work: Box<dyn FnOnce(Client) -> LocalBoxFuture<'a, Result<(), Failure>> + 'a>,
    ) -> Result<(), Failure> {
        // A single thread runs the command, the client and its connections, which saves switches between threads.
        actix::System::new().block_on(async {
            let mut client = target.client(self.timeout, self.stateless).await?.keeping_receipts();
            if let Some(shard) = self.shard {
                client = client.with_shard(ShardId(shard));
            }
            let mut result = work(client.clone()).await;
            if let Err(failure) = &mut result {
                settle::name_receipts(&client, failure);
            }
            close(client).await;
            result
        })
    }

    /// Asks all nodes of the map for their status. Nodes that hang delay the result by at most a second.
    pub(super) async fn statuses(&self, client: &Client, map: &ClusterMap) -> Vec<NodeResponse<NodeStatus>> {
        let client = client.with_deadline(self.timeout.min(Duration::from_secs(1))).failing_fast();
        ask_statuses(&client, map).await
    }
}

/// Closes the session, if there is one. A failure is ignored, because an unused session expires.
pub(super) async fn close(client: Client) {
    let _ = client.with_deadline(CLOSE_TIMEOUT).close().await;
}

/// Waits until a shard answers a linearizable read in a range, which proves that it has a leader and a majority.
///
/// # Errors
/// The shard did not answer within the timeout.
pub(super) async fn probe(client: &Client, shard: ShardId, range: Range) -> Result<(), Failure> {
    // A read of a single key would go to the shard of that key.
    let any = Range { max_keys: 1, keys_only: true, ..range };
    client.with_shard(shard).range(any).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(endpoints: &[&str]) -> ClusterArgs {
        ClusterArgs {
            endpoints: endpoints.iter().map(ToString::to_string).collect(),
            config: None,
            certificates: None,
            timeout: Duration::from_secs(5),
            shard: None,
            stateless: false,
            json: false,
        }
    }

    #[test]
    fn endpoints_come_from_the_command_line_then_the_environment_then_the_default() {
        let environment = || Some("b:2, c:3".to_string());
        let target = args(&["a:1"]).locate(environment()).expect("good");
        assert_eq!(target.endpoints, ["a:1"]);
        let target = args(&[]).locate(environment()).expect("good");
        assert_eq!(target.endpoints, ["b:2", "c:3"]);
        assert_eq!(target.cluster, "");
        let spaced = parse_endpoint(" a:1  http://b:2\n").expect("good");
        assert_eq!(args(&[&spaced, "c:3"]).locate(None).expect("good").endpoints, ["a:1", "b:2", "c:3"]);
        assert_eq!(args(&[]).locate(Some("b:2 c:3".into())).expect("good").endpoints, ["b:2", "c:3"]);
        let target = args(&[]).locate(Some(String::new())).expect("good");
        assert_eq!(target.endpoints, ["127.0.0.1:7101", "127.0.0.1:7102", "127.0.0.1:7103"]);
        assert_eq!(target.endpoints, Target::of(&Config::local()).endpoints);
        for bad in ["a", "a:", "a:0", ":1", ","] {
            assert!(args(&[]).locate(Some(bad.to_owned())).is_err(), "{bad}");
        }
    }

    #[test]
    fn node_ids_start_at_one() {
        assert_eq!(parse_node("2"), Ok(NodeId(2)));
        assert_eq!(parse_node("n2"), Ok(NodeId(2)));
        for bad in ["", "n", "0", "-1", "nn1", "one"] {
            assert!(parse_node(bad).is_err(), "{bad}");
        }
    }
}
