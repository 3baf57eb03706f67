//! Backup and restore of all keys and users of a cluster.
//!
//! Each shard is saved as it was at one moment, from a follower if possible. `moment` makes that the same moment for
//! all shards. In a restored cluster, revisions, and with them fencing tokens, continue above all those of the old one.
//!
//! `messages::backup` has the formats. `loading` restores format 3. Formats 1 and 2 have only keys, values and users,
//! and are restored with ordinary puts.
//! `placing` maps a backup to the cluster: `layout` its keys and leases, and `port_move` the permissions of a port that
//! gets a name. `reshard` copies a cluster into one with another number of shards, and `reopen` gives that copy up.
//! `listing` reads the keys of a backup without a cluster. `series` decides which backups in a directory supersede each
//! other, using the metadata that `trailer` appends to each. `falls` spares the backups from before a large loss of
//! keys. `record` reports a verified backup to the cluster.

mod earlier_leases;
pub(crate) mod falls;
mod layout;
mod listing;
mod loading;
mod moment;
mod placing;
mod port_move;
pub(crate) mod record;
pub(crate) mod reopen;
pub(crate) mod reshard;
pub(crate) mod series;
pub(crate) mod trailer;
pub(super) mod users;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::stream::{StreamExt, TryStreamExt, iter};
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

pub(super) use self::earlier_leases::LeaseTable;
pub(crate) use self::listing::{Listed, list, list_snapshot};
use self::loading::Restore;
pub(crate) use self::placing::Options;
pub(crate) use self::port_move::PortMove;
use self::series::Totals;
use super::load::{self, Summary};
use super::origin::Origin;
use super::plan::Plan;
use super::revisions::Calendar;
use crate::client::{Client, Moment, waiting_for_space};
use crate::logic::access::{Roster, Users};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::{ClusterMap, RESERVED_KEYS, Source};
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::op::{Command, Lifetime, LoadStatus, Op, Range, Record, Revision};
use crate::logic::kv::{Sharding, quoted};
use crate::logic::messagepack;
use crate::messages::admin::ReplicaRole;
use crate::messages::backup::{
    ANY_FORMAT, FORMAT_1, FORMAT_2, FORMAT_3, FORMAT_4, Part, SavedKey, ShardSaver, date_of, head, new_id,
};
use crate::messages::client::Consistency;
use crate::node::monitoring::cluster_status;

/// How a snapshot of etcd begins: the header of the first page of bbolt, and the first byte of its magic number.
pub(crate) const ETCD_FORMAT: &[u8; FORMAT_1.len()] = b"\0\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\xed";
/// Maximum length of a body. A part has at least one record, and no record is longer.
pub(super) const MAX_PART: u32 = 64 << 20;
/// Maximum number of puts in flight during a restore.
const MAX_PUTS_IN_FLIGHT: usize = 512;
/// Maximum number of attempts to save a shard, each from another replica if possible, or all shards at one moment.
pub(crate) const MAX_ATTEMPTS: usize = 5;
/// A key that exists in the new cluster during a restore of format 1 or 2. Its value is the id of the backup.
const MARKER: &str = "quorate-restore";
const MAY_BE_OLD: &str = "the backup may be old: the reachable replicas may lack acknowledged writes";
const SEVERAL_MOMENTS: &str = "each shard was saved at a moment of its own, so a transaction over several shards may \
                               be saved in part; one moment of all shards needs a backup without --stale";
const HALF_RESTORED: &str =
    "the backup was taken before a restore had finished, so it may lack keys and users";

