//! Imports the users and roles of etcd. Its API returns no hashes of passwords, so a running etcd must give a snapshot.

use std::io::{self, Write};
use std::time::Duration;

use tokio::time::timeout;

use super::{Imported, open_snapshot};
use crate::client::Client;
use crate::logic::etcd::accounts::{Stored, roster};
use crate::logic::etcd::keyspace::Keyspace;
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{AuthStatusResponse, Empty, RolesResponse, SnapshotResponse, UsersResponse};
use crate::logic::etcd::status::Status;
use crate::maintenance::backup::users;
use crate::maintenance::load::{Summary, temporary_file};
use crate::net::etcd::EtcdClient;
use crate::node::exit::{self, Failure};

/// How long etcd may take for the next part of a snapshot.
const PART_TIMEOUT: Duration = Duration::from_secs(60);

/// The users that an import has added.
#[derive(Default)]
pub(super) struct Added {
    summary: Summary,
    pub(super) has_logins: bool,
    /// The revision of the users and roles in etcd.
    revision: u64,
}

/// Adds the users and roles, with their permissions on the keys of a port.
pub(super) async fn add(client: &Client, keys: &Keyspace, stored: &Stored) -> Result<Added, Failure> {
    let saved = roster(stored, keys).map_err(|error| Failure::damaged(error.to_string()))?;
    let mut summary = Summary::default();
    users::merge(client, &saved, &mut summary).await?;
    Ok(Added { summary, has_logins: stored.is_enabled, revision: stored.revision })
}

/// Like [`add`], for a running etcd. See [`of_running`] for one that does not give its users away.
pub(super) async fn add_running(
    client: &Client,
    keys: &Keyspace,
    etcd: &EtcdClient,
) -> Result<Added, Failure> {
    let (stored, warning) = of_running(client, etcd).await?;
    let mut added = add(client, keys, &stored).await?;
    added.summary.warnings.extend(warning);
    Ok(added)
}

/// Returns the users and roles of a running etcd, or else none and a warning.
///
/// # Errors
/// If the keys would then lose the protection of etcd's authentication.
pub(super) async fn of_running(
    client: &Client,
    etcd: &EtcdClient,
) -> Result<(Stored, Option<String>), Failure> {
    let reason = match download(etcd).await {
        Ok(stored) => return Ok((stored, None)),
        Err(reason) => reason,
    };
    if etcd.has_authentication().await && !client.roster(false).await?.accounts.is_enabled {
        let text = format!(
            "etcd has authentication enabled, but its users and roles cannot be read: {reason}. Nothing was imported. \
             Import as the user root, or from a snapshot; or first add users here, and run `quorate user logins on`"
        );
        return Err(Failure::new(exit::REFUSED, text));
    }
    let warning = format!(
        "the users and roles of etcd were not imported: {reason}. They come with an import as the user root, or from \
         a snapshot"
    );
    Ok((Stored::default(), Some(warning)))
}

/// Why a running etcd does not give its users and roles.
#[derive(Debug, thiserror::Error)]
enum DownloadError {
    #[error("{}", .0.message)]
    Refused(Status),
    #[error("cannot keep its snapshot in a temporary file, for which TMPDIR is used: {0}")]
    Unwritable(#[from] io::Error),
    #[error("its snapshot does not have etcd's format, or is damaged")]
    Damaged,
}

async fn download(etcd: &EtcdClient) -> Result<Stored, DownloadError> {
    let users: UsersResponse =
        etcd.call(Method::UserList, &Empty {}).await.map_err(DownloadError::Refused)?;
    let roles: RolesResponse =
        etcd.call(Method::RoleList, &Empty {}).await.map_err(DownloadError::Refused)?;
    if users.users.is_empty() && roles.roles.is_empty() {
        return Ok(Stored::default());
    }
    let mut file = temporary_file(&std::env::temp_dir(), "import")?;
    let mut parts = etcd.stream(Method::Snapshot, &Empty {}).await.map_err(DownloadError::Refused)?;
    loop {
        let next = timeout(PART_TIMEOUT, parts.next()).await.unwrap_or(Err(Status::TIMED_OUT));
        let Some(SnapshotResponse { blob, .. }) = next.map_err(DownloadError::Refused)? else { break };
        file.write_all(&blob)?;
    }
    io::Seek::rewind(&mut file)?;
    let snapshot = open_snapshot(file).map_err(|_| DownloadError::Damaged)?;
    Ok(snapshot.accounts)
}

impl Added {
    /// Warns if the users of a running etcd are no longer those that were added. etcd 3.4 does not tell.
    pub(super) async fn compare(&mut self, etcd: &EtcdClient) {
        let status = etcd.call::<AuthStatusResponse>(Method::AuthStatus, &Empty {}).await;
        if self.revision > 0 && status.is_ok_and(|status| status.auth_revision > self.revision) {
            let text = "the users or roles of etcd have changed during the import; repeat those changes here";
            self.summary.warnings.push(text.to_owned());
        }
    }

    pub(super) fn report(self, imported: &mut Imported) {
        imported.summary.users = self.summary.users;
        imported.summary.warnings.extend(self.summary.warnings);
    }
}
