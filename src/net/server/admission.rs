//! The rules that a request must pass before it is executed, whichever protocol it came in.
//!
//! [`admit`] authorizes a request where it enters the node. The KV server then checks that the request belongs to its
//! shard, and that the cluster can execute it.
//!
//! The reserved keys of the store contain password hashes, and the environments and files of jobs. Clients do not get
//! them ([`conceal`]), and cannot compare their values in a transaction. Watches and history reads omit them anyway.

use crate::logic::access::{Denial, Need, Principal, Rights};
use crate::logic::cluster::{CATALOG_KEY, CatalogChange, MAP_KEY, MemberChange, RESERVED_KEYS};
use crate::logic::features::Level;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Command, Compare, Lifetime, Op, OpResult, Range, Record, Target, Txn};
use crate::messages::admin::{ARCHIVE_KEYS, AdminReply, AdminRequest};
use crate::messages::client::{Answer, Request, RequestBody, ServerError};
use crate::messages::mapreduce::MapReduceRequest;

/// Why a request is not executed. Repeating it does not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("keys that start with {RESERVED_KEYS} are reserved for the cluster")]
    ReservedKeys,
    #[error("{}", describe(.principal, .denial))]
    Denied { principal: Principal, denial: Denial },
    #[error("only the leader may advance the log time")]
    Advance,
    #[error("only the leader may number its term")]
    NumberTerm,
    #[error("only nodes may send the steps of a transaction; send the transaction itself")]
    Step,
    #[error("only the shard controller may send this command")]
    RequireRights,
    #[error("this request belongs to shard {}, not {}", .home.0, .here.0)]
    WrongShard { home: ShardId, here: ShardId },
    #[error("this request needs feature level {needed}, and the cluster uses {used}")]
    Level { needed: Level, used: Level },
    #[error("the system shard keeps no history")]
    NoHistory,
}

/// The client protocol carries these errors only as text, so the remedy is appended here.
impl From<Refusal> for ServerError {
    fn from(refusal: Refusal) -> ServerError {
        match refusal {
            Refusal::Denied { .. } => {
                ServerError::PermissionDenied(format!("{refusal}; `quorate user list` shows which users may"))
            }
            Refusal::Level { .. } => ServerError::Invalid(format!(
                "{refusal}: some node has an older version, holds the level, or cannot be reached; `quorate status` \
                 names it"
            )),
            Refusal::ReservedKeys
            | Refusal::Advance
            | Refusal::NumberTerm
            | Refusal::Step
            | Refusal::RequireRights
            | Refusal::WrongShard { .. }
            | Refusal::NoHistory => ServerError::Invalid(refusal.to_string()),
        }
    }
}

fn describe(principal: &Principal, denial: &Denial) -> String {
    match denial {
        Denial::NoLogin => "logins are on, and this client has none".to_owned(),
        Denial::LoginEnded => format!("{principal} was removed, or has a new password or token"),
        Denial::Lacks(what) => format!("{principal} may not {what}"),
    }
}

/// Like [`Rights::decide`], with the refusal for a client of the main port.
pub(crate) fn require(rights: &Rights, principal: &Principal, need: Need<'_>) -> Result<(), Refusal> {
    rights.decide(principal, need).map_err(|denial| Refusal::Denied { principal: principal.clone(), denial })
}

