//! The actor that takes the claim, and adds points to the outbox.

use std::cell::Cell;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};
use xxhash_rust::xxh3::xxh3_64;

use super::super::claim::{ArchiveClaim, Claimant, HEARTBEAT};
use super::super::line::Line;
use super::super::names::{Name, Span};
use super::super::store::offload;
use super::super::{ArchiveError, lines};
use super::collector::{Collector, Outcome};
use super::opening::{self, Cluster, Opened};
use super::{Event, Head, RETRY, Shared};
use crate::logic::clerk_error::ClerkError;
use crate::maintenance::store::Store;

pub(super) const NAME: &str = "reader";

/// The longest time between two points while the cluster changes, regardless of the upload interval.
const POINT_INTERVAL: Duration = Duration::from_secs(1);

/// After a longer pause between two points, the reader checks that it still talks to the same cluster.
const TRUSTED_PAUSE: Duration = Duration::from_secs(3);

/// While one upload takes longer than this, the follower does not renew its claim, so that a standby can take over.
const STALLED: Duration = Duration::from_secs(20);

/// The file with the archive's random ID, which distinguishes archives that have the same path on different machines.
pub(crate) const ID: &str = "id";

pub(super) async fn run(shared: Arc<Shared>) {
    let end = loop {
        shared.change(|state| state.head = None);
        let result = work(&shared).await;
        shared.change(|state| {
            state.is_following = false;
            state.outbox.flush();
        });
        match result {
            Err(error) if is_fatal(&error) => break Err(error),
            Err(error) => shared.fail(NAME, error),
            Ok(()) => {}
        }
        if shared.state.lock().is_stopping {
            hand_over(&shared).await;
            break Ok(());
        }
        sleep(RETRY).await;
    };
    shared.change(|state| {
        state.head = None;
        state.end = Some(end);
    });
}

/// Whether an error shows that the command or its credentials are wrong.
fn is_fatal(error: &ArchiveError) -> bool {
    use ErrorKind::{InvalidInput, NotADirectory, NotFound, PermissionDenied, ReadOnlyFilesystem};
    match error {
        ArchiveError::Cluster(ClerkError::PermissionDenied(_))
        | ArchiveError::Newer(_)
        | ArchiveError::Occupied { .. }
        | ArchiveError::Copied { .. } => true,
        ArchiveError::Store { error, .. } => {
            [InvalidInput, NotADirectory, NotFound, PermissionDenied, ReadOnlyFilesystem]
                .contains(&error.kind())
        }
        _ => false,
    }
}

/// Works until another follower has taken over, the cluster needs a new line, or the follower stops.
async fn work(shared: &Arc<Shared>) -> Result<(), ArchiveError> {
    let stopping = || shared.until(|state| state.is_stopping.then_some(()));
    let claimant = tokio::select! {
        biased;
        () = stopping() => return Ok(()),
        claimant = acquire(shared) => claimant?,
    };
    let follow = async {
        let Opened { line, loads, collector } = tokio::select! {
            biased;
            () = stopping() => return Ok(()),
            opened = opening::open(shared, &claimant) => opened?,
        };
        shared.change(|state| state.is_following = true);
        Reader { shared, claimant: &claimant, line, loads, collector }.follow().await
    };
    tokio::select! {
        biased;
        result = follow => result,
        () = keep_claim(shared, &claimant) => Ok(()),
    }
}

async fn acquire(shared: &Arc<Shared>) -> Result<Claimant, ArchiveError> {
    // Drain the outbox first: a listing shows where to resume only if it includes all earlier points.
    shared.change(|state| state.outbox.flush());
    shared.until(|state| state.outbox.is_empty().then_some(())).await;
    let known = shared.state.lock().claimant.clone();
    let claimant = match known {
        Some(claimant) => claimant,
        None => {
            let proposal = format!("{:016x}", fastrand::u64(..));
            let id = offload(&shared.store, move |store| archive_id(&store, &proposal)).await?;
            // Any content serves as an ID, so a damaged file merely starts a new line.
            let claimant = Claimant::new(shared.client.clone(), &format!("{:016x}", xxh3_64(&id)));
            shared.change(|state| {
                state.archive_id = id;
                state.claimant.insert(claimant).clone()
            })
        }
    };
    let is_reported = Cell::new(false);
    let waits = || {
        shared.succeed(NAME);
        if !is_reported.replace(true) {
            (shared.report)(Event::Standby);
        }
    };
    let probe = async || offload(&shared.store, |store| lines::names(&store)).await.map(drop);
    let place = shared.store.locate("");
    let acquired = tokio::select! {
        biased;
        acquired = claimant.acquire(&place, shared.settings.interval, waits, probe) => acquired,
        error = notice_copy(shared, &claimant) => Err(error),
    };
    match acquired {
        Err(ArchiveError::Cluster(ClerkError::Invalid(text))) => Err(ClerkError::Invalid(format!(
            "the cluster does not take the record of the archive, which needs nodes of version 0.8.0 or later: {text}"
        ))
        .into()),
        acquired => acquired.map(|()| claimant),
    }
}

