//! The operator: an administrator that changes users, roles and logins, one at a time, and writes the keys that the
//! clients read.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::history::Epoch;
use super::model::{Access, Change, Credential, DIRECTORIES, Name, ROOT, Request, SPREAD, Secret};
use super::ports::{self, CallError, GIVEN_UP, password_of, token_of};
use super::{RULE, Shared, callers};
use crate::client::Client;
use crate::logic::access::{self, AccountChange, PASSWORD_COSTS, Permission, Token, TokenDigest, User};
use crate::logic::cluster::{CatalogChange, ClusterChange};
use crate::logic::etcd::accounts::hash_password;
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{
    self, Done, Empty, GrantPermissionRequest, NameRequest, PasswordRequest, RevokePermissionRequest,
    RevokeRoleRequest, RoleRequest, UserAddRequest, UserRoleRequest,
};
use crate::logic::etcd::status::Status;
use crate::net::etcd::EtcdClient;
use crate::sim::etcd::end_of;
use crate::sim::run::{Broken, LIVENESS};
use crate::sim::trace::{Kind, Who};

/// No change concerns this user, so the operator is never locked out.
const OPERATOR: Credential = Credential { user: ROOT, secret: Secret::Token(0) };
const USERS: [Name; 3] = ["ann", "bob", "eve"];
const ROLES: [Name; 2] = ["red", "blue"];

/// The timeout of an attempt.
const PATIENCE: Duration = Duration::from_secs(4);
const MAX_ATTEMPTS: usize = 3;

/// Each change with an unknown outcome may double the possible states, so the changes end after this many.
const MAX_UNKNOWN: usize = 6;

/// The number of random changes from which the next one is chosen.
const CANDIDATES: usize = 24;

pub(super) fn token() -> Token {
    token_of(OPERATOR)
}

pub(super) async fn client(shared: &Shared) -> Client {
    client_with(shared, token()).await
}

async fn client_with(shared: &Shared, token: Token) -> Client {
    let client = shared.cluster.start_client("operator", |options| {
        options.token = token;
        options.stateless = true;
        options.deadline = Some(PATIENCE);
        options.attempt_timeout = Duration::from_secs(1);
    });
    client.await
}

/// Adds the first users, roles and keys.
pub(super) async fn set_up(shared: &Shared, has_logins: bool) -> Result<(), Broken> {
    let user = |user, secret| Change::AddUser(Credential { user, secret }, None);
    let mut changes = vec![
        Change::AddUser(OPERATOR, None),
        Change::GrantRole { user: ROOT, role: ROOT },
        user(USERS[0], shared.choose(&[Secret::Password(1), Secret::Token(1)])),
        Change::GrantRole { user: USERS[0], role: ROOT },
        shared.choose(&[
            user(USERS[1], Secret::Password(2)),
            user(USERS[1], Secret::Token(2)),
            // Without its role, this user may still have leases.
            Change::AddUser(Credential { user: USERS[1], secret: Secret::Token(2) }, Some(SPREAD)),
        ]),
        Change::AddRole(ROLES[0]),
        Change::Grant { role: ROLES[0], directory: shared.choose(&DIRECTORIES), access: Access::ReadWrite },
        Change::GrantRole { user: USERS[1], role: ROLES[0] },
    ];
    // Often take the first step of a rotation here, because few runs are long enough for both steps.
    let has_token =
        |change: &Change| matches!(change, Change::AddUser(Credential { secret: Secret::Token(2), .. }, _));
    if changes.iter().any(has_token) && shared.chance(0.7) {
        changes.push(Change::AddToken(Credential { user: USERS[1], secret: Secret::Token(3) }));
    }
    changes.extend(has_logins.then_some(Change::Logins(true)));
    let (first, client) = (client_with(shared, Token::default()).await, client(shared).await);
    for (number, change) in changes.into_iter().enumerate() {
        // The first two changes make the operator's token that of an administrator.
        let made = make_at_native_port(shared, if number < 2 { &first } else { &client }, change).await;
        made.map_err(|error| (LIVENESS, format!("{change:?} fails without faults: {error}")))?;
    }
    publish(shared, &client).await;
    Ok(())
}

