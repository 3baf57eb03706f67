//! Decides the changes that lead from the users of a cluster to declared ones.
//!
//! A declared user has the role `managed/OWNER/USER`. The role carries its permissions, so that they change without
//! closing its connections, and marks the user as one that may be replaced or removed. Each step depends only on the
//! present users, so an interrupted run can be repeated.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::logic::access::{Access, AccountChange, Permission, ROOT, Roster, Secret, TokenDigest, User};
use crate::logic::etcd::accounts::permission_for_prefix;

const ROLE_PREFIX: &str = "managed/";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Declared {
    read: BTreeSet<String>,
    write: BTreeSet<String>,
    jobs: bool,
    admin: bool,
    /// The digest of its token. A check may lack it.
    #[serde(skip)]
    pub token: Option<String>,
}

pub(super) struct Plan {
    pub owner: String,
    pub users: BTreeMap<String, Declared>,
    /// How long a replaced token stays valid.
    pub overlap_ms: u64,
}

pub(super) enum Step {
    Add(String, User),
    Change(AccountChange),
}

fn roles_of<'a>(roster: &'a Roster, user: &str) -> impl Iterator<Item = &'a String> + use<'a> {
    roster.accounts.users.get(user).into_iter().flat_map(|account| &account.roles)
}

/// Whether this role marks this user, for any owner. A restore brings the users of another owner.
fn marks(role: &str, user: &str) -> bool {
    role.strip_prefix(ROLE_PREFIX).and_then(|rest| rest.split_once('/')).is_some_and(|(_, name)| name == user)
}

/// Whether any owner has declared this user.
pub(super) fn is_declared(roster: &Roster, user: &str) -> bool {
    roles_of(roster, user).any(|role| marks(role, user))
}

impl Plan {
    fn role(&self, user: &str) -> String {
        format!("{ROLE_PREFIX}{}/{user}", self.owner)
    }

    /// Refuses to take the name or the token of another user.
    pub fn check(&self, roster: &Roster) -> Result<(), String> {
        let newest = roster.users.iter().map(|(name, user)| (user.token.as_str(), name));
        let rotations = roster.accounts.rotations.iter();
        let earlier = rotations.flat_map(|(name, it)| it.digests().map(move |digest| (digest, name)));
        let mut holders: BTreeMap<_, _> = newest.chain(earlier).collect();
        for (name, declared) in &self.users {
            if let Some(token) = &declared.token
                && let Some(other) = holders.insert(token.as_str(), name).filter(|other| *other != name)
            {
                return Err(format!(
                    "the users {name:?} and {other:?} have the same token; give each its own"
                ));
            }
            let Some(user) = roster.users.get(name) else { continue };
            let was_interrupted = roster.accounts.roles.contains_key(&self.role(name))
                && declared.token.as_ref().is_none_or(|token| *token == user.token);
            if !was_interrupted && !is_declared(roster, name) {
                return Err(format!(
                    "the user {name:?} exists, and was added in another way; choose another name, or remove that user \
                     with `quorate user remove`"
                ));
            }
        }
        Ok(())
    }

    /// Returns the next change, for users that have passed the check.
    pub fn next_step(&self, roster: &Roster) -> Option<Step> {
        let update = self.users.iter().find_map(|(name, declared)| self.update(roster, name, declared));
        update.or_else(|| self.removal(roster).map(Step::Change))
    }

    fn update(&self, roster: &Roster, name: &str, declared: &Declared) -> Option<Step> {
        let role = self.role(name);
        let user = name.to_owned();
        let token = declared.token.clone().expect("only a check lacks tokens");
        let Some(granted) = roster.accounts.roles.get(&role) else {
            return Some(Step::Change(AccountChange::AddRole { role }));
        };
        if let Some(change) = declared.adjust(role.clone(), granted) {
            return Some(Step::Change(change));
        }
        let Some(present) = roster.users.get(name) else {
            return Some(Step::Add(
                user,
                User { token, access: Access { jobs: declared.jobs, ..Access::default() } },
            ));
        };
        let can_rotate = *roster.accounts.secret_of(name) == Secret::Token;
        let is_rotating = roster.accounts.rotations.get(name).is_some_and(|it| it.is_unfinished());
        let change = if (present.token != token && !can_rotate) || present.access.jobs != declared.jobs {
            AccountChange::RemoveUser { user }
        } else if present.token != token {
            AccountChange::AddToken { user, token: TokenDigest(token) }
        } else if is_rotating {
            AccountChange::RetireTokens {
                user,
                newer: TokenDigest(token),
                overlap_ms: self.overlap_ms,
                now_ms: 0,
            }
        } else if !roles_of(roster, name).any(|held| *held == role) {
            AccountChange::GrantRole { user, role }
        } else if declared.admin && !present.access.admin {
            AccountChange::GrantRole { user, role: ROOT.to_owned() }
        } else if !declared.admin && present.access.admin {
            AccountChange::RevokeRole { user, role: ROOT.to_owned() }
        } else {
            let earlier = roster.accounts.roles.keys().find(|other| **other != role && marks(other, name))?;
            AccountChange::RemoveRole { role: earlier.clone() }
        };
        Some(Step::Change(change))
    }

    fn removal(&self, roster: &Roster) -> Option<AccountChange> {
        let prefix = self.role("");
        let mut names = roster.accounts.roles.keys().filter_map(|role| role.strip_prefix(&prefix));
        let name = names.find(|name| !self.users.contains_key(*name))?;
        let role = self.role(name);
        if roles_of(roster, name).any(|held| *held == role) {
            Some(AccountChange::RemoveUser { user: name.to_owned() })
        } else {
            Some(AccountChange::RemoveRole { role })
        }
    }
}

