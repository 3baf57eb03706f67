//! Tests of the simulation: a seed repeats a run exactly, and random faults violate no invariant.

use std::time::Duration;

use quorate::ClientOptions;
use quorate::internal::logic::kv::op::{Lifetime, Range};
use quorate::internal::sim::{
    Cluster, ClusterOptions, Coverage, Fault, Faults, MemberScript, Outcome, RunPlan, Scenario, run,
    simulate, timeline,
};

/// Runs a cluster whose leader loses power while a client writes. Returns the hash and the number of steps of the run.
fn run_power_failure(seed: u64) -> (u64, u64) {
    simulate(async || {
        let cluster = Cluster::start(ClusterOptions::new(seed, 3));
        let leader = cluster.wait_for_leader(Duration::from_secs(10)).await.expect("a leader is elected");
        let client = cluster.client("client", |_| {}).await.expect("the client starts");
        for round in 0..20 {
            client.append("log", format!("1.{round};")).await.expect("the write succeeds");
            if round == 10 {
                cluster.lose_power(leader);
            }
            if round == 15 {
                cluster.start_node(leader);
            }
        }
        cluster.run_for(Duration::from_secs(2)).await;
        let found = client.get("log").await.expect("the read succeeds").expect("the key exists");
        let expected: String = (0..20).map(|round| format!("1.{round};")).collect();
        assert_eq!(found.value, expected);
        assert_eq!(cluster.watch().violations(), []);
        (cluster.watch().hash(), cluster.watch().steps())
    })
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in 0..5 {
        let first = run_power_failure(seed);
        assert_eq!(run_power_failure(seed), first, "seed {seed}");
        assert_ne!(run_power_failure(seed + 1000), first, "seed {seed}");
    }
}

/// How long a node may take to notice that its disk has space again, and to repeat a snapshot.
const SPACE_DETECTION_TIME: Duration = Duration::from_secs(8);

/// Another program fills the disk, and the only node is killed again and again.
#[test]
fn a_node_on_a_full_disk_restarts_and_serves() {
    const ROUNDS: u64 = 30;
    simulate(async || {
        let cluster = Cluster::start(ClusterOptions::new(1, 1));
        let node = cluster.wait_for_leader(Duration::from_secs(10)).await.expect("it elects itself");
        let client = cluster.client("client", |_| {}).await.expect("the client starts");
        for round in 0..ROUNDS {
            client.put(format!("{round}"), "value").await.expect("there is space");
        }
        let machine = cluster.machine(node);
        let limit_space = |bytes| {
            machine.log.limit_space(bytes);
            machine.snapshots.limit_space(bytes);
        };
        for round in 0..ROUNDS {
            if round % 2 == 0 {
                cluster.crash(node)
            } else {
                cluster.lose_power(node)
            }
            limit_space(0);
            cluster.start_node(node);
            assert!(client.delete(format!("{round}")).await.expect("the delete succeeds"), "round {round}");
            assert_eq!(client.get(format!("{round}")).await.expect("the read succeeds"), None);
        }
        limit_space(u64::MAX);
        cluster.run_for(SPACE_DETECTION_TIME).await;
        client.put("new", "value").await.expect("there is space again");
        assert_eq!(cluster.watch().violations(), []);
    });
}

/// Other programs fill all disks, and a client deletes keys until the logs have no more space.
#[test]
fn reads_continue_when_all_logs_are_full() {
    simulate(async || {
        let mut options = ClusterOptions::new(1, 3);
        options.config.storage.snapshot_after_log_bytes = 1 << 20;
        let cluster = Cluster::start(options);
        let limit_space = |bytes| {
            for node in cluster.nodes() {
                cluster.machine(node).log.limit_space(bytes);
                cluster.machine(node).snapshots.limit_space(bytes);
            }
        };
        let client = cluster.client("client", |_| {}).await.expect("the client starts");
        client.put("key", vec![b'v'; 40_000]).await.expect("there is space");
        limit_space(0);
        cluster.run_for(Duration::from_secs(3)).await;
        let hasty = client.with_deadline(Duration::from_secs(3));
        let mut deletes = 0;
        while hasty.delete("no key").await.is_ok() {
            deletes += 1;
            assert!(deletes < 100, "the log does not become full");
        }
        assert!(deletes > 0);
        let term = async || client.status(None).await.expect("a node answers").shards[0].term;
        let before = term().await;
        cluster.run_for(Duration::from_secs(30)).await;
        assert_eq!(term().await, before, "another leader has no more space");
        let leader = cluster.wait_for_leader(Duration::from_secs(1)).await.expect("it still leads");
        cluster.crash(leader);
        cluster.start_node(leader);
        assert!(client.get("key").await.expect("there is a new leader").is_some());
        limit_space(u64::MAX);
        cluster.run_for(SPACE_DETECTION_TIME).await;
        client.put("key", "value").await.expect("there is space again");
        assert_eq!(cluster.watch().violations(), []);
    });
}