/// Returns a change that is possible whatever has become of the earlier ones. Most changes take rights away.
pub(super) fn draw(shared: &Shared) -> Option<Change> {
    let history = shared.history.borrow();
    if history.unknown() >= MAX_UNKNOWN {
        return None;
    }
    let states = history.possible();
    if states.iter().all(|rights| !rights.has_logins) && shared.chance(0.8) {
        return Some(Change::Logins(true));
    }
    let credential = shared.choose(&shared.credentials.borrow()[..]);
    let is_valid = states.iter().all(|rights| rights.allows(Some(credential), Request::LogIn));
    if is_valid && matches!(credential.secret, Secret::Password(_)) && shared.chance(0.3) {
        // The streams that outlive this must still follow later changes.
        shared.has_reset_password.set(true);
        return Some(Change::SetPassword(credential));
    }
    let is_useful = |change: &Change| {
        // The model would take the grant for a replacement, which confirms the revocation. It may only add.
        if let Change::Grant { role, directory, .. } = *change
            && history.is_unknown(Change::Revoke { role, directory })
        {
            return false;
        }
        states.iter().all(|rights| rights.after(*change).is_some())
            && states.iter().any(|rights| rights.after(*change).as_ref() != Some(rights))
    };
    let candidates: Vec<Change> = (0..CANDIDATES).map(|_| draw_any(shared)).filter(is_useful).collect();
    if let Some(retirement) = candidates.iter().find(|it| matches!(it, Change::RetireTokens { .. }))
        && shared.chance(0.3)
    {
        return Some(*retirement);
    }
    let takes_rights = shared.chance(0.6);
    let preferred = candidates.iter().find(|it| takes_rights && !callers::losses(shared, **it).is_empty());
    preferred.or(candidates.first()).copied()
}

fn draw_any(shared: &Shared) -> Change {
    let user = shared.choose(&USERS);
    let role = shared.choose(&ROLES);
    let held = shared.choose(&[role, role, ROOT]);
    let directory = shared.choose(&DIRECTORIES);
    let access = shared.choose(&[Access::Read, Access::Write, Access::ReadWrite]);
    let number = shared.credentials.borrow().len();
    let password = Credential { user, secret: Secret::Password(number) };
    let token = Credential { user, secret: Secret::Token(number) };
    let known = shared.credentials.borrow();
    let newer = known.iter().rfind(|it| it.user == user && matches!(it.secret, Secret::Token(_)));
    let retirement = |overlap_ms| Change::RetireTokens { newer: *newer.unwrap_or(&token), overlap_ms };
    shared.choose(&[
        Change::AddToken(token),
        retirement(0),
        retirement(shared.choose(&[300, 1500, 4000])),
        Change::Logins(shared.chance(0.5)),
        Change::AddUser(password, None),
        Change::AddUser(token, Some(directory)),
        Change::RemoveUser(user),
        Change::SetPassword(password),
        Change::GrantRole { user, role: held },
        Change::RevokeRole { user, role: held },
        Change::RevokeRole { user, role: ROOT },
        Change::AddRole(role),
        Change::RemoveRole(role),
        Change::Grant { role, directory, access },
        Change::Revoke { role, directory },
    ])
}

/// Makes a change at the etcd port of a random node, or at the native port.
pub(super) async fn make(shared: &Shared, client: &Client, change: Change) -> Result<(), CallError> {
    let is_native_only = matches!(
        change,
        Change::AddUser(Credential { secret: Secret::Token(_), .. }, _)
            | Change::AddToken(_)
            | Change::RetireTokens { .. }
            | Change::Grant { directory: SPREAD, .. }
            | Change::Revoke { directory: SPREAD, .. }
    );
    if !is_native_only && shared.chance(0.4) {
        let node = shared.choose(&shared.cluster.nodes());
        // Nothing is sent without a connection, so the outcome is known.
        if let Ok(Ok(connection)) = timeout(PATIENCE, ports::dial_etcd(shared, "operator", node)).await {
            connection.set_token(token().expose());
            let call = async {
                let answer = timeout(PATIENCE, call_etcd(&connection, change)).await;
                answer.map_err(|_| GIVEN_UP)?.map_err(|status| status.message.into())
            };
            if record(shared, change, &format!("the etcd port of {node}"), call).await.is_ok() {
                return Ok(());
            }
        }
    }
    make_at_native_port(shared, client, change).await
}

