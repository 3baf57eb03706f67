//! The HTTP port of a node: metrics, health checks, status, the web pages, and the API for keys.
//!
//! Its connections are supervised like those of the main port. Handlers query this node and the others through a
//! client. Only the samples for the charts are kept between requests.

mod activity;
mod api;
mod clients;
mod connection;
mod keys;
mod metrics;
mod overview;
mod traffic;
pub(crate) mod waiting;

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use actix_supervision::{Child, FutureActor, Place, Tree};
use axum::extract::{Path, Request, State};
use axum::http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, WWW_AUTHENTICATE,
    X_CONTENT_TYPE_OPTIONS,
};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Json};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures_util::stream::unfold;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{MissedTickBehavior, interval, timeout};

use self::activity::{Activity, Shortage};
use self::connection::Room;
use crate::actors::common::listener::{ServeConnection, bind, server_on};
use crate::client::{Client, ClientOptions, RelayingNode};
use crate::logic::access::{Need, Principal, Token};
use crate::logic::clients::{Resource, Scope};
use crate::logic::ids::NodeId;
use crate::logic::kv::op::Range;
use crate::messages::admin::ActorStatus;
use crate::messages::clerk::Asker;
use crate::net::listener::{Listener, NewConnection, Slots};
use crate::net::server::clients::ConnectionUsage;
use crate::net::server::health::probe_health;
use crate::net::tls::admission::Admission;
use crate::net::transport::{Arrival, Opening, Security, Stream};
use crate::net::{LogLimiter, NetSettings};
use crate::node::assembly::server::probe;
use crate::node::assembly::shared::Shared;
use crate::node::config::{HttpApi, settings};
use crate::node::exit::Failure;

/// The name of the port in warnings and metrics.
const PORT: &str = "http";

/// The web pages, with their styles and scripts.
const PAGE: &str = concat!(include_str!("http/head.html"), include_str!("http/page.html"));
const BROWSER: &str = concat!(include_str!("http/head.html"), include_str!("http/browser.html"));
/// The content security policy: the page may only run its own script and connect to this node.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; connect-src 'self'; \
                      img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// A node that does not respond within this time counts as down.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often `/events` sends the state of the cluster.
const EVENT_INTERVAL: Duration = Duration::from_millis(500);
/// The most connections that the port takes from those that all ports share.
const SHARED_CONNECTIONS: usize = 8192;
/// Further connections, which serve neither watches nor waits for locks.
const RESERVED_CONNECTIONS: usize = 256;
/// Still further ones, which serve only health checks and metrics.
const BRIEF_CONNECTIONS: usize = 64;
/// The most streams of `/events`.
const MAX_EVENT_STREAMS: usize = 256;

const HOW_TO_LOG_IN: &str = "give the name and password of a user, or a token as the password with any name, or as a \
    bearer token; create users with `quorate user add`. Only the node's own account and root need none, on a cluster \
    without certificates and logins";

/// The response to a request that has failed.
type Refusal = (StatusCode, String);

/// The address of the client of a request.
#[derive(Clone)]
struct Remote(Arc<str>);

/// The shared state of the handlers.
struct AppState {
    shared: Arc<Shared>,
    /// It has the rights of the node, so it must not read keys for others.
    client: Client,
    api: api::Api,
    overview: overview::Cache,
    traffic: Mutex<traffic::Traffic>,
    /// Limits the listings of keys that run at a time.
    listings: Semaphore,
    /// Lets one folder be measured at a time.
    measurements: Semaphore,
    event_streams: Arc<Semaphore>,
    /// The slots of each room, in the order in which they are used, and the slots of the node that they also take.
    rooms: [(Room, Slots, Slots); 3],
    log: LogLimiter,
}

impl AppState {
    /// Whether the principal is an administrator, and so may see the names of other clients.
    fn is_administrator(&self, principal: &Principal) -> bool {
        self.shared.router.rights().decide(principal, Need::Administer).is_ok()
    }

    fn shortage(&self) -> Option<Shortage> {
        let [(_, own, of_node), ..] = &self.rooms;
        if own.is_crowded() || of_node.is_crowded() {
            return Some(Shortage::Connections);
        }
        (self.shared.memory.responses.is_overdrawn() || self.api.lacks_memory()).then_some(Shortage::Memory)
    }
}

