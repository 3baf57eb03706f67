//! Repeats the tour of each release through its commands and HTTP routes: `script/tour.py` and `script/http_api.py`.

use crate::recorded::with_interfaces;
use crate::replay::{replay_after, replay_and_inspect};

#[tokio::test]
async fn json_fields_exit_codes_routes_and_metrics_are_kept() {
    replay_and_inspect("tour", with_interfaces(), async |_| {}).await;
}

#[tokio::test]
async fn keys_over_http_have_the_same_replies() {
    replay_after("2bb2aa3", "http").await;
}
