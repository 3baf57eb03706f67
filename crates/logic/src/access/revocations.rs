//! Applies later revocations to saved users, so that a restore opens nothing that its source has closed since.

use std::collections::BTreeSet;

use super::{Access, Account, KeyRanges, Permission, ROOT, Roster, Secret, User};

impl Roster {
    /// Keeps only the users and permissions that `later` has, too, each user with its later token or password. Returns
    /// a sentence for each difference.
    ///
    /// Nothing that was granted later is added, because an intruder may have granted it. The exception keeps the
    /// cluster operable: if it would lose its last administrator, or need `root` for logins, it gets those of `later`.
    pub fn keep_revocations(&mut self, later: &Roster) -> Vec<String> {
        let mut notes = Vec::new();
        let had_admin = self.users.values().any(|user| user.access.admin);
        self.accounts.roles.retain(|role, _| later.accounts.roles.contains_key(role));
        for (role, granted) in &mut self.accounts.roles {
            *granted = common_permissions(granted, &later.accounts.roles[role]);
        }
        self.accounts.rotations.clear();
        for (name, saved) in std::mem::take(&mut self.users) {
            let account = self.accounts.users.remove(&name).unwrap_or_default();
            let Some(user) = later.users.get(&name) else {
                notes.push(format!("the user {name:?} was removed later, and is not restored"));
                continue;
            };
            let access = common_access(&saved.access, &user.access);
            self.add(&name, User { token: user.token.clone(), access }, account.roles.clone(), later);
            let is_same_secret = match self.accounts.secret_of(&name) {
                Secret::Token => saved.token == user.token,
                secret => *secret == account.secret,
            };
            if !is_same_secret {
                notes.push(format!("the user {name:?} has the token or password that it got later"));
            }
            let etcd_rules = saved.access.etcd_rules;
            if (Access { etcd_rules, ..self.users[&name].access.clone() }) != saved.access {
                notes.push(format!("the user {name:?} lacks the permissions that it lost later"));
            }
        }
        if later.accounts.is_enabled && !std::mem::replace(&mut self.accounts.is_enabled, true) {
            notes.push("logins are on, because they were turned on later".to_owned());
        }
        let lacks_admin = had_admin && !self.users.values().any(|user| user.access.admin);
        for (name, user) in later.users.iter().filter(|(_, user)| user.access.admin) {
            let is_needed = lacks_admin || (self.accounts.is_enabled && name == ROOT);
            if is_needed && !self.users.get(name).is_some_and(|own| own.access.admin) {
                self.add(name, user.clone(), BTreeSet::new(), later);
                notes.push(format!(
                    "the later administrator {name:?} is restored, because the cluster needs one"
                ));
            }
        }
        // Logins need root, so they were turned off before it was removed or demoted.
        if self.accounts.is_enabled && !self.users.get(ROOT).is_some_and(|root| root.access.admin) {
            let root = User {
                token: String::new(),
                access: Access { admin: true, etcd_rules: true, ..Access::default() },
            };
            self.users.insert(ROOT.to_owned(), root);
            self.accounts
                .users
                .insert(ROOT.to_owned(), Account { secret: Secret::NoPassword, ..Account::default() });
            notes.push("logins are on as they were, and the user root has no password".to_owned());
        }
        notes
    }

    /// Adds a user with its later secret, and with those of `roles` whose permissions it still has.
    fn add(&mut self, name: &str, user: User, mut roles: BTreeSet<String>, later: &Roster) {
        let Account { secret, roles: held } = later.accounts.users.get(name).cloned().unwrap_or_default();
        let is_admin = later.users[name].access.admin;
        roles.retain(|role| self.accounts.roles.contains_key(role) && (is_admin || held.contains(role)));
        let account = Account { secret, roles };
        let access = Access { readable: KeyRanges::default(), writable: KeyRanges::default(), ..user.access };
        self.users.insert(name.to_owned(), User { access, ..user });
        if account != Account::default() {
            self.accounts.users.insert(name.to_owned(), account);
            self.accounts.derive(&mut self.users, name);
        }
    }
}

/// Returns what both allow, apart from the permissions of roles.
fn common_access(saved: &Access, later: &Access) -> Access {
    let own = match (saved.admin, later.admin) {
        (_, true) => saved.clone(),
        (true, false) => later.clone(),
        (false, false) => {
            let write = common_prefixes(&saved.write, &later.write);
            let mut read = common_prefixes(&(&saved.read | &saved.write), &(&later.read | &later.write));
            read.retain(|prefix| saved.read.contains(prefix) || !write.contains(prefix));
            Access { read, write, jobs: saved.jobs && later.jobs, ..Access::default() }
        }
    };
    Access { etcd_rules: later.etcd_rules, ..own }
}

fn common_prefixes(saved: &BTreeSet<String>, later: &BTreeSet<String>) -> BTreeSet<String> {
    let is_within = |prefix: &str, all: &BTreeSet<String>| all.iter().any(|other| prefix.starts_with(other));
    let mut kept: BTreeSet<String> =
        saved.iter().filter(|prefix| is_within(prefix, later)).cloned().collect();
    let narrowed = later.iter().filter(|prefix| is_within(prefix, saved) && !is_within(prefix, &kept));
    kept.extend(Vec::from_iter(narrowed.cloned()));
    kept
}

