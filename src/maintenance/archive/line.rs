//! A *line*: the archived files of one cluster. A cluster whose history is rolled back or replaced starts a new line.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::format::{Block, Decoder, Point};
use super::index::{ChangesFile, Index};
use super::names::Name;
use super::{ArchiveError, Damage};
use crate::maintenance::backup::{self, BackupError};
use crate::maintenance::origin::Origin;
use crate::maintenance::store::Store;

/// The file that has the [`About`] of a line.
pub(super) const ABOUT: &str = "about.json";

/// The description of a line, which helps users and commands choose between lines. A restore does not need it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct About {
    #[serde(flatten)]
    pub origin: Origin,
    /// 0 if the description is missing.
    pub shards: u32,
    /// Whether the cluster was restored, imported or recovered, so that an operator has chosen its data.
    pub is_restored: bool,
    /// See [`ArchiveClaim::origin`](super::claim::ArchiveClaim::origin).
    pub loads: String,
}

impl About {
    /// Whether an operator has put the cluster of this line in the place of an earlier one.
    pub(crate) fn succeeds(&self, earlier: &Origin) -> bool {
        self.is_restored && self.origin.cluster == earlier.cluster && self.origin.may_descend_from(earlier)
    }
}

#[derive(Clone)]
pub(crate) struct Line {
    pub store: Arc<dyn Store>,
    /// The name of the line's directory.
    pub name: String,
    /// The line's files, excluding the damaged ones.
    pub index: Index,
    pub(super) damaged: BTreeMap<Name, Damage>,
}

impl Line {
    /// Returns a line whose files have not been listed.
    pub(crate) fn unlisted(store: Arc<dyn Store>, name: String) -> Line {
        Line { store, name, index: Index::default(), damaged: BTreeMap::new() }
    }

    /// Lists the files again. Returns whether they have changed.
    pub(crate) fn list(&mut self) -> Result<bool, ArchiveError> {
        let listed = self.store.list(&self.name).map_err(self.store.failure("list", &self.name))?;
        let names = listed.into_iter().filter_map(|file| Some((Name::parse(&file.name)?, file.bytes?)));
        let index = Index::new(names.filter(|(name, _)| !self.damaged.contains_key(name)).collect());
        Ok(std::mem::replace(&mut self.index, index).names != self.index.names)
    }

    /// Returns the description, or an empty one if it is missing or damaged.
    pub(crate) fn about(&self) -> Result<About, ArchiveError> {
        let content = self.store.read_short(&format!("{}/{ABOUT}", self.name))?;
        Ok(content.and_then(|content| serde_json::from_slice(&content).ok()).unwrap_or_default())
    }

    /// Returns the path or the URL of the directory.
    pub(crate) fn place(&self) -> String {
        self.store.locate(&format!("{}/", self.name))
    }

    /// Returns the path of a file in the store.
    pub(super) fn path(&self, name: Name) -> String {
        format!("{}/{name}", self.name)
    }

    /// Runs `work`, and retries without each file that turns out to be missing or damaged. Other files may contain the
    /// same changes, because a follower merges and deletes files while they are read.
    pub(crate) fn avoiding_damage<T>(
        &mut self,
        mut work: impl FnMut(&Line) -> Result<T, ArchiveError>,
    ) -> Result<T, ArchiveError> {
        /// A listing that races with a merge can miss both the merged file and its inputs, but not repeatedly.
        const MAX_LISTINGS: usize = 3;
        let mut listings = 0;
        loop {
            let damage = match work(self) {
                Err(ArchiveError::Damaged(damage)) => damage,
                result => return result,
            };
            let is_listed = self.set_aside(&damage);
            listings += usize::from(!is_listed);
            if listings > MAX_LISTINGS || !(self.list()? || is_listed) {
                return Err(damage.into());
            }
        }
    }

    /// Removes a damaged file from the index. Returns whether the index contained it.
    pub(super) fn set_aside(&mut self, damage: &Damage) -> bool {
        let name = damage.file.rsplit('/').next().and_then(Name::parse);
        let Some(place) = self.index.names.iter().position(|(listed, _)| Some(*listed) == name) else {
            return false;
        };
        let mut names = std::mem::take(&mut self.index.names);
        self.damaged.insert(names.remove(place).0, damage.clone());
        self.index = Index::new(names);
        true
    }

