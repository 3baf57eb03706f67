//! user: manages the users of a cluster, their permissions, and whether clients must log in.

mod apply;
mod plan;
mod rotate;
mod token_file;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;

use self::token_file::{TokenFile, named_file, print_token};
use super::cluster::ClusterArgs;
use super::output::{print, warn};
use super::role::shown;
use super::text::{aligned, counted};
use super::{lease, password, times};
use crate::client::Client;
use crate::logic::access::{Access, AccountChange, EarlierToken, ROOT, Roster, Secret, Token, User};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::ClusterChange;
use crate::logic::etcd::accounts::DEFAULT_COST;
use crate::messages::client::Consistency;
use crate::net::server::passwords::rehash;
use crate::net::tls::random_secret;
use crate::node::exit::{self, Failure};

/// How long the removal of a user waits for the list of leases.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// Manage users and their permissions.
///
/// Clients pass the token of a user in the environment variable QUORATE_TOKEN, or its name and password in QUORATE_USER
/// and QUORATE_PASSWORD. The client then has only the permissions of that user.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Add a user and print its token, which is shown only once, or add one with a password.
    #[command(after_help = "Examples:
  quorate user add backend --write app/ --read config/   write keys under app/, read keys under config/
  quorate user add reports --read '' --jobs              read all keys, run jobs
  quorate user add alice --admin                         do everything
  quorate user add app --write app/ --output app-token   save the token in a private file
  quorate user add prometheus                            see the status and the metrics, as all users
  quorate user add ops@example.org --password            ask for a password; roles give permissions

`quorate user rotate` replaces the token of a user.")]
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
        /// Give it no token, but the password on the first line of standard input
        #[arg(long, conflicts_with_all = ["read", "write", "jobs"])]
        password: bool,
        /// Give it neither a token nor a password; it logs in at the etcd port with a certificate
        #[arg(long, conflicts_with_all = ["read", "write", "jobs", "password"])]
        no_password: bool,
        /// Save the token in this new file, which only you can read, instead of printing it
        #[arg(long, value_name = "FILE", conflicts_with_all = ["password", "no_password"])]
        output: Option<PathBuf>,
    },
    Rotate(rotate::Args),
    /// Replace the password or the token of a user with the password on standard input.
    #[command(after_help = "Examples:
  quorate user passwd ops@example.org")]
    Passwd {
        /// Name of the user
        name: String,
    },
    /// Give a user a role. The role `root` makes it an administrator.
    #[command(after_help = "Examples:
  quorate user grant ops@example.org backend")]
    Grant {
        /// Name of the user
        name: String,
        /// Name of the role
        role: String,
    },
    /// Take a role from a user.
    #[command(after_help = "Examples:
  quorate user revoke ops@example.org backend")]
    Revoke {
        /// Name of the user
        name: String,
        /// Name of the role
        role: String,
    },
    /// Show or set whether every client must be a user, as `etcdctl auth enable` does.
    #[command(after_help = "Examples:
  quorate user add root --admin --password   logins need this user
  quorate user logins on")]
    Logins {
        /// The new state
        #[arg(value_parser = ["on", "off"])]
        state: Option<String>,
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
    #[command(hide = true)]
    Apply(apply::Args),
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let json = self.cluster.json;
        match self.action {
            Action::Add { name, admin, password, no_password, .. } if password || no_password => {
                let password = password.then(password::read_new).transpose()?;
                let password = password.map(|password| rehash(&password, DEFAULT_COST, None));
                let add = AccountChange::AddUser { user: name.clone(), password };
                let grant =
                    admin.then(|| AccountChange::GrantRole { user: name.clone(), role: ROOT.to_owned() });
                self.cluster.run(async |client| {
                    for change in [add].into_iter().chain(grant) {
                        client.change_accounts(change).await?;
                    }
                    Ok(())
                })?;
                print(json, format_args!("added user {}", shown(&name)), &json!({"user": name}))
            }
            Action::Passwd { name } => {
                let password = password::read_new()?;
                self.cluster.run(async |client| set_password(client, &name, &password).await)?;
                print_changed(json, &name)
            }
            Action::Grant { name, role } => {
                change_user(&self.cluster, &name, AccountChange::GrantRole { user: name.clone(), role })
            }
            Action::Revoke { name, role } => {
                change_user(&self.cluster, &name, AccountChange::RevokeRole { user: name.clone(), role })
            }
            Action::Logins { state } => {
                let wanted = state.map(|state| state == "on");
                let is_on = self.cluster.run(async |client| {
                    let before = client.roster(false).await?.accounts.is_enabled;
                    match wanted {
                        Some(true) => client.change_accounts(AccountChange::Enable).await?,
                        Some(false) => client.change_accounts(AccountChange::Disable).await?,
                        None => {}
                    }
                    Ok(wanted.unwrap_or(before))
                })?;
                print(json, if is_on { "logins are on" } else { "logins are off" }, &json!({"logins": is_on}))
            }
            Action::Add { name, read, write, jobs, admin, output, .. } => {
                let output = named_file(output);
                let read = read.into_iter().collect();
                let write = write.into_iter().collect();
                let access = Access { read, write, jobs, admin, ..Access::default() };
                let token = Token::new(random_secret());
                let user = User { token: token.digest(), access };
                let change = ClusterChange::AddUser { name: name.clone(), user };
                let file = output.as_deref().map(|path| TokenFile::stage_first(path, &token)).transpose()?;
                self.cluster.run(async |client| Ok(client.change_cluster(change).await?))?;
                file.map(TokenFile::publish).transpose().map_err(|Failure { message, .. }| {
                    let remedy = "the user was added, and `quorate user rotate` gives it another token";
                    Failure::new(exit::MAYBE, format!("{message}; {remedy}"))
                })?;
                print_token(json, &token, output.as_deref(), json!({"user": name}))
            }
            Action::Remove { name } => {
                self.cluster.run(async |client| {
                    // Removing an unknown user is not an error for the cluster, because requests can be repeated.
                    let map = client.cluster_at(u64::MAX).await?;
                    if !map.users.contains_key(&name) {
 let text = format!("no such user: {}; `quorate user list` shows all", shown(&name));
 return Err(Failure::new(exit::REFUSED, text));
 }
 // List the leases first, because the user may be removing itself. The deadline keeps the removal
                    // from depending on the data shards.
                    let leases = client.with_deadline(LIST_TIMEOUT).leases().await;
                    // Only the answer to this kind of change can name the shards that have not confirmed it.
                    client.change_accounts(AccountChange::RemoveUser { user: name.clone() }).await?;
                    if let Err(error @ (ClerkError::Timeout { .. } | ClerkError::Unavailable(_))) = &leases {
                        warn(format!(
                            "the user may have left leases, which could not be listed ({error}); see `quorate lease \
                             list --owner NAME`"
                        ));
                    }
                    let left = leases.iter().flatten().filter(|lease| lease::belongs_to(lease, &name));
                    if let count @ 1.. = left.count() {
                        warn(format!(
                            "the user has left {}, which stay until they expire; `quorate lease revoke --owner NAME` \
                             ends them now, which also deletes their keys and releases their locks",
                            counted(count as u64, "lease")
                        ));
                    }
                    Ok(())
                })?;
                print(json, format_args!("removed user {}", shown(&name)), &json!({"removed": name}))
            }
            Action::Rotate(args) => args.run(&self.cluster),
            Action::Apply(args) => args.run(&self.cluster),
            Action::List => list(json, &self.cluster.run(async |client| Ok(visible_users(client).await?))?),
        }
    }
}

