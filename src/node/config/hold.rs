//! `upgrade.hold_level`: keeps the cluster's feature level from rising, so that the nodes can be downgraded.

use serde::Deserialize;

use crate::logic::features::{Level, NEWEST, OLDEST};
use crate::node::exit::Failure;

/// The environment variable that overrides `upgrade.hold_level`.
const VARIABLE: &str = "QUORATE_HOLD_LEVEL";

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
    if level == 0 || (OLDEST..=NEWEST).contains(&level) { Ok(()) } else { Err(refusal(&level.to_string())) }
}

fn refusal(value: &str) -> String {
    format!(
        "{value:?} is not a feature level that can be held; use {OLDEST} to {NEWEST}, such as 13 for a way back to \
         0.8.0, or 0 for no hold"
    )
}
