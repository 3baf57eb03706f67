//! Opens the data directories and the backup of each release, and compares what they hold with what the release itself
//! has read from them. The files in `script` say what that is.

use std::process::Command;

use common::skip::skip_without;
use quorate::rsm::{Error, Reason};
use quorate::{Client, ClientOptions};

use crate::diary::{self, Diary, Event};
use crate::each_release::test_each_release;
use crate::messagepack::to_json;
use crate::recorded::{releases_from_level, with_archives};
use crate::replay::{replay_after, replay_and_inspect, replay_from_level, replay_release};
use crate::sample::{self, Sample};

test_each_release!(a_killed_cluster_with_one_shard_opens_whole, "one-shard");

test_each_release!(a_killed_cluster_with_several_shards_and_users_opens_whole, "shards");

test_each_release!(a_backup_is_restored, "backup");

#[tokio::test]
async fn a_backup_with_leases_is_restored_to_another_number_of_shards() {
    replay_from_level(6, "backup-to-other-shards").await;
}

#[tokio::test]
async fn a_backup_with_users_but_without_revisions_is_restored() {
    replay_from_level(6, "backup-2").await;
}

#[tokio::test]
async fn etcd_ports_have_their_history_and_answer_as_before() {
    replay_from_level(6, "etcd").await;
}

#[tokio::test]
async fn stored_jobs_run_with_their_options() {
    replay_from_level(6, "jobs").await;
}

#[tokio::test]
async fn passwords_roles_members_and_open_transactions_are_kept() {
    replay_from_level(8, "logins").await;
}

#[tokio::test]
async fn a_backup_with_passwords_and_roles_is_restored() {
    replay_from_level(8, "backup-4").await;
}

#[tokio::test]
async fn directories_that_were_taken_over_from_etcd_open_with_the_same_flags() {
    replay_from_level(8, "takeover").await;
}

#[tokio::test]
async fn a_log_of_small_files_opens_whole_and_grows() {
    replay_from_level(10, "small-files").await;
}

#[tokio::test]
async fn a_read_only_cluster_stays_read_only() {
    replay_from_level(10, "read-only").await;
}

#[tokio::test]
async fn the_records_and_logs_of_hadoop_jobs_are_read() {
    replay_from_level(10, "hadoop-jobs").await;
}

#[tokio::test]
async fn a_machine_reaches_the_same_state_from_its_snapshot_and_its_log() {
    replay_and_inspect("machine", releases_from_level(10), async |addresses| {
        let client =
            Client::connect(ClientOptions::new(addresses.to_vec())).await.expect("the client starts");
        let expected = client.get(diary::EXPECTED).await.expect("the get succeeds").expect("the key exists");
        let copy = client.replicate::<Diary<2>>(diary::NAME).await.expect("the machine opens");
        let state = copy.query(|diary| format!("{diary:?}")).await.expect("the query succeeds");
        assert_eq!(state, String::from_utf8_lossy(&expected.value));
        assert_eq!(copy.submit(Event::Tick).await.expect("the command succeeds"), 12);
    })
    .await;
}

#[tokio::test]
async fn a_machine_keeps_its_type_its_initial_state_and_its_digest() {
    replay_and_inspect("digests", releases_from_level(11), async |addresses| {
        let client =
            Client::connect(ClientOptions::new(addresses.to_vec())).await.expect("the client starts");
        let error = client.replicate::<Diary<1>>(sample::NAME).await.expect_err("the type differs");
        assert!(matches!(error, Error::Stopped { reason: Reason::OtherType { .. }, .. }), "{error}");

        let copy = client.replicate::<Sample<2>>(sample::NAME).await.expect("the machine opens");
        let state = copy.query(|sample| (sample.initial, sample.commands.clone())).await;
        assert_eq!(state.expect("the query succeeds"), (1, sample::COMMANDS.to_vec()));

        let present = client.replicate::<Sample<1>>("present").await.expect("the machine opens");
        present.submit(None).await.expect("the command succeeds");
        assert_eq!(digest(&client, "present").await, digest(&client, sample::NAME).await);
    })
    .await;
}

/// Reads the digest from the `type` key of a machine; see docs/reference/rsm-format.md.
async fn digest(client: &Client, name: &str) -> serde_json::Value {
    let record = client.get(format!("{name}/{{{name}}}/type")).await.expect("the get succeeds");
    let digest = to_json(&record.expect("the key exists").value[1..])[2].take();
    assert!(digest.is_array(), "the digest of {name} is {digest}");
    digest
}

#[tokio::test]
async fn healed_nodes_open_whole_and_heal_another() {
    replay_from_level(11, "healed").await;
}

#[tokio::test]
async fn a_cluster_that_a_reshard_has_replaced_names_its_successor() {
    replay_from_level(11, "replaced").await;
}

#[tokio::test]
async fn a_recovered_cluster_remembers_its_lost_nodes_and_takes_them_back() {
    replay_after("2bb2aa3", "recovered").await;
}

#[tokio::test]
async fn a_restored_node_remembers_the_newer_members_that_it_has_met() {
    replay_from_level(12, "restored").await;
}

#[tokio::test]
async fn outdated_nodes_give_way_to_the_lineages_in_snapshots() {
    replay_from_level(12, "diverged").await;
}

#[tokio::test]
async fn nodes_keep_their_zones_and_stay_avoided() {
    replay_from_level(12, "zones").await;
}

#[tokio::test]
async fn the_chart_finds_the_users_that_it_has_created() {
    replay_from_level(12, "chart-users").await;
}

#[tokio::test]
async fn authors_rotated_tokens_drained_nodes_and_the_date_of_a_backup_are_kept() {
    replay_from_level(13, "level-13").await;
}

#[tokio::test]
async fn a_recorded_success_is_not_repeated_and_a_limit_is_shared() {
    replay_from_level(13, "locks").await;
}

#[tokio::test]
async fn a_directory_of_backups_is_listed_pruned_and_restored() {
    replay_from_level(13, "backup-directory").await;
}

#[tokio::test]
async fn an_archive_is_listed_checked_and_restored() {
    replay_and_inspect("archive", with_archives(), async |_| {}).await;
}

#[tokio::test]
async fn a_cluster_that_an_undecodable_selection_has_stopped_opens_whole_and_accepts_writes() {
    replay_release("ed40f96", "stopped").await;
    replay_release("ed40f96", "stopped-shards").await;
}

#[tokio::test]
async fn python_jobs_have_the_same_output() {
    if !Command::new("python3").arg("--version").output().is_ok_and(|done| done.status.success()) {
        return skip_without("python3");
    }
    replay_from_level(11, "python-jobs").await;
}
