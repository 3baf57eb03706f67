//! Which reads may take long. Clients and replicas keep them from delaying the others.

use super::op::{Op, Range};

/// Whether a read looks at a range of keys, so that its duration depends on the store.
pub fn is_scan(op: &Op) -> bool {
    matches!(op, Op::Range(_) | Op::Select(_))
}

/// Whether a read may return or count many keys. Locks and elections look for only one.
pub fn is_long(op: &Op) -> bool {
    let Range { start, end, max_keys, .. } = match op {
        Op::Range(range) => range,
        Op::Select(select) => &select.range,
        _ => return false,
    };
    let has_few_keys = !end.is_empty() && (end <= start || end.strip_suffix(b"\0") == Some(&start[..]));
    !has_few_keys && *max_keys != 1
}
