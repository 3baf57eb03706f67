//! A watch that begins with the current keys, and begins again when it has fallen behind the history.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::stream::{Stream, StreamExt};

use super::{Batch, Cursor, RETRY_DELAY, Running, Seat, Watch, WatchOptions, may_pass, resume};
use crate::client::Client;
use crate::client::select::Selected;
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Event, Range, Record, Revision, Select};

/// An item of [`ListAndWatch`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Update {
    /// A listing begins: forget all keys. This is the first item, and comes again after the watch has fallen behind the
    /// history, or the data of the cluster was replaced.
    Reset,
    /// Some of the keys. All keys of a shard are listed as of one revision, in byte order.
    Listed(Vec<Record>),
    /// The listing is complete.
    Synced,
    /// Changes after the listing.
    Changed(Batch),
}

impl Update {
    /// Applies the update to a copy of the keys.
    pub fn apply(self, keys: &mut BTreeMap<Bytes, Record>) {
        match self {
            Update::Reset => keys.clear(),
            Update::Listed(records) => keys.extend(records.into_iter().map(|it| (it.key.clone(), it))),
            Update::Synced => {}
            Update::Changed(batch) => apply_events(batch.events, keys),
        }
    }
}

/// Applies events to a copy of the keys.
pub(in crate::client) fn apply_events(events: Vec<Event>, keys: &mut BTreeMap<Bytes, Record>) {
    for event in events {
        if event.is_deletion() {
            keys.remove(&event.record.key)
        } else {
            keys.insert(event.record.key.clone(), event.record)
        };
    }
}

impl Client {
    /// Lists keys and continues with their changes, without a gap or an overlap. With a cursor in the options, it lists
    /// them only if the history no longer has that position, or the cursor is from another cluster.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> Result<(), quorate::Error> {
    /// use quorate::client::WatchOptions;
    ///
    /// let mut keys = std::collections::BTreeMap::new();
    /// let mut updates = client.list_and_watch(WatchOptions::prefix("config/")).await?;
    /// while let Some(update) = updates.next().await {
    ///     update?.apply(&mut keys);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`watch`](Self::watch).
    pub async fn list_and_watch(&self, options: impl Into<WatchOptions>) -> Result<ListAndWatch, ClerkError> {
        let options = self.watched(options.into());
        let (seats, now) = self.prepare_watch(&options).await?;
        let state = match options.after.as_ref().map(|cursor| resume(cursor, &now, options.allows_future)) {
            None | Some(Err(ClerkError::HistoryReplaced)) => State::Starting,
            Some(cursor) => State::Watching(Box::new(Watch::new(options.clone(), cursor?).start(&seats))),
        };
        Ok(ListAndWatch { options, seats, state, oldest: None })
    }
}

/// The keys of a range, and then their changes; see [`Client::list_and_watch`]. Like a [`Watch`], it has no queue, and
/// ends only after an error, which is never [`ClerkError::Compacted`] or [`ClerkError::HistoryReplaced`].
#[must_use = "a watch does nothing unless it is read"]
pub struct ListAndWatch {
    options: WatchOptions,
    seats: Vec<Arc<Seat>>,
    state: State,
    /// Until the next listing is complete: the shard whose history was too short, and where that history begins.
    oldest: Option<(ShardId, Revision)>,
}

/// Some keys of a listing, and the ID of the data that they are from.
type Page = (Selected, Option<u32>);

enum State {
    Starting,
    Listing {
        /// The revisions of the shards whose listing has begun.
        cursor: Cursor,
        /// The position of the current shard in `seats`.
        seat: usize,
        page: Running<Result<Page, ClerkError>>,
    },
    Listed(Cursor),
    Watching(Box<Watch>),
    Ended,
}

impl ListAndWatch {
    /// Returns the position after all events so far; `None` during a listing.
    pub fn cursor(&self) -> Option<&Cursor> {
        if let State::Watching(watch) = &self.state { Some(watch.cursor()) } else { None }
    }