/// Why a backup or restore failed.
#[derive(Debug, Error)]
pub enum BackupError {
    /// The cluster returned an error.
    #[error(transparent)]
    Cluster(#[from] ClerkError),
    /// Reading or writing the backup failed.
    #[error("cannot {0} the backup: {1}")]
    Io(&'static str, io::Error),
    /// The backup is damaged or incomplete.
    #[error("invalid backup: {0}")]
    Damaged(String),
    /// The cluster already has data.
    #[error("{0}")]
    Refused(String),
}

impl Summary {
    /// Logs the warnings, and returns the number of keys.
    fn logged(self) -> u64 {
        self.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        self.keys
    }
}

impl Totals {
    /// Adds the totals of the next shard.
    fn add(&mut self, saver: &ShardSaver) {
        self.keys += saver.keys;
        self.permanent_keys += saver.permanent_keys;
        self.revisions.push(saver.saved_revision);
        self.oldest_keys.push(saver.oldest_permanent_key);
    }
}

/// The destination of a backup.
pub enum Target {
    /// A file. If saving a shard is interrupted, it is truncated and the shard is written again.
    File(BufWriter<File>),
    /// A stream, which cannot be truncated.
    Stream(Box<dyn Write>),
}

impl Target {
    fn writer(&mut self) -> &mut dyn Write {
        match self {
            Target::File(file) => file,
            Target::Stream(stream) => stream,
        }
    }

    fn part(&mut self, part: &Part) -> Result<(), BackupError> {
        self.writer().write_all(&part.encode()).map_err(unwritable)
    }

    /// Writes what is buffered, and makes a file durable.
    fn finish(&mut self) -> Result<(), BackupError> {
        self.writer().flush().map_err(unwritable)?;
        match self {
            Target::File(file) => file.get_ref().sync_all().map_err(unwritable),
            Target::Stream(_) => Ok(()),
        }
    }

    /// Returns the position of the next part, or `None` for a stream.
    fn position(&mut self) -> Result<Option<u64>, BackupError> {
        match self {
            Target::File(file) => file.stream_position().map(Some).map_err(unwritable),
            Target::Stream(_) => Ok(None),
        }
    }

    fn truncate(&mut self, position: u64) -> Result<(), BackupError> {
        let Target::File(file) = self else { unreachable!("only a file has positions") };
        let back = file.seek(SeekFrom::Start(position)).and_then(|_| file.get_ref().set_len(position));
        back.map_err(unwritable)
    }
}

fn unwritable(error: io::Error) -> BackupError {
    BackupError::Io("write", error)
}

/// Saves all keys and users, and returns the number of keys. `progress` is called with the number of saved keys and an
/// estimate of the total. Warnings are logged. With a client that makes stale reads, the backup needs no leader, and
/// may lack the latest writes.
///
/// # Errors
/// See [`BackupError`]. After an error, the written data is unusable.
pub async fn save(
    client: &Client,
    out: &mut Target,
    progress: &dyn Fn(u64, u64),
) -> Result<u64, BackupError> {
    save_with_summary(client, out, Some(SystemTime::now()), progress).await.map(Summary::logged)
}

/// Like [`save`], but returns the warnings.
pub(crate) async fn save_with_summary(
    client: &Client,
    out: &mut Target,
    date: Option<SystemTime>,
    progress: &dyn Fn(u64, u64),
) -> Result<Summary, BackupError> {
    let origin = Origin::of(client, &client.await_cluster().await?).await?;
    let (summary, totals) = save_with_totals(client, out, date, &origin, progress).await?;
    trailer::append(out, &totals, None).map(|()| summary)
}

/// Like [`save_with_summary`], but returns the totals for the [`trailer`], which the caller must append.
pub(crate) async fn save_with_totals(
    client: &Client,
    out: &mut Target,
    date: Option<SystemTime>,
    origin: &Origin,
    progress: &dyn Fn(u64, u64),
) -> Result<(Summary, Totals), BackupError> {
    let (summary, totals) = save_at(client, out, date, None, progress).await?;
    // A client continues with whatever cluster answers at its addresses.
    if origin.identity.id().zip(client.identity().await?.id()).is_some_and(|(before, now)| before != now) {
        return Err(ClerkError::Unavailable("the cluster was replaced during the backup".to_owned()).into());
    }
    Ok((summary, Totals { identity: origin.identity.clone(), ..totals }))
}

/// Saves the keys at a recent consistent snapshot, with the given users and leases. Returns the number of keys.
pub(super) async fn save_moment(
    client: &Client,
    out: &mut Target,
    date: SystemTime,
    moment: &Moment,
    users: &Roster,
    leases: &LeaseTable,
) -> Result<u64, BackupError> {
    Ok(save_at(client, out, Some(date), Some((moment, users, leases)), &|_, _| ()).await?.0.keys)
}

async fn save_at(
    client: &Client,
    out: &mut Target,
    date: Option<SystemTime>,
    at: Option<(&Moment, &Roster, &LeaseTable)>,
    progress: &dyn Fn(u64, u64),
) -> Result<(Summary, Totals), BackupError> {
    let mut warnings = Vec::new();
    let mut map = client.await_cluster().await?;
    let mut is_newest = false;
    if client.reads_stale() {
        warnings.push(MAY_BE_OLD.to_owned());
    } else {
        // The keys can be saved even if the system shard has no leader.
        match client.cluster_at(u64::MAX).await {
            Ok(newest) => (map, is_newest) = (newest, true),
            Err(_) if map.users.is_empty() => {}
            Err(error) => warnings.push(format!("the latest changes of users may be missing: {error}")),
        }
    }
    let was_restoring = is_restoring(client).await;
    let roster = if let Some((_, users, _)) = at {
        users.clone()
    } else if is_newest {
        client.roster(true).await?
    } else {
        client.with_consistency(Consistency::Stale).roster(true).await?
    };
    let users = roster.users.len() as u64;
    let begin = Part::Begin { id: new_id(date), cluster: map.cluster.clone() };
    out.writer().write_all(&head(begin, roster)).map_err(unwritable)?;
    let totals = if at.is_some() || (map.shards > 1 && !client.reads_stale()) {
        moment::save(client, out, at.map(|(moment, _, leases)| (moment, leases)), progress).await?
    } else {
        warnings.extend((map.shards > 1).then(|| SEVERAL_MOMENTS.to_owned()));
        let mut totals = Totals::default();
        let mut down = BTreeSet::new();
        for shard in (1..=map.shards).map(ShardId) {
            let keys = totals.keys;
            let saver = save_shard(&client.with_shard(shard), shard, &mut down, out, &|now, all| {
                // Shards have about the same number of keys.
                progress(keys + now, keys + all * u64::from(map.shards - shard.0 + 1));
            })
            .await?;
            totals.add(&saver);
        }
        totals
    };
    let keys = totals.keys;
    out.part(&Part::End { keys })?;
    out.writer().flush().map_err(unwritable)?;
    if was_restoring || is_restoring(client).await {
        let text = "a restore to this cluster has not finished, so the backup may lack keys and users; repeat \
                    `quorate restore`, and keep the backup that it reads";
        warnings.push(text.to_owned());
    }
    Ok((Summary { keys, users, warnings }, Totals { cluster: map.cluster, ..totals }))
}

/// Returns whether the cluster is known to have the marker of a restore.
async fn is_restoring(client: &Client) -> bool {
    client.get(MARKER).await.is_ok_and(|found| found.is_some_and(|record| is_backup_id(&record.value)))
}

/// Tells the value of the marker from that of an ordinary key with the same name.
fn is_backup_id(value: &[u8]) -> bool {
    value.len() == 16 && value.iter().all(u8::is_ascii_hexdigit)
}

/// Saves a shard from one of its replicas, and retries with others if that fails.
async fn save_shard(
    client: &Client,
    shard: ShardId,
    down: &mut BTreeSet<NodeId>,
    out: &mut Target,
    progress: &dyn Fn(u64, u64),
) -> Result<ShardSaver, BackupError> {
    let begin = out.position()?;
    // The backup must include all writes that were acknowledged before it began.
    let revision =
        if client.reads_stale() { 0 } else { current_revision(client).await.map_err(suggest_stale)? };
    let mut tried = BTreeSet::new();
    for attempt in 1.. {
        // The shard may have moved to nodes that joined after the backup began.
        let map = client.await_cluster().await?;
        let Some((node, keys)) = replica(client, &map, shard, down, &mut tried).await else {
            let text = format!("no reachable node has a replica of {shard}");
            return Err(ClerkError::Unavailable(text).into());
        };
        let mut saver = ShardSaver::new(map.shards, Range::default(), revision);
        let saved = save_copy(client, node, &mut saver, out, &|now| progress(now, keys)).await;
        match (saved, begin) {
            // Nothing is written before the first key.
            (Err(BackupError::Cluster(_)), _) if saver.keys == 0 && attempt < MAX_ATTEMPTS => {}
            (Err(BackupError::Cluster(_)), Some(begin)) if attempt < MAX_ATTEMPTS => out.truncate(begin)?,
            (saved, _) => return saved.map(|()| saver),
        }
    }
    unreachable!("the last attempt returns")
}

/// Returns the revision of the client's shard. It waits while the shard is closed.
async fn current_revision(client: &Client) -> Result<Revision, ClerkError> {
    let any = Range { max_keys: 1, keys_only: true, ..Range::default() };
    match client.read(Op::Range(any)).await {
        // A replaced store serves no keys, but it can still be saved.
        Err(ClerkError::Invalid(_)) => Ok(client.read(Op::LoadStatus).await?.revision),
        reply => Ok(reply?.revision),
    }
}

fn suggest_stale(mut error: ClerkError) -> ClerkError {
    if let ClerkError::Timeout { cause, .. } = &mut error {
        cause.push_str("; `quorate backup --stale` saves what the reachable replicas have");
    }
    error
}

/// Returns the best replica to read from, with its number of keys. Prefers replicas that were not tried yet, and
/// followers, or for a stale backup the newest replica.
/// `down` has the nodes that did not answer before: waiting for them again would delay every shard.
async fn replica(
    client: &Client,
    map: &ClusterMap,
    shard: ShardId,
    down: &mut BTreeSet<NodeId>,
    tried: &mut BTreeSet<NodeId>,
) -> Option<(NodeId, u64)> {
    // Fail fast at first, and wait for unreachable nodes only if no other node has a replica.
    for client in [&client.failing_fast(), client] {
        let mut nodes = cluster_status::addresses(map);
        nodes.retain(|(node, _)| !down.contains(node));
        let asked =
            cluster_status::ask_all(client, &nodes, async |client, node| client.status(node).await).await;
        let replicas = cluster_status::shards(&asked).into_iter().filter(|(_, status)| status.shard == shard);
        let best = replicas.min_by_key(|(node, status)| {
            (
                tried.contains(node),
                status.known_role() != Some(ReplicaRole::Follower) && !client.reads_stale(),
                std::cmp::Reverse(status.applied),
            )
        });
        if let Some((node, status)) = best {
            down.extend(asked.iter().filter(|asked| asked.answer.is_err()).map(|asked| asked.node));
            tried.insert(node);
            return Some((node, status.keys));
        }
        // They may be up again.
        down.clear();
    }
    None
}

async fn save_copy(
    client: &Client,
    node: NodeId,
    saver: &mut ShardSaver,
    out: &mut Target,
    progress: &dyn Fn(u64),
) -> Result<(), BackupError> {
    // A stream can continue from another replica only if nothing of this one was written.
    let mut parts = Vec::new();
    while let Some(request) = saver.request() {
        parts.extend(saver.parts(client.admin(Some(node), request).await?)?);
        if saver.keys > 0 || saver.request().is_none() {
            parts.drain(..).try_for_each(|part| out.part(&part))?;
        }
        progress(saver.keys);
    }
    Ok(())
}

/// Reads a backup part by part.
pub(super) struct Reader<'a> {
    from: Box<dyn Read + 'a>,
    /// The id of the backup.
    id: u64,
    pub(super) cluster: String,
    users: Users,
    roster: Roster,
    /// Whether it has format 3 or 4.
    has_revisions: bool,
    /// The number of keys so far.
    pub(super) keys: u64,
    /// The revisions of the shards so far.
    revisions: Vec<Revision>,
    /// The totals in the trailer, once the backup is read to its end.
    totals: Totals,
    /// The time that is taken off each time to live, and the number of keys that it has ended.
    age_ms: u64,
    expired: u64,
}

impl<'a> Reader<'a> {
    /// Reads everything before the keys.
    pub(super) fn new(mut from: Box<dyn Read + 'a>) -> Result<Self, BackupError> {
        let mut format = [0; FORMAT_1.len()];
        from.read_exact(&mut format).map_err(unreadable)?;
        if ![FORMAT_1, FORMAT_2, FORMAT_3, FORMAT_4].contains(&&format[..]) {
            let text = if format == *ETCD_FORMAT {
                "it is a snapshot of etcd, which must be read from a regular file; use `quorate restore FILE`"
            } else if format.starts_with(ANY_FORMAT) {
                "it was written by a newer version of Quorate; restore it with that version"
            } else {
                "it was not written by `quorate backup`; if it is compressed, decompress it first"
            };
            return Err(BackupError::Damaged(text.to_owned()));
        }
        let has_revisions = format == FORMAT_3 || format == FORMAT_4;
        let mut reader = Reader {
            from,
            id: 0,
            cluster: String::new(),
            users: Users::new(),
            roster: Roster::default(),
            has_revisions,
            keys: 0,
            revisions: Vec::new(),
            totals: Totals::default(),
            age_ms: 0,
            expired: 0,
        };
        let Part::Begin { id, cluster } = reader.part()? else { return Err(misplaced_part()) };
        reader.id = id;
        reader.cluster = cluster;
        if format != FORMAT_1 {
            let Part::Users(users) = reader.part()? else { return Err(misplaced_part()) };
            reader.users = users;
        }
        if format == FORMAT_4 {
            let Part::Roster(roster) = reader.part()? else { return Err(misplaced_part()) };
            reader.roster = roster;
        }
        Ok(reader)
    }

