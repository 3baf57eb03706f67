//! The actor that uploads the points, in their order, and the markers of idle time between them.

use std::collections::VecDeque;
use std::io::{Read, Seek};
use std::sync::Arc;

use tokio::time::{Instant, sleep};

use super::super::index::ChangesFile;
use super::super::names::Name;
use super::super::store::offload;
use super::super::{ArchiveError, tidy};
use super::outbox::Upload;
use super::{Event, RETRY, Shared};
use crate::maintenance::store::Store;

pub(super) const NAME: &str = "writer";

enum Work {
    Points(Upload),
    Idle(String, Name),
}

pub(super) async fn run(shared: Arc<Shared>) {
    let mut markers = VecDeque::new();
    let mut knows_versions = false;
    loop {
        let work = shared.until(|state| {
            let idle = state.idle.clone().map(|(line, marker)| Work::Idle(line, marker));
            state.outbox.next().map(Work::Points).or(idle)
        });
        let work = work.await;
        shared.state.lock().uploading_since.get_or_insert_with(Instant::now);
        let done = match work {
            Work::Points(upload) => upload_points(&shared, upload).await,
            Work::Idle(line, marker) => mark(&shared, line, marker, &mut markers).await,
        };
        if let Err(error) = done {
            shared.fail(NAME, error);
            sleep(RETRY).await;
            continue;
        }
        shared.succeed(NAME);
        shared.state.lock().uploading_since = None;
        if shared.store.keeps_versions() && !std::mem::replace(&mut knows_versions, true) {
            (shared.report)(Event::KeepsVersions);
        }
    }
}

async fn upload_points(shared: &Shared, upload: Upload) -> Result<(), ArchiveError> {
    let copy = upload.clone();
    offload(&shared.store, move |store| write(&store, &copy)).await?;
    let begins_run = upload.markers.iter().any(|marker| !matches!(marker, Name::Late(_)));
    let weight = tidy::weight(ChangesFile { span: upload.span, bytes: upload.bytes });
    shared.change(|state| {
        state.outbox.done(&upload);
        state.uploaded_ms = upload.span.to.unix_ms;
        state.last_file = format!("{}/{}", upload.line, Name::Changes(upload.span));
        state.has_new_files = true;
        state.has_base &= !begins_run;
        let is_base_due = state.weight_until_base.is_some_and(|left| left <= weight);
        state.weight_until_base = state.weight_until_base.filter(|_| !is_base_due).map(|left| left - weight);
        state.wants_keeper |= begins_run || is_base_due;
    });
    Ok(())
}

fn write(store: &Arc<dyn Store>, upload: &Upload) -> Result<(), ArchiveError> {
    let path = |name: Name| format!("{}/{name}", upload.line);
    upload.markers.iter().try_for_each(|marker| store.write_bytes(&path(*marker), &[]))?;
    let file = path(Name::Changes(upload.span));
    let mut content = upload.content.lock();
    content.rewind().map_err(ArchiveError::Temporary)?;
    store
        .write(&file, &mut content.by_ref().take(upload.bytes), upload.bytes)
        .map_err(store.failure("write", &file))
}

/// Writes a marker of idle time, and deletes the one that it makes needless. `earlier` has the paths of the last ones.
async fn mark(
    shared: &Shared,
    line: String,
    marker: Name,
    earlier: &mut VecDeque<String>,
) -> Result<(), ArchiveError> {
    let path = format!("{line}/{marker}");
    earlier.retain(|other| other.starts_with(&line) && *other != path);
    let needless = earlier.front().filter(|_| earlier.len() == tidy::IDLE_MARKERS).cloned();
    let file = path.clone();
    let written = offload(&shared.store, move |store| {
        store.write_bytes(&file, &[])?;
        // The keeper deletes a marker that stays, or reports why it cannot.
        let _ = needless.map(|needless| store.delete(&needless));
        Ok::<_, ArchiveError>(())
    });
    written.await?;
    earlier.push_back(path);
    earlier.drain(..earlier.len().saturating_sub(tidy::IDLE_MARKERS));
    shared.change(|state| state.idle.take_if(|(_, next)| *next == marker));
    Ok(())
}
