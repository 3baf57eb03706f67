//! Generates random packets from a seed: every kind of message, with fields of all lengths.

use std::collections::BTreeSet;

use bytes::Bytes;
use fastrand::Rng;
use quorate::internal::logic::access::{Access, Token, User};
use quorate::internal::logic::capacity::{Bound, StoreLimit};
use quorate::internal::logic::cluster::{ClusterMap, Member, Owner, ReplicaGroup};
use quorate::internal::logic::kv::op::*;
use quorate::internal::logic::kv::two_phase::{self, Decision, Step, Trial, TxnId, Vote};
use quorate::internal::logic::raft::Witness;
use quorate::internal::logic::raft::entry::{Entry, Payload, SnapshotMeta};
use quorate::internal::logic::raft::membership::Membership;
use quorate::internal::logic::raft::message::{AppendOutcome, Births, Chunk, Envelope, Message};
use quorate::internal::messages::admin::*;
use quorate::internal::messages::client::*;
use quorate::internal::messages::wire::{Hello, Packet, Visitor, Welcome};
use quorate::logic::ids::{GroupId, LogPosition, NodeId, ShardId};

fn blob(rng: &mut Rng) -> Bytes {
    let length = if rng.u8(0..8) == 0 { rng.usize(0..70_000) } else { rng.usize(0..40) };
    let mut bytes = vec![0; length];
    rng.fill(&mut bytes);
    bytes.into()
}

/// Returns a random number, with all encoded lengths equally likely.
fn number(rng: &mut Rng) -> u64 {
    let bits = rng.u32(0..64);
    rng.u64(..) >> bits
}

fn text(rng: &mut Rng) -> String {
    let length = rng.usize(0..50);
    std::iter::repeat_with(|| rng.char('a'..'ö')).take(length).collect()
}

fn some<T>(rng: &mut Rng, make: impl FnOnce(&mut Rng) -> T) -> Option<T> {
    rng.bool().then(|| make(rng))
}

pub fn list<T>(rng: &mut Rng, mut make: impl FnMut(&mut Rng) -> T) -> Vec<T> {
    let length = rng.usize(0..20);
    (0..length).map(|_| make(rng)).collect()
}

fn shard(rng: &mut Rng) -> ShardId {
    ShardId(number(rng) as u32)
}

fn position(rng: &mut Rng) -> LogPosition {
    LogPosition { index: number(rng), term: number(rng) }
}

fn members(rng: &mut Rng) -> Membership {
    let mut set = || list(rng, |rng| NodeId(number(rng))).into_iter().collect::<BTreeSet<_>>();
    let mut membership =
        Membership { voters: set(), outgoing: set(), learners: set(), ..Membership::default() };
    if rng.bool() {
        membership.births = list(rng, |rng| (NodeId(number(rng)), position(rng))).into_iter().collect();
        membership.placement = number(rng);
    }
    membership
}

fn entry(rng: &mut Rng) -> Entry {
    let payload = match rng.u8(0..3) {
        0 => Payload::Noop,
        1 => Payload::Command(blob(rng)),
        _ => Payload::Membership(members(rng)),
    };
    Entry { index: number(rng), term: number(rng), payload }
}

fn raft(rng: &mut Rng) -> Message {
    match rng.u8(0..11) {
        0 => Message::RequestVote { last: position(rng), pre: rng.bool(), transfer: rng.bool() },
        1 => Message::VoteReply { pre: rng.bool(), granted: rng.bool() },
        2 => Message::Append {
            prev: position(rng),
            entries: list(rng, entry),
            commit: number(rng),
            round: number(rng),
            acknowledged: number(rng),
        },
        3 => Message::AppendReply {
            outcome: AppendOutcome::Accepted { matched: number(rng) },
            round: number(rng),
        },
        4 => Message::AppendReply {
            outcome: AppendOutcome::Rejected { prev: number(rng), hint: position(rng) },
            round: number(rng),
        },
        5 => Message::SnapshotChunk(Box::new(Chunk {
            meta: SnapshotMeta { shard: shard(rng), last: position(rng), membership: members(rng) },
            number: number(rng) as u32,
            last: rng.bool(),
            data: blob(rng),
        })),
        6 => Message::SnapshotReply { last: position(rng), next: number(rng) as u32, installed: rng.bool() },
        7 => Message::StoreLimit(StoreLimit::new(number(rng), Bound::Disk)),
        8 => Message::AskMembership,
        9 => Message::Removed,
        _ => Message::TimeoutNow,
    }
}

