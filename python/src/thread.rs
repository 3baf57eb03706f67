//! The thread of a connection. It runs the client and all calls, and so renews leases without the GIL.

use std::future::poll_fn;
use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::Abortable;
use quorate::client::{Client, ClientOptions, OwnKeys};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::timeout;

use crate::calls::{Call, Calls};
use crate::fork::Busy;
use crate::notices::{Forwarder, MAX_UNREAD};
use crate::outcome::{Failure, Outcome, Value};

/// How long a closing client tries to release its locks, and then to close its sessions. Both expire otherwise.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(1500);
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);
/// Further calls wait for their turn, whereas the client would refuse them at its own, higher limit.
const MAX_RUNNING_CALLS: usize = 1024;

/// What the calls of a thread share.
pub struct Context {
    pub client: Client,
    pub calls: Arc<Calls>,
    pub turns: Semaphore,
}

/// Starts the task of a call.
type Start = Box<dyn FnOnce(Rc<Context>) + Send>;

/// Dropping it closes the client in the background.
pub struct Thread {
    pub calls: Arc<Calls>,
    /// `None` once the connection is closed. The call completes when the thread has freed everything.
    open: Mutex<Option<(mpsc::UnboundedSender<Start>, Call)>>,
}

impl Thread {
    pub fn spawn(options: ClientOptions, own_keys: Arc<OwnKeys>, log: Forwarder) -> io::Result<Thread> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (starts, inbox) = mpsc::unbounded_channel();
        let calls = Arc::<Calls>::default();
        let ends = Arc::<Calls>::default();
        let (end, _) = ends.begin(false);
        let end_id = end.id;
        let thread = Thread { calls: calls.clone(), open: Mutex::new(Some((starts, end))) };
        std::thread::Builder::new().name("quorate-client".to_owned()).spawn(move || {
            block_signals();
            let tasks = LocalSet::new();
            runtime.block_on(between_forks(tasks.run_until(serve(options, own_keys, log, calls, inbox))));
            let _busy = Busy::enter();
            let entered = runtime.enter();
            drop(tasks);
            drop(entered);
            // The lookup of a name may hang.
            runtime.shutdown_background();
            ends.complete(end_id, Ok(Value::None));
        })?;
        Ok(thread)
    }

    /// Starts a call. `work` gets its ID.
    pub fn submit(
        &self,
        changes_keys: bool,
        work: impl AsyncFnOnce(&Context, u64) -> Outcome + Send + 'static,
    ) -> Call {
        let open = self.open.lock().expect("no holder panics");
        let Some((starts, _)) = &*open else { return Call::failed(Failure::closed()) };
        let (call, cancelled) = self.calls.begin(changes_keys);
        let id = call.id;
        let task = async move |context: Rc<Context>| {
            let outcome = AssertUnwindSafe(work(&context, id)).catch_unwind().await;
            let panicked = |_| Err(Failure::unknown("the client has panicked, which is a bug", None));
            context.calls.complete(id, outcome.unwrap_or_else(panicked));
        };
        let start = move |context| drop(spawn_local(Abortable::new(task(context), cancelled)));
        match starts.send(Box::new(start)) {
            Ok(()) => call,
            Err(_) => Call::failed(Failure::closed()),
        }
    }

    /// Closes the client. Returns the call that waits for that, unless it was closed before.
    pub fn close(&self) -> Option<Call> {
        self.calls.mark_closed();
        self.open.lock().expect("no holder panics").take().map(|(_, end)| end)
    }
}

async fn serve(
    options: ClientOptions,
    own_keys: Arc<OwnKeys>,
    log: Forwarder,
    calls: Arc<Calls>,
    mut inbox: mpsc::UnboundedReceiver<Start>,
) {
    let Ok(client) = Client::local(options).await else {
        drop(inbox);
        return calls.close();
    };
    let client = client.sharing_own_keys(own_keys);
    let (listener, notices) = mpsc::channel(MAX_UNREAD);
    client.send_notices_to(listener);
    spawn_local(log.run(notices));
    let context = Rc::new(Context { client, calls, turns: Semaphore::new(MAX_RUNNING_CALLS) });
    while let Some(start) = inbox.recv().await {
        start(context.clone());
    }
    context.calls.close();
    let _ = timeout(RELEASE_TIMEOUT, context.client.wait_for_released_locks()).await;
    let _ = context.client.with_deadline(CLOSE_TIMEOUT).close().await;
}

async fn between_forks(future: impl Future<Output = ()>) {
    let mut future = pin!(future);
    poll_fn(|context| {
        let _busy = Busy::enter();
        future.as_mut().poll(context)
    })
    .await;
}

/// A signal that this thread received would not interrupt the wait of Python's main thread.
fn block_signals() {
    // SAFETY: all zeros is a valid set, and the calls only use that set.
    unsafe {
        let mut all: libc::sigset_t = std::mem::zeroed();
        libc::sigfillset(&mut all);
        libc::pthread_sigmask(libc::SIG_BLOCK, &all, std::ptr::null_mut());
    }
}