/// Returns the saved permissions that the later ones cover, and the later ones that have replaced wider ones.
fn common_permissions(saved: &[Permission], later: &[Permission]) -> Vec<Permission> {
    let covered = |granted: &[Permission], by: &[Permission]| {
        let ranges = |allows: fn(&Permission) -> bool| {
            KeyRanges::from(Vec::from_iter(by.iter().filter(|it| allows(it)).filter_map(Permission::range)))
        };
        let (readable, writable) = (ranges(|it| it.read), ranges(|it| it.write));
        let narrow = |permission: &Permission| {
            let keys = permission.range()?;
            let read = permission.read && readable.covers(&keys.0, &keys.1);
            let write = permission.write && writable.covers(&keys.0, &keys.1);
            (read || write).then(|| Permission { read, write, ..permission.clone() })
        };
        Vec::from_iter(granted.iter().filter_map(narrow))
    };
    if saved == later {
        return saved.to_vec();
    }
    let mut kept = covered(saved, later);
    let narrowed = covered(later, saved);
    let known = covered(&narrowed, &kept);
    kept.extend(narrowed.into_iter().filter(|permission| !known.contains(permission)));
    kept.sort_by(|one, other| one.key.cmp(&other.key));
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{AccountChange, Need, PasswordHash, Principal, Rights};
    use crate::kv::op::Op;

    const NAMES: [&str; 3] = [ROOT, "ann", "bo"];
    const KEYS: [&str; 4] = ["a", "a/1", "a/2", "b"];

    fn change(roster: &mut Roster, rng: &mut fastrand::Rng) {
        let user = rng.choice(NAMES).expect("a name").to_owned();
        let role = rng.choice(["x", "y", ROOT]).expect("a role").to_owned();
        let key = rng.choice(KEYS).expect("a key");
        let range_end = rng.choice(["", "b", "\0"]).expect("an end").into();
        let password = PasswordHash::new(format!("$2a$04${:053}", rng.u64(..)).as_bytes());
        let change = match rng.u8(..14) {
            0 => {
                let prefixes = |is_given: bool| BTreeSet::from_iter(is_given.then(|| key.to_owned()));
                let access = Access {
                    read: prefixes(rng.bool()),
                    write: prefixes(rng.bool()),
                    jobs: rng.bool(),
                    ..Access::default()
                };
                roster.users.entry(user).or_insert(User { token: format!("{:064x}", rng.u64(..)), access });
                return;
            }
            1 => AccountChange::AddUser { user, password: Some(password) },
            2 => AccountChange::RemoveUser { user },
            3 => AccountChange::SetPassword { user, password },
            4 | 5 => AccountChange::GrantRole { user, role },
            6 => AccountChange::RevokeRole { user, role },
            7 => AccountChange::AddRole { role },
            8 => AccountChange::RemoveRole { role },
            9 | 10 => AccountChange::Grant {
                role,
                permission: Permission { read: rng.bool(), write: true, key: key.into(), range_end },
            },
            11 => AccountChange::Revoke { role, key: key.into(), range_end },
            12 => AccountChange::Enable,
            _ => AccountChange::Disable,
        };
        let mut next = roster.clone();
        if next.accounts.apply(&mut next.users, &change).is_ok() {
            *roster = next;
        }
    }

    /// Returns for each of some requests whether a user may send it.
    fn allowed(roster: &Roster, name: &str) -> Vec<bool> {
        let rights = Rights::default().with_users(&roster.users);
        let ops =
            Vec::from_iter(KEYS.into_iter().flat_map(|key| [Op::put(key, ""), Op::Get { key: key.into() }]));
        let needs = ops.iter().map(Need::Op).chain([Need::Jobs, Need::Administer]);
        let user = rights.user(name).cloned().map(Principal::User);
        needs.map(|need| user.as_ref().is_some_and(|user| rights.decide(user, need).is_ok())).collect()
    }

    #[test]
    fn a_user_gets_only_what_it_had_at_both_times() {
        for seed in 0..2000 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut saved = Roster::default();
            (0..60).for_each(|_| change(&mut saved, &mut rng));
            let mut later = saved.clone();
            (0..seed % 20).for_each(|_| change(&mut later, &mut rng));
            let mut kept = saved.clone();
            let notes = kept.keep_revocations(&later).join("\n");
            assert!(saved != later || notes.is_empty(), "seed {seed}: {notes}");
            assert_eq!(kept.accounts.is_enabled, saved.accounts.is_enabled || later.accounts.is_enabled);
            assert!(!kept.accounts.is_enabled || kept.users[ROOT].access.admin, "seed {seed}");
            for name in NAMES {
                if name == ROOT && notes.contains("root has no password") {
                    continue;
                }
                let [then, since, now] = [&saved, &later, &kept].map(|roster| allowed(roster, name));
                let is_rescued = notes.contains(&format!("administrator {name:?}"));
                for at in (0..now.len()).filter(|at| now[*at]) {
                    assert!(since[at] && (then[at] || is_rescued), "seed {seed}: {name}, request {at}");
                }
                assert!(
                    now == then || notes.contains(&format!("{name:?}")),
                    "seed {seed}: {name} in {notes}"
                );
                if let Some(user) = kept.users.get(name) {
                    assert_eq!(user.token, later.users[name].token, "seed {seed}");
                    assert_eq!(kept.accounts.secret_of(name), later.accounts.secret_of(name), "seed {seed}");
                }
            }
        }
    }
}