impl Declared {
    /// Grants before it revokes, and writing before reading, so that no key loses a right that it is going to keep.
    fn adjust(&self, role: String, granted: &[Permission]) -> Option<AccountChange> {
        let prefixes = self.write.iter().chain(self.read.difference(&self.write));
        let wanted: Vec<Permission> = prefixes
            .map(|prefix| permission_for_prefix(prefix.as_bytes(), true, self.write.contains(prefix)))
            .collect();
        if let Some(missing) = wanted.iter().find(|permission| !granted.contains(permission)) {
            return Some(AccountChange::Grant { role, permission: missing.clone() });
        }
        let Permission { key, range_end, .. } =
            granted.iter().find(|permission| !wanted.contains(permission))?.clone();
        Some(AccountChange::Revoke { role, key, range_end })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::access::Token;
    use crate::logic::kv::op::Op;

    const NAMES: [&str; 2] = ["ann", "bob"];
    const PREFIXES: [&str; 4] = ["", "a/", "a/b/", "c/"];

    fn draw(random: &mut fastrand::Rng) -> Plan {
        let mut users = BTreeMap::new();
        for name in NAMES {
            let mut prefixes = || PREFIXES.into_iter().filter(|_| random.bool()).map(str::to_owned).collect();
            let declared = Declared {
                read: prefixes(),
                write: prefixes(),
                jobs: random.u8(..8) == 0,
                admin: random.u8(..8) == 0,
                token: Some(Token::from(&*format!("{name}-{}", random.u8(..8) == 0)).digest()),
            };
            if random.u8(..4) > 0 {
                users.insert(name.to_owned(), declared);
            }
        }
        Plan { owner: "db".to_owned(), users, overlap_ms: 0 }
    }

    fn allowed(access: &Access) -> BTreeSet<String> {
        let ops = PREFIXES
            .map(|it| format!("{it}x"))
            .map(|key| [Op::put(key.clone(), ""), Op::Get { key: key.into() }]);
        ops.iter().flatten().filter(|op| access.check_op(op).is_ok()).map(|op| format!("{op:?}")).collect()
    }

    fn rights(Declared { read, write, admin, .. }: &Declared) -> BTreeSet<String> {
        allowed(&Access { read: read.clone(), write: write.clone(), admin: *admin, ..Access::default() })
    }

    /// Returns the users after each step.
    fn follow(plan: &Plan, roster: &mut Roster) -> Vec<Roster> {
        let mut states = Vec::new();
        loop {
            assert_eq!(plan.check(roster), Ok(()), "a run can begin after any step");
            match plan.next_step(roster) {
                Some(Step::Add(name, user)) => assert!(roster.users.insert(name, user).is_none()),
                Some(Step::Change(change)) => {
                    roster.accounts.apply(&mut roster.users, &change).expect("it is valid")
                }
                None => return states,
            }
            states.push(roster.clone());
            assert!(states.len() < 50, "the steps end");
        }
    }

    fn with_admin() -> Roster {
        let admin = User { token: "0".repeat(64), access: Access { admin: true, ..Access::default() } };
        Roster { users: [("admin".to_owned(), admin)].into(), ..Roster::default() }
    }

    fn only(owner: &str, name: &str, token: &str) -> Plan {
        let declared = Declared { token: Some(token.repeat(64)), ..Declared::default() };
        Plan { owner: owner.to_owned(), users: [(name.to_owned(), declared)].into(), overlap_ms: 0 }
    }

    #[test]
    fn random_plans_are_reached_without_interrupting_a_right_that_stays() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut roster = with_admin();
        for _ in 0..500 {
            let plan = draw(&mut random);
            let before = roster.users.clone();
            let states = follow(&plan, &mut roster);
            assert_eq!(roster.users["admin"], before["admin"]);
            assert_eq!(
                (roster.users.len() - 1, roster.accounts.roles.len()),
                (plan.users.len(), plan.users.len())
            );
            for (name, declared) in &plan.users {
                let identity = |user: &User| (Some(user.token.clone()), user.access.jobs, user.access.admin);
                let user = &roster.users[name];
                assert_eq!(identity(user), (declared.token.clone(), declared.jobs, declared.admin));
                assert_eq!(allowed(&user.access), rights(declared));
                assert!(roster.accounts.rotations.is_empty(), "no earlier token is valid");
                let stays = |old: &&User| {
                    let token = user.token.clone();
                    identity(&User { token, access: old.access.clone() }) == identity(user)
                };
                if let Some(old) = before.get(name).filter(stays) {
                    let kept = &allowed(&old.access) & &rights(declared);
                    assert!(states.iter().all(|state| allowed(&state.users[name].access).is_superset(&kept)));
                }
            }
        }
    }

    #[test]
    fn the_names_and_tokens_of_other_users_are_refused() {
        let refusal = |name, token| only("db", name, token).check(&with_admin()).expect_err("it is refused");
        assert!(refusal("admin", "0").contains("added in another way"));
        assert!(refusal("ann", "0").contains("the same token"));
    }

    #[test]
    fn the_user_of_another_owner_stays_unless_it_is_declared() {
        let mut roster = with_admin();
        follow(&only("old", "ann", "1"), &mut roster);
        follow(&only("db", "bob", "2"), &mut roster);
        assert_eq!(Vec::from_iter(roster.users.keys()), ["admin", "ann", "bob"]);
        follow(&only("db", "ann", "3"), &mut roster);
        assert_eq!(Vec::from_iter(roster.accounts.roles.keys()), ["managed/db/ann"]);
    }
}
