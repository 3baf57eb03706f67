//! Fault injection for the packets sent over a link.

use std::time::Duration;

use parking_lot::Mutex;

/// The faults injected into the packets sent over a link. Changes take effect immediately and persist across
/// reconnections. Keep-alives are exempt, so that a lossy link stays connected.
#[derive(Debug)]
pub struct LinkFaults {
    faults: Mutex<Faults>,
    random: Mutex<fastrand::Rng>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Faults {
    delay_ms: u64,
    jitter_ms: u64,
    drop_permille: u16,
    duplicate_permille: u16,
}

impl LinkFaults {
    /// Creates a value without faults. `seed` determines which packets later faults affect.
    pub fn new(seed: u64) -> Self {
        LinkFaults { faults: Mutex::default(), random: Mutex::new(fastrand::Rng::with_seed(seed)) }
    }

    /// Delays every packet by this many milliseconds and preserves the order; 0 turns the delay off.
    pub fn set_delay_ms(&self, ms: u64) {
        self.faults.lock().delay_ms = ms;
    }

    /// Drops this fraction of the packets, in thousandths (at most 1000); 0 drops none.
    pub fn set_drop_permille(&self, permille: u16) {
        self.faults.lock().drop_permille = permille;
    }

    /// Delays each packet by a further random time of up to this many milliseconds, so that packets are reordered; 0
    /// turns this off.
    pub fn set_jitter_ms(&self, ms: u64) {
        self.faults.lock().jitter_ms = ms;
    }

    /// Sends this fraction of the packets twice, in thousandths (at most 1000); 0 duplicates none.
    pub fn set_duplicate_permille(&self, permille: u16) {
        self.faults.lock().duplicate_permille = permille;
    }

    /// Removes all faults.
    pub fn heal(&self) {
        *self.faults.lock() = Faults::default();
    }

    /// Returns whether any fault is active.
    pub(super) fn any(&self) -> bool {
        *self.faults.lock() != Faults::default()
    }

    /// Returns whether packets are reordered.
    pub(super) fn reorders(&self) -> bool {
        self.faults.lock().jitter_ms > 0
    }

    /// Draws the delay for the next packet.
    pub(super) fn delay(&self) -> Duration {
        let Faults { delay_ms, jitter_ms, .. } = *self.faults.lock();
        let jitter = if jitter_ms == 0 { 0 } else { self.random.lock().u64(0..=jitter_ms) };
        Duration::from_millis(delay_ms.saturating_add(jitter))
    }

    /// Draws whether the next packet is dropped.
    pub(super) fn drops_next(&self) -> bool {
        self.draw(self.faults.lock().drop_permille)
    }

    /// Draws whether the next packet is sent twice.
    pub(super) fn duplicates_next(&self) -> bool {
        self.draw(self.faults.lock().duplicate_permille)
    }

    fn draw(&self, permille: u16) -> bool {
        permille > 0 && self.random.lock().u32(0..1000) < permille.into()
    }
}

impl Default for LinkFaults {
    /// No faults.
    fn default() -> Self {
        LinkFaults::new(0)
    }
}
