//! reshard, read-only: copy a cluster into one with another number of shards, and stop its writes.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Instant;

use serde_json::json;

use super::backup::{contents, warn};
use super::cluster::{self, ClusterArgs, Target, each_endpoint, parse_endpoint};
use super::import::parse_port;
use super::output::{self, unwritable};
use super::progress::Progress;
use super::signals::Signals;
use super::text::{Keep, printable};
use crate::client::Client;
use crate::logic::access::Token;
use crate::logic::clerk_error::ClerkError;
use crate::maintenance::backup::reopen::Reopening;
use crate::maintenance::backup::reshard::{Copied, Reshard, Stage};
use crate::maintenance::backup::{BackupError, PortMove};
use crate::maintenance::load::temporary_file;
use crate::node::config::Config;
use crate::node::exit::{self, Failure};

/// The token for the new cluster, if it is not that for the old one.
const NEW_TOKEN_VARIABLE: &str = "QUORATE_NEW_TOKEN";

/// Copy the cluster into a new one with another number of shards.
///
/// First it names what cannot move, and then changes nothing. Otherwise it makes this cluster read-only, copies its
/// keys, leases and users, reads the keys back, and opens the new cluster. This cluster then serves no keys: restart
/// its clients with the new addresses. If the command is interrupted, run it again.
///
/// The new cluster must have no keys. QUORATE_NEW_TOKEN has the token of its administrator, unless that is the same.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate reshard --to new1:7101 --check
  quorate reshard --to new1:7101
  quorate reshard --config old.toml --to-config new.toml --port k8s --port-prefix /registry/")]
pub(super) struct Args {
    /// Addresses of one or more nodes of the new cluster
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', value_parser = parse_endpoint)]
    #[arg(required_unless_present = "to_config", conflicts_with = "to_config")]
    to: Vec<String>,
    /// Read the addresses of the new cluster from this configuration file
    #[arg(long, value_name = "FILE")]
    to_config: Option<PathBuf>,
    /// Like --certificates, for the new cluster [default: the same]
    #[arg(long, value_name = "PATH")]
    to_certificates: Option<PathBuf>,
    #[command(flatten)]
    port: PortArgs,
    /// Only name what cannot move, and change nothing
    #[arg(long)]
    check: bool,
    /// Go on although the keys of a lease would part, an etcd port would lose its keys, the cluster would be full, or
    /// it has further users, which keep their access
    #[arg(long)]
    force: bool,
    /// Directory for a temporary file with all keys [default: that of the system]
    #[arg(long, value_name = "DIR")]
    temp_dir: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

// Which keys belong to an etcd port that had no name. Not a doc comment, which would replace that of the command.
#[derive(Debug, clap::Args)]
pub(super) struct PortArgs {
    /// Name of the etcd port that will serve the keys, if they come from etcd or from a port without a name
    #[arg(long, value_name = "NAME", value_parser = parse_port)]
    pub(super) port: Option<String>,
    /// With --port: only the keys with this prefix belong to the port; can be repeated [default: all keys]
    #[arg(long, value_name = "PREFIX", requires = "port")]
    pub(super) port_prefix: Vec<String>,
}

impl PortArgs {
    pub(super) fn port_move(&self) -> Option<PortMove> {
        let name = self.port.clone().filter(|name| !name.is_empty())?;
        let prefixes =
            if self.port_prefix.is_empty() { vec![String::new()] } else { self.port_prefix.clone() };
        Some(PortMove { name, prefixes })
    }
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let old_target = self.cluster.target()?;
        let new_target = self.new_target(&old_target)?;
        let dir = self.temp_dir.clone().unwrap_or_else(std::env::temp_dir);
        let file = temporary_file(&dir, "reshard").map_err(|error| unwritable(&dir, &error))?;
        let bar = Progress::bar("resharding", 0);
        let stopped_at = Cell::new(None);
        let progress = |stage, keys: u64, all: u64| {
            let what = match stage {
                Stage::Checking => "checked",
                Stage::Reading => "read",
                Stage::Writing => "written",
            };
            if stage != Stage::Checking && stopped_at.get().is_none() {
                stopped_at.set(Some(Instant::now()));
            }
            bar.set_of(keys, all, format!("{keys} keys {what}"));
        };
        let Copied { summary, was_complete } = self.cluster.run_at(&old_target, async |old| {
            let new = new_target
                .before_users(self.cluster.timeout)
                .await?
                .client(self.cluster.timeout, false)
                .await?;
            let port_move = self.port.port_move();
            let reshard =
                Reshard { old, new: &new, port_move, accepts_losses: self.force, file, progress: &progress };
            let work = async { Ok(if self.check { reshard.check().await? } else { reshard.run().await? }) };
            let done = Signals::listen()?.interruptible(work, || "interrupted").await;
            cluster::close(new).await;
            let mut failure = match done {
                Ok(copied) => return Ok(copied),
                Err(failure) => failure,
            };
            // Whatever has become of the last request, the remedy is to repeat the command.
            if failure.code == exit::MAYBE {
                failure.code = exit::UNAVAILABLE;
            }
            if !self.check {
                failure.message += &state_of_old(old).await;
            }
            Err(failure)
        })?;
        drop(bar);
        warn(&summary);
        let seconds = stopped_at.get().map(|at| at.elapsed().as_secs_f64());
        let text = match seconds {
            _ if was_complete => format!(
                "the new cluster already has the copy of {}; nothing was copied again",
                contents(&summary)
            ),
            None => format!("{} can move; nothing was changed", contents(&summary)),
            Some(seconds) => format!(
                "copied and verified {} in {seconds:.1} s. The old cluster is replaced; restart its clients with the \
                 addresses of the new one",
                contents(&summary)
            ),
        };
        let value = json!({
            "keys": summary.keys, "users": summary.users, "warnings": summary.warnings, "done": !self.check,
            "copy_seconds": seconds, "was_complete": was_complete,
        });
        output::print(self.cluster.json, text, &value)
    }

