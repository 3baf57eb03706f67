//! The request to a simulated process to stop cleanly, which takes the place of `SIGTERM`.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::sync::Notify;

use super::process::current_stop_signal;
use crate::net::wait::wait_until;

/// The stop signal of one incarnation of a process.
#[derive(Default)]
pub(super) struct StopSignal {
    has_handler: AtomicBool,
    is_sent: AtomicBool,
    sent: Notify,
}

/// Completes when the calling process is asked to stop: by [`Process::stop`](super::Process::stop), or as a fault from
/// the seed. Pass it to your service where production passes `tokio::signal::ctrl_c()`.
///
/// The call is like installing a signal handler. From then on, the program has 90 s to return after a request.
///
/// ```
/// use quorate::sim::{Simulation, stop_requested};
///
/// Simulation::new().seeds(0..1).run(async |cluster| {
///     let service = cluster.process("service", async |client| {
///         stop_requested().await;
///         client.put("state", "saved").await.map(drop)
///     });
///     tokio::time::sleep(std::time::Duration::from_secs(1)).await;
///     service.stop().await;
///     assert!(cluster.client().await.get("state").await.unwrap().is_some());
/// });
/// ```
///
/// # Panics
/// Outside of a [`Process`](super::Process).
#[track_caller]
pub fn stop_requested() -> impl Future<Output = ()> + Send + 'static {
    let signal =
        current_stop_signal().expect("only a process gets a request to stop; call this in its program");
    signal.has_handler.store(true, Relaxed);
    async move { wait_until(&signal.sent, || signal.is_sent().then_some(())).await }
}

impl StopSignal {
    pub fn has_handler(&self) -> bool {
        self.has_handler.load(Relaxed)
    }

    pub fn is_sent(&self) -> bool {
        self.is_sent.load(Relaxed)
    }

    pub fn send(&self) {
        self.is_sent.store(true, Relaxed);
        self.sent.notify_waiters();
    }
}
