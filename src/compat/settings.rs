//! Translates the configuration files of release c8b55f2 into those of today.
//!
//! The translation works on the parsed document, so that each key keeps its line for error messages. All old keys had
//! integer values. One with another value stays, and is reported like any other unknown key.

use std::ops::Range;

use quorate_legacy::groups::Group;
use toml::de::{DeTable, DeValue};

use crate::logic::kv::limits::caps;

/// The keys that have another name: section, old key, new key.
const RENAMED: [(&str, &str, &str); 3] = [
    ("raft", "election_timeout_min_ms", "election_timeout_ms"),
    ("limits", "max_batch_changes", "max_txn_ops"),
    ("limits", "max_batch_bytes", "max_txn_bytes"),
];

/// The keys whose values are now fixed, or follow from other keys.
const REMOVED: [(&str, &[&str]); 6] = [
    (
        "raft",
        &[
            "heartbeat_ms",
            "election_timeout_max_ms",
            "max_append_bytes",
            "inflight_appends",
            "inflight_bytes",
            "max_uncommitted_bytes",
            "snapshot_chunk_bytes",
        ],
    ),
    ("storage", &["keep_log_entries", "keep_log_bytes"]),
    (
        "limits",
        &[
            "max_reply_bytes",
            "session_window",
            "min_lease_ttl_ms",
            "max_key_ttl_ms",
            "max_pending_requests",
            "max_pending_bytes",
            "max_requests_per_connection",
            "max_frame_bytes",
        ],
    ),
    ("net", &["queue_messages", "ping_ms", "redial_min_ms", "redial_max_ms"]),
    ("supervision", &["backoff_min_ms", "backoff_max_ms", "stable_s"]),
    ("launcher", &["window_s", "backoff_min_ms", "stable_s"]),
];

/// The values that are no longer valid: section, today's key, the values, and the nearest valid one.
const NARROWED: [(&str, &str, Range<i64>, i64); 5] = [
    ("raft", "election_timeout_ms", 10..50, 50),
    ("raft", "max_log_bytes", 64 << 10..128 << 10, 128 << 10),
    ("limits", "max_txn_bytes", (15 << 20) + 1..(16 << 20) + 1, 15 << 20),
    ("limits", "max_lease_ttl_ms", 1..1000, 1000),
    ("launcher", "backoff_max_ms", 1..100, 100),
];

/// The old default of the number of leases, without sessions.
const DEFAULT_LEASES: i64 = 100_000;

/// What replaces the keys that were removed from a document.
#[derive(Debug, Default)]
pub(crate) struct Translation {
    /// Values for today's keys.
    pub(crate) settings: Vec<Setting>,
    /// Names all settings that do not have their old effect, if there are any.
    pub(crate) warning: Option<String>,
}

/// The value of a key.
#[derive(Debug)]
pub(crate) struct Setting {
    pub(crate) section: &'static str,
    pub(crate) key: &'static str,
    pub(crate) value: i64,
    /// The place of the old value in the text, in bytes.
    pub(crate) offset: usize,
}

/// Removes the old keys from a document, and returns their translation.
pub(crate) fn translate(document: &mut DeTable<'_>) -> Translation {
    let mut settings = Vec::new();
    let mut ignored = Vec::new();
    let mut changed = Vec::new();
    for (section, old, key) in RENAMED {
        let Some(setting) = take(document, section, old) else { continue };
        if document[section].get_ref().get(key).is_some() {
            ignored.push(format!("{section}.{old}"));
            continue;
        }
        settings.push(Setting { key, ..setting });
    }
    // All groups are parts of one shard now, and need no setting.
    let groups = take(document, "cluster", "groups");
    if groups.as_ref().is_some_and(|groups| groups.value > 1) {
        let prefix = Group(2).prefix();
        changed.push(format!(
            "cluster.groups can be removed: the keys of group 2 now begin with {prefix}, and so on"
        ));
    }
    // Sessions are leases now, and count towards their limit.
    if let Some(sessions) = take(document, "limits", "max_sessions") {
        let default = Setting { key: "max_leases", value: DEFAULT_LEASES, ..sessions };
        let leases = take(document, "limits", "max_leases").unwrap_or(default);
        let value = leases.value.saturating_add(sessions.value).min(leases.value.max(caps::LEASES as i64));
        settings.push(Setting { value, ..leases });
    }
    for (section, keys) in REMOVED {
        let present = keys.iter().filter_map(|key| take(document, section, key));
        ignored.extend(present.map(|Setting { key, .. }| format!("{section}.{key}")));
    }
    // In a file without old keys, such a value is a mistake, which is reported.
    let is_old = groups.is_some() || !settings.is_empty() || !ignored.is_empty();
    if is_old {
        for (section, key, values, nearest) in NARROWED {
            settings.extend(take(document, section, key));
            let setting =
                settings.iter_mut().find(|setting| (setting.section, setting.key) == (section, key));
            if let Some(setting) = setting.filter(|setting| values.contains(&setting.value)) {
                setting.value = nearest;
                changed.push(format!("{section}.{key} is {nearest}, the nearest value that is still valid"));
            }
        }
    }
    if !ignored.is_empty() {
        changed.push(format!(
            "these settings no longer have an effect and can be removed: {}",
            ignored.join(", ")
        ));
    }
    Translation { settings, warning: (!changed.is_empty()).then(|| changed.join("; ")) }
}

/// Removes a key and returns it, if its value is a whole number.
fn take(document: &mut DeTable<'_>, section: &'static str, key: &'static str) -> Option<Setting> {
    let DeValue::Table(table) = document.get_mut(section)?.get_mut() else { return None };
    let found = table.get(key)?;
    let integer = found.get_ref().as_integer()?;
    let offset = found.span().start;
    let value = i64::from_str_radix(integer.as_str(), integer.radix()).ok().filter(|value| *value >= 0)?;
    table.remove(key);
    Some(Setting { section, key, value, offset })
}
