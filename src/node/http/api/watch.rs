//! Watches, as server-sent events. A watch reads its next batch only when the connection has taken the last one.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream::unfold;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::error::Error;
use super::{Call, Held, SMALL_BYTES, is_known};
use crate::client::{Batch, Changes, Cursor, Event, Op, Range, ShardId, Source, Update, WatchOptions};
use crate::net::listener::{Permit, Slots};
use crate::node::assembly::shared::Shared;
use crate::node::http::connection::Activity;

const MAX_WATCHES: usize = 2048;
/// The memory for large events that clients have not read yet.
const MAX_UNREAD_BYTES: usize = 32 << 20;
/// Well below the time after which an idle connection is closed.
const HEARTBEAT: Duration = Duration::from_secs(3);

/// The budgets of watches. They have their own, so that they displace neither probes nor other requests.
pub(super) struct Watchers {
    slots: Slots,
    memory: Arc<Semaphore>,
    memory_bytes: usize,
}

impl Watchers {
    pub(super) fn new(shared: &Shared) -> Watchers {
        let memory_bytes = shared.memory.watchers.limit().clamp(SMALL_BYTES, MAX_UNREAD_BYTES);
        Watchers {
            slots: Slots::new(MAX_WATCHES),
            memory: Arc::new(Semaphore::new(memory_bytes)),
            memory_bytes,
        }
    }
}

/// The ID of an event. A cursor cannot point between the events of one revision, so this adds `~SHARD:COUNT` for the
/// events behind the cursor that were sent already.
#[derive(Clone, Default)]
struct Position {
    cursor: Cursor,
    sent: BTreeMap<ShardId, usize>,
}

impl Position {
    fn parse(text: &str) -> Option<Position> {
        let mut parts = text.split('~');
        let cursor = parts.next()?.parse().ok()?;
        let count = |part: &str| {
            let (shard, count) = part.split_once(':')?;
            Some((ShardId(shard.parse().ok()?), count.parse().ok()?))
        };
        Some(Position { cursor, sent: parts.map(count).collect::<Option<_>>()? })
    }

    /// Moves over a batch, behind which the watch is at `end`. Returns the new events, each with its ID.
    fn pass(&mut self, batch: Batch, end: &Cursor) -> Vec<(Event, String)> {
        let shard = batch.shard;
        let mut known = self.sent.remove(&shard).unwrap_or(0);
        let mut count = 0;
        let mut new = Vec::new();
        let mut events = batch.events.into_iter().peekable();
        while let Some(event) = events.next() {
            count += 1;
            match events.peek() {
                Some(next) if next.revision() == event.revision() => {}
                Some(_) => {
                    self.cursor.set(shard, event.revision(), 0);
                    count = 0;
                }
                None => {
                    self.cursor.clone_from(end);
                    count = 0;
                }
            }
            self.sent.insert(shard, count);
            if known == 0 {
                new.push((event, self.to_string()));
            }
            known = known.saturating_sub(1);
        }
        self.cursor.clone_from(end);
        self.sent.insert(shard, known);
        new
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.cursor)?;
        let mut sent = self.sent.iter().filter(|(_, count)| **count > 0);
        sent.try_for_each(|(shard, count)| write!(f, "~{}:{count}", shard.0))
    }
}

impl Call {
    pub(super) async fn watch(self, activity: Activity) -> Result<Response, Error> {
        let parameters = &self.parameters;
        parameters.allow(&["key", "prefix", "initial", "from"])?;
        let range = match (parameters.has("key"), parameters.bytes("prefix")) {
            (true, None) => Range::version_of(&parameters.key()?),
            (false, prefix) => Range::prefix(prefix.unwrap_or_default()),
            (true, Some(_)) => return Err(Error::usage("give either key or prefix")),
        };
        let range = Range { keys_only: false, max_bytes: SMALL_BYTES as u32, ..range };
        // A browser that reconnects repeats the URL, so the header is newer.
        let last_id = self.header("Last-Event-ID")?.filter(|id| !id.is_empty()).map(str::to_owned);
        let parse = |text: String| {
            Position::parse(&text).ok_or_else(|| Error::usage(format!("{text:?} is not the ID of an event")))
        };
        let position = last_id.or(parameters.text("from")).map(parse).transpose()?;
        let shared_slots = self.state.shared.sizing.connections.except_reserve();
        let slot = self.state.api.watchers.slots.try_take(&shared_slots);
        let slot = Arc::new(slot.ok_or_else(|| Error::busy("room for watches"))?);

        let mut options = WatchOptions::from(range.clone()).progress(HEARTBEAT);
        if let Some(position) = &position {
            options = options.after(position.cursor.clone());
        }
        let source = if parameters.flag("initial")? {
            Source::Listed(Box::new(self.client.list_and_watch(options).await?))
        } else {
            let watch = self.client.watch(options).await?;
            // A status tells of a cursor that is too old. After an error event, a browser would try again forever.
            for (shard, after) in watch.cursor().revisions().filter(|_| position.is_some()) {
                let first = Changes { max_bytes: 1, ..Changes::of(&range, after) };
                self.client.with_shard(shard).try_read(Op::Changes(Box::new(first))).await?;
            }
            Source::Changes(Box::new(watch))
        };
        activity.count_as(slot.clone());
        let position =
            Position { cursor: source.cursor().cloned().unwrap_or_default(), ..position.unwrap_or_default() };
        let stream = Events {
            call: self,
            source,
            position,
            pending: VecDeque::new(),
            has_begun: false,
            activity,
            _slot: slot,
        };
        let chunks = unfold(Some(stream), async |stream| {
            let mut stream = stream?;
            let (chunk, rest) = match stream.next().await {
                Ok(chunk) => (chunk, Some(stream)),
                Err(error) => (frame("error", error.json(), None).into(), None),
            };
            Some((Ok::<_, Infallible>(chunk), rest))
        });
        // The second header keeps nginx from holding events back.
        let headers = [("content-type", "text/event-stream"), ("x-accel-buffering", "no")];
        Ok((headers, Body::from_stream(chunks)).into_response())
    }
}