fn lease(rng: &mut Rng) -> LeaseId {
    LeaseId { shard: shard(rng), revision: number(rng) }
}

fn range(rng: &mut Rng) -> Range {
    let (max_keys, max_bytes) = (number(rng) as u32, number(rng) as u32);
    Range { start: blob(rng), end: blob(rng), max_keys, max_bytes, keys_only: rng.bool(), ..Range::default() }
}

fn lifetime(rng: &mut Rng) -> Lifetime {
    match rng.u8(0..3) {
        0 => Lifetime::Forever,
        1 => Lifetime::Ttl(number(rng)),
        _ => Lifetime::Lease(lease(rng)),
    }
}

fn op(rng: &mut Rng) -> Op {
    match rng.u8(0..15) {
        0 => Op::Get { key: blob(rng) },
        1 => Op::Range(range(rng)),
        2 => Op::Append { key: blob(rng), value: blob(rng) },
        3 => Op::Delete { key: blob(rng) },
        4 => Op::Incr { key: blob(rng), by: number(rng) as i64 },
        5 => Op::Select(Box::new(Select {
            range: range(rng),
            at: number(rng),
            count: rng.bool(),
            sizes: rng.bool(),
            value_bytes: number(rng) as u32,
            order: if rng.bool() { Order::Key } else { Order::Value },
            modified: Revisions { min: number(rng), max: number(rng) },
            ..Select::default()
        })),
        6 => Op::DeleteRange { start: blob(rng), end: blob(rng) },
        7 => Op::SetValue { key: blob(rng), value: blob(rng) },
        8 => Op::SetLifetime { key: blob(rng), lifetime: lifetime(rng) },
        9 => Op::Txn(Box::new(Txn { compare: list(rng, compare), then: vec![op(rng)], or_else: Vec::new() })),
        10 if rng.bool() => {
            let Range { start, end, .. } = range(rng);
            let revisions = Revisions { min: number(rng), max: number(rng) };
            Op::Audit(Box::new(Audit {
                start,
                end,
                revisions,
                skip: number(rng),
                since_ms: some(rng, number),
                ..Audit::default()
            }))
        }
        10 => Op::Changes(Box::new(Changes { skip: number(rng), ..Changes::of(&range(rng), number(rng)) })),
        11 => Op::Lease { lease: lease(rng), keys: some(rng, range).map(Box::new) },
        12 if rng.bool() => Op::LoadStatus,
        12 if rng.bool() => Op::Moment { start: blob(rng), end: blob(rng) },
        12 => Op::Leases { after: some(rng, lease) },
        _ => Op::Put { key: blob(rng), value: blob(rng), lifetime: lifetime(rng) },
    }
}

fn compare(rng: &mut Rng) -> Compare {
    let target = match rng.u8(0..6) {
        0 => Target::Version(number(rng)),
        1 => Target::Created(number(rng)),
        2 => Target::Modified(number(rng)),
        3 => Target::Lease(some(rng, lease)),
        4 if rng.bool() => Target::Changed(number(rng)),
        4 => Target::Empty(rng.bool()),
        _ => Target::Value(blob(rng)),
    };
    let result = [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater][rng.usize(0..4)];
    let range_end = if rng.bool() { blob(rng) } else { Bytes::new() };
    Compare { key: blob(rng), target, result, range_end }
}

fn load_step(rng: &mut Rng) -> LoadStep {
    let lease = |rng: &mut Rng| LoadedLease::new(lease(rng), number(rng), some(rng, text));
    match rng.u8(0..4) {
        0 => LoadStep::Begin { backup: number(rng) },
        1 => LoadStep::Read(range(rng)),
        2 => LoadStep::Open { after: number(rng) },
        _ => LoadStep::Write { number: number(rng), leases: list(rng, lease), records: list(rng, record) },
    }
}

