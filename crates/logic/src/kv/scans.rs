//! Which reads may take long. Clients and replicas keep them from delaying the others.

use super::op::{Op, Range};

/// Whether a read may look at many keys, so that its duration depends on the store.
pub fn is_scan(op: &Op) -> bool {
    matches!(op, Op::Range(_) | Op::Select(_) | Op::Txn(_) | Op::Audit(_))
}

/// Whether a read may return or count many keys. Locks and elections look for only one.
pub fn is_long(op: &Op) -> bool {
    let Range { start, end, max_keys, .. } = match op {
        Op::Range(range) => range,
        Op::Select(select) => &select.range,
        Op::Txn(txn) => {
            return txn.ops().any(is_long) || txn.conditions().any(|compare| !compare.range_end.is_empty());
        }
        Op::Audit(audit) => return audit.only_key().is_none(),
        _ => return false,
    };
    let has_few_keys = !end.is_empty() && (end <= start || end.strip_suffix(b"\0") == Some(&start[..]));
    !has_few_keys && *max_keys != 1
}
