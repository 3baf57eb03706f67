//! Finds the line of the cluster in the archive, or begins one.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

use super::super::claim::{ArchiveClaim, Claimant};
use super::super::line::{ABOUT, About, Line};
use super::super::store::offload;
use super::super::{Archive, ArchiveError, LATENESS, lines};
use super::collector::{Before, Collector, clock};
use super::{Event, Shared, reader};
use crate::logic::clerk_error::ClerkError;
use crate::maintenance::origin::Origin;
use crate::maintenance::store::Store;

/// The time between two looks at a cluster that has no data yet, or at the lines of other clusters.
const PAUSE: Duration = Duration::from_secs(1);

/// The longest time for which a cluster stays unsaved, to find out whether another is alive.
const LONGEST_WAIT: Duration = Duration::from_secs(60);

/// What a follower needs to know of its cluster.
pub(super) struct Cluster {
    pub about: About,
    has_keys: bool,
    is_closed: bool,
}

impl Cluster {
    pub(super) async fn read(shared: &Shared) -> Result<Cluster, ClerkError> {
        let map = shared.client.cluster_at(u64::MAX).await?;
        let loads = shared.client.load_statuses().await?;
        let attempts = Vec::from_iter(loads.iter().map(|load| load.attempt));
        let about = About {
            // A restore records its source before it opens the shards, so this comes after their statuses.
            origin: Origin::of(&shared.client, &map).await?,
            shards: map.shards,
            is_restored: map.recovery != 0 || attempts.iter().any(|attempt| *attempt != 0),
            loads: format!("{:016x}", xxh3_64(format!("{} {attempts:?}", map.recovery).as_bytes())),
        };
        let has_keys = loads.iter().any(|load| load.has_keys);
        Ok(Cluster { about, has_keys, is_closed: loads.iter().any(|load| load.closed) })
    }
}

/// The line that a follower writes.
pub(super) struct Opened {
    pub line: String,
    /// See [`About::loads`].
    pub loads: String,
    pub collector: Collector,
}

fn lost_claim() -> ClerkError {
    ClerkError::Unavailable("another follower has taken over".to_owned())
}

pub(super) fn encode(about: &About) -> Vec<u8> {
    serde_json::to_vec(about).expect("plain data can be serialized")
}

/// Continues the line of the cluster, or begins one.
pub(super) async fn open(shared: &Shared, claimant: &Claimant) -> Result<Opened, ArchiveError> {
    let names = offload(&shared.store, |store| lines::names(&store)).await?;
    let (mut about, known) = await_data(shared, claimant, &names).await?;
    if let Some(name) = known {
        let line = Line::unlisted(shared.store.clone(), name);
        let (line, before, described) = offload(&shared.store, move |_| end_of(line)).await?;
        // Only the archive's own files count, because it may be an older copy of the one that the claim describes.
        let end = line.index.runs.last().map(|run| run.to).unwrap_or_default();
        let looked_ms =
            if line.index.tip.is_some_and(|tip| tip.span.to.sum == end.sum) { end.unix_ms } else { 0 };
        let collector = Collector::new(&shared.client, before, looked_ms).await?;
        if !line.index.names.is_empty() && collector.has_same_history().await? {
            if described.shards > 0 {
                (about.is_restored, about.origin.stores) =
                    (described.is_restored, described.origin.stores.clone());
            }
            let followed_s = line.index.bases().map(|base| base.followed_s).max().unwrap_or(0);
            note(shared, claimant, &line.name, &about, about != described, followed_s).await?;
            let others = names.iter().filter(|name| **name != line.name).count();
            (shared.report)(Event::Following { line: line.place(), is_new: false, others });
            shared.change(|state| {
                state.has_base = line.index.is_restorable();
                state.wants_keeper = true;
                state.uploaded_ms = 0;
            });
            return Ok(Opened { line: line.name, loads: about.loads, collector });
        }
        // The cluster was rolled back: no operator chose this state, and the old line may hold more data.
        about.is_restored &= line.index.names.is_empty();
    }
    if !names.is_empty() {
        await_vacancy(shared, &about.origin).await?;
    }
    let line = lines::new_name(clock(&shared.client).await?);
    note(shared, claimant, &line, &about, true, 0).await?;
    let place = shared.store.locate(&format!("{line}/"));
    (shared.report)(Event::Following { line: place, is_new: true, others: names.len() });
    shared.change(|state| state.has_base = false);
    let collector = Collector::new(&shared.client, Before::Nothing, 0).await?;
    Ok(Opened { line, loads: about.loads, collector })
}

