//! Recoveries beside a working cluster. They stop none of its members, and both sides raise an alarm.

use std::time::Duration;

use tokio::time::sleep;

use super::site::Site;
use super::{Shared, eventually, operator, survey, writes};
use crate::logic::integrity::Alarm;
use crate::sim::faults::Fault;
use crate::sim::run::{Broken, LIVENESS};
use crate::sim::trace::Who;

const RULE: &str = "a recovery stops no working cluster";

/// Longer than the pause between two attempts of a link.
const REDIAL: Duration = Duration::from_secs(2);
/// How long an alarm outlasts its cause.
const ALARM_DURATION: Duration = Duration::from_secs(90);

/// Recovers a copy of a member: at another address, or in that member's place if the others are a majority.
pub(super) async fn run(shared: &Shared) -> Result<(), Broken> {
    sleep(REDIAL).await;
    let mut others = survey::ready(shared).await;
    let Some(original) = shared.choose(others.iter().copied()) else { return Ok(()) };
    let Some(members) = survey::list(shared, original).await else { return Ok(()) };
    others.retain(|site| site.name != original.name && members.iter().any(|it| it.site.name == site.name));
    if others.is_empty() {
        return Ok(());
    }
    let is_in_place = others.len() > members.len() / 2 && shared.chance(0.4);
    let position = shared.sites.iter().position(|site| is_in_place && site.name == original.name);
    original.crash();
    let copy = original.copy(position.unwrap_or(shared.sites.len()) as u64 + 1, &shared.network);
    shared.watch.fault(Who::World, format!("a copy of {} is recovered as {}", original.name, copy.name));
    copy.recover().map_err(|failure| (LIVENESS, format!("the recovery has failed: {failure}")))?;
    if is_in_place {
        original.retire();
    }
    original.start();
    sleep(REDIAL).await;

    copy.start();
    let outcome = run_beside(shared, &copy, &others, is_in_place).await;
    copy.crash();
    if let Some(site) = others.iter().chain([&original]).find(|site| site.is_outdated()) {
        return Err((RULE, format!("{} has stopped", site.name)));
    }
    outcome?;
    if shared.chance(0.1) {
        sleep(ALARM_DURATION).await;
        for site in others {
            wait_for_alarm(shared, site, false).await?;
        }
    }
    Ok(())
}

async fn run_beside(shared: &Shared, copy: &Site, others: &[&Site], is_in_place: bool) -> Result<(), Broken> {
    for site in others.iter().chain([&copy]) {
        wait_for_alarm(shared, site, true).await?;
    }
    if is_in_place {
        // Here, a member that restarted or lost its majority would rightly stop.
        sleep(REDIAL).await;
        return writes::audit(shared).await;
    }
    for site in others {
        if shared.kinds.contains(&Fault::Partition) && shared.chance(0.5) {
            operator::block(shared, site);
        } else if shared.kinds.contains(&Fault::Crash) {
            operator::restart(shared).await;
        }
        // The copy dials at once after its start.
        copy.crash();
        shared.pause(100).await;
        copy.start();
        shared.pause(1000).await;
    }
    operator::repair(shared).await
}

async fn wait_for_alarm(shared: &Shared, site: &Site, is_raised: bool) -> Result<(), Broken> {
    let what = format!("{} {}", site.name, if is_raised { "has no alarm" } else { "still has an alarm" });
    let is_shown = async || {
        let page = survey::get(shared, site, "/metrics").await?;
        let found =
            page.lines().any(|line| line.contains(Alarm::RecoveredCopy.name()) && line.ends_with(" 1"));
        (found == is_raised).then_some(())
    };
    eventually(&what, is_shown).await.map_err(|(_, what)| (RULE, what))
}
