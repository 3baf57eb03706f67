//! The actor that takes bases, and merges and deletes files. `tidy` decides which.
//!
//! A file is deleted only after its replacement has been read back. That happens one round after the replacement was
//! written, so a restore that has already listed the old files usually still finds them.

#[cfg(test)]
mod tests;

use std::io::{self, BufWriter, Read, Seek};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use tokio::time::{Instant, sleep, timeout};

use super::super::format::{Decoder, FORMAT};
use super::super::index::{Base, ChangesFile};
use super::super::line::{ABOUT, Line};
use super::super::names::{Name, Span};
use super::super::store::offload;
use super::super::{ArchiveError, tidy};
use super::collector::has_history;
use super::reader::ID;
use super::{Event, Head, RETRY, Shared, opening};
use crate::client::unexpected_response;
use crate::logic::ids::ShardId;
use crate::maintenance::backup::{self, BackupError, Target, record};
use crate::maintenance::load::temporary_file;
use crate::messages::admin::{AdminReply, AdminRequest};

pub(super) const NAME: &str = "keeper";

/// The time between two rounds while the line grows, and while it does not. Each round lists the line.
const ROUND: Duration = Duration::from_secs(60);
const IDLE_ROUND: Duration = Duration::from_secs(3600);

/// The longest backoff after failures. The backoff starts at [`RETRY`], and doubles.
const MAX_RETRY: Duration = Duration::from_secs(30);

/// The minimum time between reports of a base to the cluster. Each report creates a cluster map, and the cluster keeps
/// only a limited number of maps.
const NOTE_INTERVAL: Duration = Duration::from_secs(6 * 3600);

struct Keeper {
    shared: Arc<Shared>,
    line: Option<Line>,
    /// The last base that this actor has read back.
    verified: Option<Name>,
    /// The last base that this actor has reported to the cluster.
    noted: Option<Name>,
}

pub(super) async fn run(shared: Arc<Shared>) {
    let base_interval = tidy::base_interval(shared.settings.keep_for).max(RETRY);
    let mut keeper = Keeper { shared: shared.clone(), line: None, verified: None, noted: None };
    let mut retry = RETRY;
    let mut last = Instant::now();
    shared.change(|state| state.wants_keeper |= state.head.is_some());
    loop {
        let wanted = shared.until(|state| (state.wants_keeper && state.head.is_some()).then_some(()));
        let is_wanted = timeout(ROUND.min(base_interval), wanted).await.is_ok();
        let is_due = is_wanted || last.elapsed() >= IDLE_ROUND.min(base_interval);
        let begins = shared.change(|state| {
            let begins = state.head.is_some() && (is_due || state.has_new_files);
            state.wants_keeper &= !begins;
            state.has_new_files &= !begins;
            begins
        });
        if !begins {
            continue;
        }
        last = Instant::now();
        match keeper.round().await {
            Ok(()) => {
                shared.succeed(NAME);
                retry = RETRY;
            }
            Err(error) => {
                shared.fail(NAME, error);
                // A new gap needs its base at once.
                let _ = timeout(retry, shared.until(|state| state.wants_keeper.then_some(()))).await;
                sleep(RETRY).await;
                retry = MAX_RETRY.min(2 * retry);
                shared.change(|state| state.wants_keeper = true);
            }
        }
    }
}

impl Keeper {
    async fn round(&mut self) -> Result<(), ArchiveError> {
        let Some((head, followed_s)) = self.progress().await? else { return Ok(()) };
        if self.line.as_ref().is_none_or(|line| line.name != head.line) {
            self.line = Some(Line::unlisted(self.shared.store.clone(), head.line));
        }
        let keep_for = self.shared.settings.keep_for;
        let shared = self.shared.clone();
        let had_base = shared.state.lock().has_base;
        let needs_base = self.on_line(move |line| {
            line.list()?;
            if had_base && line.index.bases().next().is_none() {
                shared.fail(
                    NAME,
                    format!("{} has lost its bases, so no earlier time can be restored", line.place()),
                );
            }
            Ok(tidy::needs_base(&line.index, keep_for, followed_s))
        });
        // A base that keeps failing must not let small files pile up.
        let saved = if needs_base.await? { self.save_base().await } else { Ok(()) };
        let report = self.shared.clone();
        let tidied = self.on_line(move |line| tidy_up(line, keep_for, followed_s, &report.report)).await;
        saved?;
        let has_more_to_do = tidied?;
        let weight = self.line.as_ref().map(|line| tidy::weight_until_base(&line.index));
        self.shared.change(|state| {
            state.has_new_files |= has_more_to_do;
            state.weight_until_base = weight;
        });
        self.note_base(head.position.unix_ms).await
    }