/// Waits until the cluster has data to save. Returns its description, and its line if it has one.
async fn await_data(
    shared: &Shared,
    claimant: &Claimant,
    names: &[String],
) -> Result<(About, Option<String>), ArchiveError> {
    let mut is_reported = false;
    loop {
        let Cluster { about, has_keys, is_closed } = Cluster::read(shared).await?;
        let claim = claimant.own().await?.ok_or_else(lost_claim)?;
        let is_new = claim.line.is_empty();
        let mut known = (!is_new && claim.origin == about.loads).then_some(claim.line);
        // An empty cluster probably awaits a restore from an old line. A new line would make that restore ambiguous.
        if !is_closed && (known.is_some() || has_keys || names.is_empty()) {
            if is_new {
                // The claim is also new if the archive has lost its ID file, as to an age rule of its bucket.
                let (names, about) = (names.to_vec(), about.clone());
                known = offload(&shared.store, move |store| find_line(&store, names, &about)).await?;
            }
            return Ok((about, known));
        }
        shared.succeed(reader::NAME);
        if !std::mem::replace(&mut is_reported, true) {
            (shared.report)(Event::AwaitingData);
        }
        sleep(PAUSE).await;
    }
}

/// Returns the newest of these lines that describes the cluster since its last restore.
fn find_line(
    store: &Arc<dyn Store>,
    names: Vec<String>,
    own: &About,
) -> Result<Option<String>, ArchiveError> {
    for line in names.into_iter().rev().map(|name| Line::unlisted(store.clone(), name)) {
        let about = line.about()?;
        if about.origin.is_same(&own.origin) && about.loads == own.loads {
            return Ok(Some(line.name));
        }
    }
    Ok(None)
}

/// Waits until the lines of all other clusters have been silent for longer than a follower at work would be.
async fn await_vacancy(shared: &Shared, own: &Origin) -> Result<(), ArchiveError> {
    let patience = LONGEST_WAIT.min(shared.idle_interval() + LATENESS);
    let end_ms = |line: &Line| line.index.runs.last().map_or(0, |run| run.to.unix_ms);
    let (began, began_ms) = (Instant::now(), clock(&shared.client).await?);
    let read = |store| {
        let lines = Archive::open(&store, None)?.lines.into_iter();
        lines.map(|line| Ok((line.about()?.origin, line))).collect::<Result<Vec<_>, ArchiveError>>()
    };
    let mut others = offload(&shared.store, read).await?;
    others.retain(|(origin, _)| !origin.is_same(own));
    loop {
        // A clock that is ahead must not make this wait longer.
        let now_ms = began_ms + began.elapsed().as_millis() as u64;
        others.retain(|(_, line)| end_ms(line).min(began_ms) + patience.as_millis() as u64 > now_ms);
        if others.is_empty() {
            return Ok(());
        }
        sleep(PAUSE).await;
        let look = move |_| {
            for (origin, line) in &mut others {
                let before_ms = end_ms(line);
                line.list()?;
                // A follower that was paused may still upload what it has seen earlier.
                if end_ms(line) > before_ms.max(began_ms) {
                    return Err(ArchiveError::Occupied {
                        line: line.place(),
                        cluster: origin.cluster.clone(),
                    });
                }
            }
            Ok(others)
        };
        others = offload(&shared.store, look).await?;
    }
}

/// Records the line in the claim, and its description in the archive if that `is_new`.
async fn note(
    shared: &Shared,
    claimant: &Claimant,
    line: &str,
    about: &About,
    is_new: bool,
    followed_s: u64,
) -> Result<(), ArchiveError> {
    shared.change(|state| state.about = (line.to_owned(), about.clone()));
    if is_new {
        let (file, content) = (format!("{line}/{ABOUT}"), encode(about));
        offload(&shared.store, move |store| store.write_bytes(&file, &content)).await?;
    }
    let noted = claimant.update(|claim: &mut ArchiveClaim| {
        if claim.line != line {
            line.clone_into(&mut claim.line);
            claim.saved_unix_ms = None;
            claim.followed_ms = claim.followed_ms.max(followed_s * 1000);
        }
        claim.origin.clone_from(&about.loads);
    });
    Ok(noted.await?.then_some(()).ok_or_else(lost_claim)?)
}

/// Lists a line, and reads what precedes its next point, and its description.
fn end_of(mut line: Line) -> Result<(Line, Before, About), ArchiveError> {
    line.list()?;
    let last = line.avoiding_damage(|line| line.index.tip.map(|tip| line.verify_changes(tip)).transpose())?;
    let before = match (last, line.index.names.iter().map(|(name, _)| name.end()).max()) {
        (Some(point), _) => Before::Point(point),
        (None, Some(known)) => Before::Gap(known),
        (None, None) => Before::Nothing,
    };
    let about = line.about()?;
    Ok((line, before, about))
}