/// Returns once the files of the active follower are seen not to arrive here. A copy of an archive has the ID of its
/// original, so a follower would otherwise stand by forever, while its archive grows old.
async fn notice_copy(shared: &Shared, claimant: &Claimant) -> ArchiveError {
    let mut found = String::new();
    // One listing may miss a file that is being merged.
    let mut was_missed = false;
    loop {
        sleep(3 * shared.store.idle_interval()).await;
        let Ok((_, claim)) = claimant.read().await else { continue };
        let name = claim.last_file.strip_prefix(&format!("{}/", claim.line)).and_then(Name::parse);
        let is_of_other = !claim.follower.is_empty() && claim.follower != claimant.id;
        let Some(last) = name.filter(|_| is_of_other && claim.last_file != found) else { continue };
        let has_reached = move |store| {
            let mut line = Line::unlisted(store, claim.line);
            line.list().map(|_| line.index.names.iter().any(|(name, _)| name.end() >= last.end()))
        };
        match offload(&shared.store, has_reached).await {
            Ok(true) => (found, was_missed) = (claim.last_file, false),
            Ok(false) if was_missed => {
                return ArchiveError::Copied { id: shared.store.locate(ID), other: claim.place };
            }
            Ok(false) => was_missed = true,
            Err(_) => {}
        }
    }
}

/// Returns the content of the [`ID`] file. A new archive gets `proposal`, unless another follower writes first.
fn archive_id(store: &Arc<dyn Store>, proposal: &str) -> Result<Vec<u8>, ArchiveError> {
    // Some servers would create a mistyped bucket at the first write.
    store.list("").map_err(store.failure("list", ""))?;
    if let Some(content) = store.read_short(ID)? {
        return Ok(content);
    }
    store.write_once(ID, proposal.as_bytes()).map_err(store.failure("write", ID))?;
    store.read_short(ID)?.ok_or_else(|| store.failure("read", ID)(ErrorKind::NotFound.into()))
}

/// Renews the claim, and returns once another follower holds it. Errors are ignored, because no follower can take over
/// while the cluster is unavailable.
async fn keep_claim(shared: &Shared, claimant: &Claimant) {
    let mut last = Instant::now();
    loop {
        sleep(HEARTBEAT).await;
        // Cap the step of the pruning clock. Otherwise a base taken at the end of an outage would look old.
        let worked_ms =
            std::mem::replace(&mut last, Instant::now()).elapsed().min(2 * HEARTBEAT).as_millis() as u64;
        // The reader goes on meanwhile: if nobody takes over, its points are all that the archive will get.
        if shared.state.lock().uploading_since.is_some_and(|since| since.elapsed() >= STALLED) {
            if claimant.own().await == Ok(None) {
                return;
            }
            continue;
        }
        let renewed = claimant.update(|claim| {
            claim.followed_ms += worked_ms;
            note_progress(shared, claim);
        });
        if renewed.await == Ok(false) {
            return;
        }
    }
}

fn note_progress(shared: &Shared, claim: &mut ArchiveClaim) {
    let state = shared.state.lock();
    if state.head.as_ref().is_some_and(|head| head.line == claim.line) {
        claim.saved_unix_ms = state.saved_ms().or(claim.saved_unix_ms);
        claim.last_file.clone_from(&state.last_file);
    }
}

/// Waits for the last uploads, and lets another follower begin at once.
async fn hand_over(shared: &Shared) {
    let claimant = shared
        .until(|state| (state.outbox.is_empty() && state.idle.is_none()).then(|| state.claimant.clone()))
        .await;
    if let Some(claimant) = claimant {
        let released = claimant.update(|claim| {
            note_progress(shared, claim);
            claim.follower.clear();
        });
        // If the release fails, a standby follower merely takes over a few seconds later.
        let _ = released.await;
    }
}

struct Reader<'a> {
    shared: &'a Shared,
    claimant: &'a Claimant,
    line: String,
    loads: String,
    collector: Collector,
}

