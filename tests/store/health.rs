//! The simulation of health.

use quorate::internal::sim::{RunPlan, Scenario};

#[test]
fn green_means_that_a_write_commits_and_good_members_are_ready() {
    let plan = |seed| RunPlan { nodes: 3, ..RunPlan::new(seed) };
    let outcomes: Vec<_> = seeds::draw(12).map(|seed| Scenario::Health.run(&plan(seed))).collect();
    for outcome in &outcomes {
        assert_eq!(outcome.violations, [], "{}", Scenario::Health.command(&plan(outcome.seed)));
    }
    let had_outage = outcomes.iter().any(|outcome| outcome.acknowledged < outcome.calls);
    assert!(had_outage || seeds::chosen().is_some(), "no run had an outage");
    // The delays of the nodes' own clients matter only in some runs.
    for outcome in outcomes.iter().take(6) {
        assert_eq!(Scenario::Health.run(&plan(outcome.seed)).hash, outcome.hash, "seed {}", outcome.seed);
    }
}