    /// Returns the users and roles from which the head of the backup was made.
    pub(super) fn whole_roster(&self) -> Roster {
        if self.roster.accounts.is_empty() {
            return Roster { users: self.users.clone(), ..Roster::default() };
        }
        self.roster.clone()
    }

    /// Returns what a cluster records when it is filled from this backup, which must be read to its end.
    fn source(&self) -> Source {
        Source {
            archived: self.totals.archived.clone(),
            ..self.totals.identity.as_source(self.revisions.clone())
        }
    }

    fn expiry_warning(&self) -> Option<String> {
        (self.expired > 0).then(|| {
            format!(
                "the time to live of {} of the keys has ended since the backup, so they are left out; to get them, \
                 restore to a new cluster with --old-ttls",
                self.expired
            )
        })
    }

    /// Takes from the saved users and keys what they have lost since. Returns the warnings about the users.
    fn catch_up(&mut self, options: &Options) -> Vec<String> {
        // The date has whole seconds.
        let ages = options.now_ms.zip(date_of(self.id));
        self.age_ms = ages.map_or(0, |(now_ms, date_ms)| now_ms.saturating_sub(date_ms + 1000));
        let mut roster = self.whole_roster();
        let mut warnings =
            Vec::from_iter(options.later_users.iter().flat_map(|later| roster.keep_revocations(later)));
        if !warnings.is_empty() {
            warnings.push(
                "to get the users as they were saved, restore to a new cluster with --old-users".to_owned(),
            );
            self.users = roster.accounts.users_with_tokens(&roster.users);
            self.roster = if roster.accounts.is_empty() { Roster::default() } else { roster };
        }
        warnings
    }

