//! The API for keys, below `/v1`. It translates onto a client, and each request carries its principal to the node that
//! decides on it.
//!
//! Start with this file, which admits requests and passes them to the handlers in the submodules. `openapi.json`
//! describes all routes except the `/page` routes, which only the web page uses.

mod bodies;
mod conditions;
mod deleted;
mod elements;
mod error;
mod find;
mod folders;
mod leases;
mod parameters;
mod pool;
mod progress;
mod purge;
mod reads;
mod watch;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HOST, ORIGIN, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use bytes::Bytes;
use tokio::sync::OnceCell;

use self::error::Error;
use self::parameters::Parameters;
use self::pool::Pool;
use self::watch::Watchers;
use super::activity::Activity;
use super::connection::Room;
use super::{AppState, HOW_TO_LOG_IN, Remote, identify};
use crate::client::named::Replays;
use crate::client::{Client, ClientOptions, RelayingNode, Revision, ShardId, Sharding};
use crate::logic::access::{Need, Principal};
use crate::logic::clerk_error::ClerkError;
use crate::logic::clients::Resource;
use crate::messages::clerk::Asker;
use crate::net::server::clients::{Account, ConnectionUsage};
use crate::net::transport::Security;
use crate::node::assembly::shared::Shared;
use crate::node::config::HttpApi;

/// The time that a request to the store may take. A change of the leader takes much less.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
/// A body up to this size needs no share of a budget, so that slow clients never keep it waiting.
const SMALL_BYTES: usize = 16 << 10;
const JSON: &str = "application/json";
const ROUTES: [&str; 10] = [
    "/v1/kv",
    "/v1/history",
    "/v1/txn",
    "/v1/watch",
    "/v1/leases",
    "/v1/openapi.json",
    "/page/folder",
    "/page/find",
    "/page/purge",
    "/page/deleted",
];
/// The routes whose paths go on with the value of a parameter.
const NAMING_ROUTES: [(&str, &str); 4] =
    [("/v1/kv", "key"), ("/v1/history", "key"), ("/v1/locks", "name"), ("/v1/leases", "lease")];

pub(super) struct Api {
    options: ClientOptions,
    /// Starts with the first request.
    client: OnceCell<Client>,
    watchers: Watchers,
    confirmations: progress::Confirmations,
    waiters: Pool,
}

impl Api {
    pub(super) fn new(shared: &Shared, options: ClientOptions) -> Api {
        let options = ClientOptions { stateless: false, deadline: Some(REQUEST_TIMEOUT), ..options };
        Api {
            options,
            client: OnceCell::new(),
            watchers: Watchers::new(shared),
            confirmations: Default::default(),
            waiters: Pool::new(shared, Resource::Waiters),
        }
    }

    pub(super) fn lacks_memory(&self) -> bool {
        self.watchers.lacks_memory()
    }

    /// Returns a client that sends requests with the permissions of `asker`.
    pub(super) async fn client_of(&self, shared: &Shared, asker: Asker) -> Result<Client, ClerkError> {
        let node = || RelayingNode { router: shared.router.clone(), is_direct: true };
        let client = self.client.get_or_try_init(|| Client::relaying(self.options.clone(), node())).await?;
        Ok(client.on_behalf_of(asker))
    }
}