/// Together, the logs of all shards reach the size limit before any of them is long enough for a snapshot.
#[test]
fn many_shards_share_a_small_disk() {
    simulate(async || {
        let mut options = ClusterOptions::new(1, 3);
        options.config.cluster.shards = 8;
        options.config.node.max_disk_bytes = 8 << 20;
        options.config.storage.snapshot_after_log_bytes = 256 << 10;
        let cluster = Cluster::start(options);
        let patient = |options: &mut ClientOptions| options.deadline = Some(Duration::from_secs(60));
        let client = cluster.client("client", patient).await.expect("the client starts");
        for round in 0..400 {
            let written = client.put(format!("{}", round % 64), vec![b'v'; 12_000]).await;
            written.unwrap_or_else(|error| panic!("round {round}: {error}"));
        }
        assert_eq!(cluster.watch().violations(), []);
    });
}

/// Asserts that the runs together have done enough to prove something.
#[track_caller]
fn assert_totals(are_enough: bool, totals: String) {
    assert!(are_enough || seeds::chosen().is_some(), "{totals}");
}

/// Asserts that each check which the scenario counts was reached by some run.
#[track_caller]
fn assert_all_checks_reached(outcomes: &[Outcome]) {
    let mut coverage = Coverage::default();
    outcomes.iter().for_each(|outcome| coverage.add(&outcome.coverage));
    assert_totals(!coverage.reached.is_empty() && coverage.unreached().is_empty(), coverage.to_string());
}

/// Runs a plan.
///
/// # Panics
/// If the run violates an invariant, with the command that repeats it.
fn run_checked(plan: &RunPlan) -> Outcome {
    run_scenario(Scenario::Store, plan)
}

/// Like [`run_checked`], for any scenario.
fn run_scenario(scenario: Scenario, plan: &RunPlan) -> Outcome {
    let outcome = scenario.run(plan);
    let violations: Vec<String> = outcome.violations.iter().map(ToString::to_string).collect();
    let command = scenario.command(plan);
    assert!(violations.is_empty(), "{}\nREPRODUCE WITH: {command} --timeline", violations.join("\n"));
    outcome
}

#[test]
fn mixed_faults_violate_no_invariant() {
    let (mut acknowledged, mut faults) = (0, 0);
    for seed in seeds::draw(4) {
        let outcome = run_checked(&RunPlan::new(seed));
        acknowledged += outcome.acknowledged;
        faults += outcome.faults;
    }
    // Without enough calls and faults the test would prove nothing.
    let runs = seeds::draw(4).count() as u64;
    assert_totals(
        acknowledged > 50 * runs && faults > runs,
        format!("{acknowledged} calls, {faults} faults"),
    );
}

/// The rules hold in every run with several shards. These runs are short, and have few other calls.
#[test]
fn transactions_over_several_shards_are_strictly_serializable() {
    let plan = |seed| RunPlan {
        shards: Some(3),
        clients: 1,
        duration: Duration::from_secs(4),
        ..RunPlan::new(seed)
    };
    // Faults can take most of a short run, so fewer runs would check too few transactions.
    let runs = seeds::draw(3).count() as u64;
    let committed: u64 = seeds::draw(3).map(|seed| run_checked(&plan(seed)).transactions).sum();
    assert_totals(committed > 20 * runs, format!("{committed} transactions"));
}

/// With three nodes and one of them dead, each mistake of the cluster costs its majority.
#[test]
fn shards_make_progress_with_a_cut_link_and_beside_a_dead_group() {
    let outcomes: Vec<Outcome> =
        seeds::draw(1).map(|seed| run_scenario(Scenario::Shards, &RunPlan::new(seed))).collect();
    assert!(outcomes.iter().all(|outcome| outcome.transactions > 0));
}