    fn count_users(&self) -> u64 {
        self.users.len().max(self.roster.users.len()) as u64
    }

    /// Returns the next part; `None` at the end, which must agree with the number of keys that were read.
    pub(super) fn next(&mut self) -> Result<Option<Part>, BackupError> {
        let mut part = self.part()?;
        let mut lives = |left_ms: Option<&mut u64>| {
            self.keys += 1;
            let Some(left_ms) = left_ms.filter(|_| self.age_ms > 0) else { return true };
            *left_ms = left_ms.saturating_sub(self.age_ms);
            self.expired += u64::from(*left_ms == 0);
            *left_ms > 0
        };
        match &mut part {
            Part::Records(records) => {
                records.retain_mut(|SavedKey(.., ttl_ms)| lives((*ttl_ms > 0).then_some(ttl_ms)))
            }
            Part::Keys(records) => records.retain_mut(|record| match &mut record.lifetime {
                Lifetime::Ttl(left_ms) => lives(Some(left_ms)),
                Lifetime::Forever | Lifetime::Lease(_) => lives(None),
            }),
            Part::Shard { revision, .. } => self.revisions.push(*revision),
            Part::End { keys } if *keys == self.keys => {
                self.totals = trailer::read(&mut self.from)?.unwrap_or_default();
                return Ok(None);
            }
            Part::End { keys } => {
                return Err(BackupError::Damaged(format!("it has {} keys, expected {keys}", self.keys)));
            }
            _ => {}
        }
        Ok(Some(part))
    }