    fn new_target(&self, old: &Target) -> Result<Target, Failure> {
        let mut target = match &self.to_config {
            Some(path) => Target::of(&Config::load(path)?),
            None => Target {
                endpoints: each_endpoint(
                    &self.to,
                    old.certificates.is_some() || self.to_certificates.is_some(),
                )?,
                certificates: old.certificates.clone(),
                ..Target::default()
            },
        };
        if self.to_certificates.is_some() {
            target.certificates.clone_from(&self.to_certificates);
        }
        Ok(Target { token: new_token(old), ..target })
    }
}

fn new_token(old: &Target) -> Token {
    std::env::var(NEW_TOKEN_VARIABLE).map_or_else(|_| old.token.clone(), |token| Token::from(token.trim()))
}

/// Returns what a failed copy means for the clients of the old cluster, and how to end that.
async fn state_of_old(old: &Client) -> String {
    let state = match old.load_statuses().await {
        Ok(statuses) if statuses.iter().any(|it| it.successor.is_some()) => {
            "is read-only, and serves no keys"
        }
        Ok(statuses) if statuses.iter().any(|it| it.read_only) => "is read-only",
        Ok(_) | Err(ClerkError::PermissionDenied(_) | ClerkError::Invalid(_)) => return String::new(),
        Err(_) => "may be read-only",
    };
    format!(
        "\nThe old cluster {state}. If the copy is unfinished, run `quorate reshard` again. To cancel it, \
         reopen the old cluster with `quorate read-only off`, if no client has used the new one"
    )
}

/// Stop or resume all changes of keys and leases.
///
/// While the cluster is read-only, nothing expires, and writes and renewals wait until their timeout. So the holder of
/// a lock loses it after its time to live, and no other client gets it. Reads, backups and changes of users and nodes
/// go on. The switch survives restarts.
///
/// If `quorate reshard` has replaced the cluster, `off` first empties and closes the new cluster, and fails if clients
/// have used it. QUORATE_NEW_TOKEN has the token of its administrator, unless that is the same.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate read-only on
  quorate read-only          show the switch
  quorate read-only off")]
