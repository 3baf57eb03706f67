//! The actor that uploads the points, in their order.

use std::io::{Read, Seek};
use std::sync::Arc;

use tokio::time::{Instant, sleep};

use super::super::ArchiveError;
use super::super::names::Name;
use super::super::store::{Store, offload};
use super::outbox::Upload;
use super::{RETRY, Shared};

pub(super) const NAME: &str = "writer";

pub(super) async fn run(shared: Arc<Shared>) {
    loop {
        let upload = shared.until(|state| state.outbox.next()).await;
        shared.state.lock().uploading_since.get_or_insert_with(Instant::now);
        let copy = upload.clone();
        if let Err(error) = offload(&shared.store, move |store| write(&store, &copy)).await {
            shared.fail(NAME, error);
            sleep(RETRY).await;
            continue;
        }
        shared.succeed(NAME);
        let begins_run = upload.markers.iter().any(|marker| !matches!(marker, Name::Late(_)));
        shared.change(|state| {
            state.outbox.done(&upload);
            state.uploading_since = None;
            state.uploaded_ms = upload.span.to.unix_ms;
            state.uploaded_point = upload.span.to;
            state.has_new_files = true;
            state.has_base &= !begins_run;
            state.wants_keeper |= begins_run;
        });
    }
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
