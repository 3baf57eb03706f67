//! Returns freed memory to the system.
//!
//! An allocator keeps freed blocks for later allocations of the same size, often only for the thread that allocated
//! them. So after the size of the values has changed, a node would hold the memory for both sizes. This actor therefore
//! makes each thread *collect*, that is, return its unused memory.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actix_supervision::{AnyChild, Child, FutureActor, Place};
use tokio::time::{Instant, sleep};

use super::shared::Shared;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The longest time between two collections. It covers memory that was freed while nothing grew.
const LONGEST_PAUSE: Duration = Duration::from_secs(20);

/// The minimum growth of the memory outside the stores that triggers a collection, which visits every page of a thread.
const LEAST_GROWTH: u64 = 8 << 20;

static COLLECTOR: OnceLock<fn()> = OnceLock::new();

/// Registers the allocator's function that returns the calling thread's unused memory to the system.
pub fn set_collector(collect: fn()) {
    COLLECTOR.get_or_init(|| collect);
}

/// Returns the trimming actor, or `None` if the program has not called `set_collector`.
pub(super) fn child(shared: &Arc<Shared>) -> Option<AnyChild> {
    let collect = *COLLECTOR.get()?;
    let shared = shared.clone();
    Some(
        Child::new("trim", move |_| FutureActor::new(run(shared.clone(), collect)))
            .unlimited_restarts()
            .into(),
    )
}

async fn run(shared: Arc<Shared>, collect: fn()) {
    let mut collected_at = Instant::now();
    // The least memory outside the stores since the last collection.
    let mut least = u64::MAX;
    loop {
        sleep(CHECK_INTERVAL).await;
        let resident = shared.resident.load(Ordering::Relaxed);
        let overhead = (shared.sizing.resources.memory_used)().saturating_sub(resident);
        least = least.min(overhead);
        if overhead - least >= LEAST_GROWTH.max(resident / 16) || collected_at.elapsed() >= LONGEST_PAUSE {
            collect_everywhere(&shared, collect);
            collected_at = Instant::now();
            least = u64::MAX;
        }
    }
}

fn collect_everywhere(shared: &Shared, collect: fn()) {
    collect();
    for place in shared.threads.shards.iter().chain(&shared.threads.connections) {
        if let Place::On(thread) = place {
            thread.spawn_fn(collect);
        }
    }
    // The background thread allocates the records of restored snapshots. Skip it while it has a backlog, so that jobs
    // do not pile up while the disk hangs.
    if shared.background.waiting() == 0 {
        shared.background.run(move || {
            collect();
            trim_system_heap();
        });
    }
}

/// glibc by itself returns only the end of its heap.
fn trim_system_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the function has no preconditions.
    unsafe {
        libc::malloc_trim(0);
    }
}