pub(super) struct ReadOnlyArgs {
    /// The new state [default: only show it]
    #[arg(value_parser = ["on", "off"])]
    state: Option<String>,
    /// With `off`: like --certificates, for the cluster that has replaced this one [default: the same]
    #[arg(long, value_name = "PATH")]
    to_certificates: Option<PathBuf>,
    /// With `off`: reopen a replaced cluster although the new one was used, or does not answer. Writes to the new
    /// cluster are missing here, and while it runs, each lock can have two holders
    #[arg(long)]
    allow_split_brain: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl ReadOnlyArgs {
    pub(super) fn run(self) -> Result<u8, Failure> {
        if self.allow_split_brain && self.state.as_deref() != Some("off") {
            return Err(Failure::usage("--allow-split-brain is only for `quorate read-only off`"));
        }
        let target = self.cluster.target()?;
        let (statuses, closed) = self.cluster.run_at(&target, async |client| {
            let closed = match self.state.as_deref() {
                Some("on") => client.set_read_only(true).await.map(|()| None).map_err(unswitched)?,
                Some(_) => self.reopen(client, &target).await?,
                None => None,
            };
            Ok((client.load_statuses().await?, closed))
        })?;
        let shards = statuses.len();
        let read_only = statuses.iter().filter(|status| status.read_only).count();
        let replaced_by =
            statuses.iter().find_map(|status| status.successor.as_ref()).map(|it| &it.addresses);
        let list = |addresses: &[String]| printable(&addresses.join(","), Keep::Lines).to_string();
        let text = match (replaced_by, &closed, read_only) {
            (Some(addresses), ..) => {
                format!("the cluster is read-only, and the cluster at {} has replaced it", list(addresses))
            }
            (None, Some(addresses), 0) => {
                format!("the cluster accepts writes; its copy at {} was emptied and closed", list(addresses))
            }
            (None, None, 0) => "the cluster accepts writes".to_owned(),
            _ if read_only == shards => "the cluster is read-only".to_owned(),
            _ => format!("{read_only} of {shards} shards are read-only; run `quorate read-only on` or `off`"),
        };
        let value = json!({
            "read_only": read_only == shards, "read_only_shards": read_only, "shards": shards,
            "replaced_by": replaced_by,
        });
        output::print(self.cluster.json, text, &value)
    }

    /// Makes the cluster writable. Returns the addresses of its copy, if that was closed.
    async fn reopen(&self, old: &Client, target: &Target) -> Result<Option<Vec<String>>, Failure> {
        let reopening = Reopening::begin(old).await.map_err(unswitched)?;
        let Some(successor) = reopening.successor().filter(|_| !self.allow_split_brain) else {
            return reopening.regardless().await.map(|()| None).map_err(unswitched);
        };
        let addresses = successor.addresses.clone();
        let new_target = Target {
            endpoints: addresses.clone(),
            certificates: self.to_certificates.clone().or(target.certificates.clone()),
            token: new_token(target),
            ..Target::default()
        };
        let new =
            new_target.before_users(self.cluster.timeout).await?.client(self.cluster.timeout, false).await?;
        let reopened = reopening.instead_of(&new).await;
        cluster::close(new).await;
        let Err(error) = reopened else { return Ok(Some(addresses)) };
        let (code, remedy) = match error {
            BackupError::Refused(_) => (exit::REFUSED, "Point the clients to the new cluster"),
            BackupError::Cluster(ClerkError::PermissionDenied(_)) => {
                (exit::REFUSED, "Set QUORATE_NEW_TOKEN or pass --to-certificates, and repeat the command")
            }
            _ => (exit::UNAVAILABLE, "Repeat the command while both clusters are running"),
        };
        Err(Failure::new(
            code,
            format!(
                "this cluster was replaced by the cluster at {}, and was not reopened: {error}. {remedy}. If you have \
                 stopped the new cluster for good, and can do without its writes, pass --allow-split-brain",
                addresses.join(",")
            ),
        ))
    }
}

/// Returns the failure of a switch.
fn unswitched(error: ClerkError) -> Failure {
    let failure = Failure::from(error.clone());
    if failure.code == exit::REFUSED {
        return failure;
    }
    Failure::unavailable(format!("{error}; some shards may have switched, so repeat the command"))
}
