//! Cases that only one run in hundreds draws. A seed cannot keep them, because its run changes with the program.

use std::time::Duration;

use tokio::time::sleep;

use super::site::Site;
use super::{Shared, eventually, found, operator, run_steps, survey};
use crate::logic::etcd::method::Method;
use crate::sim::panics::PanicCollector;
use crate::sim::run::{Broken, Outcome, RunPlan};
use crate::sim::simulate;

/// Fixed steps of an operator of three members.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum MemberScript {
    /// While one member is down, all others move to other ports.
    OthersMove,
    /// A removed member is asked whether it is ready, until it exits.
    ProbeAfterRemoval,
    /// A member is asked whether it is ready, while its removal waits for a new member that cannot get the data.
    ProbeDuringRemoval,
}

impl MemberScript {
    /// Executes the steps.
    pub fn run(self, plan: &RunPlan) -> Outcome {
        let _collector = PanicCollector::start();
        // As in `Scenario::run`.
        fastrand::seed(plan.seed);
        simulate(|| {
            run_steps(plan, fastrand::Rng::with_seed(plan.seed), async move |shared| {
                found(shared, 3).await?;
                match self {
                    MemberScript::OthersMove => move_others(shared).await,
                    MemberScript::ProbeAfterRemoval => probe_after_removal(shared).await,
                    MemberScript::ProbeDuringRemoval => probe_during_removal(shared).await,
                }
            })
        })
    }
}

/// Waits until a member lists all members with their names.
async fn members(shared: &Shared, asked: usize) -> Result<Vec<survey::Listed<'_>>, Broken> {
    let list = async || {
        let members = survey::list(shared, &shared.sites[asked]).await?;
        members.iter().all(survey::Listed::is_voter).then_some(members)
    };
    eventually("the members are not listed", list).await
}

async fn move_others(shared: &Shared) -> Result<(), Broken> {
    members(shared, 0).await?;
    let absent = &shared.sites[0];
    absent.crash();
    for (moving, asked) in [(1, 2), (2, 1)] {
        let listed = &members(shared, asked).await?[moving];
        let old_port = listed.site.ports.borrow()[0];
        operator::update(shared, &shared.sites[asked], listed).await;
        assert!(!listed.site.ports.borrow().contains(&old_port), "the member must have left its port");
    }
    absent.start();
    let knows_the_ports = async || {
        let members = survey::list(shared, absent).await?;
        let has_moved = |it: &survey::Listed<'_>| it.member.peer_urls.last() == it.site.peer_urls().last();
        (members.iter().all(has_moved) && survey::is_ready(shared, absent).await).then_some(())
    };
    eventually("the member has not caught up", knows_the_ports).await
}

async fn probe_after_removal(shared: &Shared) -> Result<(), Broken> {
    let listed = &members(shared, 0).await?[2];
    let remove = async || {
        operator::change(shared, &shared.sites[0], Method::MemberRemove, listed, Vec::new())
            .await
            .then_some(())
    };
    eventually("the member is not removed", remove).await?;
    // The new map needs a moment to reach the member.
    sleep(Duration::from_millis(20)).await;
    probe_until_exit(shared, listed.site).await
}

async fn probe_during_removal(shared: &Shared) -> Result<(), Broken> {
    let founders = members(shared, 0).await?;
    let asked = &shared.sites[0];
    let new = &shared.sites[founders.len()];
    operator::block(shared, new);
    operator::add_site(shared, asked, &founders, new, false).await;
    let has_started = async || {
        let members = survey::list(shared, asked).await?;
        (!members.get(founders.len())?.member.name.is_empty()).then_some(())
    };
    eventually("the new member has not started", has_started).await?;

    let leaving = &founders[2];
    let is_removed = operator::change(shared, asked, Method::MemberRemove, leaving, Vec::new()).await;
    assert!(!is_removed, "the removal must wait for the new member");
    expect_unready(shared, leaving.site).await;
    operator::heal(shared);
    probe_until_exit(shared, leaving.site).await
}

async fn expect_unready(shared: &Shared, site: &Site) {
    if survey::is_ready(shared, site).await {
        shared.watch.violation("a removed member is not ready", format!("{} is ready", site.name));
    }
}

async fn probe_until_exit(shared: &Shared, site: &Site) -> Result<(), Broken> {
    assert!(site.is_up(), "the member must be asked before it exits");
    let has_exited = async || {
        expect_unready(shared, site).await;
        (!site.is_up()).then_some(())
    };
    eventually("the removed member has not exited", has_exited).await
}
