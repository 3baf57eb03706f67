//! Reads every file of a line, and checks that none is missing.

use std::collections::BTreeSet;

use super::format::Block;
use super::index::{Cause, ChangesFile};
use super::line::Line;
use super::names::Name;
use super::{ArchiveError, Damage};

/// The result of checking a line. Afterwards, the line's index excludes the damaged files.
#[derive(Debug, Default)]
pub(crate) struct Checked {
    pub bases: u64,
    pub files: u64,
    /// The number of changes. A change that is in several files counts once.
    pub changes: u64,
    pub damage: Vec<Damage>,
}

/// Checks a line. `progress` receives the bytes read so far and the total.
pub(crate) fn check(line: &mut Line, progress: &dyn Fn(u64, u64)) -> Result<Checked, ArchiveError> {
    /// Limits how often the line is listed to pick up files that a follower merges during the check.
    const MAX_LISTINGS: usize = 3;
    let mut checked = Checked::default();
    let mut seen = BTreeSet::new();
    let mut named_bases = BTreeSet::new();
    let mut reached = Vec::new();
    for listing in 1..=MAX_LISTINGS {
        let start = line.index.start.unwrap_or_default();
        let mut names = line.index.names.clone();
        names.retain(|(name, _)| name.end() >= start && seen.insert(*name));
        let all = names.iter().map(|(_, bytes)| bytes).sum();
        let mut done = 0;
        for (name, bytes) in names {
            progress(done, all);
            done += bytes;
            let result = match name {
                Name::Base { .. } => line.verify_base(name).map(|_| checked.bases += 1),
                Name::Changes(span) => {
                    read(line, ChangesFile { span, bytes }, &mut reached, &mut named_bases).map(|changes| {
                        checked.files += 1;
                        checked.changes += changes;
                    })
                }
                Name::Start(_) | Name::Lost(_) | Name::Late(_) | Name::Idle(_) => Ok(()),
            };
            match result {
                Err(ArchiveError::Damaged(damage)) => drop(line.set_aside(&damage)),
                result => result?,
            }
        }
        checked.damage = damage(line, &named_bases);
        if checked.damage.is_empty() || listing == MAX_LISTINGS || !line.list()? {
            break;
        }
    }
    Ok(checked)
}

fn damage(line: &Line, named_bases: &BTreeSet<Name>) -> Vec<Damage> {
    let index = &line.index;
    let start = index.start.unwrap_or_default();
    let is_absent = |name: &&Name| name.end() >= start && index.bases().all(|base| base.at != name.end());
    let holes = index.gaps().into_iter().filter_map(|gap| match gap.cause {
        Cause::Missing(name) => Some(name),
        Cause::Lost | Cause::Late | Cause::NoBase => None,
    });
    let holes = holes.chain(index.missing_end().map(Name::Changes));
    let missing = holes.chain(named_bases.iter().filter(is_absent).copied()).map(|name| line.missing(name));
    let mut damage = Vec::from_iter(line.damage().cloned().chain(missing));
    damage.sort_by(|one, other| one.file.cmp(&other.file));
    damage.dedup();
    damage
}

/// Reads a file, and counts its changes after the revisions in `reached`. Advances `reached`, and adds the bases that
/// the file mentions to `named_bases`.
fn read(
    line: &Line,
    file: ChangesFile,
    reached: &mut Vec<u64>,
    named_bases: &mut BTreeSet<Name>,
) -> Result<u64, ArchiveError> {
    let mut points = line.read(file)?;
    let mut count = 0;
    while let Some(point) = points.next()? {
        reached.resize(point.shards.len(), 0);
        while let Some(block) = points.block()? {
            match block {
                Block::Changes(shard, changes) => {
                    let is_new = |revision| revision > reached[shard.0 as usize - 1];
                    count += changes.iter().filter(|change| is_new(change.event.revision())).count() as u64;
                }
                Block::Base(name) => named_bases.extend(Name::parse(&name)),
                Block::AllLeasesEnded | Block::Granted(_) | Block::Ended(_) | Block::Users(_) => {}
            }
        }
        reached
            .iter_mut()
            .zip(&point.shards)
            .for_each(|(reached, shard)| *reached = shard.revision.max(*reached));
    }
    Ok(count)
}
