//! The thread of a worker of a [pool](super::Child::pool).
//!
//! tokio refuses blocking calls, such as `block_on` and `blocking_recv`, on a thread that is running a runtime. So the
//! worker is polled outside of its runtime, and the thread runs that only between polls, for the worker's local tasks.

use std::io;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::thread;

use actix::{System, SystemRunner};
use futures_util::future::LocalBoxFuture;
use tokio::sync::{Notify, oneshot};
use tokio::task::{LocalSet, yield_now};

/// Runs a task on a new thread, in the `System` of this thread. If that fails, `task` is dropped.
pub(crate) fn spawn(task: impl FnOnce() -> LocalBoxFuture<'static, ()> + Send + 'static) {
    let system = System::try_current();
    let work = move || log_failure(run(system, task));
    log_failure(thread::Builder::new().name("pool-worker".to_owned()).spawn(work).map(drop));
}

fn log_failure(started: io::Result<()>) {
    if let Err(error) = started {
        tracing::error!("cannot start the thread of a worker: {error}");
    }
}

fn run(system: Option<System>, task: impl FnOnce() -> LocalBoxFuture<'static, ()>) -> io::Result<()> {
    // Only a new system makes an existing thread an arbiter. The system of the program then takes its place.
    let runner = System::new();
    let system = system.unwrap_or_else(System::current);
    System::set_current(system.clone());
    let runtime = runner.runtime().tokio_runtime();
    thread::scope(|scope| {
        // A blocking library may find this runtime with `Handle::try_current`, and wait for its timers or sockets. So a
        // second thread drives them.
        let (_running, ended) = oneshot::channel::<()>();
        thread::Builder::new().name("pool-driver".to_owned()).spawn_scoped(scope, move || {
            System::set_current(system);
            let _ = runtime.block_on(ended);
        })?;
        let _in_runtime = runtime.enter();
        poll_to_end(&runner, task);
        Ok(())
    })
}

fn poll_to_end(runner: &SystemRunner, task: impl FnOnce() -> LocalBoxFuture<'static, ()>) {
    let local_tasks = LocalSet::new();
    let _in_local_set = local_tasks.enter();
    let woken = Arc::new(Woken(Notify::new()));
    let waker = Waker::from(woken.clone());
    let mut task = task();
    while task.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
        runner.block_on(local_tasks.run_until(async {
            // The local tasks get a turn even if the worker is always busy.
            yield_now().await;
            woken.0.notified().await;
        }));
    }
}

struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}