fn txn(rng: &mut Rng) -> Txn {
    Txn { compare: list(rng, compare), then: list(rng, op), or_else: list(rng, op) }
}

fn step(rng: &mut Rng) -> Step {
    let id = TxnId { home: ShardId(rng.u32(0..3)), number: number(rng) };
    let decisions = [Decision::Commit(op_result(rng)), Decision::Repeat { first: id.home }];
    let lapse_ms = if rng.bool() { number(rng) } else { 0 };
    match rng.u8(0..7) {
        0 => Step::Begin { txn: txn(rng), shards: number(rng) as u32, reserve: rng.bool(), lapse_ms },
        1 => {
            let attempt = two_phase::Attempt { age: number(rng), id };
            Step::Prepare { attempt, part: txn(rng), user: text(rng), is_first: rng.bool(), lapse_ms }
        }
        2 => Step::Decide {
            number: id.number,
            clock: number(rng),
            decision: rng.choice(decisions).expect("two"),
        },
        3 => Step::Finish {
            id,
            branch: some(rng, Rng::bool).into(),
            over_below: number(rng),
            label: some(rng, |rng| Label { unix_ms: number(rng), ..Label::default() }),
        },
        4 => Step::Forget { numbers: list(rng, number) },
        5 => Step::Release { id },
        _ => Step::Inquire { number: id.number, participant: id.home },
    }
}

fn vote(rng: &mut Rng) -> Vote {
    let trial =
        Trial { truths: list(rng, Rng::bool), then: Ok(vec![op_result(rng)]), or_else: Err(kv_error(rng)) };
    if rng.bool() { Vote::Prepared { clock: number(rng), trial } } else { Vote::Stuck(text(rng)) }
}

pub fn command(rng: &mut Rng) -> Command {
    match rng.u8(0..15) {
        0 | 1 => Command::Txn(txn(rng)),
        14 => Command::Step(Box::new(step(rng))),
        2 => Command::Grant { ttl_ms: number(rng), window: number(rng) as u32 },
        3 => Command::Renew { lease: lease(rng) },
        4 => Command::Revoke { lease: lease(rng) },
        5 => Command::Advance,
        6 => Command::RaiseRevision { to: number(rng) },
        7 => Command::GrantWithId { lease: lease(rng), ttl_ms: number(rng) },
        8 => Command::Compact { below: number(rng) },
        9 => Command::LimitHistory { bytes: number(rng) },
        10 => Command::Load { attempt: number(rng), step: Box::new(load_step(rng)) },
        11 if rng.bool() => Command::UseLevel { level: number(rng) as u32, closed: rng.bool() },
        11 if rng.bool() => Command::RequireRights { map: number(rng) },
        11 if rng.bool() => Command::NumberTerm { term: number(rng), unix_ms: number(rng) },
        11 if rng.bool() => Command::SetReadOnly { on: rng.bool() },
        11 if rng.bool() => {
            let successor = quorate::internal::logic::kv::Successor {
                addresses: list(rng, text),
                copy: number(rng),
                options: number(rng),
                attempt: number(rng),
                revision: number(rng),
            };
            Command::Succession(Box::new(quorate::internal::logic::kv::Succession::Replace(successor)))
        }
        11 => Command::RenewMany { leases: list(rng, lease) },
        _ => Command::Do(op(rng)),
    }
}

