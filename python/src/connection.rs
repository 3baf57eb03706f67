//! The calls that Python can start.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use quorate::client::{
    Bytes, Client, ClientOptions, Consistency, Error, Fence, Op, OpResult, OuterLock, Range, Receipt,
    Settlement, Token, WatchOptions, environment,
};
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout};

use crate::caches::{Lazy, View};
use crate::calls::{Call, Resource};
use crate::fork::OfProcess;
use crate::holds;
use crate::notices::{self, Notices};
use crate::outcome::{Failure, Kind, Outcome, Value};
use crate::streams::Stream;
use crate::thread::{Context, Thread};
use crate::writes::{self, Change, Condition};

/// The endpoints, the path of the certificates, and the token.
type Settings = (Vec<String>, Option<PathBuf>, String);

fn invalid(error: impl ToString) -> PyErr {
    PyValueError::new_err(error.to_string())
}

/// Completes the arguments of a client from the environment, and checks them. Also returns the token file.
#[pyfunction]
pub fn resolve(
    endpoints: Option<String>,
    certificates: Option<PathBuf>,
    token: Option<&str>,
    token_file: Option<PathBuf>,
    login: Option<(String, Vec<u8>)>,
) -> PyResult<(Settings, Option<PathBuf>)> {
    let of_environment =
        || std::env::var(environment::ENDPOINTS_VARIABLE).ok().filter(|list| !list.is_empty());
    let certificates =
        certificates.or_else(environment::certificates).filter(|path| !path.as_os_str().is_empty());
    let list = endpoints.or_else(of_environment);
    let endpoints = environment::endpoints(list.as_deref(), certificates.is_some()).map_err(invalid)?;
    // A daemon changes its directory before it connects.
    let certificates = certificates.map(std::path::absolute).transpose()?;
    let login = login.map(|(user, password)| Token::of_password(&user, &password));
    let token = match token_file {
        Some(file) => ClientOptions::new(&endpoints).with_token_file(file)?.token,
        None => token.map(Token::from).or(login).map_or_else(environment::token, Ok)?,
    };
    let settings = (endpoints, certificates, token.expose().to_owned());
    options(&settings, None)?;
    Ok((settings, token.file().map(PathBuf::from)))
}

fn options(
    (endpoints, certificates, token): &Settings,
    token_file: Option<PathBuf>,
) -> PyResult<ClientOptions> {
    let mut options = ClientOptions { token: token.as_str().into(), ..ClientOptions::new(endpoints) };
    if let Some(file) = token_file {
        options.token = options.token.with_file(file);
    }
    if let Some(certificates) = certificates {
        options.transport = environment::transport(options.transport, certificates).map_err(invalid)?;
    }
    Ok(options)
}

/// What applies to a call: its timeout in milliseconds, whether reads may be stale, its fence, the call that has
/// acquired the lock of that fence, and the locks of the enclosing `with` blocks, or `None` to write without any lock.
#[derive(FromPyObject)]
struct Scope(Option<u64>, bool, Option<(Vec<u8>, u64)>, Option<u64>, Option<Vec<String>>);

impl Scope {
    fn client(&self, context: &Context) -> Client {
        let Scope(timeout_ms, is_stale, .., locks) = self;
        let mut client = context.client.with_deadline(timeout_ms.map(Duration::from_millis));
        if *is_stale {
            client = client.with_consistency(Consistency::Stale);
        }
        client = match locks {
            Some(locks) => client.under(locks.iter().filter_map(|text| OuterLock::parse(text)).collect()),
            None => client.unfenced(),
        };
        match self.fence() {
            Some(fence) => client.fenced(fence),
            None => client,
        }
    }

    fn fence(&self) -> Option<Fence> {
        let Scope(_, _, fence, ..) = self;
        fence.as_ref().map(|(place, token)| Fence { place: place.clone().into(), token: *token })
    }

