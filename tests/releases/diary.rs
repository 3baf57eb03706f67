//! The machine that the releases have stored. Its state shows each command with the `Meta` that it was given.

use quorate::rsm::{Meta, StateMachine};
use serde::{Deserialize, Serialize};

pub const NAME: &str = "diary";
/// The key with the `Debug` text of the state that the release has reached.
pub const EXPECTED: &str = "expected";

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Diary<const VERSION: u32> {
    entries: Vec<Entry>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    event: Event,
    position: u64,
    time_ms: u64,
    seed: u64,
    version: u32,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Event {
    Tick,
    Text(String),
    Payment { amount: i64, reference: Option<Vec<u8>> },
    Upgraded { from: u32 },
}

impl<const VERSION: u32> StateMachine for Diary<VERSION> {
    type Command = Event;
    type Reply = usize;

    const VERSION: u32 = VERSION;
    const SNAPSHOT_AFTER_BYTES: u64 = 8 << 10;

    fn apply(&mut self, event: Event, meta: &Meta) -> usize {
        let Meta { position, time_ms, seed, version, .. } = *meta;
        self.entries.push(Entry { event, position, time_ms, seed, version });
        self.entries.len()
    }

    fn upgrade(&mut self, from: u32, meta: &Meta) {
        self.apply(Event::Upgraded { from }, meta);
    }
}
