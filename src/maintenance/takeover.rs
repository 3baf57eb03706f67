//! Turns the data directories of a stopped etcd into those of a cluster. See `docs/etcd-takeover.md`.
//!
//! 1. Each node reads the `files` of its member, the database and the log, and converts them with
//!    [`quorate_etcd::files`].
//! 2. The nodes `exchange` what they have, and follow the rules of that module's `agreement` (`participant`), until a
//!    majority has a copy of the same data in its `directory`.
//! 3. These nodes start as founders with that snapshot. All others start as founders with an empty replica, which
//!    cannot win an election, and get the data from the leader.
//! 4. A `fence` keeps etcd from starting again.
//!
//! A `forecast` does only the first step, and so do the targets in `fuzz`.

mod directory;
mod exchange;
mod fence;
mod files;
mod forecast;
pub mod fuzz;
mod participant;

use std::path::PathBuf;
use std::sync::Arc;

use self::directory::Directory;
use self::exchange::peers_at;
pub(crate) use self::fence::{Fence, clean_up};
use self::files::Files;
pub(crate) use self::forecast::Forecast;
use crate::net::transport::Transport;
use crate::node::config::Config;
use crate::node::exit::{Failure, no_thread};
use crate::node::platform::sizing::Sizing;
use crate::node::process::member::Bootstrap;
use crate::node::process::notify;
use crate::node::process::run::unless_stopped;

/// The refusal of `--force-new-cluster` on the files of etcd.
pub(crate) const FORCED_TOO_EARLY: &str = "--force-new-cluster needs a directory that Quorate has taken over. To \
    continue with this member alone, start etcd with the flag, stop it, and start this program without the flag";

/// The directories of a member.
pub(crate) struct Places {
    /// etcd's data directory.
    pub(crate) data_dir: PathBuf,
    pub(crate) wal_dir: Option<PathBuf>,
    /// The data directory of the node, which is in that of etcd.
    pub(crate) own_dir: PathBuf,
}

/// Makes `node.data_dir` the data directory of a node, with the data of the etcd in `places`. Waits for the other
/// members as long as that takes. Does nothing if there are no files of etcd, or if this was done before.
///
/// # Errors
/// If etcd's files are in use, cannot be converted, or have changed since they were taken over. After SIGTERM or
/// SIGINT, the code is `INTERRUPTED`, and the process must end, because a thread may still be working.
pub(crate) fn prepare(
    config: &Config,
    bootstrap: &Bootstrap,
    places: &Places,
    transport: &Arc<dyn Transport>,
) -> Result<(), Failure> {
    let files = Files::find(places);
    let Some(files) = directory::still_to_take_over(&config.node.data_dir, files)? else {
        return directory::finish_if_interrupted(&config.node.data_dir);
    };
    if bootstrap.forces_new_cluster {
        return Err(Failure::usage(FORCED_TOO_EARLY));
    }
    let _lock = files.lock()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(no_thread)?;
    let taking_over = take_over(config, bootstrap, files, transport);
    let outcome = runtime.block_on(unless_stopped("taken over from etcd", taking_over));
    // This closes the listener, whose address the node needs.
    runtime.shutdown_background();
    outcome
}

/// Checks what a start checks about the files of an earlier takeover.
pub(super) fn check_files(places: &Places) -> Result<(), Failure> {
    directory::still_to_take_over(&places.own_dir, Files::find(places)).map(drop)
}

async fn take_over(
    config: &Config,
    bootstrap: &Bootstrap,
    files: Files,
    transport: &Arc<dyn Transport>,
) -> Result<(), Failure> {
    tracing::info!("reading the data of etcd in {}", files.member.display());
    notify::working("reading the data of etcd");
    let reading = files.clone();
    let data = blocking(move || reading.read()).await?;
    for warning in &data.warnings {
        tracing::warn!("{warning}");
    }
    // Afterwards, etcd could not start to delete keys.
    Sizing::before_first_start(config.clone())?.check_store(data.machine.stats().bytes)?;
    // The log of a new member may not list any others yet, and that of an outdated one may list only former ones.
    let configured = bootstrap.members.iter().flat_map(|(name, urls)| peers_at(urls, name)).collect();
    let directory = Directory::open(&config.node.data_dir, &files)?;
    participant::run(config, configured, data, directory, transport).await
}

/// Runs long work on another thread, so that signals and other nodes are answered meanwhile.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Failure::internal(format!("cannot take over the data of etcd: {error}")))?
}
