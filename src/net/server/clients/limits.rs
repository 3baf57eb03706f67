//! The limits that the clients of a node share. The component that enforces such a limit registers it here, and the
//! admin actor warns when a limit is nearly reached.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::logic::clients::{Resource, Scope, SharedLimit};

/// Returns how much is used, and the limit; `None` if the limit does not apply at present.
type Measure = Box<dyn Fn() -> Option<(u64, u64)> + Send>;

#[derive(Default)]
pub(crate) struct SharedLimits(Mutex<BTreeMap<(Resource, Scope), Measure>>);

/// A limit whose owner reports the current usage. The limit stops applying when the owner drops the gauge.
#[derive(Default)]
pub(crate) struct Gauge {
    used: AtomicU64,
    max: AtomicU64,
}

impl SharedLimits {
    /// Registers a limit. Replaces the limit that an earlier incarnation of its owner registered.
    pub(crate) fn add(
        &self,
        resource: Resource,
        scope: Scope,
        measure: impl Fn() -> Option<(u64, u64)> + Send + 'static,
    ) {
        self.0.lock().insert((resource, scope), Box::new(measure));
    }

    pub(crate) fn gauge(&self, resource: Resource, scope: Scope) -> Arc<Gauge> {
        let gauge = Arc::<Gauge>::default();
        let weak = Arc::downgrade(&gauge);
        self.add(resource, scope, move || {
            let gauge = weak.upgrade()?;
            Some((gauge.used.load(Ordering::Relaxed), gauge.max.load(Ordering::Relaxed)))
        });
        gauge
    }

    /// Returns the limits that apply.
    pub(crate) fn measure(&self) -> Vec<SharedLimit> {
        let all = self.0.lock();
        let measured = all.iter().filter_map(|((resource, scope), measure)| {
            let (used, max) = measure().filter(|(_, max)| *max > 0)?;
            Some(SharedLimit { resource: *resource, scope: scope.clone(), used, max })
        });
        measured.collect()
    }
}

impl Gauge {
    /// Reports the usage and the limit. A `max` of 0 means that no limit applies.
    pub(crate) fn set(&self, used: u64, max: u64) {
        self.used.store(used, Ordering::Relaxed);
        self.max.store(max, Ordering::Relaxed);
    }
}
