//! Runs actors that have code of the user, and gives them time and random numbers.
//!
//! Such code may be slow. So it gets a second thread, where it delays neither requests nor the renewal of locks.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use actix_supervision::{AnyChild, Registry, Tree, TreeRef};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::time::Instant;

use super::Client;
use super::once::{Zone, system_zone};
use super::runtime::{ClerkRuntime, unavailable};
use crate::logic::clerk_error::ClerkError;
use crate::net::tls::random_secret;

/// The requests that these actors may have in progress without a caller. The rest of the clerk is left to the callers.
const MAX_CHORES: usize = 256;

/// The supervisor of these actors. Dropping this stops it, and its thread.
#[derive(Debug)]
pub(super) struct Host {
    tree: TreeRef,
    guests: AtomicU64,
    chores: Semaphore,
    _stop: oneshot::Sender<()>,
}

/// An actor that a client runs. Dropping this stops it.
pub(crate) struct Guest {
    tree: TreeRef,
    name: String,
}

impl Drop for Guest {
    fn drop(&mut self) {
        drop(self.tree.stop_child(&*self.name));
    }
}

/// Replaces the clock and the random numbers of the operating system.
#[derive(Debug)]
pub(super) struct Simulated {
    clock: SimulatedClock,
    random: Mutex<fastrand::Rng>,
}

/// The wall clock of a simulated host.
#[derive(Debug)]
pub(crate) struct SimulatedClock {
    pub epoch: Instant,
    /// The Unix time at `epoch`, in milliseconds. Changing this value makes the clock jump.
    pub at_epoch_ms: Arc<AtomicI64>,
}

impl Host {
    async fn start(runtime: &ClerkRuntime) -> Result<Host, ClerkError> {
        // The user's program may starve the thread, and its process must not end.
        let tree = Tree::new("machines").hang_timeout(Duration::MAX).on_give_up(|_| {});
        let (started, ready) = oneshot::channel();
        let (stop, stopped) = oneshot::channel::<()>();
        let run = async move {
            let tree = tree.start_in(&Registry::unlisted(0));
            // If the caller was dropped, so was `stop`.
            let _ = started.send(tree.clone());
            let _ = stopped.await;
            tree.shutdown().await;
        };
        runtime.run_beside("quorate-machines", run)?;
        let tree = ready.await.map_err(|_| unavailable("the client's thread has ended"))?;
        Ok(Host { tree, guests: AtomicU64::new(0), chores: Semaphore::new(MAX_CHORES), _stop: stop })
    }
}

impl Client {
    /// Starts an actor. `child` gets its name.
    pub(crate) async fn host(&self, child: impl FnOnce(String) -> AnyChild) -> Result<Guest, ClerkError> {
        let host = self.runtime.host.get_or_try_init(|| Host::start(&self.runtime)).await?;
        let name = host.guests.fetch_add(1, Ordering::Relaxed).to_string();
        let started = host.tree.start_child(child(name.clone()));
        let guest = Guest { tree: host.tree.clone(), name };
        started.await.map_err(|error| unavailable(format!("the client cannot run the machine: {error}")))?;
        Ok(guest)
    }

    /// Waits until an actor may make a request of its own accord.
    pub(crate) async fn begin_chore(&self) -> Option<SemaphorePermit<'_>> {
        self.runtime.host.get()?.chores.acquire().await.ok()
    }

    /// Makes the client repeatable: it reads this clock, and `seed` determines its random numbers.
    pub(crate) fn simulate(&self, clock: SimulatedClock, seed: u64) {
        self.runtime
            .simulated
            .get_or_init(|| Simulated { clock, random: fastrand::Rng::with_seed(seed).into() });
    }

    /// Makes the clock of a simulated client wrong by this many milliseconds, in a cluster whose time begins at 0.
    pub(crate) fn shift_clock(&self, error_ms: i64) {
        let simulated = self.runtime.simulated.get().expect("only a simulated clock can be set");
        simulated.clock.at_epoch_ms.store(error_ms, Ordering::Relaxed);
    }

    /// Returns the Unix time in milliseconds, from the system clock or, in a simulation, the simulated host's clock.
    /// This sends no request.
    ///
    /// This clock dates the commands of replicated machines, so compare it with a deadline that a machine has computed
    /// from [`Meta::time_ms`](crate::rsm::Meta::time_ms). Like any wall clock, it may jump, and differs between hosts.
    pub fn unix_time_ms(&self) -> u64 {
        let Some(Simulated { clock, .. }) = self.runtime.simulated.get() else {
            return SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        };
        let at_epoch_ms = clock.at_epoch_ms.load(Ordering::Relaxed);
        (clock.epoch.elapsed().as_millis() as u64).saturating_add_signed(at_epoch_ms)
    }

    /// Returns when the simulated cluster of this client has started, or `None` outside of a simulation.
    pub(crate) fn simulated_since(&self) -> Option<Instant> {
        self.runtime.simulated.get().map(|simulated| simulated.clock.epoch)
    }

    /// Returns the time zone. A simulated client has UTC.
    pub(super) fn zone(&self) -> Zone {
        if self.runtime.simulated.get().is_some() { |_| 0 } else { system_zone }
    }

    /// Whether this client may start threads. A local or simulated one stays on the thread of its caller.
    pub(crate) fn uses_threads(&self) -> bool {
        self.runtime.has_own_thread
    }

    /// Runs a task that slow code of the user must not delay.
    pub(crate) fn run_timer(
        &self,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), ClerkError> {
        self.runtime.run(task)
    }

    /// Returns a number that no other client gets, even if it has the same `seed` in its options.
    pub(crate) fn random(&self) -> u64 {
        match self.runtime.simulated.get() {
            Some(simulated) => simulated.random.lock().u64(..),
            None => {
                u64::from_le_bytes(*random_secret().first_chunk().expect("a secret has more than 8 bytes"))
            }
        }
    }
}
