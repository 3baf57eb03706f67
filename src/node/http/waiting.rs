//! The HTTP port of a node that waits to be healed.
//!
//! Such a node cannot trust its list of users. So it authenticates no client, and reveals only that it is waiting.

use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use futures_util::{Stream, StreamExt};
use tokio::time::timeout;

use super::{RESERVED_CONNECTIONS, connection, live, unavailable};
use crate::net::etcd::waiting_metrics;
use crate::net::transport::Incoming;
use crate::node::config::{Config, settings};

/// Answers the liveness probe and the requests for metrics. A native client is sent to `native_address`.
pub(crate) async fn serve(connections: impl Stream<Item = Incoming>, config: &Config, native_address: &str) {
    let routes = axum::Router::new()
        .route("/health/live", get(live))
        .route("/metrics", get(async || ([(CONTENT_TYPE, prometheus::TEXT_FORMAT)], waiting_metrics())))
        .fallback(async || unavailable("the node has lost data, and waits to be healed"));
    let answer = async |incoming: Incoming| {
        if let Ok(Ok(stream)) = timeout(settings::net(config).handshake_timeout, incoming.stream).await {
            connection::serve(stream, None, routes.clone(), connection::Room::Brief, native_address, || None)
                .await;
        }
    };
    connections.for_each_concurrent(RESERVED_CONNECTIONS, &answer).await;
}
