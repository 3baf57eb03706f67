//! The released way to supervise a listener and its connections.

use std::sync::Arc;

use actix_supervision::Place;
use futures_util::future::LocalBoxFuture;

use super::listener::Accepted;
use crate::actors::common::listener::{ServeConnection, server_on};
use crate::compat;
use crate::logic::restart::RestartPolicy;
use crate::net::listener::Listener;

/// Serves an accepted connection until it ends. Dropping the future closes the connection.
pub type Serve = Arc<dyn Fn(Accepted) -> LocalBoxFuture<'static, ()> + Send + Sync>;

/// Returns the supervisor of a listener, which accepts connections and starts an actor for each of them. `open` returns
/// the bound listener, and is called again when the listener restarts.
pub fn server<F>(
    name: &str,
    policy: RestartPolicy,
    open: impl Fn() -> F + Send + Sync + 'static,
) -> compat::supervision::Supervisor
where
    F: Future<Output = Result<(Listener, Serve), String>> + 'static,
{
    let open = move || {
        let opened = open();
        async move {
            let (listener, serve) = opened.await?;
            let serve: ServeConnection = Arc::new(move |connection| serve(Accepted::wrap(connection)));
            Ok((listener, serve))
        }
    };
    compat::supervision::Supervisor::wrap(server_on(vec![Place::Here], name, policy, open))
}
