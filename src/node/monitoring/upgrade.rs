//! Reports whether the nodes can be downgraded to an earlier release, and how to finish an upgrade.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::logic::features::Level;
use crate::logic::ids::NodeId;

/// The earlier releases to which a downgrade is tested, with the highest feature level of each.
const RELEASES: [(Level, &str); 1] = [(13, "0.8.0")];

/// The highest feature level that a node supports, and the level at which it holds the cluster, if any.
#[derive(Clone, Copy)]
pub(super) struct NodeLevels {
    pub(super) supported: Level,
    pub(super) hold: Option<Level>,
}

/// The state of an upgrade, as in the JSON of `quorate status`.
#[derive(Debug, Serialize)]
pub(crate) struct Upgrade {
    /// The feature level of the cluster.
    pub(crate) level: Level,
    /// The nodes whose hold keeps the cluster at this level.
    pub(crate) held_by: Vec<NodeId>,
    /// The earliest release that can still run the cluster, while some node runs a later one.
    pub(crate) way_back_to: Option<&'static str>,
    next_step: Option<String>,
}

impl Upgrade {
    pub(super) fn of(level: Level, nodes: &BTreeMap<NodeId, NodeLevels>) -> Upgrade {
        let mut old = Vec::new();
        let mut held_by = Vec::new();
        let mut without_hold = Vec::new();
        for (node, NodeLevels { supported, hold }) in nodes {
            match hold {
                _ if *supported <= level => old.push(*node),
                Some(hold) if *hold <= level => held_by.push(*node),
                _ => without_hold.push(*node),
            }
        }
        let release = RELEASES.iter().find(|(highest, _)| *highest == level).map(|(_, release)| *release);
        let way_back_to = release.filter(|_| old.len() < nodes.len());
        let mut steps = Vec::new();
        if way_back_to.is_some() && !without_hold.is_empty() {
            steps.push(format!(
                "to keep it open, restart {} with QUORATE_HOLD_LEVEL={level}",
                names(&without_hold)
            ));
        }
        let upgrade = (!old.is_empty()).then(|| format!("upgrade {}", names(&old)));
        let release = (!held_by.is_empty()).then(|| {
            format!(
                "restart {} without QUORATE_HOLD_LEVEL and upgrade.hold_level, one at a time",
                names(&held_by)
            )
        });
        let finish: Vec<String> = upgrade.into_iter().chain(release).collect();
        if old.len() < nodes.len() && !finish.is_empty() {
            steps.push(format!("to finish the upgrade, {}", finish.join(", and ")));
        }
        Upgrade { level, held_by, way_back_to, next_step: (!steps.is_empty()).then(|| steps.join("; ")) }
    }

    /// Returns the lines for `quorate status`.
    pub(crate) fn lines(&self) -> Vec<String> {
        let level = self.level;
        let closed = RELEASES.iter().rfind(|(highest, _)| *highest < level);
        let state = match (self.way_back_to, closed) {
            (Some(release), _) if self.held_by.is_empty() => {
                format!(
                    "; the way back to {release} is open, but closes by itself when all nodes are upgraded"
                )
            }
            (Some(release), _) => format!(", held; the way back to {release} is open"),
            (None, Some((_, release))) => format!("; the way back to {release} is closed"),
            (None, None) => String::new(),
        };
        [format!("feature level: {level}{state}")].into_iter().chain(self.next_step.clone()).collect()
    }
}

fn names(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::features::NEWEST;

    fn text(level: Level, nodes: &[(Level, Option<Level>)]) -> String {
        let nodes = nodes.iter().map(|&(supported, hold)| NodeLevels { supported, hold });
        Upgrade::of(level, &(1..).map(NodeId).zip(nodes).collect()).lines().join("\n")
    }

    #[test]
    fn the_last_release_is_listed() {
        assert_eq!(RELEASES.last().map(|(level, _)| level + 1), Some(NEWEST));
    }

    #[test]
    fn each_stage_of_an_upgrade_names_the_way_back_and_the_next_step() {
        let old = (13, None);
        let held = (14, Some(13));
        let new = (14, None);
        assert_eq!(text(13, &[old, old]), "feature level: 13");
        assert_eq!(
            text(13, &[new, old]),
            "feature level: 13; the way back to 0.8.0 is open, but closes by itself when all nodes are upgraded\n\
             to keep it open, restart n1 with QUORATE_HOLD_LEVEL=13; to finish the upgrade, upgrade n2"
        );
        assert_eq!(
            text(13, &[held, old, new]),
            "feature level: 13, held; the way back to 0.8.0 is open\n\
             to keep it open, restart n3 with QUORATE_HOLD_LEVEL=13; to finish the upgrade, upgrade n2, and restart n1 \
             without QUORATE_HOLD_LEVEL and upgrade.hold_level, one at a time"
        );
        assert_eq!(text(14, &[held, new]), "feature level: 14; the way back to 0.8.0 is closed");
    }

    #[test]
    fn old_data_names_a_node_of_the_last_release_that_holds_it() {
        assert_eq!(
            text(12, &[(14, Some(13)), (13, Some(12))]),
            "feature level: 12\nto finish the upgrade, restart n2 without QUORATE_HOLD_LEVEL and \
             upgrade.hold_level, one at a time"
        );
    }
}