#[test]
fn any_command_of_an_operator_is_safe_while_nodes_are_dead() {
    for seed in seeds::draw(4) {
        run_checked(&RunPlan {
            nodes: 3,
            shards: Some(1),
            faults: Faults::Only([Fault::Replace].into()),
            duration: Duration::from_secs(3),
            clients: 1,
            ..RunPlan::new(seed)
        });
    }
}

#[test]
fn the_same_seed_gives_the_same_run_under_all_faults() {
    let all = (100..102).map(RunPlan::new);
    // Many nodes join and leave.
    let replace = (2..6).map(|seed| RunPlan {
        faults: Faults::Only([Fault::Replace].into()),
        duration: Duration::from_secs(6),
        ..RunPlan::new(seed)
    });
    for plan in all.chain(replace) {
        let (first, second) = (run(&plan), run(&RunPlan { timeline: true, ..plan.clone() }));
        let fingerprint = |outcome: &Outcome| (outcome.hash, outcome.steps, outcome.calls, outcome.time);
        assert_eq!(fingerprint(&first), fingerprint(&second), "{}", plan.command());
        assert!(!second.timeline.is_empty(), "the timeline is empty");
    }
}

#[test]
fn the_html_page_has_a_row_for_each_event() {
    let plan = RunPlan { timeline: true, duration: Duration::from_secs(5), ..RunPlan::new(3) };
    let outcome = run(&plan);
    let page = timeline::page(&plan, &outcome);
    assert!(page.contains("quorate sim --seed 3") && page.contains("became leader in term"));
    assert_eq!(page.matches("<svg").count(), 1);
    assert_eq!(page.matches("<tr class").count(), outcome.timeline.len());
    assert!(!page.contains("http"), "the page must not load anything");
    let text = timeline::text(&plan, &outcome);
    assert!(text.lines().count() > outcome.timeline.len());
}

/// Makes sure that the invariants can fail: the disks ignore syncs, and all nodes lose power.
#[test]
fn data_loss_on_disks_that_ignore_syncs_is_detected() {
    let violation = (0..200).find_map(|seed| {
        simulate(async || {
            let cluster = Cluster::start(ClusterOptions::new(seed, 3));
            for node in cluster.nodes() {
                cluster.machine(node).log.lie_about_syncs();
            }
            let client = cluster.client("client", |_| {}).await.expect("the client starts");
            for round in 0..5 {
                client.append("log", format!("1.{round};")).await.expect("the write succeeds");
            }
            for node in cluster.nodes() {
                cluster.lose_power(node);
                cluster.start_node(node);
            }
            cluster.run_for(Duration::from_secs(3)).await;
            cluster.watch().violations().into_iter().next()
        })
    });
    let violation = violation.expect("a seed loses an acknowledged write");
    assert_eq!(violation.rule, "durability", "{violation}");
}

#[test]
fn the_remaining_time_to_live_decreases_without_writes() {
    simulate(async || {
        let cluster = Cluster::start(ClusterOptions::new(1, 3));
        cluster.wait_for_leader(Duration::from_secs(10)).await.expect("a leader is elected");
        // The renewals of a session would be writes.
        let client =
            cluster.client("client", |options| options.stateless = true).await.expect("the client starts");
        client.put_for("k", "v", Lifetime::Ttl(60_000)).await.expect("the put succeeds");
        tokio::time::sleep(Duration::from_secs(20)).await;
        let found = client.get("k").await.expect("the read succeeds").expect("the key exists");
        let listed = client.range(Range::prefix("k")).await.expect("the read succeeds").records;
        for lifetime in [found.lifetime, listed[0].lifetime] {
            assert!(matches!(lifetime, Lifetime::Ttl(39_000..=40_000)), "{lifetime:?}");
        }
    });
}

#[test]
fn a_new_leader_of_an_idle_shard_does_not_restart_the_time_to_live() {
    simulate(async || {
        let cluster = Cluster::start(ClusterOptions::new(1, 3));
        let client =
            cluster.client("client", |options| options.stateless = true).await.expect("the client starts");
        let leader = cluster.wait_for_leader(Duration::from_secs(10)).await.expect("a leader is elected");
        client.put_for("k", "v", Lifetime::Ttl(150_000)).await.expect("the put succeeds");
        tokio::time::sleep(Duration::from_secs(145)).await;
        assert!(client.get("k").await.expect("the read succeeds").is_some());
        cluster.isolate(leader, true);
        tokio::time::sleep(Duration::from_secs(70)).await;
        assert_eq!(client.get("k").await, Ok(None));
    });
}