fn request(rng: &mut Rng) -> RequestBody {
    match rng.u8(0..6) {
        5 => RequestBody::WitnessedReadIndex(Witness {
            node: NodeId(number(rng)),
            birth: position(rng),
            term: number(rng),
        }),
        4 => RequestBody::ReadIndex,
        0 => RequestBody::Admin(AdminRequest::Chaos(Chaos::Hang { actor: text(rng), ms: number(rng) })),
        1 => RequestBody::Admin(AdminRequest::TransferLeader { to: some(rng, |rng| NodeId(number(rng))) }),
        2 => {
            let consistency = *rng
                .choice(&[
                    Consistency::Linearizable,
                    Consistency::Lease,
                    Consistency::Stale,
                    Consistency::Replica,
                ])
                .expect("four");
            RequestBody::Read { op: op(rng), consistency, wait_ms: number(rng) as u32 }
        }
        _ => {
            let stamp =
                some(rng, |rng| Stamp { session: lease(rng), seq: number(rng), acked_below: number(rng) });
            RequestBody::Write { stamp, command: command(rng) }
        }
    }
}

fn record(rng: &mut Rng) -> Record {
    let (version, created, modified) = (number(rng), number(rng), number(rng));
    Record { key: blob(rng), value: blob(rng), version, created, modified, lifetime: lifetime(rng) }
}

fn op_result(rng: &mut Rng) -> OpResult {
    match rng.u8(0..13) {
        11 => OpResult::Moment(list(rng, |rng| (ShardId(number(rng) as u32), number(rng)))),
        12 => OpResult::Vote(Box::new(vote(rng))),
        0 => OpResult::Record(some(rng, record)),
        1 => OpResult::Records { records: list(rng, record), next: blob(rng) },
        2 => OpResult::Version(number(rng)),
        3 => OpResult::Deleted(rng.bool()),
        4 => OpResult::Txn {
            succeeded: rng.bool(),
            results: (0..rng.u8(0..3)).map(|_| op_result(rng)).collect(),
        },
        5 => OpResult::Lease { lease: lease(rng), ttl_ms: number(rng), window: number(rng) as u32 },
        6 => OpResult::Selected { records: list(rng, record), more: rng.bool(), count: some(rng, number) },
        7 => OpResult::DeletedRange(number(rng)),
        8 => {
            let events = list(rng, |rng| Event { record: record(rng), previous: some(rng, record) });
            OpResult::Changes { events, upto: number(rng), skip: number(rng) }
        }
        9 => OpResult::Renewed(list(rng, |rng| match rng.u8(0..3) {
            0 => Renewal::TtlMs(number(rng)),
            1 => Renewal::Denied(text(rng)),
            _ => Renewal::Expired,
        })),
        _ => OpResult::Done,
    }
}

fn reply(rng: &mut Rng) -> Reply {
    Reply { revision: number(rng), result: op_result(rng) }
}

fn kv_error(rng: &mut Rng) -> KvError {
    match rng.u8(0..9) {
        0 => KvError::Operation { position: number(rng) as u32, error: Box::new(kv_error(rng)) },
        1 => KvError::Limit { limit: text(rng), what: text(rng), max: number(rng), asked: number(rng) },
        2 => KvError::SessionExpired,
        3 => KvError::Duplicate,
        4 => KvError::LeaseExpired,
        5 => KvError::CrossSlot { first: blob(rng), second: blob(rng) },
        6 => KvError::ForeignLease { key: blob(rng) },
        7 => KvError::NotANumber { key: blob(rng) },
        _ => KvError::Malformed(text(rng)),
    }
}

fn tree(rng: &mut Rng, depth: usize) -> ActorStatus {
    let children = if depth == 0 { Vec::new() } else { vec![tree(rng, depth - 1), tree(rng, 0)] };
    ActorStatus {
        name: text(rng),
        state: text(rng),
        generation: number(rng),
        restarts: number(rng),
        last_cause: some(rng, text),
        children,
    }
}

fn result(rng: &mut Rng) -> Result<Answer, ServerError> {
    match rng.u8(0..13) {
        0 => Err(ServerError::NotLeader { leader: some(rng, |rng| NodeId(number(rng))) }),
        1 => Err(ServerError::Busy { limit: text(rng) }),
        2 => Err(ServerError::Unknown),
        3 => Err(ServerError::NoSuchShard),
        4 => Err(ServerError::Invalid(text(rng))),
        5 => Err(ServerError::Refused(kv_error(rng))),
        6 => Err(ServerError::PermissionDenied(text(rng))),
        7 => Ok(Answer::Admin(Box::new(AdminReply::Tree(tree(rng, 10))))),
        8 => Err(ServerError::Cancelled),
        9 => Ok(Answer::ReadIndex { commit: position(rng), time_ms: number(rng) }),
        _ => Ok(Answer::Kv(reply(rng))),
    }
}