    /// Returns the last cut and the pruning clock in seconds, if this follower is still active.
    async fn progress(&self) -> Result<Option<(Head, u64)>, ArchiveError> {
        let Some(claimant) = self.shared.state.lock().claimant.clone() else { return Ok(None) };
        let claim = claimant.own().await?;
        let head = self.shared.state.lock().head.clone();
        Ok(head
            .zip(claim)
            .filter(|(head, claim)| head.line == claim.line)
            .map(|(head, claim)| (head, claim.followed_ms / 1000)))
    }

    /// Runs `work` on the line in a blocking thread, and then tells the other actors whether the line has a base.
    async fn on_line<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Line) -> Result<T, ArchiveError> + Send + 'static,
    ) -> Result<T, ArchiveError> {
        let mut line = self.line.take().expect("a round begins with its line");
        let (result, mut line) = offload(&self.shared.store, move |_| (work(&mut line), line)).await;
        if let Err(ArchiveError::Damaged(damage)) = &result {
            // The next round finds the hole that the file leaves, and takes a base after it.
            line.set_aside(damage);
        }
        self.shared.change(|state| {
            // If `wants_keeper` is set, a new run may have begun that this listing does not show.
            if !state.wants_keeper && state.head.as_ref().is_some_and(|head| head.line == line.name) {
                state.has_base = line.index.is_restorable();
            }
        });
        self.line = Some(line);
        result
    }

    /// Saves a base at the last cut, and uploads it. The base goes through a temporary file, so that a slow store does
    /// not force the nodes to hold their copies of the shards.
    async fn save_base(&mut self) -> Result<(), ArchiveError> {
        let name_of_line = self.line.as_ref().map(|line| line.name.clone());
        let is_of_line = |head: &Head| Some(&head.line) == name_of_line.as_ref();
        let Some(head) = self.shared.state.lock().head.clone().filter(is_of_line) else { return Ok(()) };
        let mut file = temporary_file(&std::env::temp_dir(), "base").map_err(ArchiveError::Temporary)?;
        let mut out =
            Target::Stream(Box::new(BufWriter::new(file.try_clone().map_err(ArchiveError::Temporary)?)));
        let date = UNIX_EPOCH + Duration::from_millis(head.position.unix_ms);
        let Head { shards, users, leases, .. } = &head;
        let moment = shards.iter().zip(1..).map(|(it, shard)| (ShardId(shard), it.revision)).collect();
        let saved = backup::save_moment(&self.shared.client, &mut out, date, &moment, users, leases).await;
        let keys = saved.map_err(ArchiveError::of_temporary)?;
        drop(out);
        // The cluster may have been replaced since the cut, and another follower may have advanced the clock.
        let Some((_, followed_s)) = self.progress().await?.filter(|(head, _)| is_of_line(head)) else {
            return Ok(());
        };
        // A cluster that was rolled back still has the claim, but has reused these revisions for other changes.
        if !has_history(&self.shared.client, shards).await? {
            return Ok(());
        }
        let name = Name::Base { at: head.position, followed_s };
        let descriptions = self.descriptions().await?;
        let uploaded = self.on_line(move |line| {
            // An age rule of a bucket would delete a file that is never renewed. Some stores refuse to overwrite one.
            for (file, content) in &descriptions {
                if let Err(error) = line.store.write_bytes(file, content)
                    && line.store.read_short(file)?.is_none()
                {
                    return Err(error);
                }
            }
            let bytes = file.stream_position().map_err(ArchiveError::Temporary)?;
            file.rewind().map_err(ArchiveError::Temporary)?;
            let path = line.path(name);
            line.store.write(&path, &mut file, bytes).map_err(line.store.failure("write", &path))?;
            if let Err(error) = line.verify_base(name) {
                if matches!(error, ArchiveError::Damaged(_)) {
                    delete(line, name)?;
                }
                return Err(error);
            }
            line.list()?;
            Ok(line.store.locate(&path))
        });
        let file = uploaded.await?;
        self.shared.change(|state| state.new_base = Some((head.line.clone(), name)));
        (self.shared.report)(Event::Base { file, keys, unix_ms: head.position.unix_ms });
        self.verified = Some(name);
        Ok(())
    }

    /// Returns the paths and the contents of the archive's ID file, and of the line's description.
    async fn descriptions(&self) -> Result<[(String, Vec<u8>); 2], ArchiveError> {
        let (line, mut about) = self.shared.state.lock().about.clone();
        // The cluster may have risen to the feature level that gives it an ID.
        if about.origin.identity.id().is_none() {
            about.origin.identity = self.shared.client.identity().await?;
        }
        let id = self.shared.state.lock().archive_id.clone();
        Ok([(ID.to_owned(), id), (format!("{line}/{ABOUT}"), opening::encode(&about))])
    }

    /// Reports the newest base to the cluster, unless the cluster already knows of a recent or newer backup. This runs
    /// in every round, because the next base may be a day away, and the alert for old backups could fire before then.
    async fn note_base(&mut self, now_ms: u64) -> Result<(), ArchiveError> {
        let newest = self.line.as_ref().and_then(|line| line.index.bases().next_back());
        let Some(base) = newest.filter(|base| self.noted != Some(base.name())) else { return Ok(()) };
        let AdminReply::Integrity(integrity) =
            self.shared.client.admin(None, AdminRequest::Integrity).await?
        else {
            return Err(unexpected_response().into());
        };
        let suffices = |known_ms: u64| {
            Duration::from_millis(known_ms.abs_diff(now_ms)) < NOTE_INTERVAL
                || (base.at.unix_ms..=now_ms).contains(&known_ms)
        };
        if integrity.last_backup_unix_ms.is_some_and(suffices) {
            return Ok(());
        }
        if self.verified != Some(base.name()) {
            self.on_line(move |line| line.verify_base(base.name())).await?;
            self.verified = Some(base.name());
        }
        record::note(&self.shared.client, UNIX_EPOCH + Duration::from_millis(base.at.unix_ms)).await?;
        self.noted = Some(base.name());
        Ok(())
    }
}