/// The rule of the watchers holds in every run; these runs have enough events to notice a wrong history.
#[test]
fn watchers_receive_exactly_the_committed_changes() {
    for seed in 0..8 {
        let faults = Faults::Only([Fault::Crash, Fault::Partition, Fault::Transfer, Fault::Wipe].into());
        let plan = RunPlan { nodes: 3, shards: Some(1), clients: 1, faults, ..RunPlan::new(seed) };
        assert_eq!(run(&plan).violations, [], "{}", plan.command());
    }
}

/// Their rules hold in every run with an odd seed. In these runs, three of them compete for the lock, and their retries
/// often overtake the calls that they have given up.
#[test]
fn clients_of_etcd_give_up_and_retry_safely() {
    for seed in [1, 3, 7, 9] {
        run_checked(&RunPlan {
            nodes: 3,
            shards: Some(1),
            faults: Faults::Only([Fault::SlowLink].into()),
            duration: Duration::from_secs(8),
            clients: 6,
            ..RunPlan::new(seed)
        });
    }
}

fn rights_plan(seed: u64) -> RunPlan {
    RunPlan { nodes: 3, duration: Duration::from_secs(4), ..RunPlan::new(seed) }
}

#[test]
fn rights_hold_from_the_acknowledgement_of_their_change() {
    let outcomes: Vec<Outcome> =
        seeds::draw(6).map(|seed| run_scenario(Scenario::Rights, &rights_plan(seed))).collect();
    let runs = outcomes.len() as u64;
    let served: u64 = outcomes.iter().map(|outcome| outcome.acknowledged).sum();
    let refused = outcomes.iter().map(|outcome| outcome.calls).sum::<u64>() - served;
    // A cluster that serves no client would keep the rule, too.
    assert_totals(
        served > 10 * runs && refused > 10 * runs,
        format!("{served} calls served, {refused} refused"),
    );
}

/// Secrets, the times in tokens and the revisions after a restore differ between two runs, and must not influence them.
#[test]
fn the_same_seed_gives_the_same_changes_of_rights() {
    for plan in (0..6).map(rights_plan) {
        let fingerprint = || {
            let outcome = Scenario::Rights.run(&plan);
            (outcome.hash, outcome.steps, outcome.calls, outcome.time)
        };
        assert_eq!(fingerprint(), fingerprint(), "{}", Scenario::Rights.command(&plan));
    }
}

fn members_plan(seed: u64) -> RunPlan {
    RunPlan { nodes: 3, ..RunPlan::new(seed) }
}

/// Runs a scenario with three nodes, by default on `count` seeds.
fn run_seeds(scenario: Scenario, count: u64) -> Vec<Outcome> {
    seeds::draw(count).map(|seed| run_scenario(scenario, &members_plan(seed))).collect()
}

#[test]
fn members_keep_one_cluster_that_survives_what_they_promise() {
    let outcomes = run_seeds(Scenario::Members, 6);
    let runs = outcomes.len() as u64;
    let acknowledged: u64 = outcomes.iter().map(|outcome| outcome.acknowledged).sum();
    let faults: u64 = outcomes.iter().map(|outcome| outcome.faults).sum();
    assert_totals(
        acknowledged > 20 * runs && faults > runs,
        format!("{acknowledged} writes, {faults} faults"),
    );
}

#[test]
fn damaged_nodes_heal_or_the_cluster_stops() {
    let outcomes = run_seeds(Scenario::Damage, 12);
    let runs = outcomes.len() as u64;
    let acknowledged: u64 = outcomes.iter().map(|outcome| outcome.acknowledged).sum();
    let faults: u64 = outcomes.iter().map(|outcome| outcome.faults).sum();
    assert_totals(
        acknowledged > 20 * runs && faults > runs,
        format!("{acknowledged} calls, {faults} faults"),
    );
}

#[test]
fn nodes_that_return_serve_no_stale_read_and_are_found() {
    let outcomes = run_seeds(Scenario::Returns, 36);
    let served: u64 = outcomes.iter().map(|outcome| outcome.acknowledged).sum();
    assert_totals(served > 30 * outcomes.len() as u64, format!("{served} calls served"));
}