fn user(rng: &mut Rng) -> User {
    let prefixes = |rng: &mut Rng| list(rng, text).into_iter().collect();
    let access = Access {
        read: prefixes(rng),
        write: prefixes(rng),
        jobs: rng.bool(),
        admin: rng.bool(),
        ..Access::default()
    };
    User { token: text(rng), access }
}

fn map(rng: &mut Rng) -> ClusterMap {
    let group = |rng: &mut Rng| GroupId(number(rng) as u32);
    let node = |rng: &mut Rng| NodeId(number(rng));
    let member =
        |rng: &mut Rng| (node(rng), Member { address: text(rng), store: number(rng), removed: rng.bool() });
    ClusterMap {
        level: rng.u32(..),
        number: number(rng),
        cluster: text(rng),
        recovery: number(rng),
        shards: number(rng) as u32,
        founders: list(rng, |rng| (group(rng), list(rng, node).into_iter().collect())).into_iter().collect(),
        nodes: list(rng, member).into_iter().collect(),
        groups: list(rng, |rng| {
            let nodes = list(rng, node).into_iter().collect();
            (group(rng), ReplicaGroup { nodes, since: number(rng) })
        })
        .into_iter()
        .collect(),
        owners: list(rng, |rng| Owner {
            group: group(rng),
            since: number(rng),
            before: [NodeId(number(rng))].into(),
        }),
        users: list(rng, |rng| (text(rng), user(rng))).into_iter().collect(),
    }
}

pub fn packet(rng: &mut Rng) -> Packet {
    match rng.u8(0..13) {
        0 => Packet::Hello(Hello {
            oldest: rng.u32(..3),
            level: rng.u32(..3),
            version: number(rng) as u32,
            cluster: text(rng),
            node: some(rng, |rng| NodeId(number(rng))),
            store: number(rng),
            peer_store: number(rng),
            recovery: number(rng),
            address: text(rng),
            token: Token::from(text(rng).trim()),
        }),
        1 => Packet::Welcome(Welcome {
            oldest: rng.u32(..3),
            level: rng.u32(..3),
            version: number(rng) as u32,
            cluster: text(rng),
            node: NodeId(number(rng)),
            store: number(rng),
            nodes: list(rng, |rng| (NodeId(number(rng)), text(rng))),
            shards: number(rng) as u32,
            recovery: number(rng),
        }),
        2 => Packet::Goodbye { reason: text(rng), fatal: rng.bool() },
        3 => Packet::Ping(number(rng)),
        4 => Packet::Pong(number(rng)),
        5 | 6 => Packet::Request(Request { id: number(rng), shard: shard(rng), body: request(rng) }),
        7 | 8 => Packet::Response(Response { id: number(rng), result: result(rng) }),
        9 => Packet::Nodes(list(rng, |rng| (NodeId(number(rng)), text(rng)))),
        10 => Packet::Founding(number(rng)),
        11 => Packet::Map(Box::new(map(rng))),
        12 if rng.bool() => Packet::Within { map: number(rng), visitor: some(rng, visitor) },
        12 if rng.bool() => Packet::From { host: text(rng) },
        12 => Packet::Cancel(number(rng)),
        _ => Packet::Raft(Envelope {
            shard: shard(rng),
            from: NodeId(number(rng)),
            to: NodeId(number(rng)),
            term: number(rng),
            births: Births { from: position(rng), to: position(rng) },
            body: raft(rng),
        }),
    }
}

fn visitor(rng: &mut Rng) -> Visitor {
    if rng.bool() {
        return Visitor::Certified;
    }
    Visitor::User { name: text(rng), seal: text(rng), password: some(rng, text) }
}
