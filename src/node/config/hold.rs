//! `upgrade.hold_level`: keeps the cluster's feature level from rising, so that the nodes can be downgraded.

use serde::Deserialize;

use crate::logic::features::{HEALING, Level, NEWEST};
use crate::node::exit::Failure;

/// The environment variable that overrides `upgrade.hold_level`. Earlier releases ignore it, so it can be set before an
/// upgrade, and stay set during a downgrade.
const VARIABLE: &str = "QUORATE_HOLD_LEVEL";

/// The lowest level that can be held. Below it, the shard controller cannot ask the nodes for their holds. The limit
/// also prevents a 1 that was meant as "yes" from creating a cluster without features.
const LOWEST: Level = HEALING;

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct UpgradeConfig {
    pub hold_level: Level,
}

impl UpgradeConfig {
    pub(crate) fn hold(&self) -> Option<Level> {
        (self.hold_level > 0).then_some(self.hold_level)
    }

    /// Lets the environment variable override the key.
    pub(crate) fn read_environment(&mut self) -> Result<(), Failure> {
        if let Some(text) = std::env::var_os(VARIABLE).filter(|text| !text.is_empty()) {
            let text = text.to_string_lossy();
            let level = text.trim().parse().ok().filter(|level| check(*level).is_ok());
            self.hold_level =
                level.ok_or_else(|| Failure::usage(format!("{VARIABLE}: {}", refusal(&text))))?;
        }
        Ok(())
    }
}

/// Checks a hold level. A level above the newest would hold nothing, so a typo would make a downgrade impossible.
pub(super) fn check(level: Level) -> Result<(), String> {
    if level == 0 || (LOWEST..=NEWEST).contains(&level) { Ok(()) } else { Err(refusal(&level.to_string())) }
}

fn refusal(value: &str) -> String {
    format!(
        "{value:?} is not a feature level that can be held; use {LOWEST} to {NEWEST}, such as 13 for a way back to \
         0.8.0, or 0 for no hold"
    )
}
