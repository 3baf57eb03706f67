//! Messages from the calls of the etcd port to its monitor.

use actix::Message;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use crate::logic::kv::op::Revision;

/// To the monitor: finish this work, although its call has ended.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Detach(pub(crate) BoxFuture<'static, ()>);

/// To the monitor: read the revision of the store, as a leader confirms it. All that wait share one read, because after
/// the failure of another node its streams arrive at once. The channel closes if no leader answers.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct AskRevision(pub(crate) oneshot::Sender<Revision>);
