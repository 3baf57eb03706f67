//! Watches, as server-sent events. A watch holds at most one batch of each shard that its client has not taken.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::fmt::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::unfold;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};

use super::error::Error;
use super::pool::{Pool, Slot};
use super::{Call, Held, SMALL_BYTES, is_known, progress};
use crate::client::{Batch, Changes, Cursor, Event, Op, Range, ShardId, Source, Update, WatchOptions};
use crate::logic::clerk_error::ClerkError;
use crate::logic::clients::Resource;
use crate::node::assembly::shared::Shared;
use crate::node::http::activity::Activity;

/// The memory for large events that clients have not read yet.
const MAX_UNREAD_BYTES: usize = 32 << 20;
/// Well below the time after which an idle connection is closed.
const HEARTBEAT: Duration = Duration::from_secs(3);
/// A stream ends if it has had neither an event nor a confirmation for this long.
const MAX_SILENCE: Duration = Duration::from_secs(15);

/// The budgets of watches. They have their own, so that they displace neither probes nor other requests.
pub(super) struct Watchers {
    slots: Pool,
    memory: Arc<Semaphore>,
    memory_bytes: usize,
}

impl Watchers {
    pub(super) fn new(shared: &Shared) -> Watchers {
        let memory_bytes = shared.memory.watchers.limit().clamp(SMALL_BYTES, MAX_UNREAD_BYTES);
        Watchers {
            slots: Pool::new(shared, Resource::Watches),
            memory: Arc::new(Semaphore::new(memory_bytes)),
            memory_bytes,
        }
    }

    pub(super) fn lacks_memory(&self) -> bool {
        self.memory.available_permits() < self.memory_bytes / 2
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
        let slot = self.state.api.watchers.slots.take(&self)?;

        let mut options = WatchOptions::from(range.clone()).progress(HEARTBEAT);
        if let Some(position) = &position {
            options = options.after(position.cursor.clone());
        }
        let source = if parameters.flag("initial")? {
            Source::Listed(Box::new(self.client.list_and_watch(options).await.map_err(Error::of_watch)?))
        } else {
            let watch = self.client.watch(options).await.map_err(Error::of_watch)?;
            // A status tells of a cursor that is too old. After an error event, a browser would try again forever.
            for (shard, after) in watch.cursor().revisions().filter(|_| position.is_some()) {
                let first = Changes { max_bytes: 1, ..Changes::of(&range, after) };
                self.client
                    .with_shard(shard)
                    .read(Op::Changes(Box::new(first)))
                    .await
                    .map_err(Error::of_watch)?;
            }
            Source::Changes(Box::new(watch))
        };
        let position =
            Position { cursor: source.cursor().cloned().unwrap_or_default(), ..position.unwrap_or_default() };
        let stream = Events {
            call: self,
            source,
            position,
            pending: VecDeque::new(),
            has_begun: false,
            check: None,
            confirmed: None,
            checked_at: Instant::now(),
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
    /// The next confirmation, and then its position, until the watch has reached that.
    check: Option<BoxFuture<'static, Result<Cursor, ClerkError>>>,
    confirmed: Option<Cursor>,
    checked_at: Instant,
    activity: Activity,
    _slot: Slot,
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
        let began = Instant::now();
        while self.pending.is_empty() {
            let Some(update) = self.next_update(began + MAX_SILENCE).await? else {
                // A busy stream needs no heartbeats.
                if began.elapsed() >= HEARTBEAT / 3 {
                    return Ok(self.mark("progress"));
                }
                continue;
            };
            match (update, self.source.cursor()) {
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

    /// Returns `None` when the watch has reached a position that the majorities of its shards have confirmed.
    async fn next_update(&mut self, deadline: Instant) -> Result<Option<Update>, Error> {
        loop {
            if let Some(cursor) = self.source.cursor() {
                let is_reached = |goal: &mut Cursor| {
                    goal.revisions().all(|(shard, at)| cursor.revision(shard) >= Some(at))
                };
                if self.confirmed.take_if(is_reached).is_some() {
                    return Ok(None);
                }
                if self.check.is_none() && self.confirmed.is_none() {
                    let shards = cursor.revisions().map(|(shard, _)| shard).collect();
                    let due = sleep_until(self.checked_at + HEARTBEAT);
                    let confirm = progress::confirm(self.call.state.clone(), shards);
                    self.check = Some(Box::pin(async {
                        due.await;
                        confirm.await
                    }));
                }
            }
            let unconfirmed = |cause: &str| {
                ClerkError::Unavailable(format!(
                    "no majority confirms this watch ({cause}); resume it at another node"
                ))
            };
            tokio::select! {
                biased;
                Some(confirmed) = OptionFuture::from(self.check.as_mut()) => {
                    self.check = None;
                    self.checked_at = Instant::now();
                    self.confirmed = Some(confirmed.map_err(|error| unconfirmed(&error.to_string()))?);
                }
                update = self.source.next() => return update.map(Some).map_err(Error::of_watch),
                () = sleep_until(deadline) => return Err(unconfirmed("a shard does not answer").into()),
            }
        }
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
    let mut frame = String::new();
    if let Some(id) = id {
        object["cursor"] = json!(id);
        frame = format!("id: {id}\n");
    }
    frame + "data: " + &in_ascii(object.to_string()) + "\n\n"
}

/// Escapes all other characters of JSON. Some libraries read a stream as Latin-1, and split its lines at U+2028.
fn in_ascii(json: String) -> String {
    if json.is_ascii() {
        return json;
    }
    let mut escaped = String::with_capacity(json.len());
    for unit in json.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte) if byte.is_ascii() => escaped.push(byte.into()),
            _ => write!(escaped, "\\u{unit:04x}").expect("a string accepts any text"),
        }
    }
    escaped
}
