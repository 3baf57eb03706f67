//! Listeners, and the actors that serve accepted connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use actix_supervision::{Child, FutureActor, Place, Tree};
use futures_util::future::LocalBoxFuture;

use crate::logic::restart::RestartPolicy;
use crate::net::NetSettings;
use crate::net::listener::{Listener, NewConnection};
use crate::net::transport::Transport;

/// The name of the actor that accepts the connections of a server.
pub(crate) const LISTENER: &str = "listener";

/// Serves an accepted connection until it ends. Dropping the future closes the connection.
pub(crate) type ServeConnection = Arc<dyn Fn(NewConnection) -> LocalBoxFuture<'static, ()> + Send + Sync>;

/// Binds an address.
///
/// # Errors
/// If the address cannot be bound; the error names it.
pub async fn bind(
    transport: &dyn Transport,
    address: &str,
    settings: &NetSettings,
) -> Result<Listener, String> {
    let bound = Listener::bind(transport, address, settings).await;
    let listener = bound.map_err(|error| format!("cannot listen at {address}: {error}"))?;
    tracing::info!(address = listener.local_address(), "listening");
    Ok(listener)
}

/// Returns the supervisor of a listener, which accepts connections and starts an actor for each of them. `open` returns
/// the bound listener, and is called again when the listener restarts. The connections run in `places` in turn.
/// There must be at least one place.
pub(crate) fn server_on<F>(
    places: Vec<Place>,
    name: &str,
    policy: RestartPolicy,
    open: impl Fn() -> F + Send + Sync + 'static,
) -> Tree
where
    F: Future<Output = Result<(Listener, ServeConnection), String>> + 'static,
{
    let connections = Tree::new("connections").policy(policy.clone());
    let supervisor = connections.handle();
    let count = Arc::new(AtomicU64::new(1));
    let listener = Child::prepared(LISTENER, move |_| {
        let opened = open();
        let supervisor = supervisor.clone();
        let count = count.clone();
        let places = places.clone();
        async move {
            let (listener, serve) = opened.await?;
            let start = move |accepted| {
                let number = count.fetch_add(1, Ordering::Relaxed);
                let serve = serve.clone();
                let connection = move |_: &_| FutureActor::new(serve(accepted));
                let place = places[number as usize % places.len()].clone();
                supervisor.start_child(Child::once(format!("connection-{number}"), connection).place(place));
            };
            Ok::<_, String>(FutureActor::new(async move { match listener.accept_all(start).await {} }))
        }
    });
    Tree::new(name).policy(policy).child(connections).child(listener)
}
