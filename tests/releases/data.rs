//! Opens the data directories and the backup of each release, and compares what they hold with what the release itself
//! has read from them. `script/fixtures.py` says what that is.

use crate::replay::replay_all;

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