#[test]
fn rollbacks_across_the_steps_of_an_operator_erase_nothing() {
    let outcomes = run_seeds(Scenario::Rollbacks, 40);
    let written: u64 = outcomes.iter().map(|outcome| outcome.acknowledged).sum();
    assert_totals(written > 20 * outcomes.len() as u64, format!("{written} writes"));
    assert_all_checks_reached(&outcomes);
}

/// Ignores the other rules, so that a mutant which fails here shows that this check works.
#[test]
fn rollbacks_serve_no_stale_read() {
    for plan in seeds::draw(8).map(members_plan) {
        let mut violations = Scenario::Rollbacks.run(&plan).violations;
        violations.retain(|violation| violation.rule.ends_with("serves no stale read"));
        assert_eq!(violations, [], "{}", Scenario::Rollbacks.command(&plan));
    }
}

#[test]
fn the_faults_and_steps_of_several_scenarios_meet() {
    let plan = |seed| RunPlan { duration: Duration::from_secs(10), ..members_plan(seed) };
    let overlaps: Vec<_> =
        seeds::draw(6).flat_map(|seed| run_scenario(Scenario::Mixed, &plan(seed)).overlaps).collect();
    let with_rollback = overlaps.iter().filter(|(one, other)| one != other && other == "rollback").count();
    assert_totals(with_rollback > 5, format!("{overlaps:?}"));
}

#[test]
fn slow_nodes_keep_their_leases_and_only_a_sick_leader_hands_over() {
    let outcomes = run_seeds(Scenario::Slowness, 32);
    let served: u64 = outcomes.iter().map(|outcome| outcome.acknowledged).sum();
    assert_totals(served > 100 * outcomes.len() as u64, format!("{served} calls"));
    assert_all_checks_reached(&outcomes);
}

#[test]
fn an_undo_takes_back_only_the_mistakes_and_replicas_agree_on_who_made_them() {
    assert_all_checks_reached(&run_seeds(Scenario::Mistakes, 12));
}

#[test]
fn the_reserves_serve_clients_that_hold_little_through_faults() {
    assert_all_checks_reached(&run_seeds(Scenario::Neighbours, 9));
}

#[test]
fn an_archive_restores_the_states_that_its_cluster_had() {
    let outcomes = run_seeds(Scenario::Archive, 12);
    assert_all_checks_reached(&outcomes);
    for outcome in &outcomes[..outcomes.len().min(3)] {
        assert_eq!(Scenario::Archive.run(&members_plan(outcome.seed)).hash, outcome.hash, "{}", outcome.seed);
    }
}

#[test]
fn one_hold_keeps_the_level_while_nodes_change_their_release() {
    assert_all_checks_reached(&run_seeds(Scenario::Upgrades, 4));
}

#[test]
fn the_loss_of_a_zone_stops_a_shard_only_if_the_status_has_named_it() {
    assert!(run_seeds(Scenario::Zones, 24).iter().all(|outcome| outcome.faults >= 8));
}

#[test]
fn on_three_shards_a_node_that_is_slow_only_as_leader_leads_little() {
    let duration = Duration::from_mins(crate::soak(10, 60).into());
    let plan = RunPlan { shards: Some(3), duration, ..members_plan(3) };
    let reached = run_scenario(Scenario::Slowness, &plan).coverage.reached;
    assert!(reached.iter().any(|(rule, runs)| rule.contains("small share") && *runs == 1), "{reached:?}");
}

#[test]
fn changing_sickness_keeps_no_sick_leader() {
    let minutes = crate::soak(10, 60).into();
    let plan = RunPlan { shards: Some(1), duration: Duration::from_mins(minutes), ..members_plan(1) };
    // A sickness and the pause after it take about 47 s.
    assert!(run_scenario(Scenario::Slowness, &plan).faults > minutes);
}

#[test]
fn a_member_returns_after_all_others_have_moved() {
    for plan in seeds::draw(3).map(members_plan) {
        assert_eq!(MemberScript::OthersMove.run(&plan).violations, [], "seed {}", plan.seed);
    }
}

#[test]
fn a_removed_member_is_not_ready_while_it_still_runs() {
    for plan in seeds::draw(3).map(members_plan) {
        assert_eq!(MemberScript::ProbeAfterRemoval.run(&plan).violations, [], "seed {}", plan.seed);
    }
}