    fn part(&mut self) -> Result<Part, BackupError> {
        let body = read_frame(&mut self.from)?;
        messagepack::from_slice(&body).map_err(|error| BackupError::Damaged(error.to_string()))
    }
}

/// Reads a frame, and returns its body if the checksum matches.
pub(super) fn read_frame(from: &mut dyn Read) -> Result<Vec<u8>, BackupError> {
    let mut length = [0; 4];
    let mut sum = [0; 8];
    from.read_exact(&mut length).map_err(unreadable)?;
    from.read_exact(&mut sum).map_err(unreadable)?;
    let length = u32::from_le_bytes(length);
    if length > MAX_PART {
        return Err(BackupError::Damaged(format!("a part has the invalid length {length}")));
    }
    let mut body = Vec::new();
    from.take(length.into()).read_to_end(&mut body).map_err(unreadable)?;
    if body.len() < length as usize {
        return Err(unreadable(io::ErrorKind::UnexpectedEof.into()));
    }
    if xxh3_64(&body) != u64::from_le_bytes(sum) {
        return Err(BackupError::Damaged("checksum mismatch".to_owned()));
    }
    Ok(body)
}

fn unreadable(error: io::Error) -> BackupError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => BackupError::Damaged("unexpected end of file".to_owned()),
        _ => BackupError::Io("read", error),
    }
}

/// Checks that a backup is complete and undamaged, without a cluster. Returns its number of keys.
///
/// # Errors
/// See [`BackupError`].
pub fn verify(from: impl Read) -> Result<u64, BackupError> {
    Ok(survey(Box::new(from))?.keys)
}

/// Returns when a backup was taken, if its beginning can be read and has a date.
pub(crate) fn unix_ms_of(from: Box<dyn Read + '_>) -> Option<u64> {
    date_of(Reader::new(from).ok()?.id)
}