/// Returns the permission that a request needs.
pub(crate) fn need_of<'a>(body: &'a RequestBody, rights: &Rights) -> Need<'a> {
    match body {
        RequestBody::Write { command, .. } => Need::Command(command),
        // A compaction may be meant to erase a secret.
        RequestBody::Read { op: Op::Audit(audit), .. } if audit.compacted => Need::Operate,
        RequestBody::Read { op, .. } => Need::Op(op),
        // A worker gets the environment and the files of every job.
        RequestBody::MapReduce(MapReduceRequest::Report(_) | MapReduceRequest::Download { .. }) => {
            Need::Administer
        }
        RequestBody::MapReduce(_) => Need::Jobs,
        RequestBody::ReadIndex | RequestBody::WitnessedReadIndex(_) => Need::Operate,
        RequestBody::Admin(request) => match request {
            AdminRequest::Status | AdminRequest::Tree | AdminRequest::Latencies => Need::Status,
            AdminRequest::ClusterAt { .. } | AdminRequest::Replicas { .. } | AdminRequest::Integrity => {
                Need::Status
            }
            AdminRequest::Usage => Need::Status,
            AdminRequest::Cluster => Need::Map,
            AdminRequest::TransferLeader { .. }
            | AdminRequest::Backup { .. }
            | AdminRequest::BackupLeases { .. }
            | AdminRequest::HoldCopies { .. }
            | AdminRequest::AwaitMap { .. }
            | AdminRequest::Chaos(_) => Need::Operate,
            AdminRequest::ChangeCluster(_) | AdminRequest::Roster { .. } | AdminRequest::Clients => {
                Need::Administer
            }
            AdminRequest::ChangeCatalog { request, change } => need_of_change(*request, change, rights),
        },
    }
}

/// Returns the permission that a change of the catalog needs.
pub(crate) fn need_of_change(request: u64, change: &CatalogChange, rights: &Rights) -> Need<'static> {
    match change {
        CatalogChange::Member(MemberChange::Start { .. }) => Need::Join,
        CatalogChange::NoteBackup { .. } | CatalogChange::NoteSource(_) => Need::Operate,
        // Allow the retry of an applied change, which may have revoked its own client's rights. This is safe: a retry
        // has no effect, and request IDs are random.
        CatalogChange::Account(_) if rights.catalog().requests.contains(&request) => Need::Nothing,
        _ => Need::Administer,
    }
}

/// Checks that a request may be executed, and excludes the reserved keys from the comparisons of a transaction.
pub(crate) fn admit(request: &mut Request, principal: &Principal, rights: &Rights) -> Result<(), Refusal> {
    if changes_reserved(request) {
        return Err(Refusal::ReservedKeys);
    }
    if writes(request).any(is_of_archive) {
        require(rights, principal, Need::Administer)?;
    }
    require(rights, principal, need_of(&request.body, rights))?;
    match &mut request.body {
        RequestBody::Write { command: Command::Txn(txn), .. } => spare_reserved(txn),
        RequestBody::Write { command: Command::Do(Op::Txn(txn)), .. } => spare_reserved(txn),
        RequestBody::Read { op: Op::Txn(txn), .. } => spare_reserved(txn),
        _ => Ok(()),
    }
}

/// Takes the reserved keys out of the ranges whose values a transaction compares.
fn spare_reserved(txn: &mut Txn) -> Result<(), Refusal> {
    let first = RESERVED_KEYS.as_bytes();
    let mut rests = Vec::new();
    for compare in txn.compare.iter_mut().filter(|compare| matches!(compare.target, Target::Value(_))) {
        if compare.key.starts_with(first) {
            return Err(Refusal::ReservedKeys);
        }
        if compare.key < first && compare.range_end > first {
            rests.push(Compare { key: Range::prefix(first).end, ..compare.clone() });
            compare.range_end = first.into();
        }
    }
    txn.compare.extend(rests.into_iter().filter(|rest| rest.key < rest.range_end));
    txn.then.iter_mut().chain(&mut txn.or_else).try_for_each(|op| match op {
        Op::Txn(nested) => spare_reserved(nested),
        _ => Ok(()),
    })
}

/// Which of the reserved keys a client may read.
#[derive(Clone, Copy)]
pub(crate) enum Insight {
    None,
    /// The cluster maps and the records of archives, which a backup needs.
    Cluster,
    /// All, as a node may.
    All,
}