/// Merges and deletes files. Returns whether the next round has files to delete.
fn tidy_up(
    line: &mut Line,
    keep_for: Option<Duration>,
    followed_s: u64,
    report: &dyn Fn(Event),
) -> Result<bool, ArchiveError> {
    let merges = tidy::merges(&line.index);
    merges.iter().try_for_each(|files| merge(line, files))?;
    let mut verified = None;
    for (file, cover) in &line.index.covered {
        if verified.replace(*cover) != Some(*cover) {
            line.verify_changes(*cover)?;
        }
        delete(line, file.name())?;
    }
    let damaged =
        line.damaged.keys().copied().filter(|name| line.index.start.is_some_and(|start| name.end() < start));
    for name in tidy::expired(&line.index).into_iter().chain(Vec::from_iter(damaged)) {
        delete(line, name)?;
        line.damaged.remove(&name);
    }
    let first = keep_for.and_then(|keep_for| tidy::oldest_needed(&line.index, keep_for, followed_s));
    let has_pruned = first.map_or(Ok(false), |first| begin_with(line, first, report))?;
    Ok(!merges.is_empty() || has_pruned)
}

/// Moves the start of the line to the base `first`. Returns whether the start moved, which expires earlier files.
fn begin_with(line: &mut Line, first: Base, report: &dyn Fn(Event)) -> Result<bool, ArchiveError> {
    let moves = line.index.start.is_none_or(|start| start < first.at);
    // While the clock is behind, an idle cluster gets several bases at one position. A start marker cannot expire only
    // some of them, so delete the older ones directly.
    let twins = Vec::from_iter(line.index.bases().filter(|base| base.at == first.at && *base < first));
    if moves || !twins.is_empty() {
        line.verify_base(first.name())?;
    }
    twins.iter().try_for_each(|twin| delete(line, twin.name()))?;
    if moves {
        line.store.write_bytes(&line.path(Name::Start(first.at)), &[])?;
        report(Event::Pruned { first_ms: first.at.unix_ms });
    }
    Ok(moves)
}

fn delete(line: &Line, name: Name) -> Result<(), ArchiveError> {
    let path = line.path(name);
    line.store.delete(&path).map_err(line.store.failure("delete", &path))
}

/// Verifies consecutive files, and concatenates their points into one file.
fn merge(line: &mut Line, files: &[ChangesFile]) -> Result<(), ArchiveError> {
    assert!(
        files.is_sorted_by(|one, next| one.span.to == next.span.from),
        "merged files must follow each other"
    );
    let mut merged = FORMAT.to_vec();
    for file in files {
        let mut content = Vec::new();
        let read = line.open(file.name())?.take(file.bytes + 1).read_to_end(&mut content);
        let unreadable = |error| line.unreadable(file.name(), error);
        read.map_err(|error: io::Error| unreadable(BackupError::Io("read", error)))?;
        let mut decoder = Decoder::new(&content[..], file.span).map_err(unreadable)?;
        while decoder.point().map_err(unreadable)?.is_some() {}
        merged.extend_from_slice(&content[FORMAT.len()..]);
    }
    let name = Name::Changes(Span { from: files[0].span.from, to: files[files.len() - 1].span.to });
    line.store.write_bytes(&line.path(name), &merged)?;
    line.damaged.remove(&name);
    Ok(())
}
