//! Watches: the changes of a range of keys as a stream. Begin reading at `Watch`. It has one `follower` for each shard,
//! which long-polls that shard on a connection from `lanes`.

mod cursor;
mod follower;
mod lanes;
mod listing;

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::stream::{FuturesUnordered, Stream, StreamExt};

pub use self::cursor::{Cursor, CursorError};
use self::follower::Follower;
pub(super) use self::lanes::{Lanes, Seat};
pub(super) use self::listing::apply_events;
pub use self::listing::{ListAndWatch, Update};
use super::{Client, IntoBytes, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Changes, Event, Op, OpResult, Range, Reply, Revision};

/// How long a poll waits at the server, unless [`WatchOptions::progress`] sets another time. A leader that hangs is
/// noticed about a second later.
const WAIT: Duration = Duration::from_secs(5);
/// No server lets a poll wait longer.
const LONGEST_WAIT: Duration = Duration::from_secs(10);
/// The delay after a request that has failed for a reason that may pass.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// What to watch, and from where.
#[derive(Clone, Debug)]
pub struct WatchOptions {
    range: Range,
    after: Option<Cursor>,
    allows_future: bool,
    previous: bool,
    progress: Option<Duration>,
}

impl WatchOptions {
    /// Watches one key.
    pub fn key<K>(key: impl IntoBytes<K>) -> WatchOptions {
        Range { keys_only: false, ..Range::version_of(&key.into_bytes()) }.into()
    }

    /// Watches all keys with this prefix.
    pub fn prefix<K>(prefix: impl IntoBytes<K>) -> WatchOptions {
        Range::prefix(prefix.into_bytes()).into()
    }

    /// Begins after this position instead of at the current revision.
    pub fn after(self, cursor: Cursor) -> WatchOptions {
        WatchOptions { after: Some(cursor), ..self }
    }

    /// Accepts a cursor that its shard has not reached yet. By default that is an error, because such a cursor usually
    /// belongs to another cluster.
    pub fn allow_future(self) -> WatchOptions {
        WatchOptions { allows_future: true, ..self }
    }

    /// Adds to each event the record before the change.
    pub fn previous(self) -> WatchOptions {
        WatchOptions { previous: true, ..self }
    }

    /// Also yields batches without events, for each shard at least at about this interval (at most 10 s). Their cursor
    /// keeps up with the changes of other keys.
    pub fn progress(self, interval: Duration) -> WatchOptions {
        WatchOptions { progress: Some(interval.clamp(Duration::from_millis(1), LONGEST_WAIT)), ..self }
    }
}

impl From<Range> for WatchOptions {
    /// Watches the keys of a range. Its `max_bytes` limits the size of a batch; its other limits are ignored.
    fn from(range: Range) -> WatchOptions {
        WatchOptions { range, after: None, allows_future: false, previous: false, progress: None }
    }
}

/// Consecutive events of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Batch {
    /// The shard.
    pub shard: ShardId,
    /// The events, by revision, and within a revision in the order of the operations.
    pub events: Vec<Event>,
    /// The revision up to which the watch has yielded all events of the shard.
    pub upto: Revision,
    /// Whether the events end within the revision after `upto`, which is too large for one batch. The next batches of
    /// the shard have the rest, which may be nothing.
    pub is_partial: bool,
    /// The revision of the shard when the batch was read. If it is above `upto`, the watch is catching up.
    pub revision: Revision,
}

impl Batch {
    /// Returns the events in groups of the same revision: the changes of one request, or of the end of one lease.
    pub fn revisions(&self) -> impl Iterator<Item = &[Event]> {
        self.events.chunk_by(|one, other| one.revision() == other.revision())
    }
}

impl Client {
    /// Watches keys: returns a stream with each later change of them, once, and in order within a shard.
    ///
    /// The deadline of the client applies to this call. The stream has none: it reconnects for as long as it takes.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> Result<(), quorate::Error> {
    /// use quorate::client::WatchOptions;
    ///
    /// let mut watch = client.watch(WatchOptions::prefix("config/")).await?;
    /// while let Some(batch) = watch.next().await {
    ///     for event in batch?.events {
    ///         println!("{:?} changed at revision {}", event.record.key, event.revision());
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`ClerkError`]. [`Invalid`](ClerkError::Invalid) if the cursor lacks a shard of the range, and
    /// [`HistoryReplaced`](ClerkError::HistoryReplaced) if it is from another cluster.
    pub async fn watch(&self, options: impl Into<WatchOptions>) -> Result<Watch, ClerkError> {
        let options = self.watched(options.into());
        let (seats, now) = self.prepare_watch(&options).await?;
        let cursor = match &options.after {
            Some(cursor) => resume(cursor, &now, options.allows_future)?,
            None => now,
        };
        Ok(Watch::new(options, cursor).start(&seats))
    }

    fn watched(&self, options: WatchOptions) -> WatchOptions {
        WatchOptions { range: self.listed(options.range), ..options }
    }

    /// Returns a watch's seats (its places on the polling connections), and the current position.
    async fn prepare_watch(&self, options: &WatchOptions) -> Result<(Vec<Arc<Seat>>, Cursor), ClerkError> {
        let shards = self.shards_of_range(&Op::Range(options.range.clone())).await?;
        let now = self.current_cursor(&options.range, &shards).await?;
        Ok((self.take_seats(&shards).await?, now))
    }

    /// Returns the current revision of each shard. This also checks that the range can be watched.
    async fn current_cursor(&self, range: &Range, shards: &[ShardId]) -> Result<Cursor, ClerkError> {
        let asked = shards.iter().map(|&shard| {
            let client = self.with_shard(shard);
            let op = Op::Changes(Box::new(Changes::of(range, Revision::MAX)));
            async move { Ok::<_, ClerkError>((shard, client.read(op).await?.revision)) }
        });
        let mut cursor = Cursor::from_iter(try_join_all(asked).await?);
        cursor.data_id = self.data_id().await?;
        Ok(cursor)
    }
}