/// Removes from an answer the value of the catalog, and the reserved keys that its client may not read. A plain listing
/// never has the records of archives: clients of 0.8.0 expect no reserved key in a cluster with several shards.
pub(crate) fn conceal(answer: &mut Answer, insight: Insight) {
    fn is_shown(record: &mut Record, insight: Insight) -> bool {
        if !record.key.starts_with(RESERVED_KEYS.as_bytes()) {
            return true;
        }
        if record.key == CATALOG_KEY {
            record.value.clear();
        }
        match insight {
            Insight::None => false,
            Insight::Cluster => {
                [MAP_KEY, ARCHIVE_KEYS].iter().any(|start| record.key.starts_with(start.as_bytes()))
            }
            Insight::All => true,
        }
    }
    fn conceal_in(result: &mut OpResult, insight: Insight) {
        match result {
            OpResult::Record(record) => drop(record.take_if(|record| !is_shown(record, insight))),
            OpResult::Records { records, .. } | OpResult::Selected { records, .. } => {
                records.retain_mut(|record| is_shown(record, insight));
            }
            OpResult::Txn { results, .. } => {
                results.iter_mut().for_each(|result| conceal_in(result, insight))
            }
            _ => {}
        }
    }
    if let Answer::Kv(reply) = answer {
        if let OpResult::Records { records, .. } = &mut reply.result {
            records.retain(|record| !record.key.starts_with(ARCHIVE_KEYS.as_bytes()));
        }
        conceal_in(&mut reply.result, insight);
    } else if let Answer::Admin(admin) = answer
        && let AdminReply::Backup { reply, .. } = &mut **admin
    {
        conceal_in(&mut reply.result, insight);
    }
}

/// Checks that a request whose keys are in the shard `home` may run `here`. A request without keys may run anywhere.
pub(crate) fn check_shard(home: Option<ShardId>, here: ShardId) -> Result<(), Refusal> {
    match home {
        Some(home) if home != here => Err(Refusal::WrongShard { home, here }),
        _ => Ok(()),
    }
}

/// Checks that the cluster uses the feature level of a request.
pub(crate) fn check_level(needed: Level, used: Level) -> Result<(), Refusal> {
    if needed <= used { Ok(()) } else { Err(Refusal::Level { needed, used }) }
}

/// Returns whether a request would write data that is reserved for the cluster.
fn changes_reserved(request: &Request) -> bool {
    let is_reserved = |op: &Op| op.key().starts_with(RESERVED_KEYS.as_bytes()) && !is_of_archive(op);
    (request.shard == ShardId::SYSTEM && matches!(request.body, RequestBody::Write { .. }))
        || writes(request).any(is_reserved)
}

/// Returns the operations of a request that write.
fn writes(request: &Request) -> impl Iterator<Item = &Op> {
    let command = if let RequestBody::Write { command, .. } = &request.body { Some(command) } else { None };
    command.into_iter().flat_map(Command::ops).filter(|op| !op.is_read())
}

