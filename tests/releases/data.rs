//! Opens the data directories and the backup of each release, and compares what they hold with what the release itself
//! has read from them. The files in `script` say what that is.

use quorate::{Client, ClientOptions};

use crate::diary::{self, Diary, Event};
use crate::replay::{replay_all, replay_from_level_6, replay_from_level_8, replay_from_level_10};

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

#[tokio::test]
async fn a_log_of_small_files_opens_whole_and_grows() {
    replay_from_level_10("small-files", async |_| {}).await;
}

#[tokio::test]
async fn a_read_only_cluster_stays_read_only() {
    replay_from_level_10("read-only", async |_| {}).await;
}

#[tokio::test]
async fn the_records_and_logs_of_hadoop_jobs_are_read() {
    replay_from_level_10("hadoop-jobs", async |_| {}).await;
}

#[tokio::test]
async fn a_machine_reaches_the_same_state_from_its_snapshot_and_its_log() {
    replay_from_level_10("machine", async |addresses| {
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
