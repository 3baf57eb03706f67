//! The encoding of a heartbeat [`Round`] in [`Message::Append`](super::message::Message::Append).
//!
//! The released message has one integer for a round, which the followers of all releases return unchanged. So outside
//! this module, that integer is only an ID that increases from round to round.

use super::read::Round;

/// The IDs from here on have [`Round::extends_lease`] in their lowest bit, and the number above it.
const FIRST_WITH_FLAG: u64 = 1 << 62;

impl Round {
    /// Returns the ID of the round in messages.
    pub(super) fn id(self) -> u64 {
        match self.extends_lease {
            None => self.number,
            Some(extends_lease) => FIRST_WITH_FLAG + 2 * self.number + u64::from(extends_lease),
        }
    }

    /// Returns the round with this ID.
    pub(super) fn from_id(id: u64) -> Self {
        match id.checked_sub(FIRST_WITH_FLAG) {
            None => Round { number: id, extends_lease: None },
            Some(rest) => Round { number: rest / 2, extends_lease: Some(rest % 2 == 1) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_have_the_released_ids() {
        for (id, number, extends_lease) in [
            (0, 0, None),
            (7, 7, None),
            (0x3fff_ffff_ffff_ffff, 0x3fff_ffff_ffff_ffff, None),
            (0x4000_0000_0000_0001, 0, Some(true)),
            (0x4000_0000_0000_0002, 1, Some(false)),
            (0x4000_0000_0000_0003, 1, Some(true)),
            (u64::MAX, 0x5fff_ffff_ffff_ffff, Some(true)),
        ] {
            let round = Round { number, extends_lease };
            assert_eq!((round.id(), Round::from_id(id)), (id, round));
        }
    }
}
