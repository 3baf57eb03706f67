//! Repeats the tour of each release through its commands and HTTP routes: `script/tour.py` and `script/http_api.py`.

use crate::each_release::test_each_release;
use crate::replay::replay_after;

test_each_release!(json_fields_exit_codes_routes_and_metrics_are_kept, "tour");

#[tokio::test]
async fn keys_over_http_have_the_same_replies() {
    replay_after("2bb2aa3", "http").await;
}
