//! Watches all keys of the clients, and resumes at another node when a stream fails or is silent. The watcher must get
//! each committed event once, in order and in whole revisions, and progress must not pass an event that it lacks. It
//! may be cancelled only if it resumes below a compaction, or its node uses no replica that has applied every entry.

use std::cell::Cell;
use std::rc::Rc;

use super::caller::{Caller, Stream};
use super::{Shared, end_of, revision_of};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{Empty, Event, WatchAction, WatchCreateRequest, WatchRequest, WatchResponse};
use crate::logic::ids::NodeId;
use crate::logic::kv::op::{self, Changes, Revision};
use crate::sim::run::Broken;
use crate::sim::trace::Kind;

pub(super) const RULE: &str = "etcd's watches";

const ALL: &str = "etcd/";

/// The ID in the answer to a request for progress.
const NO_WATCHER: i64 = -1;

/// Returns the committed events after one revision, up to another.
fn events(shared: &Shared, after: Revision, upto: Revision, previous: bool) -> Vec<Event> {
    let keys = &shared.keys;
    let request = Changes { previous, ..Changes::of(&shared.range(ALL), after) };
    let event = |event: op::Event| Event {
        kind: event.is_deletion().into(),
        kv: Some(keys.key_value(event.record)),
        prev_kv: event.previous.map(|record| keys.key_value(record)),
    };
    shared.oracle(|oracle| oracle.changes(keys.shard, &request, upto)).into_iter().map(event).collect()
}

fn revision(event: &Event) -> Revision {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision as Revision)
}

/// Returns counters that change when a node's replica restarts or installs a snapshot, or when the etcd port stops
/// using the replica because it lags. Returns `None` unless the node is known to be a voter that uses its replica.
fn replica(shared: &Shared, node: NodeId) -> Option<(u64, u64)> {
    let shard = shared.keys.shard;
    let is_voter = shared.cluster.members(shard).first().is_some_and(|voters| voters.contains(&node));
    let changes = shared.cluster.router(node)?.context.modes.source_changes(shard);
    (is_voter && changes.is_multiple_of(2))
        .then(|| (shared.oracle(|oracle| oracle.loads(shard, node)), changes))
}

/// Whether a watcher at this position has all events that are committed.
pub(super) fn has_all(shared: &Shared, position: Option<Revision>) -> bool {
    position.is_some_and(|after| events(shared, after, shared.revision(), false).is_empty())
}

pub(super) struct Watcher {
    caller: Caller,
    wants_previous: bool,
    position: Rc<Cell<Option<Revision>>>,
}

impl Watcher {
    pub(super) fn new(mut caller: Caller) -> Watcher {
        let position = Rc::<Cell<_>>::default();
        caller.shared.watchers.borrow_mut().push(position.clone());
        Watcher { wants_previous: caller.random.bool(), caller, position }
    }

    /// Watches until something is wrong.
    pub(super) async fn run(mut self) {
        loop {
            let create = WatchCreateRequest {
                key: ALL.into(),
                range_end: end_of(ALL),
                start_revision: self.position.get().map_or(0, |after| after as i64 + 1),
                prev_kv: self.wants_previous,
                progress_notify: true,
                ..Default::default()
            };
            let request = WatchRequest::from(WatchAction::Create(create));
            if let Some(mut stream) = self.caller.stream(Method::Watch, &request).await
                && let Err((_, what)) = self.follow(&mut stream).await
            {
                let what = format!("client {} at {}: {what}", self.caller.number, stream.node);
                return self.caller.shared.violation(RULE, what);
            }
            let is_long = !self.caller.is_stopped() && self.caller.random.u8(0..5) == 0;
            self.caller.pause(if is_long { 4000 } else { 100 }).await;
        }
    }

    /// Reads a stream until it fails, or the watcher leaves it.
    async fn follow(&mut self, stream: &mut Stream) -> Result<(), Broken> {
        let shared = self.caller.shared.clone();
        // The revision that the answer to the open request for progress must reach.
        let mut requested = None;
        // The replica of the node, from the moment at which the watcher needs nothing that is compacted.
        let mut follows = None;
        // A stream that has begun while the replica was starting may go on polling another node.
        let began_with_replica = replica(&shared, stream.node).is_some();
        while let Some(response) = stream.next::<WatchResponse>().await {
            let at = revision_of(&response.header);
            if at > shared.revision().max(1) {
                return Err((RULE, format!("revision {at} is not committed: {response:?}")));
            }
            let after = self.position.get().unwrap_or(at);
            if response.canceled {
                let oldest = response.compact_revision as Revision;
                self.caller.note(Kind::Failed, format!("the watch after {after} is compacted at {oldest}"));
                if follows.is_some() && follows == replica(&shared, stream.node) {
                    let what = format!("it has kept up until revision {after}, but is compacted at {oldest}");
                    return Err((RULE, what));
                }
                self.position.set(None);
                return shared.oracle(|oracle| oracle.check_compacted(shared.keys.shard, after + 1, oldest));
            }
            if response.watch_id == NO_WATCHER
                && let Some(least) = requested.take().filter(|least| at < *least)
            {
                let what = format!("progress is {at}, but a read before its request has returned {least}");
                return Err((RULE, what));
            }
            let upto = if response.created { after } else { response.events.last().map_or(at, revision) };
            self.check_events(response.events, after, upto)?;
            let position = after.max(upto);
            self.position.set(Some(position));
            if follows.is_none()
                && began_with_replica
                && position + 1 >= shared.oracle(|oracle| oracle.compacted(shared.keys.shard))
            {
                follows = replica(&shared, stream.node);
            }
            match self.caller.random.u8(0..60) {
                0 => break,
                1..6 if requested.is_none() => {
                    requested = Some(shared.read.get());
                    let request = WatchRequest::from(WatchAction::Progress(Empty {}));
                    // If the stream has failed, the next response is missing.
                    let _ = stream.answers.send(&request);
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn check_events(&self, found: Vec<Event>, after: Revision, upto: Revision) -> Result<(), Broken> {
        let shared = &self.caller.shared;
        let mut expected = events(shared, after, upto, self.wants_previous);
        // A compaction removes the values before its revision.
        let oldest = shared.oracle(|oracle| oracle.compacted(shared.keys.shard));
        for (expected, found) in expected.iter_mut().zip(&found) {
            if found.prev_kv.is_none() && revision(found) <= oldest {
                expected.prev_kv = None;
            }
        }
        if found == expected {
            return Ok(());
        }
        Err((RULE, format!("from revision {after} to {upto} it gets {found:?}, expected {expected:?}")))
    }
}