    /// Returns the next update, as the stream does. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<Result<Update, ClerkError>> {
        StreamExt::next(self).await
    }

    /// Returns the state that reads a page of the shard at this position of `seats`; by default its first one.
    fn list(&self, cursor: Cursor, seat: usize, select: Option<Select>) -> State {
        let Some(of_shard) = self.seats.get(seat) else { return State::Listed(cursor) };
        let first = || Range { max_keys: 0, keys_only: false, ..self.options.range.clone() }.into();
        let oldest =
            self.oldest.filter(|(shard, _)| *shard == of_shard.shard).map_or(0, |(_, oldest)| oldest);
        let page = Box::pin(read(of_shard.clone(), select.unwrap_or_else(first), oldest));
        State::Listing { cursor, seat, page }
    }

    /// Returns the shard of the request that has just failed.
    fn failed_shard(&self) -> Option<ShardId> {
        match &self.state {
            State::Listing { seat, .. } => Some(self.seats[*seat].shard),
            State::Watching(watch) => watch.failed_shard,
            _ => None,
        }
    }

    /// Returns the next update, or `None` if there was only a change of the state.
    fn step(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Update>, ClerkError>> {
        let update = match &mut self.state {
            State::Starting => {
                self.seats.iter().for_each(|seat| seat.begin());
                self.state = self.list(Cursor::default(), 0, None);
                Some(Update::Reset)
            }
            State::Listing { cursor, seat, page } => {
                let (Selected { records, at, rest, .. }, data_id) = ready!(page.as_mut().poll(context))?;
                cursor.data_id = data_id;
                cursor.set(self.seats[*seat].shard, at, 0);
                let cursor = std::mem::take(cursor);
                let seat = *seat + usize::from(rest.is_none());
                self.state = self.list(cursor, seat, rest);
                (!records.is_empty()).then_some(Update::Listed(records))
            }
            State::Listed(cursor) => {
                let watch = Watch::new(self.options.clone(), std::mem::take(cursor)).start(&self.seats);
                self.state = State::Watching(Box::new(watch));
                self.oldest = None;
                Some(Update::Synced)
            }
            State::Watching(watch) => {
                ready!(watch.poll_next_unpin(context)).transpose()?.map(Update::Changed)
            }
            State::Ended => None,
        };
        Poll::Ready(Ok(update))
    }
}

/// Repeats the read of a page until it has an answer from a replica that has reached the revision `oldest`, or an error
/// that will not pass.
async fn read(seat: Arc<Seat>, select: Select, oldest: Revision) -> Result<Page, ClerkError> {
    loop {
        let selected = async { Ok((seat.client.select_once(&select).await?, seat.client.data_id().await?)) };
        let selected: Result<Page, ClerkError> = selected.await;
        let is_behind = match &selected {
            Ok((reply, _)) => reply.revision < oldest,
            Err(error) => matches!(error, ClerkError::FutureRevision { .. }),
        };
        if seat.is_replaced() || (is_behind && seat.has_gap() && !seat.client.reads_stale()) {
            return Err(ClerkError::HistoryReplaced);
        }
        match selected {
            // With stale reads, the next page may be read from a replica that has not reached the first one.
            Err(error) if may_pass(&error) || matches!(error, ClerkError::FutureRevision { .. }) => {}
            // The other replicas could not continue from there, so the listing would begin again and again.
            Ok((reply, _)) if reply.revision < oldest && !mutant!(ListsBehindHistory) => {}
            outcome => return outcome,
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

impl Stream for ListAndWatch {
    type Item = Result<Update, ClerkError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while !matches!(self.state, State::Ended) {
            match ready!(self.step(context)) {
                Ok(Some(update)) => return Poll::Ready(Some(Ok(update))),
                Ok(None) => {}
                Err(ClerkError::Compacted { oldest, .. }) => {
                    self.oldest = self.failed_shard().map(|shard| (shard, oldest));
                    self.state = State::Starting;
                }
                Err(ClerkError::HistoryReplaced) => {
                    self.oldest = None;
                    self.state = State::Starting;
                }
                Err(error) => {
                    self.state = State::Ended;
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
        Poll::Ready(None)
    }
}

impl fmt::Debug for ListAndWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("ListAndWatch");
        fields.field("options", &self.options).field("cursor", &self.cursor()).finish_non_exhaustive()
    }
}
