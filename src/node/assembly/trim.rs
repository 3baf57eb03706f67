//! Returns freed memory to the system.
//!
//! An allocator keeps a freed block for the next one of the same size, and often only for the thread that has allocated
//! it. So after the size of the values has changed, a node would hold the memory of both sizes.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actix_supervision::{AnyChild, Child, FutureActor, Place};
use tokio::time::{Instant, sleep};

use super::shared::Shared;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The longest time between two collections. It covers memory that was freed while nothing grew.
const LONGEST_PAUSE: Duration = Duration::from_secs(20);

/// The least growth of the memory outside the stores that is worth a collection, which visits every page of a thread.
const LEAST_GROWTH: u64 = 8 << 20;

static COLLECTOR: OnceLock<fn()> = OnceLock::new();

/// Names the function with which the allocator of this program returns the unused memory of the calling thread.
pub fn set_collector(collect: fn()) {
    COLLECTOR.get_or_init(|| collect);
}

/// Returns the actor, unless the node is part of a program whose allocator it does not know.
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
    // It allocates the records of a snapshot that is restored. Jobs must not pile up while its disk hangs.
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