    /// Waits for the turn of a call. Returns a client with the time that is left.
    async fn turn<'a>(&self, context: &'a Context) -> Result<(Client, SemaphorePermit<'a>), Failure> {
        let client = self.client(context);
        if let Ok(turn) = context.turns.try_acquire() {
            return Ok((client, turn));
        }
        let Scope(timeout_ms, ..) = self;
        let limit = timeout_ms.map(Duration::from_millis);
        let began = Instant::now();
        match timeout(limit.unwrap_or(Duration::MAX), context.turns.acquire()).await {
            Ok(Ok(turn)) => {
                Ok((client.with_deadline(limit.map(|it| it.saturating_sub(began.elapsed()))), turn))
            }
            _ => Err(Failure::new(Kind::Unavailable, "timed out behind earlier calls of this client")),
        }
    }
}

fn with_atomicity(client: &Client, atomic: Option<bool>) -> Client {
    match atomic {
        Some(true) => client.atomic(),
        Some(false) => client.non_atomic(),
        None => client.clone(),
    }
}

/// The first key, and the key after the last one, which is empty if there is no end.
#[derive(FromPyObject)]
struct Bounds(Vec<u8>, Vec<u8>);

impl From<Bounds> for Range {
    fn from(Bounds(start, end): Bounds) -> Range {
        Range { start: start.into(), end: end.into(), ..Range::default() }
    }
}

/// The ephemeral keys that the connections of a process to one cluster share.
#[pyclass(frozen, weakref, module = "quorate._native")]
pub struct OwnKeys(OfProcess<Arc<quorate::client::OwnKeys>>);

#[pymethods]
impl OwnKeys {
    #[new]
    fn new() -> OwnKeys {
        OwnKeys(OfProcess::new(Arc::default()))
    }
}

#[pyclass(frozen, module = "quorate._native")]
pub struct Connection(OfProcess<Thread>);

impl Connection {
    fn submit(
        &self,
        changes_keys: bool,
        work: impl AsyncFnOnce(&Context, u64) -> Outcome + Send + 'static,
    ) -> Call {
        match self.0.get() {
            Some(thread) => thread.submit(changes_keys, work),
            None => Call::failed(Failure::inherited()),
        }
    }

    fn read(&self, scope: Scope, work: impl AsyncFnOnce(&Client) -> Outcome + Send + 'static) -> Call {
        self.submit(false, async move |context, _| {
            let (client, _turn) = scope.turn(context).await?;
            work(&client).await
        })
    }

    fn change(
        &self,
        scope: Scope,
        work: impl AsyncFnOnce(&Client) -> Result<Outcome, Error> + Send + 'static,
    ) -> Call {
        self.submit(true, async move |context, _| {
            let (client, _turn) = scope.turn(context).await?;
            let client = client.keeping_receipts();
            let error = match work(&client).await {
                Ok(outcome) => return outcome,
                Err(error) => error,
            };
            if error.is_maybe() {
                return Err(Failure::unknown(error, client.take_receipts().pop()));
            }
            if let Scope(.., Some(hold), _) = scope
                && scope.fence().is_some_and(|fence| fence.lost() == error)
            {
                context.calls.lose(hold);
            }
            Err(error.into())
        })
    }

    /// Starts a call that leaves a resource behind.
    fn open(
        &self,
        scope: Scope,
        work: impl AsyncFnOnce(&Client) -> Result<Resource, Failure> + Send + 'static,
    ) -> Call {
        self.submit(false, async move |context, id| {
            // The resource keeps its client, which therefore gets the whole timeout.
            let (_, _turn) = scope.turn(context).await?;
            context.calls.store(id, work(&scope.client(context)).await?);
            Ok(Value::None)
        })
    }
}

#[pymethods]
impl Connection {
    #[staticmethod]
    fn start(
        settings: Settings,
        token_file: Option<PathBuf>,
        own_keys: &OwnKeys,
    ) -> PyResult<(Connection, Notices)> {
        let (log, notices) = notices::channel()?;
        let own_keys = own_keys.0.get().cloned().unwrap_or_default();
        let thread = Thread::spawn(options(&settings, token_file)?, own_keys, log)?;
        Ok((Connection(OfProcess::new(thread)), notices))
    }

    fn close(&self) -> Option<Call> {
        self.0.get()?.close()
    }

    fn get(&self, scope: Scope, key: Vec<u8>) -> Call {
        self.read(scope, async |client| Ok(client.get(key).await?.into()))
    }