/// What a backup has. The default stands for one that cannot be read in advance, and may have keys of all shards.
#[derive(Default)]
pub(crate) struct Contents {
    pub keys: u64,
    /// The name of the cluster that was backed up.
    pub cluster: String,
    /// When it was taken, in milliseconds since 1970. Backups of earlier releases have no date.
    pub unix_ms: Option<u64>,
    /// Whether it is the snapshot of an etcd port: it has one of several shards, and all its keys have the same tag.
    is_of_port: bool,
    /// Whether its cluster had several shards.
    is_sharded: bool,
    first_key: Option<Bytes>,
    /// The shard of its first lease.
    leases_of: Option<ShardId>,
}

impl Contents {
    /// Whether a restore fills this shard.
    fn fills(&self, sharding: Sharding, shard: ShardId) -> bool {
        let of_port = self.first_key.as_ref().map(|key| sharding.shard_of(key)).or(self.leases_of);
        !self.is_of_port || of_port == Some(shard)
    }
}

/// Like [`verify`], but returns what a restore needs to know.
pub(crate) fn survey(from: Box<dyn Read + '_>) -> Result<Contents, BackupError> {
    let mut reader = Reader::new(from)?;
    let mut contents = Contents::default();
    let mut saved_shards = 0;
    while let Some(part) = reader.next()? {
        match part {
            Part::Records(_) if !reader.has_revisions => {}
            Part::Keys(records) if reader.has_revisions => {
                contents.first_key = contents.first_key.or(records.first().map(|record| record.key.clone()));
            }
            Part::Shard { shards, .. } if reader.has_revisions => {
                saved_shards += 1;
                contents.is_of_port = saved_shards == 1 && shards > 1;
                contents.is_sharded = shards > 1;
            }
            Part::Leases(leases) if reader.has_revisions => {
                contents.leases_of = contents.leases_of.or(leases.first().map(|first| first.lease.shard));
            }
            _ => return Err(misplaced_part()),
        }
    }
    Ok(Contents { keys: reader.keys, unix_ms: date_of(reader.id), cluster: reader.cluster, ..contents })
}

pub(super) fn misplaced_part() -> BackupError {
    BackupError::Damaged("its parts are incomplete or in the wrong order".to_owned())
}

/// Writes all keys and users of a backup to a cluster without keys, and returns the number of keys. The cluster may
/// have another number of shards, and keeps its own users. Keys whose time to live has ended since are left out. An
/// interrupted restore may be repeated. `progress` is called
/// with the number of written keys. Warnings are logged.
///
/// # Errors
/// See [`BackupError`].
pub async fn restore(client: &Client, from: impl Read, progress: &dyn Fn(u64)) -> Result<u64, BackupError> {
    // A simulation's backups have the date of the real clock.
    let now_ms = client.simulated_since().is_none().then(|| client.unix_time_ms());
    let options = Options { now_ms, ..Options::default() };
    Ok(restore_stream(client, Box::new(from), &options, progress).await?.logged())
}

/// Like [`restore`], but returns the warnings.
pub(crate) async fn restore_stream(
    client: &Client,
    from: Box<dyn Read + '_>,
    options: &Options,
    progress: &dyn Fn(u64),
) -> Result<Summary, BackupError> {
    let mut reader = Reader::new(from)?;
    let revoked = reader.catch_up(options);
    let summary = if is_loaded(&reader, options)? {
        loading::restore_stream(client, reader, options, progress).await?
    } else {
        restore_with_puts(client, reader, options, progress).await?
    };
    Ok(summary.with_warnings(revoked))
}

/// A restore that has found no obstacle, and has changed nothing so far.
pub(crate) struct Planned<'a> {
    client: &'a Client,
    options: &'a Options,
    /// `None` if the keys are restored with ordinary puts.
    load: Option<Restore>,
    /// What the restore will do.
    pub summary: Summary,
}

/// Reads a whole backup, and checks that the cluster can take it. The shards for which the backup has no `contents` are
/// left alone.
pub(crate) async fn plan_restore<'a>(
    client: &'a Client,
    from: Box<dyn Read + '_>,
    contents: &Contents,
    options: &'a Options,
) -> Result<Planned<'a>, BackupError> {
    if options.port_move.is_some() && contents.is_sharded {
        return Err(BackupError::Refused(layout::HAS_NAMES.to_owned()));
    }
    let mut reader = Reader::new(from)?;
    let revoked = reader.catch_up(options);
    if !is_loaded(&reader, options)? {
        let summary = plan_puts(client, reader).await?.with_warnings(revoked);
        return Ok(Planned { client, options, load: None, summary });
    }
    let mut load = Restore::plan(client, reader, contents, options).await?;
    let summary = std::mem::take(&mut load.summary).with_warnings(revoked);
    Ok(Planned { client, options, load: Some(load), summary })
}