async fn make_at_native_port(shared: &Shared, client: &Client, change: Change) -> Result<(), CallError> {
    let port = "the native port";
    if let Change::AddUser(credential @ Credential { user, secret: Secret::Token(_) }, directory) = change {
        let prefix = directory.map(|it| String::from_utf8_lossy(&shared.key(it, "")).into_owned());
        let access = access::Access { write: prefix.into_iter().collect(), ..Default::default() };
        let added = User { token: token_of(credential).digest(), access };
        let call = client.change_cluster(ClusterChange::AddUser { name: user.to_owned(), user: added });
        return record(shared, change, port, async { Ok(call.await.map(drop)?) }).await;
    }
    let call = async {
        let began = Instant::now();
        send(shared, client, account_change(shared, change)).await?;
        if let Change::RetireTokens { newer, overlap_ms: overlap_ms @ 1.. } = change {
            await_overlap(shared, client, newer.user, began + Duration::from_millis(overlap_ms)).await;
            // This request changes nothing, but its reply confirms that every shard knows that the tokens have expired.
            send(shared, client, AccountChange::ExpireTokens { now_ms: 0 }).await?;
        }
        Ok(())
    };
    record(shared, change, port, call).await
}

async fn send(shared: &Shared, client: &Client, change: AccountChange) -> Result<(), CallError> {
    // The attempts have the same ID, so together they are one change.
    let id = shared.cluster.random().max(1);
    let mut attempts = 1;
    loop {
        match client.change_catalog(id, CatalogChange::Account(change.clone())).await {
            Ok(_) => return Ok(()),
            Err(error) if attempts == MAX_ATTEMPTS => return Err(error.into()),
            Err(_) => attempts += 1,
        }
        sleep(shared.time(&[200])).await;
    }
}

/// Waits until the cluster ends a token overlap by itself, and checks that it did not do so before `earliest`. If the
/// overlap never ends, neither does the round.
async fn await_overlap(shared: &Shared, client: &Client, user: Name, earliest: Instant) {
    loop {
        if let Ok(roster) = client.roster(false).await {
            let rotation = roster.accounts.rotations.get(user);
            if rotation.is_none_or(|it| it.earlier.iter().all(|token| token.until_ms.is_none())) {
                break;
            }
        }
        sleep(Duration::from_millis(200)).await;
    }
    // Another change with an unknown outcome may have ended the tokens. The clocks of nodes count milliseconds.
    if shared.history.borrow().unknown() == 1 && Instant::now() + Duration::from_millis(2) < earliest {
        shared
            .cluster
            .watch()
            .violation(RULE, format!("the earlier tokens of {user} have ended before their overlap"));
    }
}

/// Awaits the call that makes a change, and records it in the history. Any error leaves the outcome unknown.
async fn record(
    shared: &Shared,
    change: Change,
    port: &str,
    call: impl Future<Output = Result<(), CallError>>,
) -> Result<(), CallError> {
    if let Change::AddUser(credential, _) | Change::SetPassword(credential) | Change::AddToken(credential) =
        change
        && !shared.credentials.borrow().contains(&credential)
    {
        shared.credentials.borrow_mut().push(credential);
    }
    let began = Instant::now();
    let controller = super::outages::controller(&shared.cluster);
    shared.history.borrow_mut().send(change);
    let outcome = call.await;
    let text = format!("{change:?} at {port}, {} ms", began.elapsed().as_millis());
    let watch = shared.cluster.watch();
    match &outcome {
        Ok(()) => {
            let informed = shared.outages.connected(&shared.cluster, controller, began);
            let mut history = shared.history.borrow_mut();
            history.acknowledge();
            informed.iter().for_each(|node| history.inform(*node));
            watch.note(
                Who::World,
                Kind::Call,
                format!("{text}: epoch {}, known to {informed:?}", history.now()),
            );
        }
        Err(error) => watch.note(Who::World, Kind::Failed, format!("{text}: {error}")),
    }
    outcome
}