/// A request that was admitted.
struct Call {
    state: Arc<AppState>,
    principal: Principal,
    account: Arc<Account>,
    client: Client,
    room: Room,
    /// The method and the route, without the name of a key, lock or lease.
    operation: (Method, &'static str),
    parameters: Parameters,
    headers: HeaderMap,
    replays: Replays,
}

pub(super) fn routes() -> axum::Router<Arc<AppState>> {
    axum::Router::new()
        .route("/v1/{*rest}", any(respond))
        .route("/page/folder", get(respond))
        .route("/page/find", get(respond))
        .route("/page/purge", get(respond).delete(respond))
        .route("/page/deleted", get(respond).put(respond))
}

async fn respond(
    State(state): State<Arc<AppState>>,
    Extension(security): Extension<Security>,
    Extension(Remote(remote)): Extension<Remote>,
    Extension(activity): Extension<Activity>,
    Extension(room): Extension<Room>,
    request: Request,
) -> Response {
    let replays = Replays::default();
    let mut response =
        serve(state, security, &remote, activity, room, &replays, request).await.into_response();
    let is_replayed = replays.are_all() && !response.status().is_server_error();
    let headers = response.headers_mut();
    if is_replayed {
        headers.insert("idempotent-replayed", HeaderValue::from_static("true"));
    }
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
    response
}

async fn serve(
    state: Arc<AppState>,
    security: Security,
    remote: &str,
    activity: Activity,
    room: Room,
    replays: &Replays,
    request: Request,
) -> Result<Response, Error> {
    check_site(&state, &request)?;
    let (head, body) = request.into_parts();
    let principal = identify(&state, security, remote, &head.headers).await;
    let Some(principal) = principal.filter(|principal| is_known(&state, principal)) else {
        return Err(Error::refused(
            StatusCode::UNAUTHORIZED,
            format!("the credentials are missing or not valid; {HOW_TO_LOG_IN}"),
        ));
    };
    let mut parameters = Parameters::of(head.uri.query().unwrap_or_default())?;
    let path = head.uri.path();
    let mut route = ROUTES.into_iter().find(|route| *route == path).unwrap_or_default();
    for (start, parameter) in NAMING_ROUTES {
        if let Some(rest) = path.strip_prefix(start).and_then(|rest| rest.strip_prefix('/')) {
            // An empty key is no list, because a script may have forgotten to set a variable.
            parameters.add(parameter, rest)?;
            route = start;
        }
    }
    let account = head
        .extensions
        .get::<Arc<ConnectionUsage>>()
        .expect("the port counts each connection")
        .account(&principal);
    let asker = Asker { principal: principal.clone(), name: Some(account.name.clone()) };
    let client = state.api.client_of(&state.shared, asker).await?;
    let operation = (head.method.clone(), route);
    let call = Call {
        state,
        principal,
        account,
        client,
        room,
        operation,
        parameters,
        headers: head.headers,
        replays: replays.clone(),
    };
    let advice = if route == "/v1/locks" { "; renew and release a lock at /v1/leases/LEASE" } else { "" };
    let only = |methods: &'static str| {
        let error = Error::usage(format!("this route takes only {methods}{advice}"))
            .with(StatusCode::METHOD_NOT_ALLOWED);
        Ok(([(ALLOW, methods)], error).into_response())
    };
    match (route, if head.method == Method::HEAD { Method::GET } else { head.method }) {
        ("/v1/kv", Method::GET) if call.parameters.has("key") => call.without_body(body).await?.get().await,
        ("/v1/kv", Method::GET) => call.without_body(body).await?.list().await,
        ("/v1/kv", Method::PUT) => call.put(body).await,
        ("/v1/kv", Method::DELETE) => call.without_body(body).await?.delete().await,
        ("/v1/kv", _) => only("GET, HEAD, PUT, DELETE"),
        ("/v1/history", Method::GET) => call.without_body(body).await?.history().await,
        ("/v1/txn", Method::POST) => call.txn(body).await,
        ("/v1/txn", _) => only("POST"),
        ("/v1/locks", Method::GET) => call.holder().await,
        ("/v1/locks", Method::POST) => call.acquire(body).await,
        ("/v1/locks", _) => only("GET, HEAD, POST"),
        ("/v1/leases", Method::POST) if !call.parameters.has("lease") => call.grant(body).await,
        ("/v1/leases", _) if !call.parameters.has("lease") => only("POST"),
        ("/v1/leases", Method::PUT) => call.renew(body).await,
        ("/v1/leases", Method::DELETE) => call.revoke().await,
        ("/v1/leases", _) => only("PUT, DELETE"),
        ("/v1/watch", Method::GET) => call.without_body(body).await?.watch(activity).await,
        ("/v1/openapi.json", Method::GET) => {
            Ok(([(CONTENT_TYPE, JSON)], include_str!("api/openapi.json")).into_response())
        }
        ("/v1/history" | "/v1/watch" | "/v1/openapi.json", _) => only("GET, HEAD"),
        ("/page/folder", _) => call.folder().await,
        ("/page/purge", Method::DELETE) => call.purge().await,
        ("/page/purge", _) => call.count_purge().await,
        ("/page/find", _) => call.find().await,
        ("/page/deleted", Method::PUT) => call.restore_deleted().await,
        ("/page/deleted", _) => call.deleted().await,
        _ => Err(Error::usage("there is no such route; see /v1/openapi.json").with(StatusCode::NOT_FOUND)),
    }
}

fn is_known(state: &AppState, principal: &Principal) -> bool {
    state.shared.router.rights().decide(principal, Need::Status).is_ok()
}