/// Returns the positions of `cursor` in the shards of `now`.
fn resume(cursor: &Cursor, now: &Cursor, allows_future: bool) -> Result<Cursor, ClerkError> {
    if cursor.data_id.zip(now.data_id).is_some_and(|(saved, current)| saved != current) {
        return Err(ClerkError::HistoryReplaced);
    }
    let mut resumed = Cursor::default();
    resumed.data_id = now.data_id.or(cursor.data_id);
    for (shard, current) in now.revisions() {
        let (asked, skip) = cursor.position(shard).ok_or_else(|| {
            ClerkError::Invalid(format!(
                "the cursor {cursor} has no revision for shard {}; use a cursor of a watch of the same keys, such as \
                 {now}",
                shard.0
            ))
        })?;
        if asked > current && !allows_future {
            return Err(ClerkError::FutureRevision { asked, current });
        }
        resumed.set(shard, asked, skip);
    }
    Ok(resumed)
}

/// Whether a request may succeed later.
pub(super) fn may_pass(error: &ClerkError) -> bool {
    use ClerkError::{Overloaded, Timeout, Unavailable};
    matches!(error, Timeout { .. } | Unavailable(_) | Overloaded { .. })
}

/// A request in progress, which does not depend on what has started it.
type Running<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The follower to poll next, and the outcome of its last poll.
type Polled = (Follower, Result<Reply, ClerkError>);

/// The changes of a range of keys; see [`Client::watch`].
///
/// A watch has no queue. While the program does not read, the watch polls each shard until one batch of events is
/// pending, so changes of other keys do not make it fall behind. The stream ends only after an error:
/// [`ClerkError::Compacted`] if the watch has fallen behind the history, [`ClerkError::HistoryReplaced`], or
/// [`PermissionDenied`](ClerkError::PermissionDenied).
#[must_use = "a watch ends when it is dropped"]
pub struct Watch {
    options: WatchOptions,
    cursor: Cursor,
    polls: FuturesUnordered<Running<Polled>>,
    /// The shard whose error has ended the stream.
    failed_shard: Option<ShardId>,
}

impl Watch {
    fn new(options: WatchOptions, cursor: Cursor) -> Watch {
        Watch { options, cursor, polls: FuturesUnordered::new(), failed_shard: None }
    }

    /// Returns the position after all events so far. [`WatchOptions::after`] continues from it, also in another
    /// process.
    pub fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// Returns the next batch, as the stream does. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<Result<Batch, ClerkError>> {
        StreamExt::next(self).await
    }

    /// Starts the polls of all shards.
    fn start(self, seats: &[Arc<Seat>]) -> Watch {
        let WatchOptions { range, previous, progress, after: first, allows_future } = &self.options;
        for seat in seats {
            let (after, skip) =
                self.cursor.position(seat.shard).expect("the cursor has each shard of the watch");
            let changes = Changes {
                skip,
                previous: *previous,
                max_bytes: range.max_bytes,
                ..Changes::of(range, after)
            };
            let future =
                first.as_ref().filter(|_| *allows_future).and_then(|first| first.revision(seat.shard));
            let follower = Follower::start(seat.clone(), changes, progress.unwrap_or(WAIT), future);
            self.polls.push(Box::pin(follower.next()));
        }
        self
    }

    /// Advances the cursor by a reply. Returns its batch, unless that is of no interest.
    fn accept(&mut self, shard: ShardId, reply: Reply) -> Result<Option<Batch>, ClerkError> {
        let OpResult::Changes { events, upto, skip } = reply.result else {
            return Err(unexpected_response());
        };
        let ends_a_part = skip == 0 && self.cursor.position(shard).is_some_and(|(_, skip)| skip > 0);
        self.cursor.set(shard, upto, skip);
        let is_wanted = !events.is_empty() || ends_a_part || self.options.progress.is_some();
        Ok(is_wanted.then_some(Batch { shard, events, upto, is_partial: skip > 0, revision: reply.revision }))
    }
}

impl Stream for Watch {
    type Item = Result<Batch, ClerkError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            let Some((follower, outcome)) = ready!(self.polls.poll_next_unpin(context)) else {
                return Poll::Ready(None);
            };
            match outcome.and_then(|reply| self.accept(follower.shard, reply)) {
                Ok(batch) => {
                    self.polls.push(Box::pin(follower.next()));
                    if let Some(batch) = batch {
                        return Poll::Ready(Some(Ok(batch)));
                    }
                }
                Err(error) => {
                    self.polls.clear();
                    self.failed_shard = Some(follower.shard);
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Watch { options, cursor, .. } = self;
        f.debug_struct("Watch").field("options", options).field("cursor", cursor).finish_non_exhaustive()
    }
}

/// A watch with or without a listing.
#[cfg(feature = "server")]
pub(crate) enum Source {
    Changes(Box<Watch>),
    Listed(Box<ListAndWatch>),
}

#[cfg(feature = "server")]
impl Source {
    pub(crate) async fn next(&mut self) -> Result<Update, ClerkError> {
        let next = match self {
            Source::Changes(watch) => watch.next().await.map(|batch| batch.map(Update::Changed)),
            Source::Listed(updates) => updates.next().await,
        };
        next.expect("a watch ends only after an error")
    }

    /// Returns the cursor; `None` during a listing.
    pub(crate) fn cursor(&self) -> Option<&Cursor> {
        match self {
            Source::Changes(watch) => Some(watch.cursor()),
            Source::Listed(updates) => updates.cursor(),
        }
    }
}
