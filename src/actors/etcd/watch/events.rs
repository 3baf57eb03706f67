//! Sends the events of a watcher: a page that it shares with others, or a revision of any size.
//!
//! A stream drops its events if others want their memory while its client does not read. It later reads them again from
//! the history.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::Stream;
use crate::actors::shard::watching::{Page, Span, Subscribe};
use crate::logic::etcd::framing;
use crate::logic::etcd::proto::ResponseHeader;
use crate::logic::etcd::status::{Code, Status};
use crate::logic::etcd::transcode;
use crate::logic::etcd::watch::{EncodedEvents, Parts, Watcher};
use crate::logic::kv::op::{Changes, Event, KvError, OpResult, Reply, Revision};
use crate::net::etcd::Taken;
use crate::net::server::budget::Share;

/// The memory for reading a page, without the largest event.
const PAGE_BYTES: usize = 3 << 20;

/// The memory of an encoded event without its keys and values.
const EVENT_BYTES: usize = 128;

/// Ends the stream, because a response cannot be finished. The client continues after its last whole revision.
const INTERRUPTED: Status = Status::fixed(Code::Unavailable, "a revision could not be read to its end");

/// The beginnings of the fragments of a response, by the number of bytes of events that precede them.
type Beginnings = BTreeMap<usize, Bytes>;

/// Inserts the beginnings into the events from this offset on.
fn framed(events: impl IntoIterator<Item = Bytes>, mut offset: usize, beginnings: &Beginnings) -> Vec<Bytes> {
    let mut framed = Vec::new();
    for mut part in events {
        let end = offset + part.len();
        for (at, beginning) in beginnings.range(offset..end) {
            framed.extend([part.split_to(at - offset), beginning.clone()]);
            offset = *at;
        }
        framed.push(part);
        offset = end;
    }
    framed
}