/// Returns the response to a request whose host may be the name of a web site.
pub(super) fn foreign_host() -> Response {
    let text = "without certificates, this node answers only to localhost, IP addresses and the host of its own \
                address; add this name to http.hosts";
    Error::refused(StatusCode::MISDIRECTED_REQUEST, text).into_response()
}

pub(super) const OFF: &str = "the API is off; set http.api to \"read\" or \"write\"";

/// Refuses what another web site makes a browser send. The browser would add the password of its user.
fn check_site(state: &AppState, request: &Request) -> Result<(), Error> {
    if state.shared.config.http.api == HttpApi::Off {
        // Not 404, which says that a key does not exist.
        return Err(Error::refused(StatusCode::FORBIDDEN, OFF));
    }
    let header = |name: &str| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
    let host = request.uri().authority().map(|it| it.as_str()).or(header(HOST.as_str()));
    // A proxy may replace the host, or drop its port. A page at another port of that name gains nothing: it can read no
    // response, and the browser sends no write but a POST without asking first.
    let is_proxied = |origin: &str| {
        let name = origin.split(':').next().unwrap_or_default();
        state.shared.config.http.hosts.iter().any(|known| known.eq_ignore_ascii_case(name))
            && host.and_then(|host| host.split_once(':')).is_none_or(|(host, _)| host != name)
            && (request.method() != Method::POST || header(CONTENT_TYPE.as_str()) == Some(JSON))
    };
    let is_own = match (header("sec-fetch-site"), header(ORIGIN.as_str())) {
        // This also holds behind a proxy that changes the host. `none` is a URL that the user has entered.
        (Some(site), _) => ["same-origin", "none"].contains(&site),
        (None, Some(origin)) => origin
            .split_once("://")
            .is_some_and(|(_, authority)| Some(authority) == host || is_proxied(authority)),
        (None, None) => true,
    };
    if is_own {
        Ok(())
    } else {
        let text = "pages of other origins may not use the API; behind a proxy, add its name to http.hosts";
        Err(Error::refused(StatusCode::FORBIDDEN, text))
    }
}

impl Call {
    fn header(&self, name: &str) -> Result<Option<&str>, Error> {
        let mut values = self.headers.get_all(name).iter();
        match (values.next().map(|value| std::str::from_utf8(value.as_bytes())).transpose(), values.next()) {
            (Ok(value), None) => Ok(value),
            _ => Err(Error::usage(format!("give the header {name} once, in UTF-8"))),
        }
    }

    fn check_writable(&self) -> Result<(), Error> {
        if self.state.shared.config.http.api == HttpApi::Write {
            return Ok(());
        }
        Err(Error::refused(StatusCode::FORBIDDEN, "the API only reads; set http.api to \"write\""))
    }

    /// Counts and logs a request that a limit of the HTTP port refused. Such a request never reaches the gate, which
    /// counts the other refusals.
    fn refuse(&self, error: Error) -> Error {
        let (method, route) = &self.operation;
        let key = ["key", "prefix", "name"].into_iter().find_map(|name| self.parameters.bytes(name));
        self.account.refuse(&format!("{method} {route}"), &key.unwrap_or_default(), error.message());
        error
    }

    /// Versions repeat after a deletion, and revisions in another shard.
    fn etag(&self, key: &[u8], modified: Revision) -> String {
        format!("\"{}:{modified}\"", self.shard_of(key).0)
    }

    fn shard_of(&self, key: &[u8]) -> ShardId {
        self.sharding().shard_of(key)
    }

    fn sharding(&self) -> Sharding {
        Sharding::new(self.state.shared.config.cluster.shards)
    }

    /// Counts a body against the memory for responses until it is sent.
    fn counted(&self, body: Bytes) -> Result<Bytes, Error> {
        if body.len() <= SMALL_BYTES {
            return Ok(body);
        }
        self.check_memory()?;
        Ok(self.overdrawn(body))
    }

    fn check_memory(&self) -> Result<(), Error> {
        if self.state.shared.memory.responses.is_overdrawn() {
            Err(self.refuse(Error::busy("memory for responses")))
        } else {
            Ok(())
        }
    }

    fn overdrawn(&self, body: Bytes) -> Bytes {
        let share = self.state.shared.memory.responses.overdraw(body.len());
        Bytes::from_owner(Held { body, _share: share })
    }
}

/// A body with its share of a budget.
struct Held<S> {
    body: Bytes,
    _share: S,
}

impl<S> AsRef<[u8]> for Held<S> {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}
