//! Repeats the tour of each release through its commands and HTTP routes: `script/tour.py`.

use crate::each_release::test_each_release;

test_each_release!(json_fields_exit_codes_routes_and_metrics_are_kept, "tour");
