//! Names requests for the log. A name must not contain a value, password or token, so it never comes from `Debug`.

use std::borrow::Cow;

use crate::logic::access::AccountChange;
use crate::logic::cluster::{CatalogChange, ClusterChange, MemberChange};
use crate::logic::kv::op::{Command, LoadStep, Op};
use crate::logic::kv::quoted;
use crate::messages::admin::AdminRequest;

pub(super) fn of_op(op: &Op) -> &'static str {
    match op {
        Op::Get { .. } => "get",
        Op::Range(_) | Op::Select(_) => "range",
        Op::Put { .. } | Op::SetValue { .. } => "put",
        Op::Append { .. } => "append",
        Op::Delete { .. } => "delete",
        Op::Incr { .. } => "incr",
        Op::DeleteRange { .. } => "delete range",
        Op::SetLifetime { .. } => "expire",
        Op::Txn(_) | Op::Moment { .. } => "transaction",
        Op::Changes(_) => "watch",
        Op::Audit(_) => "history",
        Op::Lease { .. } => "show lease",
        Op::Leases { .. } => "list leases",
        Op::LoadStatus => "show restore",
    }
}

/// Returns the name of a command that any writer may send.
pub(super) fn of_command(command: &Command) -> &'static str {
    match command {
        Command::Do(op) => of_op(op),
        Command::Txn(_) => "transaction",
        Command::Grant { window: 1.., .. } => "open session",
        Command::Grant { .. } | Command::GrantWithId { .. } => "grant lease",
        Command::Renew { .. } | Command::RenewMany { .. } => "renew lease",
        Command::Revoke { .. } => "revoke lease",
        Command::Load { .. } => "restore",
        _ => "command",
    }
}

/// Describes an administrative command; `None` for other commands, and for all steps of a restore but the first.
pub(super) fn of_change_of_store(command: &Command) -> Option<Cow<'static, str>> {
    Some(match command {
        Command::Compact { below } => format!("compact below revision {below}").into(),
        Command::LimitHistory { bytes } => format!("limit the history to {bytes} bytes").into(),
        Command::RaiseRevision { to } => format!("raise the revision to {to}").into(),
        Command::UseLevel { level, .. } => format!("use feature level {level}").into(),
        Command::SetReadOnly { on: true } => "read-only on".into(),
        Command::SetReadOnly { on: false } => "read-only off".into(),
        Command::Succession(_) => "hand over to another cluster".into(),
        Command::Load { step, .. } if matches!(**step, LoadStep::Begin { .. }) => "begin restore".into(),
        _ => return None,
    })
}

/// Describes a request that changes the cluster.
pub(super) fn of_change(request: &AdminRequest) -> Option<String> {
    match request {
        AdminRequest::TransferLeader { to: Some(to) } => Some(format!("transfer the leadership to {to}")),
        AdminRequest::TransferLeader { to: None } => Some("transfer the leadership".to_owned()),
        AdminRequest::Chaos(_) => Some("inject a fault".to_owned()),
        AdminRequest::ChangeCluster(change) => Some(of_change_of_map(change)),
        AdminRequest::ChangeCatalog { change, .. } => of_change_of_catalog(change),
        _ => None,
    }
}

fn name(text: &str) -> String {
    quoted(text.as_bytes())
}

fn of_change_of_map(change: &ClusterChange) -> String {
    match change {
        ClusterChange::Admit { address, .. } => format!("admit a node at {}", name(address)),
        ClusterChange::Join { .. } => "add replica groups".to_owned(),
        ClusterChange::Leave { .. } => "remove replica groups".to_owned(),
        ClusterChange::Move { shard, to } => format!("move {shard} to group {}", to.0),
        ClusterChange::Replace { node, with, .. } => format!("replace {node} with {with}"),
        ClusterChange::Extend { group, node } => format!("add {node} to group {}", group.0),
        ClusterChange::Drain { node, .. } => format!("drain {node}"),
        ClusterChange::Raise { level } => format!("use feature level {level}"),
        ClusterChange::Remove { node } => format!("remove {node}"),
        ClusterChange::AddUser { name: user, .. } => format!("add user {}", name(user)),
        ClusterChange::RemoveUser { name: user } => format!("remove user {}", name(user)),
    }
}

fn of_change_of_catalog(change: &CatalogChange) -> Option<String> {
    Some(match change {
        CatalogChange::Account(change) => of_change_of_accounts(change),
        CatalogChange::Member(MemberChange::Add { id, .. }) => format!("add member {id:x}"),
        CatalogChange::Member(MemberChange::Promote { id }) => format!("promote member {id:x}"),
        CatalogChange::Member(MemberChange::Update { id, .. }) => format!("update member {id:x}"),
        CatalogChange::Member(MemberChange::Remove { id }) => format!("remove member {id:x}"),
        CatalogChange::NoteBackup { .. } => "note a verified backup".to_owned(),
        CatalogChange::NoteSource(_) => "note the source of the data".to_owned(),
        CatalogChange::ClearAlarms => "clear the alarms".to_owned(),
        CatalogChange::AvoidLeader { node, is_avoided: true } => format!("avoid {node} as a leader"),
        CatalogChange::AvoidLeader { node, is_avoided: false } => format!("allow {node} as a leader"),
        // Nodes make the other changes by themselves.
        _ => return None,
    })
}

fn of_change_of_accounts(change: &AccountChange) -> String {
    match change {
        AccountChange::Enable => "turn logins on".to_owned(),
        AccountChange::Disable => "turn logins off".to_owned(),
        AccountChange::AddUser { user, .. } => format!("add user {}", name(user)),
        AccountChange::RemoveUser { user } => format!("remove user {}", name(user)),
        AccountChange::SetPassword { user, .. } => format!("set the password of {}", name(user)),
        AccountChange::GrantRole { user, role } => format!("grant role {} to {}", name(role), name(user)),
        AccountChange::RevokeRole { user, role } => format!("revoke role {} from {}", name(role), name(user)),
        AccountChange::AddRole { role } => format!("add role {}", name(role)),
        AccountChange::RemoveRole { role } => format!("remove role {}", name(role)),
        AccountChange::Grant { role, .. } => format!("grant a permission to role {}", name(role)),
        AccountChange::Revoke { role, .. } => format!("revoke a permission from role {}", name(role)),
        _ => "change users and roles".to_owned(),
    }
}