/// Whether an operation writes or deletes the record of an archive, which administrators may do.
pub(crate) fn is_of_archive(op: &Op) -> bool {
    let is_plain = matches!(op, Op::Put { lifetime: Lifetime::Forever, .. } | Op::Delete { .. });
    is_plain && op.key().starts_with(ARCHIVE_KEYS.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::access::{Access, User};

    fn put(shard: ShardId, key: &str) -> Request {
        Request {
            id: 1,
            shard,
            body: RequestBody::Write { stamp: None, command: Command::Do(Op::put(key, "")) },
        }
    }

    fn admit_ann(mut request: Request, access: &Access) -> Result<(), Refusal> {
        let user = User { token: "digest".to_owned(), access: access.clone() };
        let rights = Rights::default().with_users(&[("ann".to_owned(), user)].into());
        admit(&mut request, &Principal::User(rights.user("ann").expect("the user").clone()), &rights)
    }

    #[test]
    fn a_user_is_admitted_only_to_the_own_keys() {
        let access = Access { write: ["a/".to_owned()].into(), ..Access::default() };
        assert_eq!(admit_ann(put(ShardId(1), "a/1"), &access), Ok(()));
        let denied = admit_ann(put(ShardId(1), "b/1"), &access).expect_err("it is not its key");
        assert_eq!(denied.to_string(), "the user ann may not write \"b/1\"");
    }

    #[test]
    fn a_transaction_in_a_read_compares_neither_the_catalog_nor_foreign_keys() {
        let compare = |key: &str, access: &Access| {
            let txn =
                Txn { compare: vec![Compare::new(key, Target::Value("guess".into()))], ..Txn::default() };
            let body =
                RequestBody::Read { op: Op::Txn(Box::new(txn)), consistency: Default::default(), wait_ms: 0 };
            admit_ann(Request { id: 1, shard: ShardId(1), body }, access)
        };
        let reader = Access { read: ["a/".to_owned()].into(), ..Access::default() };
        assert_eq!(compare("a/1", &reader), Ok(()));
        assert!(matches!(compare("b/1", &reader), Err(Refusal::Denied { .. })));
        assert_eq!(compare(CATALOG_KEY, &Access { admin: true, ..reader }), Err(Refusal::ReservedKeys));
    }

    #[test]
    fn a_listing_for_a_client_has_no_record_of_an_archive() {
        let listing = |keys: &[&str]| {
            let record = |key: &&str| Record { key: key.to_string().into(), ..Record::default() };
            let result = OpResult::Records { records: keys.iter().map(record).collect(), next: "b".into() };
            Answer::Kv(crate::logic::kv::op::Reply { revision: 1, result })
        };
        let mut answer = listing(&["A", &format!("{ARCHIVE_KEYS}a1"), "a"]);
        conceal(&mut answer, Insight::All);
        assert_eq!(answer, listing(&["A", "a"]));
    }

    #[test]
    fn only_administrators_put_or_delete_the_record_of_an_archive() {
        let key = format!("{ARCHIVE_KEYS}a1");
        let admit_op = |op: &Op, access: &Access| {
            let txn = Txn { or_else: vec![op.clone()], ..Txn::default() };
            let nested = Txn { then: vec![Op::Txn(Box::new(txn.clone()))], ..Txn::default() };
            let results = [Command::Do(op.clone()), Command::Txn(txn), Command::Txn(nested)].map(|command| {
                let body = RequestBody::Write { stamp: None, command };
                admit_ann(Request { id: 1, shard: ShardId(1), body }, access)
            });
            assert!(results.iter().all(|result| *result == results[0]), "{op:?}: {results:?}");
            results[0].clone()
        };
        let admin = Access { admin: true, ..Access::default() };
        let writer = Access { write: [String::new(), ARCHIVE_KEYS.to_owned()].into(), ..Access::default() };
        for op in [Op::put(key.clone(), "{}"), Op::Delete { key: key.clone().into() }] {
            assert_eq!(admit_op(&op, &admin), Ok(()));
            assert!(matches!(admit_op(&op, &writer), Err(Refusal::Denied { .. })), "{op:?}");
        }
        for op in [
            Op::Put { key: key.clone().into(), value: "{}".into(), lifetime: Lifetime::Ttl(1000) },
            Op::Append { key: key.clone().into(), value: "{}".into() },
            Op::delete_prefix(ARCHIVE_KEYS),
            Op::put("_quorate/{archive}", ""),
            Op::put("_quorate/archive/a1", ""),
            Op::Delete { key: CATALOG_KEY.into() },
        ] {
            assert_eq!(admit_op(&op, &admin), Err(Refusal::ReservedKeys), "{op:?}");
        }
        let both = Txn { then: vec![Op::put(key.clone(), ""), Op::put(CATALOG_KEY, "")], ..Txn::default() };
        assert_eq!(admit_op(&Op::Txn(Box::new(both)), &admin), Err(Refusal::ReservedKeys));
        assert_eq!(admit_ann(put(ShardId::SYSTEM, &key), &admin), Err(Refusal::ReservedKeys));
    }

    #[test]
    fn not_even_an_administrator_writes_the_data_of_the_cluster() {
        let admin = Access { admin: true, ..Access::default() };
        assert_eq!(admit_ann(put(ShardId(1), "b/1"), &admin), Ok(()));
        for mut request in [put(ShardId(1), &format!("{RESERVED_KEYS}map")), put(ShardId::SYSTEM, "b/1")] {
            assert_eq!(admit_ann(request.clone(), &admin), Err(Refusal::ReservedKeys));
            assert_eq!(admit(&mut request, &Principal::Node, &Rights::default()), Err(Refusal::ReservedKeys));
        }
    }
}
