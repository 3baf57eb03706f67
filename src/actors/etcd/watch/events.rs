//! Sends the events of a watcher: a page that it shares with others, or a revision of any size.

use tokio::sync::oneshot;

use super::Stream;
use crate::actors::shard::watching::{Page, Subscribe};
use crate::logic::etcd::status::{Code, Status};
use crate::logic::etcd::watch::{EncodedEvents, Parts, Watcher};
use crate::logic::kv::op::{Changes, Event, KvError, OpResult, Reply, Revision};

/// The memory for a page of a large revision, without the largest event.
const PAGE_BYTES: usize = 3 << 20;

/// Ends the stream, because a response cannot be finished. The client continues after its last whole revision.
const INTERRUPTED: Status = Status::fixed(Code::Unavailable, "a large revision could not be read to its end");

impl Stream<'_> {
    pub(super) async fn send_page(&mut self, number: u64, page: &Page, upto: Revision) -> Result<(), Status> {
        let Some(watcher) = self.watchers.get(number) else { return Ok(()) };
        let spec = &self.client.gateway.spec;
        let events = page.encoded.get_or_init(|| EncodedEvents::new(&spec.keys, page.events()));
        let id = watcher.id;
        let mut last = Parts::default();
        let fragments = watcher.collect(events, upto, &mut last, spec.max_request_bytes);
        watcher.reach(upto);
        for fragment in fragments {
            self.send_events(id, upto, fragment, true).await?;
        }
        self.send_events(id, upto, last, false).await
    }

    async fn send_events(
        &mut self,
        id: i64,
        upto: Revision,
        events: Parts,
        fragment: bool,
    ) -> Result<(), Status> {
        if events.length == 0 {
            return Ok(());
        }
        let head = self.heads.encode(self.client.gateway.header(upto), id, fragment);
        self.responses.send_joined(head, events.parts).await
    }

    fn watcher(&mut self, number: u64) -> &mut Watcher {
        self.watchers.get(number).expect("no request is handled while a revision is sent")
    }

    /// Sends a revision page by page. Nothing else may come between its fragments. Without fragments, the response
    /// begins with its length, so the pages are read twice.
    pub(super) async fn send_large(&mut self, number: u64, revision: Revision) -> Result<(), Status> {
        let Some(watcher) = self.watchers.get(number) else { return Ok(()) };
        let id = watcher.id;
        let is_whole = !watcher.accepts_fragments;
        let spec = &self.client.gateway.spec;
        let first = Changes { after: revision - 1, ..watcher.cursor.clone() };
        let _memory = spec.memory.pages.reserve(PAGE_BYTES + 2 * spec.max_request_bytes).await;
        let mut left = 0;
        let mut next = is_whole.then(|| first.clone());
        while next.is_some() {
            match self.next_page(number, &mut next).await? {
                Ok(events) => left += self.watcher(number).measure(&spec.keys, &events, revision),
                Err(error) => return self.fail(number, error).await,
            }
        }
        if left > 0 {
            let head = self.heads.encode(self.client.gateway.header(revision), id, false);
            self.responses.begin(head.len() + left, head).await?;
        }
        let mut open = Parts::default();
        let mut next = (!is_whole || left > 0).then_some(first);
        while next.is_some() {
            let events = self.next_page(number, &mut next).await?.map_err(|_| INTERRUPTED)?;
            let events = EncodedEvents::new(&spec.keys, &events);
            for fragment in self.watcher(number).collect(&events, revision, &mut open, spec.max_request_bytes)
            {
                self.send_events(id, revision, fragment, true).await?;
            }
            if is_whole {
                // A compaction can take the previous records away between the two reads.
                left = left.checked_sub(open.length).ok_or(INTERRUPTED)?;
                for part in std::mem::take(&mut open).parts {
                    self.responses.send_part(part).await;
                }
            }
        }
        if left > 0 {
            return Err(INTERRUPTED);
        }
        self.send_events(id, revision, open, false).await?;
        self.watcher(number).reach(revision);
        self.subscriber.tell(Subscribe::Continue { number, after: revision });
        Ok(())
    }

    /// Reads the next page of a revision, and moves the cursor; to `None` after the last page. That one may also have
    /// events of later revisions.
    async fn next_page(
        &self,
        number: u64,
        cursor: &mut Option<Changes>,
    ) -> Result<Result<Vec<Event>, KvError>, Status> {
        let changes = cursor.take().expect("the revision has another page");
        let (reply, outcome) = oneshot::channel();
        self.subscriber.tell(Subscribe::Read { number, changes: changes.clone(), reply });
        match outcome.await.map_err(|_| INTERRUPTED)? {
            Ok(Reply { result: OpResult::Changes { events, skip, .. }, .. }) => {
                *cursor = (skip > 0).then_some(Changes { skip, ..changes });
                Ok(Ok(events))
            }
            Ok(_) => Err(Status::UNEXPECTED),
            Err(error) => Ok(Err(error)),
        }
    }
}
