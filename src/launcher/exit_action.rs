//! What to do when a node process ends by itself.

use std::time::Duration;

use super::child::Ending;
use crate::node::exit;

/// Returns how long a node was healthy. A node that never works must not look healthy because it takes long to fail.
pub(super) fn healthy_time(ending: &Ending, uptime: Duration) -> Duration {
    /// A node may restart its actors in vain for this long before it gives up and exits.
    const MAX_RESTART_TIME: Duration = Duration::from_secs(60 * 60);
    match ending.code.map(u8::try_from) {
        Some(Ok(exit::USAGE | exit::UNAVAILABLE)) => Duration::ZERO,
        Some(Ok(exit::INTERNAL)) => uptime.saturating_sub(MAX_RESTART_TIME),
        _ => uptime,
    }
}

/// Whether a node ended because its configuration or data directory was rejected.
pub(super) fn is_rejection(ending: &Ending) -> bool {
    ending.code == Some(exit::USAGE.into())
}

/// Returns why a node must stay down after `ending`, and what the operator has to do; `None` to restart it.
///
/// `accepted` tells whether the same configuration and data directory were accepted before. If so, a rejection is
/// temporary: for example, a network interface or a disk is missing.
pub(super) fn reason_to_stay_down(ending: &Ending, accepted: bool) -> Option<String> {
    let last_line =
        ending.last_stderr_line.as_ref().map_or(String::new(), |line| format!("; its last output: {line}"));
    match u8::try_from(ending.code?).ok()? {
        exit::USAGE if !accepted => Some(format!(
            "its configuration or data directory was rejected, so it stays down while the others keep \
             running{last_line}"
        )),
        exit::DAMAGED => Some(format!(
            "its data is damaged, so it stays down while the others keep running; copy its data directory before \
             you change anything{last_line}"
        )),
        exit::REMOVED => {
            Some("it was removed from the cluster; its data directory can be deleted".to_owned())
        }
        exit::OUTDATED => Some(format!("its data is outdated, so it stays down{last_line}")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ending(code: Option<i32>) -> Ending {
        Ending { code, what: "ended".into(), last_stderr_line: Some("bad record".into()) }
    }

    #[test]
    fn only_rejected_configurations_and_unusable_data_prevent_a_restart() {
        for code in [Some(0), Some(1), Some(3), Some(70), Some(101), Some(134), Some(-1), None] {
            assert_eq!(reason_to_stay_down(&ending(code), false), None, "{code:?}");
        }
        for (code, accepted) in [(2, false), (65, false), (65, true), (67, true)] {
            let advice = reason_to_stay_down(&ending(Some(code)), accepted).expect("it would fail again");
            assert!(advice.ends_with("its last output: bad record"), "{advice}");
        }
    }

    #[test]
    fn a_node_that_was_accepted_before_is_restarted() {
        assert_eq!(reason_to_stay_down(&ending(Some(2)), true), None);
    }

    #[test]
    fn failed_starts_and_futile_restarts_do_not_count_as_healthy() {
        let minutes = |n: u64| Duration::from_secs(60 * n);
        assert_eq!(healthy_time(&ending(Some(3)), minutes(10)), Duration::ZERO);
        assert_eq!(healthy_time(&ending(Some(70)), minutes(10)), Duration::ZERO);
        assert_eq!(healthy_time(&ending(Some(70)), minutes(61)), minutes(1));
        assert_eq!(healthy_time(&ending(None), minutes(10)), minutes(10), "it was killed");
    }
}
