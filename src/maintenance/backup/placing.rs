//! The plan of a restore or a reshard: maps the keys, leases and permissions of a backup to a cluster, and finds what
//! cannot move. A check and a load go through the same [`Placer`], so they cannot disagree.

use xxhash_rust::xxh3::Xxh3;

use super::layout::{Layout, Placed};
use super::loading::Shards;
use super::port_move::PortMove;
use super::{BackupError, HALF_RESTORED, MARKER, Reader, is_backup_id, misplaced_part, users};
use crate::client::Client;
use crate::logic::access::Roster;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::Revision;
use crate::logic::kv::quoted;
use crate::maintenance::plan::{Findings, Plan};
use crate::maintenance::revisions::{Calendar, LEAST_LONG_REVISION, after_copy, is_ahead_of_clock};
use crate::messages::backup::Part;

/// What the operator has chosen.
#[derive(Clone, Debug, Default)]
pub(crate) struct Options {
    pub port_move: Option<PortMove>,
    /// The highest revision that clients may have seen, besides those of the backup. `None` if that is unknown.
    pub seen_revision: Option<Revision>,
    /// The users that the cluster had after the backup, the oldest first. What they lack stays revoked.
    pub later_users: Vec<Roster>,
    /// The present, in milliseconds since 1970, if times to live have gone on running since the backup was taken.
    pub now_ms: Option<u64>,
}

impl Options {
    /// Returns a digest of what decides where the keys are; 0 without such options.
    pub(super) fn digest(&self) -> u64 {
        self.port_move.as_ref().map_or(0, |port| xxhash_rust::xxh3::xxh3_64(&port.identity()))
    }
}

/// Reads a backup with revisions, and returns its parts as the cluster must get them.
pub(super) struct Placer<'a> {
    /// Its users and roles have the permissions for the cluster.
    pub reader: Reader<'a>,
    pub layout: Layout,
    pub plan: Plan,
    options: Options,
    calendar: Calendar,
    /// What prevents the move of the permissions.
    obstacles: Vec<String>,
    /// The number of keys so far.
    pub keys: u64,
    /// The highest revision of the shards so far, and a digest of all.
    newest: Revision,
    pub revisions: Xxh3,
    is_half_restored: bool,
    has_ended: bool,
}

impl<'a> Placer<'a> {
    /// `plan` must be empty.
    pub(super) fn new(
        calendar: Calendar,
        mut reader: Reader<'a>,
        plan: Plan,
        options: &Options,
    ) -> Placer<'a> {
        let port_move = options.port_move.as_ref();
        let obstacles = port_move.map(|port| port.move_rights(&mut reader.users, &mut reader.roster));
        Placer {
            reader,
            layout: Layout::new(plan.sharding, &plan.ports, port_move.cloned(), 0),
            plan,
            options: options.clone(),
            calendar,
            obstacles: obstacles.unwrap_or_default(),
            keys: 0,
            newest: 0,
            revisions: Xxh3::new(),
            is_half_restored: false,
            has_ended: false,
        }
    }

    /// Places the next part, and adds it to the plan.
    pub(super) fn next(&mut self) -> Result<Option<Placed>, BackupError> {
        if self.has_ended {
            return Ok(None);
        }
        let placed = match self.reader.next()? {
            Some(Part::Shard { shards, revision }) => {
                self.newest = self.newest.max(revision);
                self.revisions.update(&revision.to_le_bytes());
                self.layout.last_lease = self.opening_revision();
                self.layout.begin_shard(shards)?
            }
            Some(Part::Leases(leases)) => self.layout.place_leases(leases),
            Some(Part::Keys(mut records)) => {
                if let Some(marker) =
                    records.iter().position(|it| it.key == MARKER && is_backup_id(&it.value))
                {
                    records.remove(marker);
                    self.is_half_restored = true;
                }
                self.keys += records.len() as u64;
                self.layout.place_records(records)?
            }
            Some(_) => return Err(misplaced_part()),
            None => {
                self.has_ended = true;
                self.layout.end_shard()
            }
        };
        placed.records.iter().for_each(|record| self.plan.add_record(record, 0));
        placed.leases.iter().for_each(|loaded| self.plan.add_leases(loaded.lease.shard, 1));
        Ok(Some(placed))
    }

    /// Places the rest without loading it.
    pub(super) fn skim(mut self) -> Result<Placer<'a>, BackupError> {
        while self.next()?.is_some() {}
        Ok(self)
    }

    /// Returns the revision above which the cluster opens.
    pub(super) fn opening_revision(&self) -> Revision {
        // Since the backup, another restore may have given clients long revisions.
        let seen = self.options.seen_revision.unwrap_or(LEAST_LONG_REVISION);
        after_copy(self.newest.max(seen), self.calendar.now_us()).max(self.layout.last_lease)
    }

    /// Whether the revisions of the backup are all that is known about those that clients have seen.
    pub(super) fn is_ahead_of_clock(&self) -> bool {
        self.options.seen_revision.is_none()
            && is_ahead_of_clock(self.newest.max(LEAST_LONG_REVISION), self.calendar.now_us())
    }

    /// Returns what speaks against the keys and leases so far.
    pub(super) fn assess_data(&self, shards: &Shards) -> Findings {
        let mut findings = self.plan.assess(&shards.filled);
        let effects = &self.layout.effects;
        findings.obstacles.extend(effects.intruder.as_ref().map(|key| {
            format!(
                "the key {} would appear at the port, whose permissions would then apply to it; rename the key, add \
                 it with --port-prefix, or give the port another name",
                quoted(key)
            )
        }));
        findings.warnings.extend(self.is_half_restored.then(|| HALF_RESTORED.to_owned()));
        findings.warnings.extend((effects.renamed_leases > 0).then(|| {
            "the cluster has another number of shards, so leases have new IDs, and their keys will expire; a lock \
             stays taken until then"
                .to_owned()
        }));
        findings
    }

    /// Returns what speaks against the users and roles, and against the keys and leases so far.
    pub(super) async fn assess(&self, client: &Client, shards: &Shards) -> Result<Findings, ClerkError> {
        let mut findings = self.assess_data(shards);
        findings.obstacles.extend(self.obstacles.iter().cloned());
        let Reader { users: saved, roster, .. } = &self.reader;
        users::assess(client, saved, roster, shards.had_other_load, &mut findings).await?;
        Ok(findings)
    }
}