    /// Returns the damaged files, except those that merely vanished after the listing, as when a follower deletes them.
    pub(crate) fn damage(&self) -> impl Iterator<Item = &Damage> {
        self.damaged.values().filter(|damage| damage.problem != MISSING)
    }

    /// Describes a file or an interval that the index lacks. If a damaged file is the cause, returns that file's
    /// damage.
    pub(crate) fn missing(&self, name: Name) -> Damage {
        let is_cause = |damaged: &Name| match (*damaged, name) {
            (Name::Changes(file), Name::Changes(hole)) => file.from < hole.to && hole.from < file.to,
            (damaged, name) => damaged == name,
        };
        let cause = self.damaged.iter().find(|(damaged, _)| is_cause(damaged));
        cause.map_or_else(|| self.damage_of(name, MISSING.to_owned()), |(_, damage)| damage.clone())
    }

    fn damage_of(&self, name: Name, problem: String) -> Damage {
        let intact_until_ms = match name {
            Name::Changes(span) if self.index.bases().any(|base| base.at <= span.from) => {
                Some(span.from.unix_ms)
            }
            _ => None,
        };
        Damage { file: self.store.locate(&self.path(name)), problem, intact_until_ms }
    }

    /// Converts an error of reading a file.
    pub(super) fn unreadable(&self, name: Name, error: BackupError) -> ArchiveError {
        match error {
            BackupError::Cluster(error) => error.into(),
            BackupError::Io(_, error) if error.kind() == io::ErrorKind::NotFound => {
                self.damage_of(name, MISSING.to_owned()).into()
            }
            BackupError::Io(action, error) => self.store.failure(action, &self.path(name))(error),
            BackupError::Damaged(why) => self.damage_of(name, format!("is damaged: {why}")).into(),
            BackupError::Refused(_) => ArchiveError::Newer(self.store.locate(&self.path(name))),
        }
    }

    pub(super) fn open(&self, name: Name) -> Result<Box<dyn Read>, ArchiveError> {
        let from = self.store.read(&self.path(name), 0);
        Ok(Box::new(BufReader::new(
            from.map_err(|error| self.unreadable(name, BackupError::Io("read", error)))?,
        )))
    }

    /// Opens a file of changes.
    pub(crate) fn read(&self, file: ChangesFile) -> Result<Points<'_>, ArchiveError> {
        let decoder = Decoder::new(self.open(file.name())?, file.span);
        Ok(Points {
            line: self,
            file,
            decoder: decoder.map_err(|error| self.unreadable(file.name(), error))?,
        })
    }

    /// Reads a whole file of changes, and returns its last point.
    pub(super) fn verify_changes(&self, file: ChangesFile) -> Result<Point, ArchiveError> {
        let mut points = self.read(file)?;
        let mut last = None;
        while let Some(point) = points.next()? {
            last = Some(point);
        }
        Ok(last.expect("an intact file ends with the point in its name"))
    }

    /// Reads a whole base, and returns its number of keys.
    pub(super) fn verify_base(&self, name: Name) -> Result<u64, ArchiveError> {
        backup::verify(self.open(name)?).map_err(|error| self.unreadable(name, error))
    }
}

const MISSING: &str = "is missing";

/// Reads a file of changes point by point.
pub(crate) struct Points<'a> {
    line: &'a Line,
    file: ChangesFile,
    decoder: Decoder<Box<dyn Read>>,
}

impl Points<'_> {
    /// Returns the next point. The blocks that were not read are checked, but not decoded.
    pub(crate) fn next(&mut self) -> Result<Option<Point>, ArchiveError> {
        self.decoder.point().map_err(|error| self.line.unreadable(self.file.name(), error))
    }

    /// Returns the next block of the current point.
    pub(crate) fn block(&mut self) -> Result<Option<Block>, ArchiveError> {
        self.block_for(Some(&[]))
    }

    /// Like [`block`](Self::block), but skips blocks of changes in which no key has this prefix, or all of them
    /// without a prefix.
    pub(crate) fn block_for(&mut self, prefix: Option<&[u8]>) -> Result<Option<Block>, ArchiveError> {
        self.decoder.block(prefix).map_err(|error| self.line.unreadable(self.file.name(), error))
    }
}
