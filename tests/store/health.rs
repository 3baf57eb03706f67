//! The simulation of health.

use quorate::sim::{RunPlan, Scenario};

#[test]
fn green_means_that_a_write_commits_and_good_members_are_ready() {
    let plan = |seed| RunPlan { nodes: 3, ..RunPlan::new(seed) };
    let outcomes: Vec<_> = seeds::draw(12).map(|seed| Scenario::Health.run(&plan(seed))).collect();
    for outcome in &outcomes {
        assert_eq!(outcome.violations, [], "{}", Scenario::Health.command(&plan(outcome.seed)));
    }
    let had_outage = outcomes.iter().any(|outcome| outcome.acknowledged < outcome.calls);
    assert!(had_outage || seeds::chosen().is_some(), "no run had an outage");
    assert_eq!(Scenario::Health.run(&plan(outcomes[0].seed)).hash, outcomes[0].hash);
}
