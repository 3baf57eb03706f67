//! Repeats the tour of each release through its commands and HTTP routes: `script/tour.py`.

use crate::replay::replay_all;

#[tokio::test]
async fn json_fields_exit_codes_routes_and_metrics_are_kept() {
    replay_all("tour").await;
}