struct Events {
    call: Call,
    source: Source,
    position: Position,
    /// The rest of the last batch, with the IDs. Those of listed keys are empty.
    pending: VecDeque<(Event, String)>,
    has_begun: bool,
    activity: Activity,
    _slot: Arc<Permit>,
}

impl Events {
    async fn next(&mut self) -> Result<Bytes, Error> {
        self.activity.record();
        let chunk = self.next_chunk().await?;
        if !is_known(&self.call.state, &self.call.principal) {
            return Err(Error::refused(StatusCode::FORBIDDEN, "the login has ended"));
        }
        Ok(chunk)
    }

    async fn next_chunk(&mut self) -> Result<Bytes, Error> {
        // A client that loses its connection before the first change needs an ID, too.
        if !std::mem::replace(&mut self.has_begun, true) && self.source.cursor().is_some() {
            return Ok(self.mark("progress"));
        }
        let heartbeat = Instant::now() + HEARTBEAT;
        while self.pending.is_empty() {
            let Ok(update) = timeout_at(heartbeat, self.source.next()).await else {
                return Ok(self.mark("progress"));
            };
            match (update?, self.source.cursor()) {
                (Update::Listed(records), _) => {
                    self.pending.extend(
                        records.into_iter().map(|record| (Event { record, previous: None }, String::new())),
                    );
                }
                (Update::Changed(batch), Some(end)) => self.pending.extend(self.position.pass(batch, end)),
                (Update::Synced, Some(cursor)) => {
                    self.position = Position { cursor: cursor.clone(), sent: BTreeMap::new() };
                    return Ok(self.mark("synced"));
                }
                // The last ID stays. It is too old or absent, so a client that resumes gets the whole listing again.
                _ => return Ok(frame("reset", json!({}), None).into()),
            }
        }
        let mut text = String::new();
        while text.len() < SMALL_BYTES
            && let Some((event, id)) =
                self.pending.pop_front_if(|(event, _)| event.record.payload() <= SMALL_BYTES)
        {
            text += &frame_of(&event, &id);
        }
        if text.is_empty() { Ok(self.large_event().await) } else { Ok(text.into()) }
    }

    async fn large_event(&mut self) -> Bytes {
        let (event, id) = self.pending.pop_front().expect("an event is pending");
        let Watchers { memory, memory_bytes, .. } = &self.call.state.api.watchers;
        // JSON needs up to six bytes for one.
        let most = (6 * event.record.payload()).min(*memory_bytes);
        let mut share = memory.clone().acquire_many_owned(most as u32).await.expect("it is never closed");
        let body = Bytes::from(frame_of(&event, &id).into_bytes().into_boxed_slice());
        drop(share.split(most.saturating_sub(body.len())));
        Bytes::from_owner(Held { body, _share: share })
    }

    fn mark(&self, kind: &str) -> Bytes {
        frame(kind, json!({}), self.source.cursor().map(|_| self.position.to_string()).as_deref()).into()
    }
}

fn frame_of(event: &Event, id: &str) -> String {
    let record = json!(event.record);
    let id = Some(id).filter(|id| !id.is_empty());
    if event.is_deletion() {
        frame("del", json!({"key": record["key"], "modified": record["modified"]}), id)
    } else {
        frame("put", record, id)
    }
}

fn frame(kind: &str, mut object: Value, id: Option<&str>) -> String {
    object["type"] = json!(kind);
    let Some(id) = id else { return format!("data: {object}\n\n") };
    object["cursor"] = json!(id);
    format!("id: {id}\ndata: {object}\n\n")
}
