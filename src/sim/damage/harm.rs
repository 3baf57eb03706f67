//! What can happen to the files of a node.

use super::Damage;
use crate::logic::ids::NodeId;
use crate::sim::trace::Who;
use crate::storage::Disk;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Harm {
    FlipBit,
    CutFile,
    DeleteFile,
    DeleteMap,
    Empty,
}

impl Harm {
    /// Bits are listed twice, because most of them are in unused parts of the files.
    pub(super) const ALL: [Harm; 6] =
        [Harm::FlipBit, Harm::FlipBit, Harm::CutFile, Harm::DeleteFile, Harm::DeleteMap, Harm::Empty];
}

impl Damage {
    /// Unless the log `is_sealed`, no bit flips in its last file: that might look like a torn write.
    pub(super) fn harm(&self, node: NodeId, harm: Harm, is_sealed: bool) {
        let machine = self.cluster.machine(node);
        let note = |text: String| self.cluster.watch().fault(Who::Node(node), text);
        match harm {
            Harm::Empty => {
                machine.wipe();
                return note("its directory is emptied".to_owned());
            }
            Harm::DeleteMap => {
                machine.files.set_map(None);
                return note("its cluster map is deleted".to_owned());
            }
            Harm::FlipBit | Harm::CutFile | Harm::DeleteFile => {}
        }
        let mut log = machine.log.files();
        log.retain(|(name, _)| name.ends_with(".wal"));
        if harm == Harm::FlipBit && !is_sealed {
            log.pop();
        }
        let log = log.into_iter().map(|file| (&machine.log, file));
        let snapshots = machine.snapshots.files().into_iter().map(|file| (&machine.snapshots, file));
        let files = log.chain(snapshots).filter(|(_, (_, length))| *length > 0);
        let Some((disk, (name, length))) = self.choose(files) else { return };
        // A planned fault of the disk may make these calls fail, which only spares the node.
        match harm {
            Harm::FlipBit => {
                let mut bytes = vec![0; length as usize];
                let _ = disk.read(&name, 0, &mut bytes);
                let Some(offset) = self.choose((0..length).filter(|at| bytes[*at as usize] != 0)) else {
                    return;
                };
                disk.flip_bit(&name, offset, self.draw(8) as u8);
                note(format!("a bit flips in {name} at offset {offset}"));
            }
            Harm::CutFile => {
                let length = self.draw(length);
                let _ = disk.truncate(&name, length).and_then(|()| disk.sync(&name));
                note(format!("{name} is cut to {length} bytes"));
            }
            _ => {
                let _ = disk.remove(&name).and_then(|()| disk.sync_dir());
                note(format!("{name} is deleted"));
            }
        }
    }
}
