//! The steps that all ways to fill a running cluster share. They differ in what they read: a backup, another cluster,
//! a snapshot of etcd, or a running etcd.
//!
//! 1. Each shard to fill must not be [occupied](is_occupied).
//! 2. A [`Loader`] closes the shard, and writes the records and leases.
//! 3. The users are added, and [`open`] lets the shards serve clients.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use futures_util::future::{join_all, try_join_all};

use super::origin::note_source;
use crate::client::{Client, Loader};
use crate::logic::access::{Access, AccountChange, Roster, Token, User};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::{ClusterChange, Source};
use crate::logic::ids::ShardId;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::{LoadStatus, Revision};
use crate::net::tls::random_secret;
use crate::storage::private_file;

/// What a backup, a restore or an import has done.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub keys: u64,
    pub users: u64,
    /// What is missing or different, although the work is complete.
    pub warnings: Vec<String>,
}

impl Summary {
    pub(super) fn with_warnings(mut self, warnings: Vec<String>) -> Summary {
        self.warnings.extend(warnings);
        self
    }
}

/// Whether a shard serves keys. Those of an unfinished load do not count, because the next load replaces them.
pub(super) fn is_occupied(status: &LoadStatus) -> bool {
    status.has_keys && !status.closed
}

/// Returns the status of each of these shards, without the keys that an acknowledged transaction has deleted. A shard
/// may apply its part of that later, and only a read of a key waits for it.
pub(super) async fn statuses_to_fill(
    client: &Client,
    shards: impl IntoIterator<Item = ShardId>,
) -> Result<Vec<LoadStatus>, ClerkError> {
    let status = async |shard| loop {
        let status = client.load_status(shard).await?;
        if !is_occupied(&status) || client.with_shard(shard).get(status.first_key.clone()).await != Ok(None) {
            return Ok(status);
        }
        // An expired key stays in the status until the shard removes it.
        if client.load_status(shard).await?.first_key == status.first_key {
            return Ok(status);
        }
    };
    try_join_all(shards.into_iter().map(status)).await
}

/// Opens the shards of the loaders above the revision `after`, and returns their revisions. Turns logins on first if
/// the source `has_logins`.
pub(super) async fn open(
    client: &Client,
    loaders: Vec<Loader>,
    after: Revision,
    source: Source,
    has_logins: bool,
    warnings: &mut Vec<String>,
) -> Result<Vec<Revision>, ClerkError> {
    note_source(client, source).await?;
    let open = async |client: &Client| {
        let opening = loaders.into_iter().map(|loader| loader.continued_by(client).open(after));
        let revisions = try_join_all(opening).await?;
        Ok::<_, ClerkError>((revisions, closed_shards(client).await))
    };
    let (revisions, closed) = behind_logins(client, has_logins, warnings, open).await?;
    warnings.extend(closed);
    Ok(revisions)
}

/// Empties and opens each shard whose status is `wanted`, and returns these shards. `shards` is the number of all.
pub(super) async fn open_empty(
    client: &Client,
    shards: u32,
    wanted: fn(&LoadStatus) -> bool,
) -> Result<Vec<ShardId>, ClerkError> {
    let mut opened = Vec::new();
    for shard in Sharding::new(shards).all() {
        if wanted(&client.load_status(shard).await?) {
            client.begin_load(shard, 0).await?.open(0).await?;
            opened.push(shard);
        }
    }
    Ok(opened)
}

/// Returns a warning if shards are still closed after a restore or an import. It leaves out those that do not answer.
async fn closed_shards(client: &Client) -> Option<String> {
    let shards = client.sharding().await.ok()?.all();
    let statuses = join_all(shards.clone().map(|shard| client.load_status(shard))).await;
    let closed = shards.zip(statuses).filter(|(_, status)| status.as_ref().is_ok_and(|status| status.closed));
    let closed: Vec<_> = closed.map(|(shard, _)| shard.0.to_string()).collect();
    (!closed.is_empty()).then(|| {
        format!(
            "these shards are still closed: {}; restore or import the keys of the other ports, then open the rest \
             with `quorate import --cancel`",
            closed.join(", ")
        )
    })
}

/// Runs `open`, which makes keys readable, after it has turned logins on if the source `has_logins`.
///
/// Turning logins on may end the rights of `client`, whose user need not know a password of the source. So `open` gets
/// a client for a temporary administrator. If the call is interrupted, that user stays, but its token is lost.
pub(super) async fn behind_logins<T, E: From<ClerkError>>(
    client: &Client,
    has_logins: bool,
    warnings: &mut Vec<String>,
    open: impl AsyncFnOnce(&Client) -> Result<T, E>,
) -> Result<T, E> {
    if !has_logins {
        return open(client).await;
    }
    if mutant!(OpensBeforeLogins) {
        let opened = open(client).await?;
        return Ok(client.change_accounts(AccountChange::Enable).await.map(|()| opened)?);
    }
    let Roster { mut users, mut accounts } = client.roster(false).await?;
    // If they are on already, an interrupted attempt may not have brought that into force at every shard.
    if accounts.is_enabled {
        client.change_accounts(AccountChange::Enable).await?;
        return open(client).await;
    }
    // Without root, the temporary user could be the last administrator, which cannot be removed.
    accounts.apply(&mut users, &AccountChange::Enable).map_err(|error| {
        ClerkError::Invalid(format!(
            "cannot turn logins on, as the source had them, so no key is served: {error}"
        ))
    })?;
    let token = Token::new(random_secret());
    let user = User { token: token.digest(), access: Access { admin: true, ..Access::default() } };
    let name = format!("restore-{}", &user.token[..8]);
    client.change_cluster(ClusterChange::AddUser { name: name.clone(), user }).await?;
    let admin = client.with_token(token).await?;
    let opened = match admin.change_accounts(AccountChange::Enable).await {
        Ok(()) => open(&admin).await,
        Err(error) => Err(error.into()),
    };
    if let Err(error) = admin.change_accounts(AccountChange::RemoveUser { user: name.clone() }).await {
        warnings.push(format!(
            "the temporary user {name} may be left: {error}; run `quorate user remove {name}`"
        ));
    }
    opened
}

/// Creates a private file without a name, so that nothing is left of it however the process ends.
pub(crate) fn temporary_file(dir: &Path, purpose: &str) -> io::Result<File> {
    // With `fastrand`, simulations that run at the same time would draw the same names.
    let number = u64::from_le_bytes(*random_secret().first_chunk().expect("a secret has more than 8 bytes"));
    let path = dir.join(format!("quorate-{purpose}-{number:016x}"));
    let file = private_file().read(true).create_new(true).open(&path)?;
    fs::remove_file(&path)?;
    Ok(file)
}