/// Returns the supervisor of the listener and its connections. The node stops if the address is in use at the first
/// start. Later failures do not affect the node.
pub(crate) fn supervisor(shared: &Arc<Shared>, address: String) -> Tree {
    let policy = settings::restart_policy(&shared.config);
    let shared = shared.clone();
    let is_first = AtomicBool::new(true);
    // Each incarnation of the listener has a state of its own.
    let current: Arc<Mutex<Weak<AppState>>> = Arc::default();
    let sampled = current.clone();
    let sampler = Child::new("sampler", move |_| {
        let current = sampled.clone();
        FutureActor::new(traffic::sample(move || current.lock().upgrade()))
    });
    let server = server_on(vec![Place::Here], "http", policy, move || {
        let shared = shared.clone();
        let address = address.clone();
        let current = current.clone();
        let is_first = is_first.swap(false, Ordering::Relaxed);
        async move {
            let opened = open(shared.clone(), address.clone(), &current).await;
            // The address was free when the node checked it, but another process may have taken it since then.
            if opened.is_err()
                && is_first
                && let Err(Failure { code, message }) = probe(&*shared.transport, &address).await
            {
                shared.fail(code, message);
            }
            opened
        }
    });
    server.child(sampler)
}

/// Starts the client that the handlers use, and the listener.
async fn open(
    shared: Arc<Shared>,
    address: String,
    current: &Mutex<Weak<AppState>>,
) -> Result<(Listener, ServeConnection), String> {
    let options = ClientOptions {
        cluster: shared.config.cluster.id.clone(),
        stateless: true,
        deadline: Some(NODE_TIMEOUT),
        transport: shared.transport.clone(),
        token: Token::default().within_node(shared.router.me().store),
        ..ClientOptions::new([&*shared.address])
    };
    let api = api::Api::new(&shared, options.clone());
    let client = Client::relaying(options, RelayingNode { router: shared.router.clone(), is_direct: false })
        .await
        .map_err(|error| error.to_string())?;
    let of_node = shared.sizing.connections.except_reserve().beside(RESERVED_CONNECTIONS);
    let rooms = [
        (Room::Shared, Slots::new(SHARED_CONNECTIONS), of_node),
        (Room::Reserve, Slots::new(RESERVED_CONNECTIONS), Slots::new(usize::MAX)),
        (Room::Brief, Slots::new(BRIEF_CONNECTIONS), Slots::new(usize::MAX)),
    ];
    let [(_, own, of_node), ..] = rooms.clone();
    let measure = move || {
        [&own, &of_node].map(Slots::usage).into_iter().min_by_key(|(open, max)| max.saturating_sub(*open))
    };
    shared.context().clients.limits.add(Resource::Connections, Scope::Port(PORT.to_owned()), measure);
    let settings = NetSettings {
        max_connections: SHARED_CONNECTIONS + RESERVED_CONNECTIONS,
        ..settings::net(&shared.config)
    };
    let handshake_timeout = settings.handshake_timeout;
    let listener = bind(&*shared.transport, &address, &settings).await?;
    let state = Arc::new(AppState {
        shared,
        client,
        api,
        overview: Default::default(),
        traffic: Mutex::default(),
        listings: Semaphore::new(keys::MAX_LISTINGS),
        measurements: Semaphore::new(1),
        event_streams: Arc::new(Semaphore::new(MAX_EVENT_STREAMS)),
        rooms,
        log: LogLimiter::default(),
    });
    *current.lock() = Arc::downgrade(&state);
    let routes = routes(state.clone());
    // Otherwise open pages could make a supervisor restart a healthy node.
    let busy = health()
        .merge(guarded(&state, axum::Router::new().route("/metrics", get(metrics)), axum::Router::new()))
        .fallback(async || unavailable("all connections are in use"))
        .with_state(state.clone());
    let serve: ServeConnection = Arc::new(move |accepted: NewConnection| {
        let state = state.clone();
        let taken = state.rooms.iter().find_map(|(room, own, of_node)| Some((*room, own.try_take(of_node)?)));
        let Some((room, slot)) = taken else { return Box::pin(async {}) };
        let routes = if room == Room::Brief { busy.clone() } else { routes.clone() };
        Box::pin(async move {
            serve(accepted.arrival, room, routes, &state, handshake_timeout).await;
            drop((slot, accepted.permit));
        })
    });
    Ok((listener, serve))
}

