//! Asks the majorities of shards for their revisions. All watches of a node share these reads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, try_join_all};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::client::{Changes, Client, Cursor, Op, Revision, ShardId};
use crate::logic::access::Principal;
use crate::logic::clerk_error::ClerkError;
use crate::node::http::AppState;

/// A read serves the watches that ask within this time after its start.
const SHARED_FOR: Duration = Duration::from_millis(500);

type Read = Shared<BoxFuture<'static, Result<(ShardId, Revision), ClerkError>>>;

/// The last read of each shard, with its start.
#[derive(Default)]
pub(super) struct Confirmations(Mutex<BTreeMap<ShardId, (Instant, Read)>>);

impl Confirmations {
    fn read(&self, client: &Client, shard: ShardId) -> Read {
        let mut reads = self.0.lock();
        if reads.get(&shard).is_none_or(|(began, _)| began.elapsed() >= SHARED_FOR) {
            let client = client.with_shard(shard);
            let none = Op::Changes(Box::new(Changes { after: Revision::MAX, ..Changes::default() }));
            let read = async move { Ok((shard, client.read(none).await?.revision)) };
            reads.insert(shard, (Instant::now(), read.boxed().shared()));
        }
        reads[&shard].1.clone()
    }
}

/// Returns the position that a watch of these shards must reach to be current.
pub(super) async fn confirm(state: Arc<AppState>, shards: Vec<ShardId>) -> Result<Cursor, ClerkError> {
    let client = state.api.client_of(&state.shared, Principal::Node.into()).await?;
    let reads: Vec<Read> =
        shards.into_iter().map(|shard| state.api.confirmations.read(&client, shard)).collect();
    Ok(try_join_all(reads).await?.into_iter().collect())
}