    fn get_many(&self, scope: Scope, keys: Vec<Bound<'_, PyBytes>>, atomic: Option<bool>) -> Call {
        let keys: Vec<Bytes> = keys.iter().map(|key| Bytes::copy_from_slice(key.as_bytes())).collect();
        self.read(scope, async move |client| {
            let client = with_atomicity(client, atomic);
            Ok(Value::Tuple(client.get_many(keys).await?.into_iter().map(Value::from).collect()))
        })
    }

    fn ping(&self, scope: Scope) -> Call {
        self.read(scope, async |client| Ok(client.ping().await.map(|()| Value::None)?))
    }

    fn count(&self, scope: Scope, bounds: Bounds) -> Call {
        self.read(scope, async |client| Ok(Value::Unsigned(client.count(bounds.into(), 0).await?)))
    }

    fn history(&self, scope: Scope, key: Vec<u8>, limit: usize) -> Call {
        self.read(scope, async move |client| {
            Ok(Value::Tuple(client.history(key, limit).await?.into_iter().map(Value::from).collect()))
        })
    }

    fn write(&self, scope: Scope, change: Change, condition: Option<Condition>) -> Call {
        self.change(scope, async |client| writes::execute(client, change.into(), condition).await)
    }

    fn append(&self, scope: Scope, key: Vec<u8>, value: Vec<u8>) -> Call {
        self.change(scope, async |client| client.append(key, value).await.map(Value::Unsigned).map(Ok))
    }

    fn incr(&self, scope: Scope, key: Vec<u8>, by: i64, ttl_ms: Option<u64>) -> Call {
        self.change(scope, async move |client| {
            let sum = match ttl_ms {
                Some(ttl_ms) => client.incr_for(key, by, Duration::from_millis(ttl_ms)).await?,
                None => client.incr(key, by).await?,
            };
            Ok(Ok(Value::Signed(sum)))
        })
    }

    fn expire(&self, scope: Scope, key: Vec<u8>, ttl_ms: Option<u64>) -> Call {
        self.change(scope, async move |client| {
            match client.set_lifetime(key, writes::lifetime(ttl_ms)).await {
                Err(Error::NotFound { .. }) => Ok(Ok(Value::Bool(false))),
                outcome => outcome.map(|_| Ok(Value::Bool(true))),
            }
        })
    }

    fn delete_prefix(&self, scope: Scope, prefix: Vec<u8>) -> Call {
        self.change(scope, async |client| client.delete_prefix(prefix).await.map(Value::Unsigned).map(Ok))
    }

    fn commit(&self, scope: Scope, reads: Vec<(Vec<u8>, u64)>, changes: Vec<Change>) -> Call {
        let reads = reads.into_iter().map(|(key, modified)| (key.into(), modified)).collect();
        let writes = changes.into_iter().map(Op::from).collect();
        self.change(scope, async |client| client.commit(reads, writes).await.map(Value::Bool).map(Ok))
    }

    fn wait_for_retry(&self, keys: Vec<Vec<u8>>, patience_ms: Option<u64>) -> Call {
        let keys: Vec<Bytes> = keys.into_iter().map(Bytes::from).collect();
        self.submit(false, async move |context, id| {
            let client = context.client.with_deadline(patience_ms.map(Duration::from_millis));
            context.calls.store(id, Resource::Turn { _turn: client.wait_for_retry(&keys).await });
            Ok(Value::None)
        })
    }

    fn settle(&self, scope: Scope, receipt: &str) -> PyResult<Call> {
        let receipt: Receipt = receipt.parse().map_err(invalid)?;
        // It does not wait for a turn, because every other error would claim that the change has had no effect.
        Ok(self.submit(true, async move |context, _| match scope.client(context).settle(receipt).await {
            Ok(Settlement::Executed(reply)) => {
                Ok(Value::Bool(!matches!(reply.result, OpResult::Txn { succeeded: false, .. })))
            }
            Ok(Settlement::NoEffect) => Ok(Value::Bool(false)),
            Ok(_) => Err(Failure::unknown("the receipt has expired, and its change cannot come later", None)),
            Err(error) => {
                let cause = format!("the outcome is still unknown: {}", Failure::from(error).message);
                Err(Failure::unknown(cause, Some(receipt)))
            }
        }))
    }