/// Serves one connection until it ends.
async fn serve(
    arrival: Arrival,
    room: Room,
    routes: axum::Router,
    state: &AppState,
    handshake_timeout: Duration,
) {
    let log = &state.log;
    let Arrival { remote, opening } = arrival;
    let refuse = |reason: &str| {
        if let Some(repeats) = log.admit_as("handshake", reason) {
            tracing::warn!(%remote, reason, repeats, "refused an HTTP connection");
        }
    };
    if room == Room::Brief
        && let Some(repeats) = log.admit("full")
    {
        tracing::warn!(
            %remote,
            repeats,
            "all HTTP connections are in use; new ones serve only health checks and metrics"
        );
    }
    let usage = Arc::new(state.shared.context().clients.count_connection(&remote));
    let stream = match timeout(handshake_timeout, open_for_client(opening, &state.shared)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return refuse(&format!("TLS handshake failed: {error}")),
        Err(_) => return refuse("TLS handshake timed out"),
    };
    let stream = Stream { remote, ..stream };
    connection::serve(stream, Some(usage), routes, room, &state.shared.address, || state.shortage()).await;
}

/// Completes a connection. No node uses this port, so the rules for the certificates of clients always hold.
async fn open_for_client(opening: Opening, shared: &Shared) -> std::io::Result<Stream> {
    let (mut stream, admission) = opening.await?;
    // Only a member of etcd has such rules. The transport of another node may come from the program that embeds it.
    if matches!(admission, Admission::Unchecked) && shared.config.member.tls.is_none() {
        return Ok(stream);
    }
    // Without a verified certificate, the router asks for a user, and the host of each request is checked.
    if admission.needs_user() && stream.security == Security::Node {
        stream.security = Security::Client;
    }
    admission.allow_login().map(|()| stream)
}

fn routes(state: Arc<AppState>) -> axum::Router {
    let known = axum::Router::new()
        .route("/", get(|state| page(state, PAGE)))
        .route("/browse", get(|state| page(state, BROWSER)))
        .route("/metrics", get(metrics))
        .route("/status", get(status))
        .route("/events", get(events))
        .route("/page/overview", get(overview_once))
        .route("/page/visitor", get(keys::visitor))
        .route("/page/clients", get(clients::top))
        .route("/page/sizes", get(keys::sizes))
        .route("/tree/{node}", get(tree))
        .route("/traffic", get(traffic::samples))
        .route("/keys", get(keys::list));
    guarded(&state, known, api::routes()).merge(health()).with_state(state)
}

type Routes = axum::Router<Arc<AppState>>;

/// Adds the checks of the caller and of the host. The routes of the `api` identify their callers themselves.
fn guarded(state: &Arc<AppState>, known: Routes, api: Routes) -> Routes {
    let known = known.route_layer(from_fn_with_state(state.clone(), authenticate));
    known.merge(api).route_layer(from_fn_with_state(state.clone(), check_host))
}

/// The routes for load balancers, which have no token. A response reveals only whether the node is healthy.
fn health() -> Routes {
    axum::Router::new().route("/health/live", get(live)).route("/health/ready", get(ready))
}

/// Whether no verified certificate names this node to the client.
fn lacks_certificate(state: &AppState, security: Security) -> bool {
    security == Security::Plain || state.shared.transport.certificate_expiry().is_none()
}

async fn check_host(
    State(state): State<Arc<AppState>>,
    Extension(security): Extension<Security>,
    request: Request,
    next: Next,
) -> Response {
    if lacks_certificate(&state, security) && !has_local_host(&state, &request) {
        return api::foreign_host();
    }
    next.run(request).await
}

/// Returns whether a request is for a host that no web site can make its own. A site can point its name at this
/// machine, and then read the responses through the browser of a visitor (DNS rebinding).
fn has_local_host(state: &AppState, request: &Request) -> bool {
    let header = request.headers().get(HOST).map(|host| Authority::try_from(host.as_bytes()));
    // Browsers always name a host.
    let Some(authority) = request.uri().authority().cloned().map(Ok).or(header) else { return true };
    authority.is_ok_and(|authority| {
        let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
        let is_at_host =
            |address: &str| address.rsplit_once(':').is_some_and(|(it, _)| it.eq_ignore_ascii_case(&host));
        host.rsplit('.').next() == Some("localhost")
            || is_at_host(&state.shared.address)
            || state.shared.config.http.hosts.iter().any(|known| known.eq_ignore_ascii_case(&host))
            || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    })
}

