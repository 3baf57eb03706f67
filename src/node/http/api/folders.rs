//! Lists a folder as the web page shows it: with the start of each value, and with locks in place of their queues.

use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use super::error::Error;
use super::{Call, JSON};
use crate::client::level::{Entry, Level, json_of_name};
use crate::client::{
    Limited, Moment, Op, OpResult, Range, Record, SEPARATOR, Select, queue_of_lock, unexpected_response,
};
use crate::logic::access::{Need, Principal};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::Order;

/// The most keys, folders and locks of a page.
const PAGE_ENTRIES: usize = 100;
/// The most bytes that are shown of a value.
const SHOWN_BYTES: usize = 120;
/// The most holders, and the most waiters, that are shown of a lock.
const SHOWN_CLIENTS: u32 = 5;

impl Call {
    /// Answers `GET /page/folder`.
    pub(super) async fn folder(self) -> Result<Response, Error> {
        self.parameters.allow(&["prefix", "separator", "after"])?;
        let level = Level {
            prefix: self.parameters.bytes("prefix").unwrap_or_default(),
            separator: self.parameters.bytes("separator").unwrap_or_default(),
            after: self.parameters.bytes("after"),
            limit: PAGE_ENTRIES,
            keys_only: false,
            // One extra byte shows whether the value was truncated.
            value_bytes: SHOWN_BYTES as u32 + 1,
            joins_queues: true,
        };
        let _turn = self.state.listings.acquire().await;
        // The page reads again every few seconds, which must not delay writes.
        let reader = self.client.including_locks().non_atomic();
        let (entries, next) = self.read_level(&level, &reader, &mut Moment::new()).await?;
        let (mut entries_of_locks, more_locks) = self.locks_in_braces(&level).await?;
        let mut keys = Vec::new();
        let mut folders = Vec::new();
        for entry in entries {
            match entry {
                Entry::Folder(name) => folders.push(json_of_name(&name)),
                Entry::Key(record) => match level.queue_of(&record.key) {
                    Some(queue) => entries_of_locks.push((queue, record.key)),
                    None => keys.push(json_of_start(&record)),
                },
            }
        }
        let locks = entries_of_locks.iter().map(|(queue, key)| self.lock_of(queue, key, &level));
        let locks = Vec::from_iter(try_join_all(locks).await?.into_iter().flatten());
        let page = json!({
            "keys": keys, "folders": folders, "locks": locks, "next": next.as_deref().map(json_of_name),
            "more_locks": more_locks,
        });
        Ok(([(CONTENT_TYPE, JSON)], self.counted(page.to_string().into())?).into_response())
    }

    /// With several shards, the keys of the lock `jobs/a` begin with `{jobs/`. Returns the queue and a key of each such
    /// lock of a folder, and whether there may be more.
    async fn locks_in_braces(&self, folder: &Level) -> Result<(Vec<(Bytes, Bytes)>, bool), ClerkError> {
        let prefix = &folder.prefix;
        if self.sharding().is_single()
            || folder.after.is_some()
            || prefix.is_empty()
            || prefix.contains(&b'{')
        {
            return Ok((Vec::new(), false));
        }
        let level = Level { prefix: [b"{", &prefix[..]].concat().into(), ..folder.clone() };
        // Permission for a prefix covers the queue of each lock under it, but not the `{prefix` range that contains the
        // queues. So the node lists the queues with its own rights, and then reads each with the user's rights.
        let node = self.state.api.client_of(&self.state.shared, Principal::Node.into()).await?;
        let reader = if self.may_read(&level.prefix) { &self.client } else { &node };
        let (entries, next) = level.read(&reader.including_locks().non_atomic(), &mut Moment::new()).await?;
        let with_queue = |entry: &Entry| Some((level.queue_of(entry.name())?, entry.name().clone()));
        let locks =
            Vec::from_iter(entries.iter().filter_map(with_queue).filter(|(queue, _)| self.may_read(queue)));
        let may_be_more = next.is_some() && (!locks.is_empty() || self.may_read(&level.prefix));
        Ok((locks, may_be_more))
    }

    /// Whether the user may read all keys with a prefix. Simply trying the read would log a refusal.
    fn may_read(&self, prefix: &Bytes) -> bool {
        let read = Op::Range(Range::prefix(prefix.clone()));
        self.state.shared.router.rights().decide(&self.principal, Need::Op(&read)).is_ok()
    }

    /// Describes the lock with this queue; `key` is any key in the queue. Returns `None` if the lock has become free.
    async fn lock_of(&self, queue: &Bytes, key: &[u8], level: &Level) -> Result<Option<Value>, ClerkError> {
        let limit = Limited::parse(key).map(|entry| entry.limit);
        let all = Range::prefix(queue.clone());
        let (holders, held, waiters, waiting) = if let Some(limit) = limit {
            let gate = Range::prefix([&queue[..], format!("limit={limit}/gate//").as_bytes()].concat());
            let slots = Range { end: gate.start.clone(), ..all };
            let (holders, held) = self.oldest(slots, SHOWN_CLIENTS, level).await?;
            let (waiters, waiting) = self.oldest(gate, SHOWN_CLIENTS, level).await?;
            (holders, held, waiters, waiting)
        } else {
            let (mut holders, count) = self.oldest(all, 1 + SHOWN_CLIENTS, level).await?;
            let waiters = holders.split_off(holders.len().min(1));
            (holders, count.min(1), waiters, count.saturating_sub(1))
        };
        let lock = json!({
            "name": json_of_name(name_of(queue, self.sharding())), "limit": limit,
            "holders": Vec::from_iter(holders.iter().map(json_of_start)), "held": held,
            "waiters": Vec::from_iter(waiters.iter().map(json_of_start)), "waiting": waiting,
        });
        Ok((held + waiting > 0).then_some(lock))
    }

    /// Returns the oldest keys in a range of a queue, and the total number of keys in the range.
    async fn oldest(
        &self,
        range: Range,
        max_keys: u32,
        level: &Level,
    ) -> Result<(Vec<Record>, u64), ClerkError> {
        let client = self.client.with_shard(self.shard_of(&range.start));
        let range = Range { max_keys, keys_only: level.keys_only, ..range };
        let select =
            Select { order: Order::Created, count: true, value_bytes: level.value_bytes, ..range.into() };
        match client.read(Op::Select(Box::new(select))).await?.result {
            OpResult::Selected { records, count: Some(count), .. } => Ok((records, count)),
            _ => Err(unexpected_response()),
        }
    }
}

/// Returns the name of the lock that has this queue.
fn name_of(queue: &[u8], sharding: Sharding) -> &[u8] {
    let name = &queue[..queue.len() - SEPARATOR.len()];
    let inner = name.strip_prefix(b"{").and_then(|rest| rest.strip_suffix(b"}"));
    inner.filter(|inner| queue_of_lock(inner, sharding) == queue).unwrap_or(name)
}

/// Returns the JSON of a record, with its value truncated at a character boundary.
fn json_of_start(record: &Record) -> Value {
    let mut start = record.value.slice(..record.value.len().min(SHOWN_BYTES));
    let is_cut = start.len() < record.value.len();
    if let Err(error) = str::from_utf8(&start)
        && is_cut
        && error.error_len().is_none()
    {
        start.truncate(error.valid_up_to());
    }
    let mut object = json!(Record { value: start, ..record.clone() });
    object["is_cut"] = is_cut.into();
    object
}
