//! The steps that lose disks, and the rule that a cluster survives what its members say that it can.

use std::time::Duration;

use tokio::time::sleep;

use super::site::Site;
use super::{Shared, operator, survey, writes};
use crate::sim::run::{Broken, LIVENESS};
use crate::sim::trace::{Kind, Who};

const RULE: &str = "a promised failure is survived";

/// After this many election timeouts, a member has noticed an earlier fault.
const DETECTION_TIMEOUTS: u32 = 6;

/// How long members that should not serve are left running.
const TRIAL: Duration = Duration::from_secs(3);

/// Destroys a ready member, if the list of members and their probes, or the metric of the leader, allow that.
pub(super) async fn lose_one(shared: &Shared) {
    sleep(shared.election_timeout * DETECTION_TIMEOUTS).await;
    let ready = survey::ready(shared).await;
    let Some(asked) = shared.choose(&ready) else { return };
    let Some(mut voters) = survey::list(shared, asked).await else { return };
    voters.retain(survey::Listed::is_voter);
    let is_ready = |site: &Site| ready.iter().any(|other| other.name == site.name);
    let ready_voters = voters.iter().filter(|listed| is_ready(listed.site)).count();
    let mut is_promised = ready_voters > voters.len() / 2 + 1;
    let mut victim = *asked;
    for site in &ready {
        if let Some(tolerated) = survey::tolerated_failures(shared, site).await {
            is_promised |= tolerated > 0;
            victim = if shared.chance(0.5) { site } else { victim };
        }
    }
    if !is_promised {
        return;
    }
    shared.watch.fault(Who::World, format!("{} loses its disk", victim.name));
    victim.lose_disk();
    let witness = ready.iter().find(|site| site.name != victim.name && victim.can_find(site));
    if witness.is_some() && shared.chance(0.5) {
        victim.start();
    }
    if let Err((_, what)) = writes::audit(shared).await {
        let promise = format!("{ready_voters} of {} voters were ready", voters.len());
        shared.watch.violation(RULE, format!("{promise}, but without {}, {what}", victim.name));
    }
    victim.retire();
}

/// Loses all members but one, and recovers the cluster from that. Before, the others may start with empty disks.
/// Afterwards, they may come back with their data.
///
/// A majority that cannot reach the survivor is a cluster of its own, as the manual says. So all links work here.
pub(super) async fn lose_most(shared: &Shared) -> Result<(), Broken> {
    operator::heal(shared);
    writes::audit(shared).await?;
    let kept = shared.ledger.borrow().keys.clone();
    let ready = survey::ready(shared).await;
    let Some(survivor) = shared.choose(ready.iter().copied()) else { return Ok(()) };
    if ready.len() == 1 {
        return Ok(());
    }
    let lost: Vec<&Site> =
        shared.sites.iter().filter(|site| site.is_in_service() && site.name != survivor.name).collect();
    shared.watch.fault(Who::World, format!("all members but {} are lost", survivor.name));
    lost.iter().for_each(|site| site.crash());
    let have_data = shared.chance(0.4);
    if !have_data {
        lost.iter().for_each(|site| site.lose_disk());
        lost.iter().filter(|site| site.can_find(survivor)).for_each(|site| site.start());
    }
    sleep(TRIAL).await;
    lost.iter().for_each(|site| site.crash());

    survivor.crash();
    shared.watch.note(Who::World, Kind::Heal, format!("the cluster is recovered from {}", survivor.name));
    survivor.recover().map_err(|failure| (LIVENESS, format!("the recovery has failed: {failure}")))?;
    shared.ledger.borrow_mut().recover(kept);
    survivor.start();
    writes::audit(shared).await?;
    if have_data {
        ready.iter().for_each(|site| site.start());
        sleep(TRIAL).await;
        if let Some(site) = lost.iter().find(|site| site.is_up()) {
            shared
                .watch
                .violation(writes::RULE, format!("{} has returned after a recovery, and runs", site.name));
        }
    }
    lost.iter().for_each(|site| site.retire());
    Ok(())
}