/// Whether a client must be a user, as at the main port.
fn needs_user(state: &AppState, security: Security) -> bool {
    let router = &state.shared.router;
    security == Security::Client
        || (router.trusts_until_logins(security) && router.needs_user(security) != Some(false))
}

/// Returns who a client is, by the same rules as the main port.
async fn identify(
    state: &AppState,
    security: Security,
    remote: &str,
    headers: &HeaderMap,
) -> Option<Principal> {
    let router = &state.shared.router;
    router.replayed().await;
    if !headers.contains_key(AUTHORIZATION) && !needs_user(state, security) {
        return Some(if router.trusts_until_logins(security) {
            Principal::Anonymous
        } else {
            Principal::Node
        });
    }
    if let Some(login) = router.user_of(&token(headers)?) {
        return Some(Principal::User(login));
    }
    let (name, password) = name_and_password(headers)?;
    router.log_in(remote, &name, password.as_bytes()).await.ok().map(Principal::User)
}

/// Admits every user. The handlers decide on keys, locks, jobs and the names of clients.
async fn authenticate(
    State(state): State<Arc<AppState>>,
    Extension(security): Extension<Security>,
    Extension(Remote(remote)): Extension<Remote>,
    mut request: Request,
    next: Next,
) -> Response {
    let principal = identify(&state, security, &remote, request.headers()).await;
    // Prometheus has an account of its own, and needs no user until the cluster has certificates or logins.
    let is_scraper = request.uri().path() == "/metrics"
        && !request.headers().contains_key(AUTHORIZATION)
        && lacks_certificate(&state, security)
        && state.shared.router.needs_user(security) == Some(false);
    if let Some(principal) = principal.or(is_scraper.then_some(Principal::Unlisted))
        && state.shared.router.rights().decide(&principal, Need::Status).is_ok()
    {
        if let Some(account) =
            request.extensions().get::<Arc<ConnectionUsage>>().map(|usage| usage.account(&principal))
        {
            request
                .extensions_mut()
                .insert(Asker { principal: principal.clone(), name: Some(account.name.clone()) });
        }
        request.extensions_mut().insert(principal);
        return next.run(request).await;
    }
    if let Some(repeats) = state.log.admit("token") {
        tracing::warn!(repeats, "refused an HTTP request without a valid token");
    }
    let text = format!("Authentication required: {HOW_TO_LOG_IN}.\n");
    (StatusCode::UNAUTHORIZED, [(WWW_AUTHENTICATE, "Basic realm=\"Quorate\"")], text).into_response()
}

/// Returns the token of a request: `Bearer TOKEN`, or `Basic` with the token as the password.
fn token(headers: &HeaderMap) -> Option<Token> {
    let (scheme, value) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(Token::from(value));
    }
    name_and_password(headers).map(|(_, password)| Token::from(password.as_str()))
}

fn name_and_password(headers: &HeaderMap) -> Option<(String, String)> {
    let (scheme, value) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let decoded = String::from_utf8(BASE64_STANDARD.decode(value.trim()).ok()?).ok()?;
    let (name, password) = decoded.split_once(':')?;
    if scheme.eq_ignore_ascii_case("basic") { Some((name.to_owned(), password.to_owned())) } else { None }
}

async fn page(State(state): State<Arc<AppState>>, html: &'static str) -> impl IntoResponse {
    let api = match state.shared.config.http.api {
        HttpApi::Off => "off",
        HttpApi::Read => "read",
        HttpApi::Write => "write",
    };
    let headers =
        [(CONTENT_SECURITY_POLICY, POLICY), (X_CONTENT_TYPE_OPTIONS, "nosniff"), (CACHE_CONTROL, "no-cache")];
    (headers, Html(html.replacen("API_SETTING", api, 1)))
}

/// Succeeds if the process runs.
async fn live() -> &'static str {
    "ok\n"
}

