//! Fault injection for the packets sent over a link.

use std::time::Duration;

use parking_lot::Mutex;

/// The faults injected into the packets sent over a link. Changes take effect immediately and persist across
/// reconnections. Keep-alives are exempt, so that a lossy link stays connected.
#[derive(Debug)]
pub struct LinkFaults(Mutex<Faults>);

#[derive(Debug)]
struct Faults {
    delay_ms: u64,
    jitter_ms: u64,
    drop_permille: u16,
    duplicate_permille: u16,
    random: fastrand::Rng,
}

impl LinkFaults {
    /// Creates a value without faults. `seed` determines which packets later faults affect.
    pub fn new(seed: u64) -> Self {
        let random = fastrand::Rng::with_seed(seed);
        let faults = Faults { delay_ms: 0, jitter_ms: 0, drop_permille: 0, duplicate_permille: 0, random };
        LinkFaults(Mutex::new(faults))
    }

    /// Delays every packet by this many milliseconds and preserves the order; 0 turns the delay off.
    pub fn set_delay_ms(&self, ms: u64) {
        self.0.lock().delay_ms = ms;
    }

    /// Drops this fraction of the packets, in thousandths (at most 1000); 0 drops none.
    pub fn set_drop_permille(&self, permille: u16) {
        self.0.lock().drop_permille = permille;
    }

    /// Delays each packet by a further random time of up to this many milliseconds, so that packets are reordered; 0
    /// turns this off.
    pub fn set_jitter_ms(&self, ms: u64) {
        self.0.lock().jitter_ms = ms;
    }

    /// Sends this fraction of the packets twice, in thousandths (at most 1000); 0 duplicates none.
    pub fn set_duplicate_permille(&self, permille: u16) {
        self.0.lock().duplicate_permille = permille;
    }

    /// Removes all faults.
    pub fn heal(&self) {
        let mut faults = self.0.lock();
        faults.delay_ms = 0;
        faults.jitter_ms = 0;
        faults.drop_permille = 0;
        faults.duplicate_permille = 0;
    }

    /// Returns whether any fault is active.
    pub(super) fn any(&self) -> bool {
        let Faults { delay_ms, jitter_ms, drop_permille, duplicate_permille, .. } = *self.0.lock();
        delay_ms > 0 || jitter_ms > 0 || drop_permille > 0 || duplicate_permille > 0
    }

    /// Returns whether packets are reordered.
    pub(super) fn reorders(&self) -> bool {
        self.0.lock().jitter_ms > 0
    }

    /// Draws the delay for the next packet.
    pub(super) fn delay(&self) -> Duration {
        let mut faults = self.0.lock();
        let jitter = match faults.jitter_ms {
            0 => 0,
            max => faults.random.u64(0..=max),
        };
        Duration::from_millis(faults.delay_ms.saturating_add(jitter))
    }

    /// Draws whether the next packet is dropped.
    pub(super) fn drops_next(&self) -> bool {
        let mut faults = self.0.lock();
        let permille = faults.drop_permille;
        faults.draw(permille)
    }

    /// Draws whether the next packet is sent twice.
    pub(super) fn duplicates_next(&self) -> bool {
        let mut faults = self.0.lock();
        let permille = faults.duplicate_permille;
        faults.draw(permille)
    }
}

impl Faults {
    fn draw(&mut self, permille: u16) -> bool {
        permille > 0 && self.random.u32(0..1000) < permille.into()
    }
}

impl Default for LinkFaults {
    /// No faults.
    fn default() -> Self {
        LinkFaults::new(0)
    }
}