    fn pages(
        &self,
        scope: Scope,
        bounds: Bounds,
        max_keys: u32,
        keys_only: bool,
        atomic: Option<bool>,
    ) -> Call {
        self.open(scope, async move |client| {
            let client = with_atomicity(client, atomic);
            let pages = client.pages(Range { max_keys, keys_only, ..bounds.into() }).without_reserved_keys();
            Ok(Resource::Stream(Box::new(Stream::Pages(pages))))
        })
    }

    fn watch(
        &self,
        scope: Scope,
        bounds: Bounds,
        after: Option<&str>,
        lists: bool,
        previous: bool,
        progress_ms: Option<u64>,
    ) -> PyResult<Call> {
        let mut options = WatchOptions::from(Range::from(bounds));
        if let Some(cursor) = after {
            options = options.after(cursor.parse().map_err(invalid)?);
        }
        if previous {
            options = options.previous();
        }
        if let Some(interval_ms) = progress_ms {
            options = options.progress(Duration::from_millis(interval_ms));
        }
        let reports_progress = progress_ms.is_some();
        Ok(self.open(scope, async move |client| {
            let stream = if lists {
                Stream::ListAndWatch { watch: client.list_and_watch(options).await?, reports_progress }
            } else {
                Stream::Watch { watch: client.watch(options).await?, reports_progress }
            };
            Ok(Resource::Stream(Box::new(stream)))
        }))
    }

    fn cache(&self, prefix: Vec<u8>, max_age_ms: Option<u64>) -> View {
        let calls = self.0.get().map(|thread| thread.calls.clone()).unwrap_or_default();
        let max_age = max_age_ms.map(Duration::from_millis);
        View(OfProcess::new(Arc::new(Lazy { prefix, max_age, calls, cache: OnceLock::new() })))
    }

    fn sync(&self, scope: Scope, view: &View) -> Call {
        let Some(lazy) = view.0.get().cloned() else { return Call::failed(Failure::inherited()) };
        self.submit(false, async move |context, _| {
            lazy.start(&scope.client(context)).sync().await?;
            Ok(Value::None)
        })
    }

    fn changes(&self, scope: Scope, view: &View) -> Call {
        let Some(lazy) = view.0.get().cloned() else { return Call::failed(Failure::inherited()) };
        self.submit(false, async move |context, id| {
            let changes = lazy.start(&scope.client(context)).weak_changes();
            context.calls.store(id, Resource::Stream(Box::new(Stream::Cache(changes))));
            Ok(Value::None)
        })
    }

    fn observe(&self, scope: Scope, name: Vec<u8>) -> Call {
        self.open(scope, async |client| {
            let observer = client.election(name).observe().await?;
            Ok(Resource::Stream(Box::new(Stream::Leaders(observer))))
        })
    }

    fn next(&self, opened: u64) -> Call {
        self.submit(false, async move |context, _| {
            let Some(Resource::Stream(mut stream)) = context.calls.take(opened) else {
                return Err(Failure::closed());
            };
            let _turn =
                if let Stream::Pages(_) = *stream { context.turns.acquire().await.ok() } else { None };
            let value = stream.next().await?;
            context.calls.store(opened, Resource::Stream(stream));
            Ok(value)
        })
    }

    fn ephemeral(&self, scope: Scope, key: Vec<u8>, value: Vec<u8>, ttl_ms: u64, is_exclusive: bool) -> Call {
        self.submit(true, async move |context, id| {
            let turn = scope.turn(context).await;
            // During an outage, the wait for a turn times out. That must not fail a non-exclusive key, which can be put
            // later.
            let _turn = if is_exclusive { Some(turn?) } else { turn.ok() };
            let client = scope.client(context).with_consistency(Consistency::Linearizable);
            let ttl = Duration::from_millis(ttl_ms);
            let put = if is_exclusive {
                client.exclusive_ephemeral(key, value, ttl).await
            } else {
                client.eventual_ephemeral(key.into(), value.into(), ttl).await
            };
            match put {
                Ok(key) => context.calls.store(id, Resource::Ephemeral(Box::new(key))),
                // The put may have replaced an earlier value, and the key then ends with its lease.
                Err(error) if error.is_maybe() => return Err(Failure::unknown(error, None)),
                Err(error) => return holds::explain_taken(&client, error).await?,
            }
            Ok(Value::None)
        })
    }