/// Succeeds if this node can serve. The read shows that its main port and a store answer, too.
async fn ready(State(state): State<Arc<AppState>>) -> Result<&'static str, Refusal> {
    let health = probe_health(&state.shared.router, None).await;
    health.ready(state.shared.node).map_err(|_| unavailable("not ready"))?;
    let shard =
        state.shared.router.map().and_then(|map| {
            map.all_shards().find(|shard| map.replicas(*shard).any(|n| n == state.shared.node))
        });
    let client = shard.map_or_else(|| state.client.clone(), |shard| state.client.with_shard(shard));
    let any = Range { max_keys: 1, keys_only: true, ..Range::default() };
    client.non_atomic().range(any).await.map_err(|_| unavailable("not ready"))?;
    Ok("ok\n")
}

async fn metrics(
    State(state): State<Arc<AppState>>,
    Extension(principal): Extension<Principal>,
) -> Result<impl IntoResponse, Refusal> {
    let text = metrics::text(&state, &principal).await.map_err(unavailable)?;
    Ok(([(CONTENT_TYPE, prometheus::TEXT_FORMAT)], text))
}

/// Returns the output of `quorate status --json`.
async fn status(
    State(state): State<Arc<AppState>>,
    Extension(principal): Extension<Principal>,
) -> Result<impl IntoResponse, Refusal> {
    let (_, mut survey) =
        overview::ask(&state, state.is_administrator(&principal)).await.map_err(unavailable)?;
    let rights = state.shared.router.rights();
    for status in survey.asked.iter_mut().flat_map(|asked| &mut asked.answer) {
        status.hide_locks(&rights, &principal);
    }
    Ok(Json(survey.json()))
}

async fn tree(State(state): State<Arc<AppState>>, Path(node): Path<u64>) -> impl IntoResponse {
    state.client.tree(NodeId(node)).await.map(Json).map_err(unavailable)
}

/// The page asks again and again, because a browser has only six connections to a host for all its tabs.
async fn overview_once(
    State(state): State<Arc<AppState>>,
    Extension(principal): Extension<Principal>,
) -> impl IntoResponse {
    (
        [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")],
        overview::json(&state, &principal).await,
    )
}

/// Streams the state of the cluster, until its user is removed.
async fn events(
    State(state): State<Arc<AppState>>,
    Extension(principal): Extension<Principal>,
    Extension(activity): Extension<Activity>,
) -> Result<impl IntoResponse, Refusal> {
    let slot = state
        .event_streams
        .clone()
        .try_acquire_owned()
        .map_err(|_| unavailable("too many streams are open"))?;
    let mut ticks = interval(EVENT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let page = (state, principal, activity, ticks, slot);
    let events = unfold(page, move |(state, principal, activity, mut ticks, slot)| async move {
        ticks.tick().await;
        activity.record();
        let event = Event::default().data(overview::json(&state, &principal).await);
        state.shared.router.rights().decide(&principal, Need::Status).ok()?;
        Some((Ok::<_, Infallible>(event), (state, principal, activity, ticks, slot)))
    });
    Ok(Sse::new(events).keep_alive(KeepAlive::default()))
}

fn unavailable(error: impl std::fmt::Display) -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"))
}

/// Returns all actors of a tree with their paths, each before its children.
fn with_paths(root: &ActorStatus) -> Vec<(String, &ActorStatus)> {
    let below = root.children.iter().flat_map(with_paths);
    let below = below.map(|(path, actor)| (format!("{}/{path}", root.name), actor));
    [(root.name.clone(), root)].into_iter().chain(below).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_accepted_as_bearer_or_as_password() {
        let token_of = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(AUTHORIZATION, value.parse().expect("a header"));
            token(&headers)
        };
        let expected = Some(Token::from("secret"));
        assert_eq!(token_of("Bearer secret"), expected);
        assert_eq!(token_of("bearer secret"), expected);
        // "anybody:secret"
        assert_eq!(token_of("Basic YW55Ym9keTpzZWNyZXQ="), expected);
        for bad in ["secret", "Basic secret", "Basic YW55Ym9keQ==", "Digest YW55Ym9keTpzZWNyZXQ=", ""] {
            assert_eq!(token_of(bad), None, "{bad}");
        }
    }
}
