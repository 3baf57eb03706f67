//! Adds the users and roles of a backup or an import to a cluster, which may have users of its own.

use std::collections::BTreeSet;

use crate::actors::cluster::controller::FIRST_USER;
use crate::client::Client;
use crate::logic::access::{AccountChange, AccountError, Accounts, Roster, Secret, User, Users};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::ClusterChange;
use crate::maintenance::load::Summary;
use crate::maintenance::plan::Findings;

/// Finds what [`restore`] would leave out, or fail at. After `had_other_load`, the users and roles of the cluster may
/// be those of that load, whose permissions no longer fit the keys.
pub(in crate::maintenance) async fn assess(
    client: &Client,
    saved: &Users,
    roster: &Roster,
    had_other_load: bool,
    findings: &mut Findings,
) -> Result<(), ClerkError> {
    let has_accounts = !(roster.accounts.users.is_empty() && roster.accounts.roles.is_empty());
    let mut existing = Roster::default();
    if has_accounts {
        existing = client.roster(true).await?;
    } else if !saved.is_empty() || had_other_load {
        existing.users = client.cluster_at(u64::MAX).await?.users;
    }
    let Comparison { mut left_out, different, others, error } = compare(existing, saved, roster);
    findings.obstacles.extend(error.map(|error| format!("the users and roles cannot be added: {error}")));
    if !had_other_load {
        findings.warnings.append(&mut left_out);
        return Ok(());
    }
    if let Some(first) = different.first().or(left_out.first()) {
        findings.obstacles.push(format!(
            "an unfinished restore or reshard may have left users and roles with other permissions ({first}); remove \
             them, or create the cluster again"
        ));
    }
    if !others.is_empty() {
        findings.losses.push(format!(
            "an unfinished restore or reshard may have left these users, which the source does not have: {}; remove \
             them with `quorate user remove`",
            others.join(", ")
        ));
    }
    Ok(())
}

/// How the users and roles of a cluster differ from saved ones.
#[derive(Default)]
struct Comparison {
    /// The warnings for what would not be added.
    left_out: Vec<String>,
    /// The saved users that the cluster has with other permissions.
    different: Vec<String>,
    /// The names of the users that only the cluster has, apart from the one that it has created itself.
    others: Vec<String>,
    error: Option<AccountError>,
}

fn compare(existing: Roster, saved: &Users, roster: &Roster) -> Comparison {
    let Roster { mut users, mut accounts } = existing;
    let mut comparison = Comparison::default();
    let mut others: BTreeSet<String> = users.keys().filter(|name| *name != FIRST_USER).cloned().collect();
    let with_tokens = saved.iter().map(|(name, user)| (name, user, true));
    let without = roster.users.iter().filter(|(name, _)| !saved.contains_key(*name));
    for (name, user, has_token) in with_tokens.chain(without.map(|(name, user)| (name, user, false))) {
        let new = if has_token { new_name(name, user, saved, &users) } else { Some(name.clone()) };
        let Some(new) = new else {
            comparison.left_out.push(not_restored(name));
            continue;
        };
        others.remove(&new);
        let roles = |accounts: &Accounts, name: &str| accounts.users.get(name).map(|it| it.roles.clone());
        // An interrupted attempt may have added the user, but not its roles.
        let has_other_roles = roles(&accounts, &new)
            .is_some_and(|own| own != roles(&roster.accounts, name).unwrap_or_default());
        let own = |User { access, .. }: &User| {
            (access.read.clone(), access.write.clone(), access.jobs, access.admin)
        };
        match users.get(&new) {
            Some(known) if has_other_roles || own(known) != own(user) => {
                comparison.different.push(format!("the user {new}"));
            }
            None if has_token => drop(users.insert(new, user.clone())),
            _ => {}
        }
    }
    match accounts.merge(&mut users, roster) {
        Ok(warnings) => comparison.left_out.extend(warnings),
        Err(error) => comparison.error = Some(error),
    }
    Comparison { others: others.into_iter().collect(), ..comparison }
}

fn not_restored(name: &str) -> String {
    format!(
        "the user {name} was not restored, because the cluster has another user with this name; the old token is not \
         valid"
    )
}

