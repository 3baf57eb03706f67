//! The follower: a client that writes an archive. It consists of three supervised actors.
//!
//! * The `reader` holds the claim, and takes a point each second. Begin reading there. `opening` finds its line.
//! * The `writer` uploads the points. They are queued in the `outbox`, so none is lost while the store is unavailable.
//! * The `keeper` takes bases, and merges and deletes files.
//!
//! A restarted actor recovers its state from the archive and the claim.

mod collector;
mod keeper;
mod leases;
mod opening;
mod outbox;
mod reader;
mod writer;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use actix_supervision::{Child, Tree};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::outbox::Outbox;
pub(crate) use self::reader::ID;
use super::ArchiveError;
use super::claim::Claimant;
use super::format::ShardPoint;
use super::line::About;
use super::names::{Name, Position};
use crate::client::Client;
use crate::logic::access::Roster;
use crate::maintenance::backup::LeaseTable;
use crate::maintenance::store::Store;
use crate::net::wait::wait_until;

/// The pause after a failure.
const RETRY: Duration = Duration::from_millis(500);

/// A persistent failure is reported again at this interval.
const REMINDER: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    /// The shortest time between two files of changes.
    pub interval: Duration,
    /// How far back the archive must reach. `None`: nothing is deleted.
    pub keep_for: Option<Duration>,
}

/// An event that the follower reports to the user. Locations are paths or URLs; times are in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// Another follower is active.
    Standby,
    /// The cluster is being restored, or is empty while the archive holds the data of another cluster.
    AwaitingData,
    /// The follower writes to `line`. `others` counts the archive's other lines, which it never deletes.
    Following { line: String, is_new: bool, others: usize },
    /// A base is saved and verified.
    Base { file: String, keys: u64, unix_ms: u64 },
    /// The cluster's history dropped the changes between these times. A new base follows.
    Lost { from_ms: u64, to_ms: u64 },
    /// The line now begins at this time.
    Pruned { first_ms: u64 },
    /// The store keeps deleted files as earlier versions.
    KeepsVersions,
    /// An actor has failed, and is retrying.
    Failing { actor: &'static str, error: String },
    /// An actor that was failing works again.
    Recovered { actor: &'static str },
}

/// The last cut that the reader has seen.
#[derive(Clone)]
struct Head {
    line: String,
    shards: Vec<ShardPoint>,
    position: Position,
    /// The users and leases at this cut. They are kept for the next base, which is saved later and cannot read them
    /// from the history.
    users: Arc<Roster>,
    leases: Arc<LeaseTable>,
}

/// The state that the three actors share.
struct Shared {
    client: Client,
    store: Arc<dyn Store>,
    settings: Settings,
    report: Box<dyn Fn(Event) + Send + Sync>,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// Set once the ID of the archive is known.
    claimant: Option<Claimant>,
    /// The latest cut. Set while this follower is active.
    head: Option<Head>,
    outbox: Outbox,
    /// When the writer first tried the upload that it is working on.
    uploading_since: Option<Instant>,
    /// The time up to which all changes are uploaded; 0 if that is not known.
    uploaded_ms: u64,
    /// The path of the last uploaded file of changes.
    last_file: String,
    /// A marker of idle time that awaits its upload, with its line. Its point is uploaded.
    idle: Option<(String, Name)>,
    /// The weight of the further changes with which a base is due, unless the keeper is about to look.
    weight_until_base: Option<u64>,
    /// Whether the latest points have a base from which they can be restored.
    has_base: bool,
    /// Whether the keeper should start a round at once.
    wants_keeper: bool,
    /// Whether the line has new files for the keeper's next round.
    has_new_files: bool,
    /// A new base that no point mentions yet, and the name of its line.
    new_base: Option<(String, Name)>,
    /// When the failure of each actor was reported.
    failures: BTreeMap<&'static str, Instant>,
    /// The content of the archive's ID file, and the last line with its description. The keeper renews both files.
    archive_id: Vec<u8>,
    about: (String, About),
    /// Whether the reader is taking points. If so, the cluster may have changes that the reader has not seen yet.
    is_following: bool,
    is_stopping: bool,
    /// The reader's result, once it has finished.
    end: Option<Result<(), ArchiveError>>,
}

impl State {
    /// Returns the time up to which all changes can be restored, if this follower knows it.
    fn saved_ms(&self) -> Option<u64> {
        Some(self.uploaded_ms).filter(|uploaded_ms| self.has_base && *uploaded_ms > 0)
    }

    /// Whether the follower may stop after the next point. It first needs a base, or the points could not be restored.
    fn may_stop(&self) -> bool {
        self.is_stopping && self.has_base
    }
}

impl Shared {
    /// Returns the time between two markers of idle time.
    fn idle_interval(&self) -> Duration {
        self.settings.interval.max(self.store.idle_interval())
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.state.lock());
        self.changed.notify_waiters();
        result
    }

    async fn until<T>(&self, mut check: impl FnMut(&mut State) -> Option<T>) -> T {
        wait_until(&self.changed, || check(&mut self.state.lock())).await
    }

    /// Reports the first failure of an actor, and then one a minute.
    fn fail(&self, actor: &'static str, error: impl ToString) {
        let mut state = self.state.lock();
        if state.failures.get(actor).is_none_or(|reported| reported.elapsed() >= REMINDER) {
            state.failures.insert(actor, Instant::now());
            drop(state);
            (self.report)(Event::Failing { actor, error: error.to_string() });
        }
    }

    fn succeed(&self, actor: &'static str) {
        let had_failed = self.state.lock().failures.remove(actor).is_some();
        if had_failed {
            (self.report)(Event::Recovered { actor });
        }
    }
}

/// Controls the actors of a follower.
pub(crate) struct Follower(Arc<Shared>);

impl Follower {
    /// Returns a follower and its supervision tree, which the caller must start.
    pub(crate) fn new(
        client: Client,
        store: Arc<dyn Store>,
        settings: Settings,
        report: impl Fn(Event) + Send + Sync + 'static,
    ) -> (Follower, Tree) {
        assert!(!settings.interval.is_zero(), "a follower must pause between its points");
        let report = Box::new(report);
        let shared = Arc::new(Shared {
            client,
            store,
            settings,
            report,
            state: Mutex::default(),
            changed: Notify::new(),
        });
        fn actor<F: Future<Output = ()> + 'static>(
            name: &str,
            shared: &Arc<Shared>,
            run: fn(Arc<Shared>) -> F,
        ) -> Child<actix_supervision::FutureActor> {
            let shared = shared.clone();
            Child::future(name, move |_| {
                let work = run(shared.clone());
                async move {
                    work.await;
                    Ok::<_, Infallible>(())
                }
            })
        }
        let tree = Tree::new("archive")
            .child(actor(writer::NAME, &shared, writer::run))
            .child(actor(keeper::NAME, &shared, keeper::run))
            .child(actor(reader::NAME, &shared, reader::run));
        (Follower(shared), tree)
    }

    /// Tells the follower to save the changes up to now, and then to release the claim.
    pub(crate) fn stop(&self) {
        self.0.change(|state| state.is_stopping = true);
    }

    /// Waits until the follower has stopped, or has failed with an error that retrying cannot fix. A stop waits for the
    /// cluster and the store without a timeout. Cancel-safe.
    pub(crate) async fn ended(&self) -> Result<(), ArchiveError> {
        self.0.until(|state| state.end.take()).await
    }

    /// Whether the archive may lack changes that this follower should have saved.
    pub(crate) fn has_unsaved_changes(&self) -> bool {
        let state = self.0.state.lock();
        state.is_following || !state.outbox.is_empty()
    }
}