fn account_change(shared: &Shared, change: Change) -> AccountChange {
    let hash = |credential| {
        let salt = u128::from(shared.cluster.random()).to_le_bytes();
        hash_password(&password_of(credential), *PASSWORD_COSTS.start(), &salt)
    };
    let range = |directory| {
        let key = shared.key(directory, "");
        (key.clone(), end_of(key))
    };
    let digest = |credential| TokenDigest(token_of(credential).digest());
    match change {
        Change::AddToken(it) => AccountChange::AddToken { user: it.user.into(), token: digest(it) },
        Change::RetireTokens { newer, overlap_ms } => AccountChange::RetireTokens {
            user: newer.user.into(),
            newer: digest(newer),
            overlap_ms,
            now_ms: 0,
        },
        Change::Logins(true) => AccountChange::Enable,
        Change::Logins(false) => AccountChange::Disable,
        Change::AddUser(it, _) => AccountChange::AddUser { user: it.user.into(), password: Some(hash(it)) },
        Change::RemoveUser(user) => AccountChange::RemoveUser { user: user.into() },
        Change::SetPassword(it) => AccountChange::SetPassword { user: it.user.into(), password: hash(it) },
        Change::GrantRole { user, role } => AccountChange::GrantRole { user: user.into(), role: role.into() },
        Change::RevokeRole { user, role } => {
            AccountChange::RevokeRole { user: user.into(), role: role.into() }
        }
        Change::AddRole(role) => AccountChange::AddRole { role: role.into() },
        Change::RemoveRole(role) => AccountChange::RemoveRole { role: role.into() },
        Change::Grant { role, directory, access } => {
            let (key, range_end) = range(directory);
            let permission =
                Permission { read: access != Access::Write, write: access != Access::Read, key, range_end };
            AccountChange::Grant { role: role.into(), permission }
        }
        Change::Revoke { role, directory } => {
            let (key, range_end) = range(directory);
            AccountChange::Revoke { role: role.into(), key, range_end }
        }
    }
}

async fn call_etcd(etcd: &EtcdClient, change: Change) -> Result<(), Status> {
    let _: Done = match change {
        Change::AddToken(_) | Change::RetireTokens { .. } => unreachable!("etcd's API has no tokens"),
        Change::Logins(true) => etcd.call(Method::AuthEnable, &Empty {}).await?,
        Change::Logins(false) => etcd.call(Method::AuthDisable, &Empty {}).await?,
        Change::AddUser(it, _) => {
            let request =
                UserAddRequest { name: it.user.into(), password: password_of(it), ..Default::default() };
            etcd.call(Method::UserAdd, &request).await?
        }
        Change::RemoveUser(user) => etcd.call(Method::UserDelete, &NameRequest { name: user.into() }).await?,
        Change::SetPassword(it) => {
            let request =
                PasswordRequest { name: it.user.into(), password: password_of(it), ..Default::default() };
            etcd.call(Method::UserChangePassword, &request).await?
        }
        Change::GrantRole { user, role } => {
            etcd.call(Method::UserGrantRole, &UserRoleRequest { user: user.into(), role: role.into() })
                .await?
        }
        Change::RevokeRole { user, role } => {
            etcd.call(Method::UserRevokeRole, &RevokeRoleRequest { name: user.into(), role: role.into() })
                .await?
        }
        Change::AddRole(role) => etcd.call(Method::RoleAdd, &NameRequest { name: role.into() }).await?,
        Change::RemoveRole(role) => etcd.call(Method::RoleDelete, &RoleRequest { role: role.into() }).await?,
        Change::Grant { role, directory, access } => {
            // The variants have the order of etcd's numbers.
            let perm = proto::Permission {
                kind: access as i32,
                key: directory.into(),
                range_end: end_of(directory),
            };
            let request = GrantPermissionRequest { name: role.into(), perm: Some(perm) };
            etcd.call(Method::RoleGrantPermission, &request).await?
        }
        Change::Revoke { role, directory } => {
            let request = RevokePermissionRequest {
                role: role.into(),
                key: directory.into(),
                range_end: end_of(directory),
            };
            etcd.call(Method::RoleRevokePermission, &request).await?
        }
    };
    Ok(())
}

/// Writes the present epoch to the keys that the clients read. So an answer shows which changes preceded its data.
pub(super) async fn publish(shared: &Shared, client: &Client) {
    let now = shared.history.borrow().now();
    publish_as(shared, client, now).await;
}

pub(super) async fn publish_as(shared: &Shared, client: &Client, epoch: Epoch) {
    let keys = DIRECTORIES.into_iter().flat_map(|directory| ports::news(shared, directory));
    // A put that fails only leaves an older value.
    join_all(keys.map(|key| client.put(key, epoch.to_string()))).await;
}