impl Reader<'_> {
    /// Takes points until the follower stops, or the cluster stops matching the line.
    async fn follow(&mut self) -> Result<(), ArchiveError> {
        let interval = self.shared.settings.interval;
        let pause = interval.min(POINT_INTERVAL);
        let mut flushed: Option<Instant> = None;
        let mut marked = Instant::now();
        let mut trusted = Some(Instant::now());
        loop {
            let began = Instant::now();
            let is_last = self.shared.state.lock().may_stop();
            match self.step(trusted.is_some_and(|since| since.elapsed() < TRUSTED_PAUSE)).await {
                Ok(false) => return Ok(()),
                Ok(true) => {
                    self.shared.succeed(NAME);
                    trusted = Some(began);
                }
                Err(error) if is_fatal(&error) => return Err(error),
                Err(error) => {
                    self.shared.fail(NAME, error);
                    trusted = None;
                }
            }
            let is_due = flushed.is_none_or(|flushed| began + pause / 2 >= flushed + interval);
            if is_due && self.shared.change(|state| (state.outbox.flush(), !state.outbox.is_empty()).1) {
                flushed = Some(began);
            }
            if !self.shared.state.lock().outbox.is_empty() {
                marked = began;
            } else if is_last || began + pause / 2 >= marked + self.shared.idle_interval() {
                marked = began;
                let marker = self.collector.idle_time().map(|span| (self.line.clone(), Name::Idle(span)));
                self.shared
                    .change(|state| state.idle = marker.filter(|_| trusted.is_some()).or(state.idle.take()));
            }
            if is_last && trusted.is_some() {
                self.shared.change(|state| state.outbox.flush());
                // The last point may begin a gap, and then needs a base, too.
                if self.shared.until(|state| state.outbox.is_empty().then_some(state.has_base)).await {
                    return Ok(());
                }
            }
            tokio::select! {
                biased;
                () = self.shared.until(|state| state.may_stop().then_some(())), if !is_last => {}
                () = sleep_until(began + if trusted.is_some() { pause } else { RETRY }) => {}
            }
        }
    }

    /// Takes one point if something has changed. Returns whether the cluster still matches the line.
    async fn step(&mut self, is_trusted: bool) -> Result<bool, ArchiveError> {
        self.shared.until(|state| (!state.outbox.is_full()).then_some(())).await;
        if !is_trusted && !self.fits().await? {
            return Ok(false);
        }
        let new_base = self.shared.state.lock().new_base.clone();
        let base = new_base.as_ref().filter(|(line, _)| *line == self.line).map(|(_, base)| *base);
        let began = Instant::now();
        let mut outcome = self.collector.take(base).await?;
        // The cluster may have been replaced while a request waited for it.
        if (matches!(outcome, Outcome::Lost) || began.elapsed() >= TRUSTED_PAUSE) && !self.fits().await? {
            return Ok(false);
        }
        if matches!(outcome, Outcome::Lost) {
            self.collector.skip();
            outcome = self.collector.take(base).await?;
        }
        if let Outcome::Taken(mut taken) = outcome {
            let added = self.shared.change(|state| {
                state.outbox.add(&self.line, &mut taken)?;
                state.new_base.take_if(|named| Some(&*named) == new_base.as_ref());
                Ok(())
            });
            added.map_err(ArchiveError::Temporary)?;
            for marker in &taken.markers {
                match marker {
                    Name::Lost(Span { from, to }) => {
                        (self.shared.report)(Event::Lost { from_ms: from.unix_ms, to_ms: to.unix_ms });
                    }
                    Name::Start(_) => {}
                    _ => continue,
                }
                // Upload at once, because the keeper takes the base only after this point is saved.
                self.shared.change(|state| state.outbox.flush());
            }
            self.collector.accept(taken.point);
        }
        let head = self.collector.head().map(|(shards, position)| Head {
            line: self.line.clone(),
            shards,
            position,
            users: self.collector.users.clone(),
            leases: self.collector.leases(),
        });
        self.shared.change(|state| {
            if let Some(head) = head.as_ref().filter(|_| state.outbox.is_empty()) {
                state.uploaded_ms = head.position.unix_ms;
            }
            state.head = head;
        });
        Ok(true)
    }

    /// Whether the line still belongs to this cluster, and the cluster's history still matches it.
    async fn fits(&self) -> Result<bool, ClerkError> {
        Ok(Cluster::read(self.shared).await?.about.loads == self.loads
            && self.claimant.own().await?.is_some_and(|claim| claim.line == self.line)
            && self.collector.has_same_history().await?)
    }
}
