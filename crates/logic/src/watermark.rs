//! Recognizes a data directory that went back in time, or that two processes use at once.
//!
//! The frames of a log are numbered for the life of its directory. Each node regularly tells its peers how far it has
//! durably written. A process that has started below that number runs on an older copy.

use serde::{Deserialize, Serialize};

/// A process that sends this many watermarks after a twin has appeared is certainly running beside it.
const PROOFS_OF_LIFE: u8 = 3;

/// How far a process has written its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watermark {
    /// The random ID of the process.
    pub process: u64,
    /// The number of the next frame when the process started.
    pub at_start: u64,
    /// The number of the next frame now.
    pub now: u64,
}

/// What a watermark shows about its sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SenderState {
    /// It has all that its directory has written.
    Current,
    /// The same, and a second process has used a copy of the directory at this address meanwhile.
    HasTwin(String),
    /// It may be a second process, so it must wait until the known one is gone.
    Twin,
    /// It lacks frames that its directory has written.
    WentBack,
}

/// What a node remembers of the directory of a peer.
#[derive(Clone, Debug)]
pub struct Remembered {
    mark: Watermark,
    address: String,
    /// The address of a twin, and the number of watermarks since it appeared.
    twin: Option<(String, u8)>,
}

impl Remembered {
    /// Begins with the first watermark, which a process at `address` has sent.
    pub fn new(mark: Watermark, address: &str) -> Self {
        Remembered { mark, address: address.to_owned(), twin: None }
    }

    /// Checks a further watermark. `is_connected`: whether the remembered process still has a connection.
    pub fn check(&mut self, mark: Watermark, address: &str, is_connected: bool) -> SenderState {
        if mark.process == self.mark.process {
            self.mark.now = self.mark.now.max(mark.now);
            if let Some((_, proofs)) = &mut self.twin {
                *proofs += 1;
            }
            let twin = self.twin.take_if(|(_, proofs)| *proofs >= PROOFS_OF_LIFE);
            return twin.map_or(SenderState::Current, |(address, _)| SenderState::HasTwin(address));
        }
        // At the same address, the connection is a remnant of a machine that has lost power.
        let is_twin = is_connected && address != self.address;
        if is_twin && self.twin.is_none() {
            self.twin = Some((address.to_owned(), 0));
        }
        if mark.at_start < self.mark.now && !mutant!(ForgetsWatermarks) {
            return SenderState::WentBack;
        }
        if is_twin {
            return SenderState::Twin;
        }
        *self = Remembered::new(mark, address);
        SenderState::Current
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Watermark = Watermark { process: 1, at_start: 3, now: 9 };

    #[test]
    fn a_process_must_start_with_all_that_the_last_one_has_written() {
        let mut known = Remembered::new(FIRST, "a:1");
        assert_eq!(
            known.check(Watermark { process: 2, at_start: 8, now: 20 }, "a:1", false),
            SenderState::WentBack
        );
        assert_eq!(known.check(FIRST, "a:1", false), SenderState::Current);
        assert_eq!(
            known.check(Watermark { process: 3, at_start: 9, now: 9 }, "a:1", true),
            SenderState::Current
        );
    }

    #[test]
    fn a_second_address_is_a_twin_only_while_the_first_process_runs() {
        let second = Watermark { process: 2, at_start: 9, now: 9 };
        let mut known = Remembered::new(FIRST, "a:1");
        assert_eq!(known.check(second, "b:1", true), SenderState::Twin);
        assert_eq!(known.clone().check(second, "b:1", false), SenderState::Current, "it has moved");
        let later = [FIRST; 3].map(|mark| known.check(mark, "a:1", true));
        assert_eq!(
            later,
            [SenderState::Current, SenderState::Current, SenderState::HasTwin("b:1".to_owned())]
        );
    }
}