impl Planned<'_> {
    /// Restores the backup, which `from` reads again.
    pub(crate) async fn run(
        self,
        from: Box<dyn Read + '_>,
        progress: &dyn Fn(u64),
    ) -> Result<Summary, BackupError> {
        let mut reader = Reader::new(from)?;
        let revoked = reader.catch_up(self.options);
        let summary = match self.load {
            Some(load) => load.run(self.client, reader, self.options, progress).await?,
            None => restore_with_puts(self.client, reader, self.options, progress).await?,
        };
        Ok(summary.with_warnings(revoked))
    }
}

/// Whether a backup is restored with a load, and not with ordinary puts.
fn is_loaded(reader: &Reader<'_>, options: &Options) -> Result<bool, BackupError> {
    if !reader.has_revisions && options.port_move.is_some() {
        return Err(BackupError::Refused(
            "--port needs a backup with revisions, of format 3 or later".to_owned(),
        ));
    }
    Ok(reader.has_revisions)
}

/// Plans a restore with ordinary puts.
async fn plan_puts(client: &Client, mut reader: Reader<'_>) -> Result<Summary, BackupError> {
    let map = client.await_cluster().await?;
    // In the other cases, `prepare` finds the keys before anything is written.
    let statuses = load::statuses_to_fill(client, (1..=map.shards).map(ShardId)).await?;
    if let Some(status) = statuses.into_iter().find(load::is_occupied)
        && !is_restoring(client).await
    {
        return Err(has_data(&map.cluster, &status.first_key));
    }
    let mut plan = Plan::for_cluster(client).await?;
    let mut keys = 0;
    while let Some(part) = reader.next()? {
        for SavedKey(key, value, _) in saved_keys(part)? {
            plan.add_record(&Record { key, value, version: 1, ..Record::default() }, 0);
            keys += 1;
        }
    }
    let mut findings = plan.assess(&plan.sharding.all().collect());
    // Unlike a load, a put cannot exceed the limit of its store.
    findings.obstacles.append(&mut findings.losses);
    users::assess(client, &reader.users, &reader.roster, false, &mut findings).await?;
    Ok(Summary {
        keys,
        users: reader.count_users(),
        warnings: findings.accept(true).map_err(BackupError::Refused)?,
    })
}

/// Returns the keys of a part that ordinary puts can restore. Those with leases are left out.
fn saved_keys(part: Part) -> Result<Vec<SavedKey>, BackupError> {
    match part {
        Part::Shard { .. } | Part::Leases(_) => Ok(Vec::new()),
        Part::Records(records) => Ok(records),
        Part::Keys(records) => Ok(records.into_iter().filter_map(SavedKey::of).collect()),
        _ => Err(misplaced_part()),
    }
}

async fn restore_with_puts(
    client: &Client,
    mut reader: Reader<'_>,
    options: &Options,
    progress: &dyn Fn(u64),
) -> Result<Summary, BackupError> {
    let map = client.await_cluster().await?;
    // Ordinary puts cannot fill the shards that have started closed.
    load::open_empty(client, map.shards, LoadStatus::is_closed_since_start).await?;
    prepare(client, reader.id, options.seen_revision.unwrap_or(0)).await?;
    let mut summary = Summary::default();
    let has_logins = reader.roster.accounts.is_enabled;
    if has_logins {
        // Each put can be read at once.
        users::restore(client, &reader.users, &reader.roster, &mut summary).await?;
    }
    let mut warnings = Vec::new();
    let put = async |client: &Client| put_keys(client, &mut reader, &mut summary, progress).await;
    load::behind_logins(client, has_logins, &mut warnings, put).await?;
    summary.warnings.extend(warnings.into_iter().chain(reader.expiry_warning()));
    Ok(summary)
}

