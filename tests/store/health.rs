//! The simulation of health.

use quorate::sim::{RunPlan, Scenario};

/// It runs 12 seeds, unless `QUORATE_HEALTH_SEEDS` is set.
#[test]
fn green_means_that_a_write_commits_and_good_members_are_ready() {
    let runs = std::env::var("QUORATE_HEALTH_SEEDS").map_or(12, |text| text.parse().expect("a number"));
    let plan = |seed| RunPlan { nodes: 3, ..RunPlan::new(seed) };
    let outcomes: Vec<_> = (0..runs).map(|seed| Scenario::Health.run(&plan(seed))).collect();
    for outcome in &outcomes {
        assert_eq!(outcome.violations, [], "{}", Scenario::Health.command(&plan(outcome.seed)));
    }
    assert!(outcomes.iter().any(|outcome| outcome.acknowledged < outcome.calls), "no run had an outage");
    assert_eq!(Scenario::Health.run(&plan(0)).hash, outcomes[0].hash);
}
