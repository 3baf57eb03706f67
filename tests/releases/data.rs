//! Opens the data directories and the backup of each release, and compares what they hold with what the release itself
//! has read from them. `script/fixtures.py`, `etcd.py`, `jobs.py`, `logins.py` and `takeover.py` say what that is.

use crate::replay::{replay_all, replay_from_level_6, replay_from_level_8};

#[tokio::test]
async fn a_killed_cluster_with_one_shard_opens_whole() {
    replay_all("one-shard").await;
}

#[tokio::test]
async fn a_killed_cluster_with_several_shards_and_users_opens_whole() {
    replay_all("shards").await;
}

#[tokio::test]
async fn a_backup_is_restored() {
    replay_all("backup").await;
}

#[tokio::test]
async fn a_backup_with_leases_is_restored_to_another_number_of_shards() {
    replay_from_level_6("backup-to-other-shards").await;
}

#[tokio::test]
async fn a_backup_with_users_but_without_revisions_is_restored() {
    replay_from_level_6("backup-2").await;
}

#[tokio::test]
async fn etcd_ports_have_their_history_and_answer_as_before() {
    replay_from_level_6("etcd").await;
}

#[tokio::test]
async fn stored_jobs_run_with_their_options() {
    replay_from_level_6("jobs").await;
}

#[tokio::test]
async fn passwords_roles_members_and_open_transactions_are_kept() {
    replay_from_level_8("logins").await;
}

#[tokio::test]
async fn a_backup_with_passwords_and_roles_is_restored() {
    replay_from_level_8("backup-4").await;
}

#[tokio::test]
async fn directories_that_were_taken_over_from_etcd_open_with_the_same_flags() {
    replay_from_level_8("takeover").await;
}
