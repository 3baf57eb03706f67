//! The limits of a node, and how they are drawn.

use std::fmt;

use crate::logic::capacity::size_text;
use crate::sim::machine::Machine;

const MIB: u64 = 1 << 20;

/// With the least of these no store fits, and with the next ones a store of 0.5 and 2 MiB.
const MEMORY: [u64; 5] = [64 * MIB, 74 * MIB, 78 * MIB, 128 * MIB, u64::MAX];
const FREE: [u64; 7] = [0, 40_000, MIB / 2, 2 * MIB, 8 * MIB, 16 * MIB, u64::MAX];
/// 0 stands for no quota.
const QUOTAS: [u64; 4] = [8 * MIB, 12 * MIB, 32 * MIB, 0];

/// From this much free space on, the log and the snapshots of the largest store fit.
const ENOUGH_FREE: u64 = 16 * MIB;

#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    pub(super) memory: u64,
    /// What other programs have left of the disk.
    pub(super) free: u64,
    /// `node.max_disk_bytes`.
    pub(super) quota: u64,
}

/// A new value for one of the limits.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Memory(u64),
    Free(u64),
    Quota(u64),
}

/// Returns a limit of the memory that leaves little room for a store.
pub(in crate::sim) fn draw_memory(random: &mut fastrand::Rng) -> u64 {
    MEMORY[random.usize(2..4)]
}

impl Room {
    pub(super) const AMPLE: Room = Room { memory: u64::MAX, free: u64::MAX, quota: 0 };

    pub(super) fn draw_change(is_restart: bool, fills_disks: bool, random: &mut fastrand::Rng) -> Change {
        match random.u8(..5) {
            0..2 if fills_disks => Change::Free(FREE[random.usize(..FREE.len())]),
            2 if is_restart => Change::Quota(QUOTAS[random.usize(..QUOTAS.len())]),
            _ => Change::Memory(MEMORY[random.usize(..MEMORY.len())]),
        }
    }

    pub(super) fn with(self, change: Change) -> Room {
        match change {
            Change::Memory(memory) => Room { memory, ..self },
            Change::Free(free) => Room { free, ..self },
            Change::Quota(quota) => Room { quota, ..self },
        }
    }

    /// Sets the limits that need no restart.
    pub(super) fn apply(&self, machine: &Machine) {
        machine.limit_memory(self.memory);
        machine.disks().into_iter().for_each(|disk| disk.limit_space(self.free));
    }

    /// Whether the files of the log may be used up, so that not even a delete can be written.
    pub(super) fn may_fill_up(&self) -> bool {
        self.free < ENOUGH_FREE
    }

    /// Whether the disk has space for hardly any more files.
    pub(super) fn is_full(&self) -> bool {
        self.free <= 2 * MIB
    }

    /// Whether an empty store must accept a put.
    pub(super) fn suffices(&self) -> bool {
        self.memory > MEMORY[1] && !self.may_fill_up()
    }
}

impl fmt::Display for Room {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |bytes, none| if bytes == none { "unlimited".to_owned() } else { size_text(bytes) };
        let memory = text(self.memory, u64::MAX);
        let free = text(self.free, u64::MAX);
        let quota = text(self.quota, 0);
        write!(f, "memory: {memory}, free disk: {free}, quota of the disk: {quota}")
    }
}