/// Restores the keys with ordinary puts, and then the users if the backup has logins off.
async fn put_keys(
    client: &Client,
    reader: &mut Reader<'_>,
    summary: &mut Summary,
    progress: &dyn Fn(u64),
) -> Result<(), BackupError> {
    let put = |SavedKey(key, value, ttl_ms)| {
        let lifetime = if ttl_ms == 0 { Lifetime::Forever } else { Lifetime::Ttl(ttl_ms) };
        waiting_for_space(move || client.put_for(key.clone(), value.clone(), lifetime))
    };
    let mut saved_marker = None;
    while let Some(part) = reader.next()? {
        let mut records = saved_keys(part)?;
        summary.keys += records.len() as u64;
        // If it replaced the marker of this restore, the restore could not be repeated.
        if let Some(position) = records.iter().position(|saved| saved.0 == MARKER) {
            saved_marker = Some(records.remove(position));
        }
        let puts = iter(records.into_iter().map(put)).buffer_unordered(MAX_PUTS_IN_FLIGHT);
        puts.try_for_each(async |_| Ok(())).await?;
        progress(reader.keys);
    }
    // Without logins the users come last, so that their clients cannot connect while some keys are missing.
    if !reader.roster.accounts.is_enabled {
        users::restore(client, &reader.users, &reader.roster, summary).await?;
    }
    client.delete(MARKER).await?;
    match saved_marker {
        Some(saved) if is_backup_id(&saved.1) => {
            summary.warnings.push(HALF_RESTORED.to_owned());
            summary.keys -= 1;
        }
        Some(saved) => drop(put(saved).await?),
        None => {}
    }
    Ok(())
}

fn has_data(cluster: &str, key: &[u8]) -> BackupError {
    let key = quoted(key);
    BackupError::Refused(format!(
        "cluster {cluster:?} already has data, such as the key {key}; restore to a new cluster, or only some keys \
         with --prefix"
    ))
}

/// Checks that the cluster has no other data than that of this backup, and raises the revisions of all shards.
async fn prepare(client: &Client, id: u64, seen_revision: Revision) -> Result<(), BackupError> {
    let id = format!("{id:016x}");
    match client.get(MARKER).await? {
        Some(record) if record.value == id => return Ok(()),
        Some(_) => {
            let text = "the restore of another backup to this cluster is incomplete; repeat it, or use a new cluster";
            return Err(BackupError::Refused(text.to_owned()));
        }
        None => {}
    }
    let map = client.await_cluster().await?;
    // The internal keys of the cluster lie between the two ranges.
    let behind = Range::prefix(RESERVED_KEYS).end;
    for shard in (1..=map.shards).map(ShardId) {
        for (start, end) in
            [(Bytes::new(), Bytes::from_static(RESERVED_KEYS.as_bytes())), (behind.clone(), Bytes::new())]
        {
            let first = Range { start, end, max_keys: 1, keys_only: true, ..Range::default() };
            if let Some(record) =
                client.with_shard(shard).including_locks().range(first).await?.records.first()
            {
                return Err(has_data(&map.cluster, &record.key));
            }
        }
    }
    // The backup does not tell whether its cluster had long revisions.
    let to = Calendar::of(client).now_us().max(seen_revision);
    for shard in (1..=map.shards).map(ShardId) {
        client.with_shard(shard).write(Command::RaiseRevision { to }).await?;
    }
    client.put_if(MARKER, id, 0).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(format: &[u8], parts: &[Part]) -> Vec<u8> {
        let file = tempfile::tempfile().expect("a file");
        let mut target = Target::File(BufWriter::new(file));
        parts.iter().for_each(|part| target.part(part).expect("written"));
        let Target::File(file) = target else { unreachable!("it is one") };
        let mut file = file.into_inner().expect("flushed");
        let mut bytes = format.to_vec();
        file.seek(SeekFrom::Start(0)).and_then(|_| file.read_to_end(&mut bytes)).expect("read");
        bytes
    }

    #[test]
    fn a_truncated_or_modified_backup_is_rejected() {
        let records = vec![SavedKey("a".into(), "1".into(), 0), SavedKey("b".into(), vec![0; 50].into(), 7)];
        let begin = || Part::Begin { id: 1, cluster: "c".to_owned() };
        let users = Part::Users(Users::new());
        let good = backup(FORMAT_2, &[begin(), users, Part::Records(records), Part::End { keys: 2 }]);
        assert_eq!(verify(&good[..]).expect("whole"), 2);
        for length in 0..good.len() {
            assert!(matches!(verify(&good[..length]), Err(BackupError::Damaged(_))), "{length}");
        }
        for position in 0..good.len() {
            let mut bad = good.clone();
            bad[position] ^= 1;
            assert!(verify(&bad[..]).is_err(), "{position}");
        }
        for (format, problem) in [
            (FORMAT_1, "0 keys, expected 2"),
            (FORMAT_2, "its parts are incomplete"),
            (b"quorate backup 5\n", "a newer version"),
        ] {
            let bad = backup(format, &[begin(), Part::End { keys: 2 }]);
            let error = verify(&bad[..]).expect_err(problem).to_string();
            assert!(error.contains(problem), "{error}");
        }
    }
}
