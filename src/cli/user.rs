//! user: manages the users of a cluster with certificates, and their permissions.

use std::collections::BTreeMap;

use serde_json::json;

use super::cluster::ClusterArgs;
use super::output::print;
use super::text::aligned;
use crate::logic::access::{Access, Token, User};
use crate::logic::cluster::ClusterChange;
use crate::net::tls::random_secret;
use crate::node::exit::{self, Failure};

/// Manage users and their permissions.
///
/// Clients pass the token of a user in the environment variable QUORATE_TOKEN. Only clusters with certificates check
/// it.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Add a user and print its token, which is shown only once.
    #[command(after_help = "Examples:
  quorate user add backend --write app/ --read config/   write keys under app/, read keys under config/
  quorate user add reports --read '' --jobs              read all keys, run jobs
  quorate user add alice --admin                         do everything
  quorate user add prometheus                            see the status and the metrics, as all users

To change the token of a user, add a second user, switch the clients to it, and remove the first.")]
    Add {
        /// Name of the user
        name: String,
        /// Allow reading keys with this prefix; can be repeated
        #[arg(long, value_name = "PREFIX")]
        read: Vec<String>,
        /// Allow reading and writing keys with this prefix; can be repeated
        #[arg(long, value_name = "PREFIX")]
        write: Vec<String>,
        /// Allow running jobs, which can execute any command on the nodes that run tasks
        #[arg(long)]
        jobs: bool,
        /// Allow everything, including changes to the cluster and its users
        #[arg(long)]
        admin: bool,
    },
    /// List the users and their permissions.
    #[command(after_help = "Examples:
  quorate user list")]
    List,
    /// Remove a user and close its connections.
    #[command(after_help = "Examples:
  quorate user remove backend")]
    Remove {
        /// Name of the user
        name: String,
    },
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let json = self.cluster.json;
        match self.action {
            Action::Add { name, read, write, jobs, admin } => {
                let (read, write) = (read.into_iter().collect(), write.into_iter().collect());
                let access = Access { read, write, jobs, admin, ..Access::default() };
                let token = Token::new(random_secret());
                let user = User { token: token.digest(), access };
                let change = ClusterChange::AddUser { name: name.clone(), user };
                self.cluster.run(async |client| Ok(client.change_cluster(change).await?))?;
                print(json, token.expose(), &json!({"user": name, "token": token.expose()}))
            }
            Action::Remove { name } => {
                self.cluster.run(async |client| {
                    // Removing an unknown user is not an error for the cluster, because requests can be repeated.
                    if !client.cluster_at(u64::MAX).await?.users.contains_key(&name) {
                        let text = format!("no such user: {name}; `quorate user list` shows all");
                        return Err(Failure::new(exit::REFUSED, text));
                    }
                    Ok(client.change_cluster(ClusterChange::RemoveUser { name: name.clone() }).await?)
                })?;
                print(json, format_args!("removed user {name}"), &json!({"removed": name}))
            }
            Action::List => {
                let users = self.cluster.run(async |client| Ok(client.cluster().await?.users))?;
                let mut rows = vec![["USER", "PERMISSIONS"].map(str::to_owned)];
                rows.extend(users.iter().map(|(name, user)| [name.clone(), permissions_text(&user.access)]));
                let access: BTreeMap<_, _> = users.iter().map(|(name, user)| (name, &user.access)).collect();
                print(json, aligned(&rows), &json!(access))
            }
        }
    }
}

fn permissions_text(access: &Access) -> String {
    if access.admin {
        return "everything".to_owned();
    }
    if *access == Access::default() {
        return "see the status".to_owned();
    }
    let keys = |verb: &'static str, prefix: &String| match prefix.as_str() {
        "" => format!("{verb} all keys"),
        prefix => format!("{verb} {prefix}*"),
    };
    let write = access.write.iter().map(|prefix| keys("write", prefix));
    let read = access.read.iter().map(|prefix| keys("read", prefix));
    let jobs = access.jobs.then(|| "run jobs".to_owned());
    write.chain(read).chain(jobs).collect::<Vec<_>>().join(", ")
}