#[test]
fn a_member_is_not_ready_while_its_removal_waits() {
    for plan in seeds::draw(3).map(members_plan) {
        assert_eq!(MemberScript::ProbeDuringRemoval.run(&plan).violations, [], "seed {}", plan.seed);
    }
}

#[test]
fn writes_are_acknowledged_or_refused_under_shrinking_limits() {
    let outcomes = run_seeds(Scenario::Limits, 6);
    let runs = outcomes.len() as u64;
    let acknowledged: u64 = outcomes.iter().map(|outcome| outcome.acknowledged).sum();
    let refused = outcomes.iter().map(|outcome| outcome.calls).sum::<u64>() - acknowledged;
    assert_totals(
        acknowledged > 100 * runs && refused > runs,
        format!("{acknowledged} writes, {refused} refusals"),
    );
}

#[test]
fn copies_of_a_machine_agree_and_are_linearizable() {
    let outcomes = run_seeds(Scenario::Machines, 6);
    let runs = outcomes.len() as u64;
    let acknowledged: u64 = outcomes.iter().map(|outcome| outcome.acknowledged).sum();
    let failed = outcomes.iter().map(|outcome| outcome.calls).sum::<u64>() - acknowledged;
    assert_totals(
        acknowledged > 100 * runs && failed > runs,
        format!("{acknowledged} answers, {failed} failures"),
    );
    for outcome in outcomes.iter().take(4) {
        assert_eq!(
            Scenario::Machines.run(&members_plan(outcome.seed)).hash,
            outcome.hash,
            "a seed repeats its run"
        );
    }
}

#[test]
fn remote_actors_get_messages_at_most_once_and_singletons_are_fenced() {
    let outcomes = run_seeds(Scenario::Remote, 6);
    let runs = outcomes.len() as u64;
    let answered: u64 = outcomes.iter().map(|outcome| outcome.acknowledged).sum();
    let failed = outcomes.iter().map(|outcome| outcome.calls).sum::<u64>() - answered;
    assert_totals(answered > 100 * runs && failed > runs, format!("{answered} answers, {failed} failures"));
    for outcome in outcomes.iter().take(3) {
        let again = Scenario::Remote.run(&members_plan(outcome.seed));
        assert_eq!(again.hash, outcome.hash, "a seed repeats its run");
    }
}

#[test]
fn a_copy_to_other_shards_loses_no_write_and_keeps_one_holder() {
    let outcomes = run_seeds(Scenario::Reshard, 6);
    let runs = outcomes.len() as u64;
    let acknowledged: u64 = outcomes.iter().map(|outcome| outcome.acknowledged).sum();
    let faults: u64 = outcomes.iter().map(|outcome| outcome.faults).sum();
    assert_totals(
        acknowledged > 20 * runs && faults > runs,
        format!("{acknowledged} writes, {faults} faults"),
    );
    for outcome in outcomes.iter().take(4) {
        assert_eq!(
            Scenario::Reshard.run(&members_plan(outcome.seed)).hash,
            outcome.hash,
            "a seed repeats its run"
        );
    }
}

#[test]
fn backups_restore_and_copies_keep_their_word() {
    let outcomes = run_seeds(Scenario::Restores, 13);
    let acknowledged: u64 = outcomes.iter().map(|outcome| outcome.acknowledged).sum();
    let refused = outcomes.iter().map(|outcome| outcome.calls).sum::<u64>() - acknowledged;
    // Without refusals, no store has been full.
    assert_totals(
        acknowledged > 20 * outcomes.len() as u64 && refused > 0,
        format!("{acknowledged} puts, {refused} refused"),
    );
    for outcome in outcomes.iter().take(2) {
        let again = Scenario::Restores.run(&members_plan(outcome.seed));
        assert_eq!(again.hash, outcome.hash, "a seed repeats its run");
    }
}

/// The IDs of new members differ between two runs, and must not influence them.
#[test]
fn the_same_seed_gives_the_same_changes_of_members() {
    for plan in (0..4).map(members_plan) {
        let fingerprint = || {
            let outcome = Scenario::Members.run(&plan);
            (outcome.hash, outcome.calls, outcome.time)
        };
        assert_eq!(fingerprint(), fingerprint(), "{}", Scenario::Members.command(&plan));
    }
}