fn change_user(cluster: &ClusterArgs, name: &str, change: AccountChange) -> Result<u8, Failure> {
    cluster.run(async |client| Ok(client.change_accounts(change).await?))?;
    print_changed(cluster.json, name)
}

fn print_changed(json: bool, name: &str) -> Result<u8, Failure> {
    print(json, format_args!("changed user {}", shown(name)), &json!({"changed": name}))
}

async fn set_password(client: &Client, name: &str, password: &str) -> Result<(), Failure> {
    let accounts = client.roster(true).await?.accounts;
    // The cluster accepts the change without an effect, as etcd does.
    if *accounts.secret_of(name) == Secret::NoPassword {
        let text = "the user was added without a password; remove it, and add it with --password";
        return Err(Failure::new(exit::REFUSED, text));
    }
    let password = rehash(password, DEFAULT_COST, accounts.password_of(name).cloned());
    Ok(client.change_accounts(AccountChange::SetPassword { user: name.to_owned(), password }).await?)
}

/// Returns the users, as any one node knows them. Only an administrator sees roles and earlier tokens.
async fn visible_users(client: &Client) -> Result<Roster, ClerkError> {
    let map = client.await_cluster().await?;
    match client.with_consistency(Consistency::Stale).roster(false).await {
        Err(ClerkError::PermissionDenied(_)) => Ok(Roster { users: map.users, ..Roster::default() }),
        roster => roster,
    }
}

fn has_ranges(access: &Access) -> bool {
    !access.readable.is_empty() || !access.writable.is_empty()
}

fn list(json: bool, Roster { users, accounts }: &Roster) -> Result<u8, Failure> {
    let mut rows = vec![["USER", "PERMISSIONS"].map(str::to_owned)];
    let mut values = BTreeMap::new();
    for (name, User { access, .. }) in users {
        let roles = accounts.users.get(name).map(|account| account.roles.clone()).unwrap_or_default();
        let earlier = accounts.rotations.get(name).map_or(&[][..], |rotation| &rotation.earlier);
        let remarks: String = earlier.iter().map(earlier_token_text).collect();
        rows.push([shown(name), permissions_text(access, &roles) + &remarks]);
        let mut value = json!(access);
        if !earlier.is_empty() {
            value["earlier_tokens"] =
                earlier.iter().map(|it| json!({"until_unix_ms": it.until_ms})).collect();
        }
        if !roles.is_empty() {
            value["roles"] = json!(roles);
        }
        values.insert(name, value);
    }
    print(json, aligned(&rows), &json!(values))
}

fn earlier_token_text(token: &EarlierToken) -> String {
    match token.until_ms {
        Some(until_ms) => format!("; an earlier token is valid until {}", times::text(until_ms)),
        None => "; an earlier token is valid without an end: repeat `quorate user rotate`".to_owned(),
    }
}

fn permissions_text(access: &Access, roles: &BTreeSet<String>) -> String {
    if access.admin {
        return "everything".to_owned();
    }
    let keys = |verb: &'static str, prefix: &String| match prefix.as_str() {
        "" => format!("{verb} all keys"),
        prefix => format!("{verb} {}*", shown(prefix)),
    };
    let write = access.write.iter().map(|prefix| keys("write", prefix));
    let read = access.read.iter().map(|prefix| keys("read", prefix));
    let jobs = access.jobs.then(|| "run jobs".to_owned());
    let unnamed = (roles.is_empty() && has_ranges(access)).then(|| "those of its roles".to_owned());
    let roles = roles.iter().map(|role| format!("role {}", shown(role)));
    let all: Vec<String> = write.chain(read).chain(jobs).chain(roles).chain(unnamed).collect();
    if all.is_empty() { "see the status".to_owned() } else { all.join(", ") }
}