/// Adds the saved users. No user of the cluster changes, because the token of this client may belong to it.
pub(super) async fn restore(
    client: &Client,
    saved: &Users,
    roster: &Roster,
    summary: &mut Summary,
) -> Result<(), ClerkError> {
    let mut existing = client.cluster_at(u64::MAX).await?.users;
    if saved.is_empty() && roster.users.is_empty() && !existing.is_empty() {
        summary.warnings.push("the backup has no users; add them with `quorate user add`".to_owned());
    }
    // Administrators come first, so that an interrupted restore leaves one.
    let mut users: Vec<_> = saved.iter().collect();
    users.sort_by_key(|(_, user)| !user.access.admin);
    for (name, user) in users {
        let restored_as = loop {
            let Some(new) = new_name(name, user, saved, &existing) else { break None };
            if existing.contains_key(&new) {
                break Some(new);
            }
            let change = ClusterChange::AddUser { name: new, user: user.clone() };
            existing = match client.change_cluster(change).await {
                Ok(map) => map.users,
                // A new cluster may have created its first user in the meantime.
                Err(error) => match client.cluster_at(u64::MAX).await?.users {
                    newer if newer != existing => newer,
                    _ => return Err(error),
                },
            };
        };
        summary.users += u64::from(restored_as.is_some());
        summary.warnings.extend(match restored_as {
            Some(new) if new == *name => None,
            Some(new) => {
                Some(format!("the user {name} of the backup is now called {new}; its token is the same"))
            }
            None => Some(not_restored(name)),
        });
    }
    merge(client, roster, summary).await
}

/// Adds the roles, and the users that have no tokens.
pub(in crate::maintenance) async fn merge(
    client: &Client,
    saved: &Roster,
    summary: &mut Summary,
) -> Result<(), ClerkError> {
    if saved.accounts.users.is_empty() && saved.accounts.roles.is_empty() {
        return Ok(());
    }
    // The cluster does the same, but cannot return what it has left out.
    let Roster { mut users, mut accounts } = client.roster(true).await?;
    let merged = accounts.merge(&mut users, saved);
    summary.warnings.extend(merged.map_err(|error| ClerkError::Invalid(error.to_string()))?);
    client.change_accounts(AccountChange::Merge(Box::new(saved.clone()))).await?;
    let without_tokens = saved.accounts.users.iter().filter(|(_, account)| account.secret != Secret::Token);
    let added = without_tokens.filter(|(name, account)| *accounts.secret_of(name) == account.secret);
    summary.users += added.count() as u64;
    Ok(())
}

/// Returns the name that a saved user has or gets in the cluster, or `None` if an operator has replaced the user.
fn new_name(name: &str, user: &User, saved: &Users, existing: &Users) -> Option<String> {
    if let Some((name, _)) = existing.iter().find(|(_, other)| other.token == user.token) {
        return Some(name.clone());
    }
    if !existing.contains_key(name) {
        return Some(name.to_owned());
    }
    // Every cluster creates this user by itself.
    if name != FIRST_USER {
        return None;
    }
    let mut names = (2..).map(|number| format!("{name}-{number}"));
    names.find(|name| !saved.contains_key(name) && !existing.contains_key(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users(users: &[(&str, &str)]) -> Users {
        let user = |token: &str| User { token: token.to_owned(), access: Default::default() };
        users.iter().map(|(name, token)| (name.to_string(), user(token))).collect()
    }

    #[test]
    fn a_saved_user_never_replaces_another_and_is_added_once() {
        let saved = users(&[("admin", "a"), ("admin-2", "b"), ("app", "c")]);
        let names = |existing| {
            let existing = users(existing);
            let name =
                |(name, user): (&String, _)| new_name(name, user, &saved, &existing).unwrap_or_default();
            saved.iter().map(name).collect::<Vec<_>>()
        };
        assert_eq!(names(&[]), ["admin", "admin-2", "app"]);
        assert_eq!(names(&[("admin", "x"), ("app", "y")]), ["admin-3", "admin-2", ""]);
        assert_eq!(names(&[("admin", "x"), ("admin-3", "a"), ("app", "c")]), ["admin-3", "admin-2", "app"]);
    }
}