impl Stream<'_> {
    pub(super) async fn send_page(
        &mut self,
        number: u64,
        page: Arc<Page>,
        upto: Revision,
    ) -> Result<(), Status> {
        let Some(watcher) = self.watchers.get(number) else { return Ok(()) };
        let spec = &self.client.gateway.spec;
        let events = page.encoded.get_or_init(|| EncodedEvents::new(&spec.keys, page.events()));
        let mut last = Parts::default();
        let mut fragments = watcher.collect(events, upto, &mut last, spec.max_request_bytes);
        watcher.reach(upto);
        if last.length == 0 {
            return Ok(());
        }
        let header = || self.client.gateway.header(upto);
        if fragments.is_empty()
            && self.responses.try_send(self.heads.encode(header(), watcher.id, false), &last.parts)?
        {
            return Ok(());
        }
        let header = header();
        fragments.push(last);
        Box::pin(async move {
            let mut taken = Taken::default();
            let response = self.response(number, &header, fragments)?;
            if self.offer(response, &page.memory, &mut taken).await? {
                return Ok(());
            }
            let span = page.span(upto);
            drop(page);
            self.send_again(number, span, header, taken).await
        })
        .await
    }

    /// Sends events that were dropped, except for what the client has taken.
    pub(super) async fn send_again(
        &mut self,
        number: u64,
        span: Span,
        header: ResponseHeader,
        mut taken: Taken,
    ) -> Result<(), Status> {
        if self.watchers.get(number).is_none() {
            return Ok(());
        }
        let fragment_bytes = self.client.gateway.spec.max_request_bytes;
        loop {
            let mut memory = self.prepare_read().await?;
            let events = match self.read_span(number, span).await? {
                Ok(events) => events,
                Err(error) if taken.is_nothing() => {
                    drop(memory);
                    return self.fail(number, error).await;
                }
                Err(_) => return Err(INTERRUPTED),
            };
            let events = self.encode(events, &mut memory);
            let mut last = Parts::default();
            let mut fragments = self.watcher(number).collect(&events, span.upto, &mut last, fragment_bytes);
            fragments.push(last);
            let response = self.response(number, &header, fragments)?;
            if self.offer(response, &memory, &mut taken).await? {
                self.watcher(number).reach(span.upto);
                return Ok(());
            }
        }
    }

    /// Sends a revision page by page. Nothing else may come between its fragments. Each begins with its length, so the
    /// pages are read twice.
    pub(super) async fn send_large(&mut self, number: u64, revision: Revision) -> Result<(), Status> {
        let Some(watcher) = self.watchers.get(number) else { return Ok(()) };
        let mut cursor = Changes { after: revision - 1, ..watcher.cursor.clone() };
        let spec = &self.client.gateway.spec;
        let memory = self.prepare_read().await?;
        // The cursor of each page with the length of its events, and the lengths of the fragments.
        let mut pages = Vec::new();
        let mut lengths = Vec::new();
        let mut open = Parts::default();
        // The same in JSON, if the connection needs them.
        let joins = self.responses.joins_messages();
        let in_json = |events: &Parts| if joins { transcode::events_length(&events.parts) } else { 0 };
        let mut json_lengths = Vec::new();
        let mut open_json = 0;
        while cursor.after < revision {
            let from = cursor.clone();
            let events = match self.next_page(number, &mut cursor).await? {
                Ok(events) => events,
                Err(error) => {
                    drop(memory);
                    return self.fail(number, error).await;
                }
            };
            let watcher = self.watcher(number);
            let length = watcher.measure(&spec.keys, &events, revision);
            pages.push((from, length));
            if watcher.accepts_fragments || joins {
                let events = EncodedEvents::new(&spec.keys, &events);
                for full in watcher.collect(&events, revision, &mut open, spec.max_request_bytes) {
                    lengths.push(full.length);
                    json_lengths.push(std::mem::take(&mut open_json) + in_json(&full));
                }
                open_json += in_json(&open);
                open.parts.clear();
            } else {
                open.length += length;
            }
        }
        drop(memory);
        lengths.push(open.length);
        let beginnings = self.beginnings(number, &self.client.gateway.header(revision), &lengths)?;
        if joins && open.length > 0 {
            json_lengths.push(open_json);
            let fragments = beginnings.values().zip(json_lengths);
            self.responses
                .announce(fragments.map(|(beginning, events)| transcode::line_length(beginning, events)));
        }
        let mut offset = 0;
        for (from, length) in pages.into_iter().filter(|(_, length)| *length > 0) {
            let mut taken = Taken::default();
            loop {
                let mut memory = self.prepare_read().await?;
                let events = self.next_page(number, &mut from.clone()).await?.map_err(|_| INTERRUPTED)?;
                let events = self.encode(events, &mut memory);
                let mut page = Parts::default();
                self.watcher(number).collect(&events, revision, &mut page, usize::MAX);
                // A compaction can take the previous records away between the two reads.
                if page.length != length {
                    return Err(INTERRUPTED);
                }
                if self.offer(framed(page.parts, offset, &beginnings), &memory, &mut taken).await? {
                    break;
                }
            }
            offset += length;
        }
        self.watcher(number).reach(revision);
        self.subscriber.tell(Subscribe::Continue { number, after: revision });
        Ok(())
    }

    fn watcher(&mut self, number: u64) -> &mut Watcher {
        self.watchers.get(number).expect("no request is handled while events are sent")
    }

    /// Returns the beginnings for fragments whose events have these lengths.
    fn beginnings(
        &mut self,
        number: u64,
        header: &ResponseHeader,
        lengths: &[usize],
    ) -> Result<Beginnings, Status> {
        let id = self.watcher(number).id;
        let mut beginnings = Beginnings::new();
        let mut offset = 0;
        for (position, length) in lengths.iter().enumerate() {
            let head = self.heads.encode(header.clone(), id, position + 1 < lengths.len());
            beginnings.insert(offset, [&framing::prefix(head.len() + length)?[..], head].concat().into());
            offset += length;
        }
        Ok(beginnings)
    }

    /// Returns the bytes of a response with these fragments.
    fn response(
        &mut self,
        number: u64,
        header: &ResponseHeader,
        fragments: Vec<Parts>,
    ) -> Result<Vec<Bytes>, Status> {
        let lengths: Vec<usize> = fragments.iter().map(|fragment| fragment.length).collect();
        let beginnings = self.beginnings(number, header, &lengths)?;
        Ok(framed(fragments.into_iter().flat_map(|fragment| fragment.parts), 0, &beginnings))
    }

    /// Encodes events, and shrinks the memory in which they were read to what is still needed.
    fn encode(&self, events: Vec<Event>, memory: &mut Share) -> EncodedEvents {
        memory.set(events.iter().map(|event| event.payload() + EVENT_BYTES).sum());
        EncodedEvents::new(&self.client.gateway.spec.keys, &events)
    }

    async fn offer(&mut self, page: Vec<Bytes>, memory: &Share, taken: &mut Taken) -> Result<bool, Status> {
        self.subscriber.await_client(&self.responses, self.responses.offer(&page, memory, taken)).await
    }

    /// Waits until the client can take a page, and then for the memory in which to read it.
    async fn prepare_read(&mut self) -> Result<Share, Status> {
        let spec = &self.client.gateway.spec;
        if spec.memory.responses.is_overdrawn() {
            // The stream might otherwise wait for the memory of its own deliveries.
            self.subscriber.drop_events();
        }
        self.subscriber.await_client(&self.responses, self.responses.ready()).await?;
        Ok(spec.memory.pages.reserve(PAGE_BYTES + 2 * spec.max_request_bytes).await)
    }

    /// Reads the events of revisions that have about the size of a page.
    async fn read_span(&mut self, number: u64, span: Span) -> Result<Result<Vec<Event>, KvError>, Status> {
        let mut cursor = Changes { after: span.after, ..self.watcher(number).cursor.clone() };
        let mut all = Vec::new();
        while cursor.after < span.upto {
            match self.next_page(number, &mut cursor).await? {
                Ok(events) => all.extend(events.into_iter().filter(|event| event.revision() <= span.upto)),
                Err(error) => return Ok(Err(error)),
            }
        }
        Ok(Ok(all))
    }

    /// Reads the page at a cursor that is known to be behind the store, and moves the cursor.
    async fn next_page(
        &self,
        number: u64,
        cursor: &mut Changes,
    ) -> Result<Result<Vec<Event>, KvError>, Status> {
        let (reply, outcome) = oneshot::channel();
        self.subscriber.tell(Subscribe::Read { number, changes: cursor.clone(), reply });
        match outcome.await.map_err(|_| INTERRUPTED)? {
            Ok(Reply { result: OpResult::Changes { events, upto, skip }, .. }) => {
                if (upto, skip) <= (cursor.after, cursor.skip) {
                    return Err(INTERRUPTED);
                }
                cursor.after = upto;
                cursor.skip = skip;
                Ok(Ok(events))
            }
            Ok(_) => Err(Status::UNEXPECTED),
            Err(error) => Ok(Err(error)),
        }
    }
}