    fn set(&self, scope: Scope, hold: u64, value: Vec<u8>) -> Call {
        let Some(calls) = self.0.get().map(|thread| thread.calls.clone()) else {
            return Call::failed(Failure::inherited());
        };
        self.change(scope, async move |client| {
            let Some(set) = calls.with_ephemeral(hold, |key| key.set_with(client, value.into())) else {
                return Ok(Err(Failure::new(Kind::Closed, "the ephemeral key was closed")));
            };
            match set.await {
                Ok(()) => Ok(Ok(Value::None)),
                Err(error) => holds::explain_taken(client, error).await,
            }
        })
    }

    fn holder(&self, scope: Scope, name: Vec<u8>, limit: u32) -> Call {
        self.read(scope, async move |client| match limit {
            1 => Ok(client.election(name).leader().await?.into()),
            _ => holds::oldest_holder(client, name).await,
        })
    }

    fn acquire(
        &self,
        scope: Scope,
        name: Vec<u8>,
        owner: Vec<u8>,
        ttl_ms: u64,
        patience_ms: Option<u64>,
        limit: u32,
    ) -> Call {
        self.submit(false, async move |context, id| {
            let client = scope.client(context);
            let ttl = Duration::from_millis(ttl_ms);
            let lock = client.lock(name).with_owner(owner).with_ttl(ttl).with_limit(limit);
            let patience = patience_ms.map(Duration::from_millis);
            // A call that waits for another holder must not keep other calls waiting.
            let _turn = if patience_ms == Some(0) { Some(scope.turn(context).await?) } else { None };
            let Some(guard) = holds::acquire(&lock, patience).await? else { return Ok(Value::None) };
            let Fence { place, token } = guard.fence();
            let outer = client.outer_lock(&guard).await?.text();
            context.calls.store(id, Resource::Lock(guard));
            Ok(Value::Tuple(vec![Value::Bytes(place), Value::Unsigned(token), Value::Bytes(outer.into())]))
        })
    }

    fn once(&self, scope: Scope, name: Vec<u8>, period_ms: u64, ttl_ms: Option<u64>) -> Call {
        self.submit(false, async move |context, id| {
            let once = scope.client(context).once(name, Duration::from_millis(period_ms));
            context.calls.store(id, Resource::Once(Box::new(once.call()?)));
            let Some(ttl_ms) = ttl_ms else { return Ok(Value::None) };
            let patience = once.with_ttl(Duration::from_millis(ttl_ms)).patience().await?;
            Ok(Value::Unsigned(patience.as_millis() as u64))
        })
    }

    fn is_due(&self, scope: Scope, once: u64) -> Call {
        self.submit(false, async move |context, _| {
            let (_, _turn) = scope.turn(context).await?;
            let fence = scope.fence().expect("the scope must be that of a held lock");
            Ok(Value::Bool(context.calls.once(once)?.is_due(fence).await?))
        })
    }

    fn record(&self, scope: Scope, once: u64) -> Call {
        // Do not wait for a turn: the job has run, and a timeout (`Unavailable`) would claim that nothing has changed.
        self.submit(true, async move |context, _| {
            let fence = scope.fence().expect("the scope must be that of a held lock");
            let Err(error) = context.calls.once(once)?.record(fence).await else { return Ok(Value::None) };
            let failure = Failure::from(error);
            let cause = format!("the job has run, but the next caller may run it again: {}", failure.message);
            Err(match failure.kind {
                Kind::Unavailable => Failure::unknown(cause, None),
                kind => Failure::new(kind, cause),
            })
        })
    }

    fn lost(&self, hold: u64) -> Call {
        self.submit(false, async move |context, _| {
            holds::lost(context, hold).await;
            Ok(Value::None)
        })
    }

    fn release(&self, hold: u64) -> Call {
        // Taken at once, so that it is released in the background if this call is cancelled.
        let resource = self.0.get().and_then(|thread| thread.calls.take(hold));
        self.submit(false, async |context, _| Ok(holds::release(context, resource).await))
    }
}
