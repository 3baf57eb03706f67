//! Hashes the store after the entries that the leader has chosen, and sends the hashes to all members.

use actix::Handler;

use super::Applier;
use crate::logic::comparison::{Digest, KEPT_DIGESTS};
use crate::messages::integrity::{IntegrityMessage, TakeDigest};

impl Applier {
    pub(super) fn take_wanted_digest(&mut self) {
        let applied = self.state.last.index;
        while let Some(wanted) = self.digests_wanted.pop_front_if(|wanted| *wanted <= applied) {
            if wanted == applied {
                self.take_digest();
            }
        }
    }

    fn take_digest(&self) {
        let membership = self.state.membership.clone();
        if membership.members().len() < 2 {
            return self.replica.context().trust.confirm(self.replica.shard);
        }
        if membership.is_joint() {
            return;
        }
        let frozen = self.state.machine.freeze();
        let router = self.replica.router.clone();
        let shard = self.replica.shard;
        let index = self.state.last.index;
        self.replica.background.run(move || {
            let digest =
                Digest { shard, index, hash: frozen.hash().to_bytes(), voters: membership.voters.clone() };
            for member in membership.members() {
                router.send_integrity(member, IntegrityMessage::Digest(digest.clone()));
            }
        });
    }
}

impl Handler<TakeDigest> for Applier {
    type Result = ();

    fn handle(&mut self, TakeDigest(index): TakeDigest, _: &mut Self::Context) {
        self.digests_wanted.retain(|wanted| *wanted < index);
        if self.digests_wanted.len() == KEPT_DIGESTS {
            self.digests_wanted.pop_front();
        }
        self.digests_wanted.push_back(index);
        self.take_wanted_digest();
    }
}
